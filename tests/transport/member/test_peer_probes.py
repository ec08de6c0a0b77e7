"""A probe replaces a connection that was dropped, and keeps one that is slow or has a snapshot."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from quorker_core.raft.messages import AppendEntries, Entry
from quorker_transport.member.peer_probes import SPACING_SECONDS, PeerProbes
from tests.transport.client.test_one_address import SLOW
from tests.transport.network.test_peers import APPEND
from tests.transport.network.test_silent_peers import behind_firewall

pytestmark = pytest.mark.trio
LONG = AppendEntries(2, 1, 5, 4, 5, (Entry(5, 5, bytes(30 * SLOW)),), 4, 1)


@asynccontextmanager
async def probed(election_ms=1_000):
    async with behind_firewall() as (links, firewall, received), trio.open_nursery() as nursery:
        run = SimpleNamespace(links=links, firewall=firewall, received=received, incoming={}, transfers=set())
        run.probes = PeerProbes(
            election_ms, links, run.incoming.get, run.transfers.__contains__, nursery.start_soon
        )
        await trio.sleep(1)
        yield run


async def lack_a_leader(run, seconds):
    for _ in range(seconds):
        run.probes.probe_all()
        await trio.sleep(1)


async def test_dropped_connection_is_replaced_after_half_an_election_timeout(autojump_clock):
    async with probed() as run:
        run.firewall.forget()
        run.probes.probe(1)
        await trio.sleep(0.49)
        assert run.firewall.dials == 1
        await trio.sleep(0.07)
        assert run.links.send_now(1, APPEND)
        assert await run.received.wait_named("message") == [(2, APPEND)]


async def test_drop_is_noticed_after_earlier_probes_were_answered(autojump_clock):
    async with probed() as run:
        await lack_a_leader(run, 5)
        assert run.firewall.dials == 1
        run.firewall.forget()
        await lack_a_leader(run, 1)
        assert run.firewall.dials == 2


async def test_connection_is_kept_until_its_snapshot_has_ended(autojump_clock):
    async with probed() as run:
        run.transfers.add(1)
        run.firewall.forget()
        await lack_a_leader(run, 5)
        assert run.firewall.dials == 1
        run.transfers.clear()
        await trio.sleep(1)  # The probe goes on, although the member has a leader again.
        assert run.firewall.dials == 2


@pytest.mark.parametrize("election_ms", [400, 1_000])
async def test_ping_that_waits_behind_a_long_message_costs_no_connection(autojump_clock, election_ms):
    async with probed(election_ms) as run:
        run.firewall.rates["up"] = SLOW
        run.links.send_now(1, LONG)
        await trio.sleep(election_ms / 1000)
        await lack_a_leader(run, 35)
        assert (run.firewall.dials, len(run.received.named("message"))) == (1, 1)


async def test_answer_that_waits_behind_a_long_message_costs_no_connection(autojump_clock):
    async with probed() as run, behind_firewall() as (peer_links, _, _):
        run.incoming[1] = peer_links.stream_to(1)
        run.incoming[1]._shows_progress = True  # as on a connection that the peer has dialled
        run.firewall.holds_until = trio.current_time() + 5
        for _ in range(20):
            run.incoming[1].on_progress()
            run.probes.probe(1)
            await trio.sleep(0.25)
        assert run.firewall.dials == 1


async def test_short_message_that_arrives_in_two_parts_delays_no_replacement(autojump_clock):
    async with probed() as run, behind_firewall() as (peer_links, _, _):
        run.incoming[1] = peer_links.stream_to(1)
        run.incoming[1]._shows_progress = True
        run.firewall.forget()
        run.probes.probe(1)
        run.incoming[1].on_progress()
        await trio.sleep(0.56)
        assert run.firewall.dials == 2


async def test_probe_waits_for_the_measured_round_trip(autojump_clock):
    async with probed() as run:
        run.links.stream_to(1).rtt_ms = 600
        run.firewall.holds_until = trio.current_time() + 1
        await lack_a_leader(run, 3)
        assert run.firewall.dials == 1


async def test_first_probe_waits_as_long_as_the_handshake_took(autojump_clock):
    async with probed() as run:
        run.firewall.holds_until = trio.current_time() + 1
        run.links.introduce_again()
        await trio.sleep(2)
        run.firewall.holds_until = trio.current_time() + 1
        await lack_a_leader(run, 3)
        assert run.firewall.dials == 2


async def test_next_connection_gets_more_time(autojump_clock):
    async with probed() as run:
        run.firewall.forget()
        await lack_a_leader(run, 5)
        run.firewall.forget()
        await lack_a_leader(run, int(SPACING_SECONDS) - 6)
        assert run.firewall.dials == 2
        await lack_a_leader(run, 3)
        assert run.firewall.dials == 3
