"""A client with one address replaces a connection that was dropped, and keeps one that is slow."""

import math
from contextlib import asynccontextmanager, suppress

import pytest
import trio
import trio.testing
import trustme

from quorker_core.jobs.commands.catalogue import EnqueueJobs, KeepAlive, NewJob
from quorker_transport.client.client import open_client
from quorker_transport.client.route import RECONNECTS
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.tls import Tls
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members
from tests.transport.client.test_route import paths_of

pytestmark = [pytest.mark.slow, pytest.mark.trio]
LARGE_JOB = EnqueueJobs((NewJob("send", bytes(80_000), "default"),))
SLOW = 10_000  # bytes a second


class Firewall:
    """Relays the connections of a virtual network. Each has its own bandwidth."""

    def __init__(self, network, nursery):
        self.dials = self._forgotten = 0
        self.rates = {"up": math.inf, "down": math.inf}
        self.holds_until = self.refuses_until = 0
        self._dial, network.dial, self._nursery = network.dial, self.dial, nursery

    def forget(self):
        self._forgotten = self.dials

    async def dial(self, port):
        number = self.dials = self.dials + 1
        if trio.current_time() < self.refuses_until:
            raise ConnectionRefusedError
        far, (ours, near) = await self._dial(port), trio.testing.memory_stream_pair()
        self._nursery.start_soon(self._relay, number, "up", near, far)
        self._nursery.start_soon(self._relay, number, "down", far, near)
        return ours

    async def _relay(self, number, way, source, sink):
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await source.receive_some(2_000):
                await trio.sleep_until(
                    max(self.holds_until, trio.current_time() + len(data) / self.rates[way])
                )
                if number > self._forgotten:
                    await sink.send_all(data)
        if number > self._forgotten:
            await sink.aclose()


@asynccontextmanager
async def behind_firewall(**options):
    async with virtual_members(1) as (members, network), trio.open_nursery() as nursery:
        firewall = Firewall(network, nursery)
        async with open_client(members.addresses, **options) as client:
            await client.submit(KeepAlive())
            yield client, firewall, members.all[0], network
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("lease", [1, 5, 10, 60])
@pytest.mark.parametrize("since_renewal", [0, 0.2, 0.33])
async def test_job_outlasts_dropped_connections(autojump_clock, lease, since_renewal):
    stopped = []
    async with (
        behind_firewall(session_ttl=lease) as (client, firewall, *_),
        client.worker(["default"], 1, lambda _, reason: stopped.append(reason)) as worker,
    ):
        await client.submit(EnqueueJobs((NewJob("send", b"", "default"),)))
        await worker.receive()
        for _ in range(3):
            await client.submit(KeepAlive())
            await trio.sleep(since_renewal * lease)
            firewall.forget()
            await trio.sleep(lease)
        assert (stopped, firewall.dials) == ([], 4)


@pytest.mark.parametrize(("seconds", "dials"), [(3.1, 1), (4, 2)])
async def test_job_outlasts_a_dropped_connection_after_a_false_alarm(autojump_clock, seconds, dials):
    stopped = []
    async with (
        behind_firewall() as (client, firewall, *_),
        client.worker(["default"], 1, lambda _, reason: stopped.append(reason)) as worker,
    ):
        await client.submit(EnqueueJobs((NewJob("send", b"", "default"),)))
        await worker.receive()
        firewall.holds_until = trio.current_time() + seconds
        await client.submit(KeepAlive())
        await trio.sleep(5)
        assert (client.route.connections, firewall.dials) == (1, dials)
        firewall.forget()
        await trio.sleep(20)
        assert (stopped, client.route.connections) == ([], 2)


async def test_calls_outlast_dropped_connections(autojump_clock):
    async with behind_firewall(default_timeout=4) as (client, firewall, *_):
        firewall.forget()
        assert await client.submit(LARGE_JOB)
        await trio.sleep(0.1)
        firewall.forget()
        assert await client.status()


async def test_dial_that_fails_is_repeated_soon(autojump_clock):
    async with behind_firewall(default_timeout=4.5) as (client, firewall, *_):
        firewall.forget()
        firewall.refuses_until = trio.current_time() + 3.5
        await client.submit(KeepAlive())
        assert firewall.dials == 3


async def test_call_outlasts_a_dropped_connection_if_the_members_own_address_is_unreachable(autojump_clock):
    async with behind_firewall(default_timeout=4) as (client, firewall, member, network):
        member.status = {**member.status(), "addresses": [(1, "127.0.0.1:2")]}.copy
        network.frozen.add(2)
        await trio.sleep(3)
        assert len(client.route.addresses) == 2
        firewall.forget()
        await client.submit(KeepAlive())


