"""One failed member of three costs no worker its lease, with the default timing."""

from functools import partial
from itertools import chain, permutations, repeat

import pytest
import trio

from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, KeepAlive, NewJob
from quorker_core.wire.requests import Failed, FailureKind
from quorker_transport.client.client import REASON_SECONDS, open_client
from tests.support.loopback_members import Mood
from tests.support.virtual_members import virtual_members

pytestmark = [pytest.mark.slow, pytest.mark.trio]
ORDERS = [*permutations((1, 2, 3)), (1, 11, 2, 3)]
BALANCER = 100


@pytest.fixture(autouse=True)
def _given_order(monkeypatch):
    monkeypatch.setattr("quorker_transport.client.route._in_order_of_trial", lambda given, _: list(given))


def addresses(ports):
    return [f"127.0.0.1:{port}" for port in ports]


def announce_leader(members, leader):
    for member in members.all:
        status = {**member.status(), "leader": leader, "addresses": [*enumerate(members.addresses, 1)]}
        member.status = status.copy


def freeze(members, network):
    members.all[0].mood = Mood.DEAF
    network.frozen.add(1)


def accept_connections_only(members, network):
    members.all[0].mood = Mood.DEAF


async def stopped_jobs(members, client, fail):
    """Run a job, let member 1 fail just after a renewal, and return why the job was stopped."""
    stopped = []
    async with client.worker(["default"], 1, lambda _, reason: stopped.append(reason)) as worker:
        await client.submit(EnqueueJobs((NewJob("send", b"", "default"),)))
        await worker.receive()
        await client.submit(KeepAlive())
        assert client.route.remote.node_id == 1
        fail()
        await trio.sleep(12)
    return stopped


@pytest.mark.parametrize("ports", ORDERS, ids=str)
@pytest.mark.parametrize("fail", [freeze, accept_connections_only])
@pytest.mark.parametrize("lease", [5, 10])
async def test_job_outlasts_the_failure_of_the_leader(autojump_clock, ports, fail, lease):
    async with virtual_members() as (members, network):
        announce_leader(members, 1)

        def replace_leader():
            fail(members, network)
            announce_leader(members, 2)

        async with open_client(addresses(ports), follows_leader=True, session_ttl=lease) as client:
            assert await stopped_jobs(members, client, replace_leader) == []


async def test_job_outlasts_a_member_that_answers_ever_later(autojump_clock):
    async with virtual_members() as (members, _), trio.open_nursery() as nursery:
        slow, (delayed, backlog) = members.all[0], trio.open_memory_channel(1000)
        serve = slow.on_client_requests

        async def serve_slowly():
            async for link, requests in backlog:
                await trio.sleep(2)
                serve(link, requests[:1])

        async def keep_busy():
            while True:
                client.submit_nowait(KeepAlive(), lambda *_: None)
                await trio.sleep(0.2)

        def slow_down():
            slow.on_client_requests = lambda *arrived: delayed.send_nowait(arrived)
            nursery.start_soon(serve_slowly)
            nursery.start_soon(keep_busy)

        async with open_client(members.addresses) as client:
            assert await stopped_jobs(members, client, slow_down) == []
            nursery.cancel_scope.cancel()


async def test_busy_worker_keeps_a_slow_connection_that_still_renews_its_lease(autojump_clock):
    async with virtual_members() as (members, _), trio.open_nursery() as nursery:

        async def serve_later(serve, *arrived):
            await trio.sleep(min(4, trio.current_time() - began))
            serve(*arrived)

        async def keep_busy():
            while True:
                client.submit_nowait(KeepAlive(), lambda *_: None)
                await trio.sleep(0.2)

        def slow_down():
            for each in members.all:
                each.on_client_requests = partial(nursery.start_soon, serve_later, each.on_client_requests)
            nursery.start_soon(keep_busy)

        async with open_client(members.addresses) as client:
            began = trio.current_time()
            assert await stopped_jobs(members, client, slow_down) == []
            assert client.route.connections == 1
            nursery.cancel_scope.cancel()


async def test_client_connects_within_a_second_although_its_first_address_is_frozen(autojump_clock):
    async with virtual_members() as (members, network):
        freeze(members, network)
        async with open_client(members.addresses, default_timeout=1) as client:
            assert client.route.remote.node_id == 2


