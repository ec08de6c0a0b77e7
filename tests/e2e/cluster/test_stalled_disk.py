"""A disk that stalls during a snapshot, a backup or an allocation does not stop the member."""

import errno
import os
import threading

import pytest
import trio

from quorker_core.disk.snapshot_files import CHUNK_BYTES_MAX
from quorker_core.errors import OperationError, StorageFailed
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.raft.messages import InstallSnapshot, SnapshotMeta
from quorker_core.wire.requests import SnapshotBegin, SnapshotChunk
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.directory import disk, disk_thread, snapshot_receiver
from quorker_transport.directory.disk import RealFileSystem
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio


class Syncs:
    """Controls the fsyncs of one member. Those in threads wait for `go`, and those on the event
    loop are counted."""

    def __init__(self, cluster, number, monkeypatch):
        self.go = threading.Event()
        self.on_loop = self.waiting = 0
        self.error = None
        self._root = os.fspath(cluster.configs[number].data_dir)
        self._loop = threading.current_thread()
        for name in ("fdatasync", "fsync_dir"):
            monkeypatch.setattr(RealFileSystem, name, self._watched(getattr(RealFileSystem, name)))

    def _watched(self, sync):
        def watched(files, target):
            if files.root == self._root:
                self._wait()
            sync(files, target)

        return watched

    def _wait(self):
        if threading.current_thread() is self._loop:
            self.on_loop += 1
            return
        self.waiting += 1
        self.go.wait()
        if self.error:
            raise self.error

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.go.set()


def begin_snapshot(node):
    node.replica.request_snapshot()
    node.driver.wake()


async def stall_snapshot(node, syncs):
    begin_snapshot(node)
    await wait_until(lambda: syncs.waiting > 0, "the snapshot waits for the disk")
    syncs.on_loop = 0


async def fill(node):
    await enqueue(node, 3, args=bytes(60_000))


async def times_out(node):
    with pytest.raises(OperationError):
        await node.submit(EnqueueJobs((NewJob("late", b""),)), timeout=0.1)


async def test_calls_end_in_time_during_a_disk_stall_and_are_written_in_order_afterwards(
    tmp_path, monkeypatch
):
    async with local_cluster(tmp_path, 1) as cluster:
        node = await cluster.wait_leader()
        await fill(node)
        with Syncs(cluster, 1, monkeypatch) as syncs:
            await stall_snapshot(node, syncs)
            for _ in range(3):
                await times_out(node)
            assert len(node.replica.store.jobs) == 3, "nothing counts before it is durable"
            assert syncs.on_loop == 0
        await enqueue(node)
        jobs = dict(node.replica.store.jobs)
        await cluster.restart(1)
        await enqueue(await cluster.wait_leader())
        assert [*dict(cluster[1].replica.store.jobs).items()][:-1] == [*jobs.items()]


@pytest.mark.slow
async def test_leader_with_a_stalled_disk_steps_down_and_the_others_continue(tmp_path, monkeypatch):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        await fill(cluster[1])
        with Syncs(cluster, 1, monkeypatch) as syncs:
            await stall_snapshot(cluster[1], syncs)
            await enqueue(cluster[2])
            await wait_until(lambda: not cluster[1].is_leader, "node 1 steps down")
            await enqueue(cluster[2])
            assert "its disk did not keep up" in [event.why for event in cluster[1].driver.recent.events]
            assert syncs.on_loop == 0
        await cluster.wait_equal()


