"""Snapshot transfers that are interrupted, lost or refused."""

import threading
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.snapshot_files import SnapshotWriter
from quorker_core.disk.storage import LogStorage
from quorker_core.raft.messages import AppendResponse, Message, SnapshotMeta
from quorker_core.wire.requests import PeerMessage, SnapshotChunk
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.directory import snapshot_sender
from quorker_transport.directory.disk import RealFileSystem
from quorker_transport.member.node import Node
from quorker_transport.member.request_handler import RequestHandler
from tests.support.calls import enqueue
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = pytest.mark.trio


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """Node 1 leads, node 2 follows, and node 3 will need a snapshot of 20 chunks when it starts."""
    settings: dict[str, Any] = {"segment_bytes": 1 << 20, "snapshot_after_entries": 20, "keep_entries": 2}
    async with local_cluster(tmp_path, start=False, **settings) as running:
        await running.start(1, 2)
        await running.elect(1)
        for _ in range(25):
            await enqueue(running[1], args=bytes(100_000))
        await running.wait_equal()
        await wait_until(lambda: trimmed(running[1]) and trimmed(running[2]), "both logs are trimmed")
        yield running


def trimmed(node: Node) -> bool:
    return node.replica.raft.first_index > 2


class Lossy:
    """Drops chunks from the third on, unnoticed by the sender; `losing` is set at the first
    loss."""

    def __init__(self, node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
        self.losing = trio.Event()
        self.heals = False
        self._chunks = 0
        self._send_now: Callable[[int, PeerMessage], bool] = node.links.send_now
        monkeypatch.setattr(node.links, "send_now", self.send_now)

    def send_now(self, to: int, record: PeerMessage) -> bool:
        self._chunks += isinstance(record, SnapshotChunk)
        if isinstance(record, SnapshotChunk) and self._chunks > 2 and not self.heals:
            self.losing.set()
            return True
        return self._send_now(to, record)


@pytest.mark.slow
async def test_new_leader_restarts_an_interrupted_snapshot_transfer(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    lossy = Lossy(cluster[1], monkeypatch)
    await cluster.start(3)
    await lossy.losing.wait()
    await cluster.stop(1)
    await cluster.wait_leader(1)
    await cluster.wait_equal()


@pytest.mark.slow
async def test_restarted_receiver_gets_the_snapshot_again_at_once(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_sender, "TRANSFER_SECONDS", 1_000)
    lossy = Lossy(cluster[1], monkeypatch)
    await cluster.start(3)
    await lossy.losing.wait()
    await cluster.stop(3)
    lossy.heals = True
    await cluster.start(3)
    await cluster.wait_leader()
    await cluster.wait_equal()


@pytest.mark.slow
async def test_snapshot_is_not_read_on_the_event_loop(cluster, monkeypatch):
    readers, pread = set(), RealFileSystem.pread

    def noting(files, *where):
        if files.root == str(cluster.configs[1].data_dir):
            readers.add(threading.current_thread())
        return pread(files, *where)

    monkeypatch.setattr(RealFileSystem, "pread", noting)
    await cluster.start(3)
    await cluster.wait_leader()
    await cluster.wait_equal()
    assert readers
    assert threading.current_thread() not in readers


@pytest.mark.slow
async def test_stalled_transfer_is_repeated(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_sender, "TRANSFER_SECONDS", 0.2)
    lossy = Lossy(cluster[1], monkeypatch)
    await cluster.start(3)
    await lossy.losing.wait()
    lossy.heals = True
    await cluster.wait_leader()
    await cluster.wait_equal()


async def test_lost_reply_of_the_receiver_is_harmless(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.start(3)
    send: Callable[[int, Message], None] = cluster[3].links.send
    lost: list[Any] = []

    def lose_one(to: int, message: Message) -> None:
        if isinstance(message, AppendResponse) and not message.rejected and not lost:
            lost.append(message)
        else:
            send(to, message)

    monkeypatch.setattr(cluster[3].links, "send", lose_one)
    await cluster.wait_leader()
    await cluster.wait_equal()
    assert lost
    assert lost[0].index > 2, "it was the answer to the snapshot"


@pytest.mark.slow
@pytest.mark.parametrize("step", ["receive_snapshot", "add"])
async def test_receiver_with_a_full_disk_refuses_the_snapshot_and_stays_connected(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The connection also carries heartbeats, so it must not break."""
    full = [True]
    owner: Any = LogStorage if step == "receive_snapshot" else SnapshotWriter
    original: Callable[..., Any] = getattr(owner, step)

    def without_room(*args: Any) -> Any:
        is_bootstrap = isinstance(args[1], SnapshotMeta) and args[1].index == 1
        if full and not is_bootstrap:
            full.pop()
            raise DiskFull("no space left")
        return original(*args)

    monkeypatch.setattr(owner, step, without_room)
    await cluster.start(3)
    await cluster.wait_leader()
    lost: list[int] = []
    monkeypatch.setattr(RequestHandler, "on_peer_down", lambda _, peer: lost.append(peer))
    await cluster.wait_equal()
    assert not full
    assert 3 not in lost


@pytest.mark.slow
async def test_snapshot_that_is_damaged_on_its_way_is_sent_again(cluster, monkeypatch):
    send_now, damaged, results = cluster[1].links.send_now, [], []
    on_result = cluster[1].snapshots.sender.on_result

    def damage_once(to, record):
        if isinstance(record, SnapshotChunk) and record.offset and not damaged:
            record = replace(record, data=bytes([record.data[0] ^ 1]) + record.data[1:])
            damaged.append(record)
        return send_now(to, record)

    monkeypatch.setattr(cluster[1].links, "send_now", damage_once)
    monkeypatch.setattr(
        cluster[1].snapshots.sender, "on_result", lambda result: results.append(result) or on_result(result)
    )
    await cluster.start(3)
    await cluster.wait_equal()
    assert "arrived damaged" in repr(results)