async def test_call_to_a_frozen_member_ends_at_its_timeout(autojump_clock):
    async with virtual_members() as (members, network), open_client(members.addresses) as client:
        await client.submit(KeepAlive())
        freeze(members, network)
        with trio.fail_after(0.6), pytest.raises(Unknown):
            await client.submit(KeepAlive(), timeout=0.5)


async def test_calls_that_fail_while_a_frozen_member_is_asked_why_all_end(autojump_clock):
    """Some calls fail at the moment when the question of earlier calls runs out of time."""

    async def fail_after(seconds):
        await trio.sleep(seconds)
        await client.driver.explain(KeepAlive(), NotApplied("no leader"))

    async def fail_in_turns():
        async with trio.open_nursery() as nursery:
            for turn in [0, 1, 2] * 50:
                nursery.start_soon(fail_after, turn * REASON_SECONDS)

    async with virtual_members() as (members, network), open_client(members.addresses) as client:
        freeze(members, network)
        with trio.fail_after(5 * REASON_SECONDS):
            await fail_in_turns()


async def test_client_returns_to_the_member_that_it_gave_up_if_no_other_answers(autojump_clock):
    async with virtual_members() as (members, network), open_client(members.addresses) as client:
        network.frozen |= {2, 3}
        client.route.give_up()
        await trio.sleep(2)
        assert (client.route.connections, client.route.remote.node_id) == (2, 1)


async def test_client_leaves_a_former_leader_within_seconds(autojump_clock):
    async with virtual_members() as (members, _):
        announce_leader(members, 1)
        async with open_client(members.addresses, follows_leader=True) as client:
            await client.submit(KeepAlive())
            await trio.sleep(5)
            announce_leader(members, 3)
            members.hosts[client.session_id].send(Failed(1, FailureKind.UNKNOWN, "LEADER_CHANGED", "", 0, 3))
            await trio.sleep(2.5)
            assert client.route.remote.node_id == 3


def put_behind_balancer(network, picks):
    """Let the port `BALANCER` lead to the members `picks` in turn, and drop all other dials. Return
    the list of the dialled ports."""
    dial, dialled = network.dial, []

    async def through_firewall(port):
        dialled.append(port)
        if port != BALANCER:
            await trio.sleep_forever()
        return await dial(next(picks))

    network.dial = through_firewall
    return dialled


@pytest.mark.parametrize("fail", [freeze, accept_connections_only])
@pytest.mark.parametrize("bad_picks", [0, 1, 2, 3])
async def test_job_outlasts_a_silent_member_behind_a_load_balancer(autojump_clock, fail, bad_picks):
    async with virtual_members() as (members, network):
        announce_leader(members, 2)
        put_behind_balancer(network, chain([1], [1] * bad_picks, repeat(2)))
        async with open_client(addresses([BALANCER]), follows_leader=True) as client:
            await trio.sleep(3)
            assert len(client.route.addresses) == 4
            assert await stopped_jobs(members, client, partial(fail, members, network)) == []
            assert (client.route.connections, client.route.remote.node_id) == (2, 2)


@pytest.mark.parametrize(
    ("given", "expected"),
    [([1], [2, 3, 1]), ([1, 2, 3], [2, 3, 1]), ([11, 12], [12, 1, 2, 3, 11])],
    ids=["one member", "all members", "several other addresses"],
)
async def test_client_without_a_load_balancer_dials_each_silent_address_once(autojump_clock, given, expected):
    async with virtual_members() as (members, network):
        announce_leader(members, 1)
        async with open_client(addresses(given)) as client:
            await trio.sleep(3)
            dialled = put_behind_balancer(network, iter(()))
            client.route.give_up()
            await trio.sleep(4)
            assert dialled == expected


async def test_worker_whose_renewals_are_in_time_follows_a_new_leader(autojump_clock):
    async with virtual_members() as (members, _):
        announce_leader(members, 1)
        async with (
            open_client(members.addresses, follows_leader=True) as client,
            client.worker(["default"], 1, lambda *_: None),
        ):
            await client.submit(KeepAlive())
            announce_leader(members, 2)
            await trio.sleep(120)
            assert client.route.remote.node_id == 2
