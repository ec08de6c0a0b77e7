"""Backup and restore of running clusters."""

import gc
import os
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from quorker.admin.backups import back_up
from quorker.cli.backup_streams import read_input
from quorker.cli.backups import backup, restore
from quorker.cli.options import ClientOptions
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import IdentityMismatch, InvalidInput, NotApplied, Rejected
from quorker_core.jobs.levels import NEWEST, OLDEST_SERVED
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.member.upgrade import finish
from quorker_core.wire.handshake import cluster_id_of
from quorker_jepsen_like.processes import process_cluster
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import Disk
from quorker_transport.member.backup import new_file
from tests.support.calls import count_up, enqueue, read_counter
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

RELEASED = Path(__file__).parents[2] / "released"


def options(*nodes):
    return ClientOptions(address=tuple(node.address for node in nodes))


def read(path):
    return read_input(path)[:2]


def restore_all(file, configs, **more):
    members = ",".join(f"{config.node_id}={config.listen}" for config in configs)
    for config in configs:
        restore(file, config.data_dir, id=config.node_id, members=(members,), **more)


def replayed(data_dir, index):
    """The state at this index, from the log on the disk of a stopped member."""
    identity = Identity(cluster_id_of("recorded"), int(data_dir.name[1:]))
    disk = Disk.open(data_dir, identity, StorageSettings(supports=NEWEST))
    try:
        store = JobStore()
        for entry in disk.durable.entries:
            if entry.index <= index and (batch := batch_in(entry)):
                store.apply(entry.index, batch)
            elif entry.index <= index and (level := level_in(entry)):
                store.raise_level(entry.index, level, founding_in(entry))
        return store
    finally:
        disk.close()


async def write_forever(client):
    while True:
        await count_up(client)


@pytest.mark.slow
async def test_backup_under_load_survives_the_death_of_the_leader(tmp_path):
    async with (
        process_cluster(tmp_path, options=("--workers", "0")) as cluster,
        open_client(list(cluster.addresses.values())) as busy,
        trio.open_nursery() as load,
    ):
        leader = await cluster.wait_leader()
        follower = leader % 3 + 1
        await enqueue(busy, 300, args=bytes(2000), queue="parked")
        load.start_soon(write_forever, busy)
        async with open_client([cluster.addresses[follower]], observer=True) as client:
            copy = client.copy_store()
            first = await anext(copy)
            await cluster.kill(leader)
            await cluster.wait_leader(leader)
            pieces = [first, *[piece async for piece in copy]]
        load.cancel_scope.cancel()
    copied = JobStore.restore(piece.value for piece in pieces)
    assert len(pieces) > 1
    assert len(copied.jobs) == 300
    assert copied.applied_index == first.applied_index
    assert copied.digest() == replayed(cluster.data_path(follower), copied.applied_index).digest()


@pytest.mark.slow
async def test_restored_cluster_continues_and_refuses_former_members(operator, tmp_path):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path / "old") as old:
        await old.wait_leader()
        await count_up(old[1])
        await backup(file, client=options(old[3]))
        await count_up(old[1])
        former_session = old[1].session_id
        async with local_cluster(tmp_path / "new", start=False) as new:
            restore_all(file, list(new.configs.values()))
            await new.start()
            await new.wait_leader()
            assert await read_counter(new[2], consistency="linearizable") == 1
            await count_up(new[3])
            assert min(node.session_id for node in new.nodes) > former_session
            await new.wait_equal()

            await new.stop(3)
            await old.stop(3)
            mixed = new.configs[3]
            new.configs[3] = replace(mixed, data_dir=old.configs[3].data_dir)
            await new.start(3)  # a survivor of the old cluster at the address of a new member
            failure = await new.wait_failed(3)
            assert isinstance(failure, IdentityMismatch)
            assert "wrong cluster: the cluster was restored from a backup" in str(failure)
            await count_up(new[1])

            operator.cluster = new
            new.configs[3].data_dir.rename(tmp_path / "aside")
            await operator.carries_out(
                str(failure),
                "leader. Move its directory aside, then start it with --members and --rejoin",
                member=3,
            )
            await new.wait_leader()
            await new.wait_equal()
            assert await read_counter(new[3], consistency="linearizable") == 3


@pytest.mark.slow
@pytest.mark.parametrize("member", [1, 3], ids=["holds the jobs", "waits for them"])
async def test_member_that_was_restored_beside_a_healthy_cluster_rejoins_as_advised(
    operator, three, tmp_path, member
):
    await backup(tmp_path / "backup", client=options(three[2]))
    await count_up(three[2])
    await three.stop(member)
    await three.wait_leader()
    restored = three.configs[member] = replace(three.configs[member], data_dir=tmp_path / "restored")
    members = ",".join(f"{each.node_id}={each.listen}" for each in three.configs.values())
    restore(tmp_path / "backup", restored.data_dir, id=member, members=(members,))
    await three.start(member)
    advice = str(await three.wait_failed(member))
    assert "the old members have a leader" in advice
    restored.data_dir.rename(tmp_path / "aside")
    if member == 1:
        await operator.carries_out(
            advice, "leader. Move its directory aside, then start it with --members and --rejoin", member=1
        )
    else:
        assert "restore each from one backup" in advice
        await operator.carries_out(advice, "aside, and start with --members and --rejoin", member=3)
    await three.wait_equal()
    assert await read_counter(three[member], consistency="linearizable") == 1


