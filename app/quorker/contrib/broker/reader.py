"""Takes messages from queues for a worker, and holds them while its tasks run."""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, TypeAlias

import trio

from quorker.client.gateway import LoopGateway
from quorker.connection_context import NO_MEMBERS, LoopThread, OpenConnection
from quorker.contrib.broker.client import open_session
from quorker.runtime.environment import ClientSettings
from quorker_core.jobs.commands.bounds import SESSION_SLOTS_MAX
from quorker_core.jobs.commands.catalogue import (
    STRICT_ORDER,
    Command,
    CompleteJob,
    JobGrant,
    KeepAlive,
    SlotAllocation,
)
from quorker_transport.client.client import Client
from quorker_transport.client.session_driver import JobReceiver

log = logging.getLogger("quorker.broker")

SETTLE_SECONDS: Final = 0.1
"""A worker asks for one message more for each task with an ETA, and takes it back at once."""
GATHER_SECONDS: Final = 0.01  # an acknowledgement waits at most so long for others
REPORT_SECONDS: Final = 2.0
Slots: TypeAlias = int | tuple[int, ...]
"""How many messages to hold at a time: from all queues in turns, or from each one."""


class QueueReader:
    """A session of its own, whose lease its own thread renews, also while a task blocks all others.

    `on_arrival` is called in that thread. In a forked process it does nothing: the reader stayed in
    the parent.
    """

    def __init__(
        self,
        settings: ClientSettings,
        queues: tuple[str, ...],
        slots: Slots,
        on_arrival: Callable[[list[JobGrant]], None],
    ) -> None:
        self._settings = settings
        self._wanted = queues, slots
        self._on_arrival = on_arrival
        self._lost: set[int] = set()
        self._limited: trio.Event
        self._reports: list[tuple[JobGrant, Command]] = []
        self._reported: trio.Event
        self._report_at = 0.0
        self._client: Client
        self._receiver: JobReceiver
        self._process = os.getpid()
        self._thread = LoopThread(self._open)
        self._token = self._thread.start().token

    def change(self, queues: tuple[str, ...], slots: Slots) -> None:
        """Read these queues instead, and hold up to `slots` messages."""
        self._wanted = queues, slots
        self._run_there(self._ask)

    def limit(self, slots: int) -> None:
        """Hold up to `slots` messages, if that is still wanted in a moment."""
        queues, _ = self._wanted
        self._wanted = queues, slots
        self._run_there(lambda: self._limited.set())

    def has_lost(self, grant: JobGrant) -> bool:
        """Whether the message went back to its queue before it was delivered."""
        return grant.token in self._lost

    def report(self, grant: JobGrant, command: Command) -> None:
        """The session repeats the command until it is answered."""
        self._run_there(lambda: self._gather(grant, command))

    def close(self) -> None:
        """Report what is reported, and return all other messages to their queues."""
        if os.getpid() == self._process:
            self._thread.stop()

    def _run_there(self, act: Callable[[], object]) -> None:
        if os.getpid() == self._process:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(act)

    # ------------------------------------------------------------------ in its thread

    @asynccontextmanager
    async def _open(self) -> AsyncGenerator[OpenConnection]:
        self._limited, self._reported = trio.Event(), trio.Event()
        queues, slots = self._asked = self._wanted
        async with (
            open_session(self._settings) as self._client,
            self._client.worker(
                queues, _total(slots), self._on_lost, _shares(queues, slots)
            ) as self._receiver,
            trio.open_nursery() as nursery,
        ):
            self._receiver.on_arrival = self._on_arrival
            await self._client.submit(KeepAlive())  # it follows the subscription
            nursery.start_soon(self._follow)
            nursery.start_soon(self._report_late)
            yield OpenConnection(LoopGateway(self._client, nursery, NO_MEMBERS), "", 0)
            self._send_reports()
            with trio.move_on_after(REPORT_SECONDS):
                await self._receiver.wait_reported()
            nursery.cancel_scope.cancel()

    async def _follow(self) -> None:
        while True:
            await self._limited.wait()
            await trio.sleep(SETTLE_SECONDS)
            self._limited = trio.Event()
            self._ask()

    def _gather(self, grant: JobGrant, command: Command) -> None:
        """Acknowledgements share an entry of the log. Half of the slots stay free for messages."""
        if not self._reports:
            self._report_at = trio.current_time() + GATHER_SECONDS
        self._reports.append((grant, command))
        if isinstance(command, CompleteJob) and 2 * len(self._reports) < self._fewest_slots:
            self._reported.set()
        else:
            self._send_reports()

    async def _report_late(self) -> None:
        while True:
            await self._reported.wait()
            await trio.sleep_until(self._report_at)
            if trio.current_time() >= self._report_at:  # else they were sent, and newer ones wait
                self._reported = trio.Event()
                self._send_reports()

    def _send_reports(self) -> None:
        """While messages flow and slots are free, these can share the entry of the next message."""
        reports, self._reports = self._reports, []
        may_wait = len(reports) > 1 and self._receiver.held < self._fewest_slots
        for grant, command in reports:
            self._receiver.report_nowait(grant, command, _log_refusal)
        if may_wait and all(isinstance(command, CompleteJob) for _, command in reports):
            self._client.send_without_hurry()

    @property
    def _fewest_slots(self) -> int:
        _, slots = self._asked
        return slots if isinstance(slots, int) else min(slots, default=0)

    def _ask(self) -> None:
        if self._wanted != self._asked:
            queues, slots = self._asked = self._wanted
            self._receiver.change(queues, _total(slots), _shares(queues, slots))

    def _on_lost(self, token: int, reason: str) -> None:
        self._lost.add(token)
        log.warning("the cluster took back message %s, but its task may run here: %s", token, reason)


def _total(slots: Slots) -> int:
    return slots if isinstance(slots, int) else min(sum(slots), SESSION_SLOTS_MAX)


def _shares(queues: tuple[str, ...], slots: Slots) -> SlotAllocation:
    if not isinstance(slots, int):
        return SlotAllocation(slots_by_queue=slots)
    return SlotAllocation(weights=(1,) * len(queues)) if len(queues) > 1 else STRICT_ORDER


def _log_refusal(_: object, error: Exception | None) -> None:
    if error is not None:
        log.warning("a message was acknowledged too late, and its task may run again: %s", error)