async def test_member_that_commits_nothing_is_not_dialled_again(autojump_clock):
    async with behind_firewall() as (_, firewall, member, _):
        member.mood = Mood.DEAF
        await trio.sleep(60)
        assert firewall.dials == 1


@pytest.mark.parametrize(("seconds", "dials"), [(4, 2), (8, 2), (13, 3)])
async def test_frozen_member_keeps_its_connection_and_gets_one_dial_at_a_time(autojump_clock, seconds, dials):
    async with behind_firewall(default_timeout=20) as (client, firewall, *_):
        firewall.holds_until = trio.current_time() + seconds
        await client.submit(KeepAlive())
        await trio.sleep(20)
        assert (client.route.connections, firewall.dials) == (1, dials)


@pytest.mark.parametrize("way", ["up", "down"])
async def test_slow_transfer_is_not_restarted(autojump_clock, way):
    async with (
        behind_firewall(session_ttl=60) as (client, firewall, *_),
        client.worker(["default"], 1, lambda *_: None) as worker,
    ):
        firewall.rates[way] = SLOW
        await client.submit(LARGE_JOB)
        if way == "down":
            await client.submit(KeepAlive())  # Its answer waits behind the job.
        assert await worker.receive()
        assert firewall.dials == 1


@pytest.mark.parametrize("way", ["up", "down"])
async def test_slow_tls_record_does_not_restart_a_transfer(autojump_clock, monkeypatch, tmp_path, way):
    paths = paths_of(ca := trustme.CA(), ca, tmp_path / "tls")
    monkeypatch.setattr("tests.support.loopback_members.Credentials", lambda *_: Credentials((), Tls(paths)))
    async with (
        behind_firewall(session_ttl=120, tls=paths) as (client, firewall, *_),
        client.worker(["default"], 1, lambda *_: None) as worker,
    ):
        firewall.rates[way] = 4_000  # A record takes four seconds.
        await client.submit(LARGE_JOB)
        if way == "down":
            await client.submit(KeepAlive())
        assert await worker.receive()
        assert firewall.dials == 1


async def test_slow_upload_is_not_repeated_ahead_of_the_next_call(autojump_clock):
    async with behind_firewall(session_ttl=60) as (client, firewall, *_):
        firewall.rates["up"] = SLOW
        await client.submit(LARGE_JOB)
        await client.submit(KeepAlive(), timeout=1)


async def test_slow_upload_that_outlasts_the_lease_stops_the_jobs_in_time(autojump_clock):
    """The member pings all the time, but no command reaches its log (T3)."""
    stopped = []
    async with (
        behind_firewall(session_ttl=5) as (client, firewall, *_),
        client.worker(["default"], 1, lambda _, reason: stopped.append(reason)) as worker,
    ):
        await client.submit(EnqueueJobs((NewJob("send", b"", "default"),)))
        await worker.receive()
        await client.submit(KeepAlive())
        firewall.rates["up"] = SLOW
        client.submit_nowait(LARGE_JOB, lambda *_: None)
        await trio.sleep(4.1)
        assert client.route.uploading_ms is not None
        assert len(stopped) == 1


async def test_dial_that_hangs_does_not_delay_the_client_once_its_connection_has_ended(autojump_clock):
    async with behind_firewall() as (client, firewall, _, network):
        firewall.forget()
        network.frozen.add(1)
        client.submit_nowait(KeepAlive(), lambda *_: None)
        await trio.sleep(3.5)
        assert firewall.dials == 2
        network.frozen.clear()
        client.route._stream.close()
        await client.submit(KeepAlive(), timeout=0.5)


async def test_client_that_keeps_reconnecting_says_so_once(autojump_clock, caplog):
    async with behind_firewall() as (client, firewall, *_):
        for _ in range(20):
            firewall.forget()
            await client.submit(KeepAlive())
            assert caplog.text.count("keeps reconnecting") == (client.route.connections >= RECONNECTS)
        assert client.route.connections == 21


@pytest.mark.parametrize("way", ["up", "down"])
async def test_slow_transfer_is_not_restarted_at_another_address(autojump_clock, way):
    async with virtual_members(3) as (members, network), trio.open_nursery() as nursery:
        firewall = Firewall(network, nursery)
        async with (
            open_client(members.addresses, session_ttl=60) as client,
            client.worker(["default"], 1, lambda *_: None) as worker,
        ):
            await client.submit(KeepAlive())
            firewall.rates[way] = SLOW
            await client.submit(LARGE_JOB)
            await client.submit(KeepAlive())  # Its answer may wait behind the job.
            assert await worker.receive()
            assert client.route.connections == 1
        nursery.cancel_scope.cancel()