@pytest.mark.slow
async def test_stopping_member_keeps_its_directory_locked_until_a_stalled_write_has_ended(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(disk_thread, "COPY_WRITTEN_MS", 3_600_000)
    async with local_cluster(tmp_path, 1) as cluster, trio.open_nursery() as nursery:
        node = await cluster.wait_leader()
        await fill(node)
        async with open_client([node.address], observer=True) as client:
            assert [piece async for piece in client.copy_store()]
        with Syncs(cluster, 1, monkeypatch) as syncs:
            await times_out(node)
            assert syncs.waiting
            nursery.start_soon(cluster.stop, 1)
            await wait_until(lambda: node.driver._context is None, "the driver is cancelled")
            await trio.sleep(0.1)
            assert syncs.on_loop == 0, "the log is not sealed during a write"
            with pytest.raises(disk.DirectoryInUse):
                disk.lock_directory(os.fspath(cluster.configs[1].data_dir))


async def test_fsync_that_fails_in_a_thread_stops_the_member(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 1) as cluster:
        node = await cluster.wait_leader()
        await fill(node)
        with Syncs(cluster, 1, monkeypatch) as syncs:
            await stall_snapshot(node, syncs)
            await times_out(node)
            syncs.error = OSError(errno.EIO, "Input/output error")
        failure = await cluster.wait_failed(1)
        assert isinstance(failure, StorageFailed)
        assert "Input/output error" in str(failure)


async def test_log_is_written_in_a_thread_while_old_snapshot_files_are_being_deleted(tmp_path, monkeypatch):
    freed, free = threading.Event(), RealFileSystem._free
    monkeypatch.setattr(disk, "LARGE_BYTES", 1)
    monkeypatch.setattr(RealFileSystem, "_free", lambda *given: freed.wait() and free(*given))
    async with local_cluster(tmp_path, 1) as cluster:
        node = await cluster.wait_leader()
        try:
            for _ in range(2):
                await fill(node)
                begin_snapshot(node)
                await wait_until(lambda: node.replica.saving is None, "it is saved")
            await wait_until(lambda: node.disk.is_freeing, "the first snapshot is removed")
            with Syncs(cluster, 1, monkeypatch) as syncs:
                syncs.go.set()
                await enqueue(node)
                await trio.sleep(0.2)
                await enqueue(node)
            assert syncs.on_loop == 0
        finally:
            freed.set()
        await wait_until(lambda: not node.snapshots.disk_thread.users, "the loop writes the log again")


@pytest.mark.slow
async def test_calls_end_in_time_while_the_next_segment_is_allocated(tmp_path, monkeypatch):
    go, begun = threading.Event(), []
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        node = cluster[1]
        monkeypatch.setattr(type(node.disk), "wants_prepare", property(lambda asked: asked is node.disk))
        monkeypatch.setattr(node.disk, "prepare", lambda: begun.append(1) or go.wait())
        try:
            await wait_until(lambda: bool(begun), "the allocation waits for the disk")
            await enqueue(node)
            await cluster.stop(2)
            await cluster.stop(3)
            with trio.fail_after(30):
                await times_out(node)
                await wait_until(lambda: not node.is_leader, "node 1 notices that it is alone")
            assert len(begun) == 1
        finally:
            go.set()


async def test_receiver_with_a_stalled_disk_aborts_a_snapshot_transfer_when_its_buffer_is_full(
    tmp_path, monkeypatch
):
    async with local_cluster(tmp_path, 1) as cluster:
        node, said = await cluster.wait_leader(), []
        monkeypatch.setattr(node.links, "send_now", lambda _, record: said.append(record))
        term, piece = node.replica.raft.term, bytes(1 << 20)
        with Syncs(cluster, 1, monkeypatch) as syncs:
            node.snapshots.receiver.on_begin(
                2, SnapshotBegin(1, InstallSnapshot(2, 1, term, SnapshotMeta(99, term)))
            )
            node.snapshots.receiver.on_chunk(2, SnapshotChunk(1, 0, piece))
            await wait_until(lambda: syncs.waiting > 0, "the snapshot waits for the disk")
            for offset in range(len(piece), snapshot_receiver.WAITING_BYTES_MAX + 1, len(piece)):
                assert not said
                node.snapshots.receiver.on_chunk(2, SnapshotChunk(1, offset, piece))
            assert [(each.done, each.ok) for each in said] == [(True, False)]
        await wait_until(lambda: not node.snapshots.disk_thread.users, "the transfer is given up")
        assert not [*tmp_path.glob("*/snap/*.tmp")]


async def test_oversized_snapshot_chunk_ends_its_transfer_and_the_member_continues(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 1) as cluster:
        node, said = await cluster.wait_leader(), []
        monkeypatch.setattr(node.links, "send_now", lambda _, record: said.append(record))
        term, receiver = node.replica.raft.term, node.snapshots.receiver
        receiver.on_begin(2, SnapshotBegin(1, InstallSnapshot(2, 1, term, SnapshotMeta(99, term))))
        receiver.on_chunk(2, SnapshotChunk(1, 0, bytes(CHUNK_BYTES_MAX + 1)))
        await wait_until(lambda: bool(said), "it is refused")
        assert (said[0].done, said[0].ok) == (True, False)
        await enqueue(node)