@pytest.mark.slow
async def test_backup_with_the_stale_option_needs_no_majority(tmp_path):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path) as cluster:
        await cluster.wait_leader()
        await count_up(cluster[1])
        await cluster.stop(2, 3)
        client = replace(options(cluster[1]), timeout=0.5)
        with pytest.raises(NotApplied):
            await backup(file, client=client)
        assert not file.exists()
        await backup(file, stale=True, client=client)
        replica = cluster[1].replica  # its log may have entries that no majority has committed
        assert replica.store.applied_index <= read(file)[1].applied_index <= replica.raft.last_index
    assert [path.name for path in tmp_path.iterdir() if path.is_file()] == ["backup"]


async def test_copy_of_the_store_for_a_backup_is_released_when_the_connection_ends(tmp_path):
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.wait_leader()
        await enqueue(cluster[1], 300, args=bytes(2000))
        async with open_client([node.address for node in cluster.nodes], observer=True) as client:
            pieces = client.copy_store()
            await anext(pieces)
            client.route.give_up()
            with pytest.raises(Rejected, match="begin again"):
                await anext(pieces)


async def test_interrupted_backup_keeps_the_former_file(tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(b"former")
    with pytest.raises(KeyboardInterrupt), new_file(file):
        raise KeyboardInterrupt
    assert file.read_bytes() == b"former"
    assert list(tmp_path.iterdir()) == [file]


async def test_backup_syncs_in_small_chunks(tmp_path, monkeypatch):
    """A backup is often written to the disk of a member, whose log would wait for a large fsync."""
    synced, unsynced = [0], []

    def sync(handle):
        size = os.fstat(handle).st_size
        unsynced.append(size - synced[-1])
        synced.append(size)

    monkeypatch.setattr("quorker_transport.member.backup.sync_file", sync)
    with new_file(tmp_path / "backup") as write:
        for _ in range(40):
            write(bytes(1 << 18))
    assert synced[10] == 10 << 20
    assert max(unsynced[:10]) == 1 << 20


async def test_backup_replaces_only_regular_files(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InvalidInput, match="is not a regular file"), new_file(tmp_path / "pipe"):
        pass


async def test_restore_needs_an_empty_directory(tmp_path):
    file = tmp_path / "backup"
    async with local_cluster(tmp_path, 1) as cluster:
        await cluster.wait_leader()
        await backup(file, client=options(cluster[1]))
    with pytest.raises(InvalidInput, match="is not empty"):
        restore(file, cluster.configs[1].data_dir)


@pytest.mark.slow
@pytest.mark.parametrize("level", [OLDEST_SERVED, NEWEST], ids=["served", "newest"])
@pytest.mark.parametrize(("shape", "count"), [("one", 1), ("three", 3)])
async def test_clusters_of_0_1_0_are_backed_up_and_restored(shape, count, level, tmp_path):
    file = tmp_path / "backup"
    with tarfile.open(RELEASED / f"{shape}.tar.gz") as archive:
        archive.extractall(tmp_path)
    for data_dir in tmp_path.glob("n?"):
        data_dir.chmod(0o700)
    async with local_cluster(tmp_path, count, cluster="released") as old:
        await old.wait_leader()
        await old[1].submit(finish(level))
        await wait_until(lambda: old[1].replica.store.level == level, f"the cluster is at level {level}")
        await backup(file, client=options(old[1]))
    origin, kept = read(file)
    assert (origin.cluster, kept.level) == ("released", level)
    async with local_cluster(tmp_path / "new", count, start=False, cluster="released") as new:
        restore_all(file, list(new.configs.values()))
        await new.start()
        await new.wait_leader()
        await count_up(new[1])
        await new.wait_equal()
        store = new[1].replica.store
        assert (store.jobs.keys(), store.level) == (kept.jobs.keys(), level)


@pytest.mark.parametrize("stale", [False, True])
async def test_backup_that_cannot_be_sent_closes_its_generators(stale, tmp_path, recwarn):
    async def send(data):
        raise BrokenPipeError

    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        await enqueue(cluster[1], 3)
        with pytest.raises(BrokenPipeError):
            await back_up(client, send, pytest.fail, stale=stale)
        gc.collect()
    assert [str(each.message) for each in recwarn] == []
