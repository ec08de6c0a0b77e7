"""The limit of guarantee D5: what members, calls and commands say once no new file fits."""

import errno
import os
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import ConfigurationError, NotApplied, OperationError, OutOfSpace, Unknown
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_core.raft.messages import NOBODY
from quorker_jepsen_like.waiting import PATIENCE_SECONDS, wait_until
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import Disk
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

SEGMENT_BYTES = 1 << 16
SETTINGS = StorageSettings(SEGMENT_BYTES, SEGMENT_BYTES)
IDENTITY = Identity(bytes(16), 1)
BLOCKED = "the disk of member 1 is full, so that member cannot write its log: free space on that disk"


@pytest.fixture
def volume(monkeypatch):
    """No file can be created below the paths in `full`, although the disk reports free bytes.
    `inodes` has the numbers of all and of free inodes that it then reports."""
    volume = SimpleNamespace(full=(), inodes=(1000, 500), code=errno.ENOSPC)
    real_open, real_statvfs = os.open, os.statvfs

    def is_full(path):
        return str(path).startswith(tuple(map(str, volume.full)))

    def open_file(path, flags, *more, **options):
        if flags & os.O_EXCL and is_full(path):
            raise OSError(volume.code, os.strerror(volume.code), path)
        return real_open(path, flags, *more, **options)

    def statvfs(path):
        if not is_full(path):
            return real_statvfs(path)
        return SimpleNamespace(
            f_bavail=1 << 30, f_frsize=4096, f_files=volume.inodes[0], f_favail=volume.inodes[1]
        )

    monkeypatch.setattr(os, "open", open_file)
    monkeypatch.setattr(os, "statvfs", statvfs)
    return volume


@pytest.fixture
async def node(operator, tmp_path):
    async with local_cluster(tmp_path, 1, segment_bytes=SEGMENT_BYTES) as operator.cluster:
        yield await operator.cluster.elect(1)


async def block_log(node):
    """Write an entry that needs a new segment."""
    with suppress(OperationError):
        await enqueue(node, 2, args=bytes(SEGMENT_BYTES // 2), timeout=0.1)
    await wait_until(lambda: node.driver.writer.is_blocked, "the log is blocked")


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
async def test_sole_member_with_a_blocked_log_advises_only_to_free_space(
    operator, node, volume, tmp_path, code
):
    await enqueue(node)
    volume.full, volume.code = [tmp_path], code
    await block_log(node)
    finding = await operator.sees("disk_full")
    assert f"{finding['summary']}: {finding['remedy']}" == BLOCKED
    assert "disk_slow" not in [each.code for each in node.findings()]
    printed = await operator.run("queue purge default --yes --timeout 0.5", (4,))
    assert BLOCKED in printed.err
    assert "leader" not in printed.err
    volume.full = ()
    await operator.sees_end("disk_full")
    await operator.run("queue purge default --yes")


async def test_each_call_to_a_member_with_a_blocked_log_names_the_disk(node, volume, tmp_path, monkeypatch):
    monkeypatch.setattr("quorker_transport.client.session_driver.UNANSWERED_SECONDS", PATIENCE_SECONDS)
    app = App(node.cluster_id, runs_in="trio")
    task = app.task(name="send")(block_log)
    async with open_client([node.address]) as client, app.connect(node.address, timeout=1):
        await enqueue(client)
        await task.aenqueue(1)
        volume.full = [tmp_path]
        await block_log(node)
        for connection in (node, client):
            with pytest.raises(Unknown, match=f"may not have been applied; {BLOCKED}$"):
                await connection.submit(KeepAlive(), timeout=0.1)
            with pytest.raises(OutOfSpace, match=f"{BLOCKED}$"):
                await enqueue(connection, timeout=0.2)
        with pytest.raises(NotApplied, match=f"{BLOCKED}$"):
            await task.aenqueue(1)
        with pytest.raises(OperationError, match=f"{BLOCKED}$"):
            await node.change_member(MemberChange(Action.UPDATE, 1, free_addresses(1)[0]), timeout=0.1)
        volume.full = ()
        assert await enqueue(client)


async def test_cluster_whose_logs_are_all_blocked_blames_no_missing_member(operator, volume, tmp_path):
    async with local_cluster(tmp_path, segment_bytes=SEGMENT_BYTES) as operator.cluster:
        leader = await operator.cluster.elect(1)
        volume.full = [tmp_path]
        await block_log(leader)
        await wait_until(lambda: leader.replica.raft.leader == NOBODY, "the leader has stepped down")
        nodes = operator.cluster.nodes
        await wait_until(
            lambda: (
                {each.remedy for node in nodes for each in node.findings()} == {"free space on that disk"}
            ),
            "all members advise only to free space",
        )
        assert "Member 1 cannot vote, because its disk is full" in (await operator.plan())[1]
        volume.full = ()
        assert await enqueue(await operator.cluster.wait_leader())


async def keep_enqueueing(node):
    while True:
        await enqueue(node, args=bytes(SEGMENT_BYTES // 16))


async def test_leader_without_inodes_is_called_full_and_hands_over(operator, volume, tmp_path):
    async with local_cluster(tmp_path, segment_bytes=SEGMENT_BYTES) as operator.cluster:
        node = await operator.cluster.elect(1)
        volume.full, volume.inodes = [node.config.data_dir], (1000, 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_enqueueing, node)
            await wait_until(lambda: not node.replica.has_space, "the disk counts as full")
            nursery.cancel_scope.cancel()  # A call gets no answer if the log was blocked first.
        await operator.cluster.wait_leader(1)
        finding = await operator.sees("disk_full")
        assert "the disk of member 1 is full (no inode is free)" in finding["summary"]
        assert finding["remedy"] == "remove other files from that disk"
        assert "disk_slow" not in [each.code for each in node.findings()]
        volume.full = ()
        await operator.sees_end("disk_full")


@pytest.mark.parametrize(("inodes", "lacks_inodes"), [((1000, 0), True), ((1000, 1), False), ((0, 0), False)])
async def test_inodes_count_only_after_a_refused_file_and_never_on_btrfs(
    volume, tmp_path, inodes, lacks_inodes
):
    disk = Disk.open(tmp_path, IDENTITY, SETTINGS)
    volume.full, volume.inodes = [tmp_path], inodes
    assert not disk.is_low
    with pytest.raises(DiskFull):
        disk.prepare()
    assert disk.is_low == disk.lacks_inodes == lacks_inodes
    assert disk.free_bytes, "the history is trimmed by this number, and that would free no inode"
    volume.inodes = (1000, 1)
    assert not disk.is_low
    disk.close()


async def test_start_without_inodes_needs_no_reserve_and_says_why_it_fails_otherwise(volume, tmp_path):
    Disk.open(tmp_path / "old", IDENTITY, SETTINGS).close()
    (tmp_path / "old/RESERVE").unlink()
    volume.full, volume.inodes = [tmp_path], (1000, 0)
    Disk.open(tmp_path / "old", IDENTITY, SETTINGS).close()
    with pytest.raises(ConfigurationError, match="no inode is free"):
        Disk.open(tmp_path / "new", IDENTITY, SETTINGS)
