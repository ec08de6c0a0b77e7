"""When the lease keeper renews a session, and what its worker concludes, in virtual time."""

import os
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio

from quorker.contrib.broker import keeper_process
from quorker.contrib.broker.keeper import LeaseKeeper
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.wire.handshake import PeerIdentity
from quorker_core.wire.requests import DiallerRole
from quorker_transport.client.client import open_client
from quorker_transport.client.route import Route
from quorker_transport.clock import monotonic_ms
from quorker_transport.network.endpoint import parse_addresses
from quorker_transport.network.handshake import Credentials
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members

pytestmark = pytest.mark.trio
HANG_MS = 30_000


class HungWorker:
    """Stands in for the pipes to a worker that names its session once. Times count from then."""

    is_closed = False

    def __init__(self, members, network):
        self.members, self.network = members, network
        self.began_ms = monotonic_ms()
        self.sent_ms, self.renewals = [], []  # A renewal has its reported time, and that of its reply.
        self.has_ended = False
        self._told = [(max(members.hosts), self.began_ms, *members.addresses)]

    async def wait(self, seconds):
        await trio.sleep(0 if self._told else seconds)

    def receive(self):
        told, self._told = self._told, []
        return told

    def send(self, kind, *fields):
        if kind == "renewed":
            self.renewals.append((fields[1] - self.began_ms, monotonic_ms() - self.began_ms))


@asynccontextmanager
async def kept(ports=(1,)):
    async with virtual_members() as (members, network), trio.open_nursery() as nursery:
        async with open_client(members.addresses) as client:
            await client.submit(KeepAlive())
            client.stop()
        worker = HungWorker(members, network)
        keeper = worker.keeper = keeper_process.Keeper(os.getppid(), 10_000, HANG_MS, worker)
        addresses = parse_addresses([f"127.0.0.1:{port}" for port in ports])
        options = Credentials(()), DiallerRole.CLIENT, PeerIdentity(), "keeper"
        keeper.route = Route(addresses, *options, keeper.on_records, keeper.on_up)
        send_together = keeper.route.send_together

        def send_and_note(records):
            if is_sent := send_together(records):
                worker.sent_ms.append(monotonic_ms() - worker.began_ms)
            return is_sent

        keeper.route.send_together = send_and_note

        async def run():
            await keeper.run()
            worker.has_ended = True

        nursery.start_soon(keeper.route.run)
        nursery.start_soon(run)
        await trio.sleep(1)
        yield worker
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("ports", [(1,), (1, 11, 2, 3)], ids=str)
@pytest.mark.parametrize("frozen", [{1}, set()], ids=["frozen", "accepts connections"])
async def test_keeper_renews_in_time_although_its_member_has_failed(
    autojump_clock, monkeypatch, ports, frozen
):
    monkeypatch.setattr("quorker_transport.client.route._in_order_of_trial", lambda given, _: list(given))
    async with kept(ports) as worker:
        worker.members.all[0].mood, worker.network.frozen = Mood.DEAF, frozen
        await trio.sleep(8)
    (renewed_ms, replied_ms), *_ = worker.renewals
    assert renewed_ms == worker.sent_ms[0], "a lease counts from the request"
    assert replied_ms < 8_000


async def test_keeper_renews_until_the_hang_timeout_and_no_longer(autojump_clock):
    async with kept() as worker:
        await trio.sleep(45)
    assert HANG_MS - 5_500 <= worker.sent_ms[-1] < HANG_MS


async def test_keeper_does_not_repeat_a_renewal_on_a_new_connection_after_the_hang_timeout(autojump_clock):
    async with kept() as worker:
        for member in worker.members.all:
            member.mood = Mood.DEAF
        await trio.sleep(30)
        worker.keeper.route.give_up()
        await trio.sleep(2)
    assert worker.sent_ms[-1] < HANG_MS


async def test_keeper_does_not_renew_for_a_stopped_worker(autojump_clock, monkeypatch):
    monkeypatch.setattr(keeper_process, "is_stopped", lambda _: True)
    async with kept() as worker:
        await trio.sleep(12)
    assert worker.sent_ms == []


async def test_keeper_ends_with_its_worker_although_a_fork_keeps_the_pipe_open(autojump_clock, monkeypatch):
    async with kept() as worker:
        monkeypatch.setattr(keeper_process, "os", Mock(getppid=lambda: -1))
        await trio.sleep(0.6)
        assert worker.has_ended


@pytest.mark.parametrize(("renewed_session", "deadline_ms"), [(7, 9_000), (6, 0)])
async def test_renewal_of_the_keeper_extends_only_its_session_by_four_fifths(renewed_session, deadline_ms):
    client = Mock(session_id=7)
    client.driver.session.config.ttl_ms = 10_000
    keeper = LeaseKeeper(client, Mock())
    keeper._pipes = Mock(receive=lambda: [["renewed", renewed_session, 1_000]])
    assert keeper.deadline_ms() == deadline_ms
