"""Without a majority, calls fail with an error that says truthfully whether they may apply."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from quorker_core.errors import NotApplied, OperationError
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import count_up, enqueue, read_counter, receive
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with local_cluster(tmp_path, default_timeout=1.0) as running:
        await running.elect(1)
        yield running


async def try_all(cluster: LocalCluster, number: int) -> dict[str, OperationError]:
    """Send eight increments to a member without a majority; returns the error of each key."""
    errors: dict[str, OperationError] = {}

    async def attempt(key: str) -> None:
        try:
            await count_up(cluster[number], key, timeout=1.5)
        except OperationError as error:
            errors[key] = error

    async with trio.open_nursery() as nursery:
        for each in range(8):
            nursery.start_soon(attempt, f"{number} {each}")
    return errors


@pytest.mark.parametrize("alone", [1, 3], ids=["the leader", "a follower"])
async def test_errors_of_a_minority_correctly_say_whether_a_command_may_have_applied(
    cluster: LocalCluster, alone: int
) -> None:
    others = [number for number in (1, 2, 3) if number != alone]
    await cluster.stop(*others)
    errors = await try_all(cluster, alone)
    assert len(errors) == 8, "nobody was told that it worked"
    await cluster.start(*others)
    await cluster.wait_leader()
    await count_up(cluster[alone], "after", timeout=10)
    for key, error in errors.items():
        count = await read_counter(cluster[alone], key, "linearizable")
        assert count == 0 if isinstance(error, NotApplied) else count in (0, 1)


async def test_member_without_a_known_leader_raises_not_applied(cluster: LocalCluster) -> None:
    """Each attempt was refused at once, so none can apply later."""
    await cluster.stop(1, 2)
    await wait_until(lambda: cluster[3].replica.raft.leader == 0, "node 3 has noticed")
    errors = await try_all(cluster, 3)
    assert [type(error) for error in errors.values()] == [NotApplied] * 8


async def test_minority_refuses_linearizable_reads(cluster: LocalCluster) -> None:
    await count_up(cluster[1])
    await cluster.wait_equal()
    await cluster.stop(1, 2)
    await wait_until(lambda: cluster[3].replica.raft.leader == 0, "node 3 has noticed")
    with pytest.raises(NotApplied, match="linearizable read found no leader"):
        await read_counter(cluster[3], consistency="linearizable")
    local = await cluster[3].query("counter", {"key": "total"})
    assert (local.value, local.age_ms) == (1, -1)
    assert (await cluster[3].status()).leader == 0


async def test_lagging_member_refuses_every_read_of_a_client_that_has_seen_more(
    cluster: LocalCluster,
) -> None:
    async def read_in_vain() -> None:
        with pytest.raises(NotApplied):
            await read_counter(client)

    await cluster.wait_equal()
    await cluster.stop(3)
    await count_up(cluster[1], timeout=30)
    seen_index = cluster[1].replica.store_index
    await cluster.stop(1, 2)
    await cluster.start(3)
    async with open_client([cluster[3].address], observer=True) as client:
        assert await read_counter(client) == 0
        client.seen_index, client.default_timeout = seen_index, 0.5  # as if it came from member 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_in_vain)
            nursery.start_soon(read_in_vain)
        await cluster.start(1, 2)
        client.default_timeout = 30
        assert await read_counter(client) == 1


async def test_calls_to_a_member_that_started_alone_wait_until_a_majority_has_started(tmp_path: Path) -> None:
    """A member may start before the others; it holds the calls until then."""
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start(2)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(count_up, cluster[2])
            nursery.start_soon(cluster[2].wait_linearizable)
            await wait_until(lambda: cluster[2].replica.raft.role.value == "pre-candidate", "node 2 is alone")
            await cluster.start(1, 3)
        assert await read_counter(cluster[1], consistency="linearizable") == 1


async def test_jobs_stopped_without_a_majority_run_again_afterwards(cluster: LocalCluster) -> None:
    """Without a leader log time stands still, so neither the session nor its leases expire. The
    worker stops its jobs at its own deadline and has to release them afterwards."""
    stopped: list[str] = []
    async with cluster[3].worker(("default",), 2, lambda token, reason: stopped.append(reason)) as worker:
        await enqueue(cluster[1])
        (running,) = await receive(worker, 1)
        await enqueue(cluster[1])
        await cluster.wait_equal()
        assert worker.running == 2, "the second one has arrived and waits to be received"
        await cluster.stop(1, 2)
        await wait_until(lambda: stopped, "the running job is told to stop")
        worker.release_nowait(running)
        await cluster.start(1, 2)
        again = await receive(worker, 2)
    assert sorted(grant.attempt for grant in again) == [1, 1]
    assert min(grant.token for grant in again) > running.token
