"""A member replaces a connection that was dropped, and keeps one that is held up or slow."""

from contextlib import asynccontextmanager

import pytest
import trio

from quorker_core.raft.messages import AppendEntries, Entry
from quorker_core.wire.requests import SnapshotChunk
from tests.support.loopback import ListeningNode, MemoryNetwork
from tests.transport.client.test_one_address import SLOW, Firewall
from tests.transport.network.test_peers import APPEND, ONE, Dialling

pytestmark = pytest.mark.trio


@asynccontextmanager
async def behind_firewall():
    network, server = MemoryNetwork(), ListeningNode()
    network.listeners[ONE] = server.memory
    async with trio.open_nursery() as nursery:
        firewall = Firewall(network, nursery)
        dialling = Dialling(dial=firewall.dial)
        await server.open(nursery)
        await dialling.start(nursery, n1=ONE)
        await dialling.recorder.wait_named("up")
        yield dialling.links, firewall, server.recorder
        nursery.cancel_scope.cancel()


async def test_dropped_connection_is_replaced_after_15_seconds(autojump_clock):
    async with behind_firewall() as (links, firewall, received):
        firewall.forget()
        await trio.sleep(14.9)
        assert firewall.dials == 1
        await trio.sleep(0.2)
        assert links.send_now(1, APPEND)
        assert await received.wait_named("message") == [(2, APPEND)]


@pytest.mark.parametrize("since_ping", [0, 4.9])
async def test_outage_of_nine_seconds_restarts_no_snapshot(autojump_clock, since_ping):
    async with behind_firewall() as (links, firewall, received):
        await trio.sleep(since_ping)
        firewall.holds_until = trio.current_time() + 9
        links.send_now(1, SnapshotChunk(1, 0, bytes(10_000)))
        await trio.sleep(30)
        assert (firewall.dials, len(received.named("message"))) == (1, 1)


@pytest.mark.parametrize(("count", "size"), [(1, 30 * SLOW), (30, SLOW), (200, SLOW // 8)])
async def test_connection_that_still_delivers_bytes_is_kept(autojump_clock, count, size):
    async with behind_firewall() as (links, firewall, received):
        firewall.rates["up"] = SLOW
        for _ in range(count):
            links.send_now(1, AppendEntries(2, 1, 5, 4, 5, (Entry(5, 5, bytes(size)),), 4, 1))
        await trio.sleep(40)
        assert (firewall.dials, len(received.named("message"))) == (1, count)


async def test_member_whose_pings_arrive_in_time_is_not_pinged(autojump_clock):
    async with behind_firewall() as (links, *_):
        for _ in range(60):
            links.send_now(1, APPEND)
            await trio.sleep(1)
        assert links._links[1].stream.pinged_ms is None
