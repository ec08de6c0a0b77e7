"""A session driver that is connected to a store by hand."""

import trio
import trio.testing

from quorker_core.jobs.commands.batch import decode_group, encode_entry
from quorker_core.jobs.commands.catalogue import (
    EnqueueJobs,
    KeepAlive,
    decode,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.session import SessionConfig
from quorker_transport.client.session_driver import SessionDriver
from quorker_transport.obstacles import Obstacles
from tests.support.lone_store import LoneStore


class Line:
    """A session whose commands reach a store when the test says so. One command is always
    unanswered."""

    def __init__(self, limits=None, level=NEWEST, believed=NEWEST):
        self.lone = LoneStore(limits, level=level)
        self.driver = SessionDriver(
            SessionConfig("s", replaces=False), lambda: None, 60, self.nobody, lambda: believed
        )
        self.driver.open()
        self.driver.session.take_group()
        self.driver.on_opened(self.lone.open())
        self.driver.submit_nowait(KeepAlive(), lambda *_: None)
        self.driver.session.take_group()
        self.sent = []
        self.answers = {}

    async def nobody(self):
        return Obstacles()

    async def call(self, number, job, timeout=None):
        try:
            (self.answers[number],) = await self.driver.submit(EnqueueJobs((job,)), timeout)
        except Exception as error:  # noqa: BLE001
            self.answers[number] = error

    async def call_all(self, nursery, jobs):
        for number, job in enumerate(jobs):
            nursery.start_soon(self.call, number, job)
        await trio.testing.wait_all_tasks_blocked()

    def deliver(self):
        self.driver.flush_coalesced()
        while group := self.driver.session.take_group():
            self.sent += [decode(wire) for _, wire in decode_group(group).commands]
            for _, seq, reply in self.lone.apply(encode_entry(0, 0, [group])).replies:
                self.driver.on_reply(seq, reply)
            self.driver.on_grants(self.lone.take_grants())

    def deliver_in_reverse(self):
        """Deliver the waiting commands as if the leader had refused each and got it again later."""
        session = self.driver.session
        for seq, _ in decode_group(session.take_group()).commands:
            session.on_refused([seq], 0)
        self.deliver()

    async def enqueue(self, jobs):
        async with trio.open_nursery() as nursery:
            await self.call_all(nursery, jobs)
            self.deliver()
        return [self.answers[number] for number in range(len(jobs))]
