"""A cluster reaches a new level while it runs; members that do not support it are refused
unharmed."""

import logging
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker_core.errors import EXIT_USAGE, ConfigurationError, Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, StartOptions
from quorker_core.jobs.levels import NEWEST, OLDEST_SERVED
from quorker_core.member.upgrade import finish, hold
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.session_driver import LEVEL_HINT, RESUBSCRIBE_MS
from tests.support.calls import count_up, read_counter
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = pytest.mark.trio

NEW, OLD = 4, 3
old_cluster = partial(local_cluster, supports=OLD, serves_from=OLD)


async def upgrade(cluster: LocalCluster, *numbers: int, supports: int = NEW) -> None:
    """Stop these members, one after the other, and start them with another build."""
    for number in numbers:
        await cluster.stop(number)
        cluster.configs[number] = replace(cluster.configs[number], supports=supports)
        await cluster.start(number)
        await cluster.wait_leader()


async def wait_level(cluster: LocalCluster, level: int) -> None:
    await wait_until(
        lambda: all(node.replica.store.level == level for node in cluster.nodes), f"all are at level {level}"
    )


async def test_new_cluster_begins_at_the_newest_level(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        await wait_level(cluster, NEWEST)
        await cluster.wait_equal()


@pytest.mark.slow
async def test_first_call_of_a_new_cluster_gets_the_newest_level_although_a_member_is_missing(
    tmp_path: Path,
) -> None:
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start(1, 2)
        await count_up(cluster[1])
        assert cluster[1].replica.store.level == NEWEST
        await cluster.start(3)
        await wait_level(cluster, NEWEST)


@pytest.mark.slow
async def test_held_old_level_is_raised_before_the_first_call_although_a_member_is_missing(
    tmp_path: Path,
) -> None:
    async with local_cluster(tmp_path, supports=OLD) as cluster:
        await count_up(await cluster.wait_leader())
        await cluster[1].submit(hold("not yet"))
        for number in (1, 2, 3):
            await cluster.stop(number)
            cluster.configs[number] = replace(cluster.configs[number], supports=NEWEST)
        await cluster.start(1, 2)
        assert await cluster[1].submit(EnqueueJobs((NewJob("t", start=StartOptions(tenant="acme")),)))
        assert await read_counter(cluster[2], consistency="linearizable") == 1
        await cluster.start(3)
        await wait_level(cluster, OLDEST_SERVED)
        await cluster.wait_equal()


@pytest.mark.slow
async def test_call_that_the_level_lacks_is_refused_with_the_level_that_it_needs(tmp_path: Path) -> None:
    command = EnqueueJobs((NewJob("t", start=StartOptions(tenant="acme")),))
    async with old_cluster(tmp_path, 1) as cluster:
        with pytest.raises(Rejected) as refused:
            await cluster[1].submit(command)
    assert str(refused.value) == (
        "bad_command: this call needs a cluster at level 5 or higher: "
        f"StartRules: has 8 fields, not 0 to 7; {LEVEL_HINT}"
    )


@pytest.mark.slow
async def test_worker_that_the_level_refuses_gets_jobs_after_the_raise(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with old_cluster(tmp_path, raise_after_ms=0) as cluster:
        await cluster.wait_leader()
        (job_id,) = await cluster[1].submit(EnqueueJobs((NewJob("t"),)))
        await upgrade(cluster, 1, 2, supports=NEWEST)
        async with cluster[1].worker(["default"], 1, lambda *_: None, durable=[("t", 7)]) as worker:
            await trio.sleep(2.5 * RESUBSCRIBE_MS / 1000)
            assert not worker.takes_jobs
            assert caplog.text.count("gets no jobs until the level rises") == 1
            await upgrade(cluster, 3, supports=NEWEST)
            with trio.fail_after(30):
                (grant,) = await worker.receive()
            assert (grant.job_id, grant.steps is not None) == (job_id, True)


@pytest.mark.slow
async def test_feature_level_rises_after_a_rolling_upgrade_while_writes_continue(tmp_path: Path) -> None:
    async with old_cluster(tmp_path, raise_after_ms=500) as cluster:
        await cluster.wait_leader()
        await count_up(cluster[1])
        await upgrade(cluster, 1, 2)
        await count_up(cluster[3])
        assert {node.replica.store.level for node in cluster.nodes} == {OLD}
        await upgrade(cluster, 3)
        await wait_level(cluster, NEW)
        await count_up(cluster[2])
        await cluster.wait_equal()
        await cluster.restart(1, 2, 3)
        await cluster.wait_leader()
        assert await read_counter(cluster[2], consistency="linearizable") == 3
        await wait_level(cluster, NEW)
        assert not any(node.contradiction for node in cluster.nodes)


@pytest.mark.slow
async def test_member_can_be_downgraded_until_the_level_is_raised(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR)
    async with old_cluster(tmp_path) as cluster:
        await cluster.wait_leader()
        await upgrade(cluster, 1, 2, 3)
        await cluster[1].submit(hold("not yet"))
        await cluster[1].submit(finish(NEW))
        await upgrade(cluster, 1, supports=OLD)
        await cluster[1].submit(hold(""))
        await count_up(cluster[1])
        assert {node.replica.store.level for node in cluster.nodes} == {OLD}
        await upgrade(cluster, 1)
        await wait_level(cluster, NEW)
        await cluster.stop(1)
        cluster.configs[1] = replace(cluster.configs[1], supports=OLD)
        with pytest.raises(ExceptionGroup) as caught:
            await cluster.start(1)
        assert caught.group_contains(ConfigurationError, match=r"install quorker 0\.2\.0 or newer")
        await upgrade_again(cluster, 1)
        assert await read_counter(cluster[1], consistency="linearizable") == 1


async def upgrade_again(cluster: LocalCluster, number: int) -> None:
    cluster.configs[number] = replace(cluster.configs[number], supports=NEW)
    await cluster.start(number)
    await cluster.wait_leader()


@pytest.mark.slow
async def test_member_that_is_down_delays_raising_the_level(tmp_path: Path) -> None:
    async with old_cluster(tmp_path, raise_after_ms=0) as cluster:
        await cluster.wait_leader()
        await cluster.stop(3)
        await upgrade(cluster, 1, 2)
        leader = await cluster.wait_leader()
        await count_up(leader)
        assert leader.status_now().raise_waits_for == "waits for node 3"
        assert leader.status_now().level == OLD
        await upgrade_again(cluster, 3)
        await wait_level(cluster, NEW)


@pytest.mark.slow
async def test_member_without_data_learns_the_level_from_a_snapshot(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, supports=NEW, snapshot_after_entries=20, keep_entries=1) as cluster:
        await wait_level(cluster, NEW)
        await cluster.stop(3)
        for _ in range(60):
            await count_up(cluster[1])
        await cluster.start(3)
        await cluster.wait_leader()
        await cluster.wait_equal()
        await wait_level(cluster, NEW)
        await cluster.stop(3)
        cluster.configs[3] = replace(cluster.configs[3], supports=OLD)
        with pytest.raises(ExceptionGroup) as caught:
            await cluster.start(3)
        assert caught.group_contains(ConfigurationError, match="at level 4")


async def test_member_of_an_older_version_is_refused_with_the_version_that_it_needs(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR)
    async with local_cluster(tmp_path, start=False, supports=NEW) as cluster:
        cluster.configs[3] = replace(cluster.configs[3], supports=OLD)
        await cluster.start(1, 2)
        leader = await cluster.wait_leader()
        await wait_level(cluster, NEW)
        await cluster.start(3)
        failure = await cluster.wait_failed(3)
        assert isinstance(failure, ConfigurationError)
        assert failure.exit_code == EXIT_USAGE
        told = (
            "the cluster is at level 4, and node 3 supports level 3: install quorker 0.2.0 or newer on node 3"
        )
        assert told in str(failure)
        assert told in caplog.text, "whoever looks at the others finds it there too"
        await trio.testing.wait_all_tasks_blocked()
        await count_up(leader)
