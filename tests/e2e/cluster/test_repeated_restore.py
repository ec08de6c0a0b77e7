"""Restores of running clusters: repeated, and with members that are restored at different times."""

import shutil
from itertools import count

import pytest

from quorker.cli.backups import backup, restore
from quorker.cli.options import ClientOptions
from quorker.cli.status import status
from quorker_core.errors import NotApplied, Rejected
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import count_up, enqueue, read_counter
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Each backup and each restore happens an hour after the previous one."""
    hours = count(1_800_000_000_000, 3_600_000)
    for package in ("admin", "cli"):
        monkeypatch.setattr(f"quorker.{package}.backups.wall_ms", hours.__next__)


async def back_up(file, node, **more):
    await backup(file, client=ClientOptions(address=(node.address,)), **more)


def restore_members(file, cluster, *numbers):
    members = ",".join(f"{config.node_id}={config.listen}" for config in cluster.configs.values())
    for number in numbers:
        directory = cluster.configs[number].data_dir
        shutil.rmtree(directory)
        restore(file, directory, id=number, members=(members,))


async def test_client_gets_larger_ids_after_each_restore(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        await cluster.wait_leader()
        async with open_client([node.address for node in cluster.nodes], session_ttl=2) as client:
            await back_up(tmp_path / "monday", cluster[1])
            ids = [*await enqueue(client)]
            await back_up(tmp_path / "tuesday", cluster[1])
            sessions = [client.session_id]
            for name, jobs_in_backup in (("tuesday", 1), ("monday", 0), ("monday", 0)):
                await cluster.stop(1, 2, 3)
                restore_members(tmp_path / name, cluster, 3, 1, 2)
                await cluster.start()
                await cluster.wait_leader()
                await wait_until(lambda: client.session_id != sessions[-1], "the old session has ended")
                ids += await enqueue(client)
                sessions.append(client.session_id)
                await cluster.wait_equal()
                assert len(cluster[3].replica.store.jobs) == jobs_in_backup + 1
    assert ids == sorted(set(ids))
    assert sessions == sorted(set(sessions))


async def test_restored_members_wait_for_member_1_to_share_the_backup_and_then_work_without_it(tmp_path):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path) as cluster:
        await cluster.wait_leader()
        await count_up(cluster[1])
        await back_up(file, cluster[1])
        await cluster.stop(1, 2, 3)
        restore_members(file, cluster, 1, 2, 3)

        await cluster.start(2, 3)
        await wait_until(lambda: cluster[2].is_connected(3), "the waiting members are connected")
        cluster[2].replica.campaign()
        async with open_client([cluster[2].address], observer=True) as client:
            client.default_timeout = 0.5
            with pytest.raises(NotApplied):  # the empty placeholder store must not answer
                await read_counter(client)
        with pytest.raises(Rejected, match="member 2 has not received any data yet"):
            await back_up(tmp_path / "nothing", cluster[2], stale=True)
        with pytest.raises(NotApplied, match="waits for the jobs, which member 1 holds"):
            await status(client=ClientOptions(address=(cluster[2].address,)))
        assert [node.replica.raft.leader for node in cluster.nodes] == [0, 0]

        await cluster.stop(3)
        await cluster.start(1)
        await count_up(cluster[2])
        await cluster.stop(1)
        await cluster.start(3)  # it gets the state from member 2
        await count_up(cluster[3])
        assert await read_counter(cluster[3], consistency="linearizable") == 3
        await cluster.start(1)
        await cluster.wait_equal()


async def test_member_of_an_earlier_restore_of_the_same_backup_is_refused(operator, tmp_path):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path) as cluster:
        await cluster.wait_leader()
        await back_up(file, cluster[1])
        for numbers in ((1, 2, 3), (1, 2)):
            await cluster.stop(1, 2, 3)
            restore_members(file, cluster, *numbers)
            await cluster.start(*numbers)
            await cluster.wait_leader()
            await count_up(cluster[2])
            await cluster.wait_equal()
        await cluster.start(3)
        advice, operator.cluster = str(await cluster.wait_failed(3)), cluster
        assert "have data of different restores" in advice

        cluster.configs[3].data_dir.rename(tmp_path / "aside")
        await operator.carries_out(
            advice, "keep, move its directory aside, then start it with --members and --rejoin", member=3
        )
        assert await read_counter(cluster[3], consistency="linearizable") == 1
