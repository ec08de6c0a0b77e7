"""Saves and loads a member's snapshots, and sends them: the leader sends the file on its disk."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

import trio

from quorker_core.counts import SLOW, Histogram
from quorker_core.errors import InvalidInput
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import LoadSnapshot, SaveSnapshot
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import InstallSnapshot, NodeId, SnapshotMeta
from quorker_core.wire.disk.filesystem import DiskFull
from quorker_core.wire.disk.snapshot_files import SnapshotWriter
from quorker_core.wire.requests import SnapshotBegin, SnapshotChunk, SnapshotEnd, SnapshotResult
from quorker_transport.clock import monotonic_ms
from quorker_transport.directory.disk import Disk
from quorker_transport.directory.errands import Errands, run_beside
from quorker_transport.directory.snapshot_receiver import Channel, SnapshotReceiver
from quorker_transport.memory_pauses import freeze_along, freeze_store, return_free_memory, short_turns
from quorker_transport.news import telling_if_slow
from quorker_transport.threads import in_thread

SLICE_MS: Final = 2  # of work before other tasks run
WINDOW_BYTES: Final = 2 << 20  # sent and not yet confirmed by the receiver
TRANSFER_SECONDS: Final = 20.0  # without progress, after which a transfer has failed
PAUSE_SECONDS: Final = 0.5  # before a transfer that failed is repeated
STOP_SECONDS: Final = 10.0
SPACED_MS_MAX: Final = 20 * 60_000  # at 1,000 jobs a second, the log outgrows a million jobs sooner
COMPACT_PAUSE_SECONDS: Final = 0.001
POLL_SECONDS: Final = 0.02
ERRAND_BYTES: Final = 512 << 10  # written at once, as each errand costs two switches of threads
BOOTSTRAP_INDEX: Final = 1  # every first member writes the same empty snapshot at this index and term


@dataclass(slots=True, eq=False)
class _Outgoing:
    to: NodeId
    confirmed: int = 0
    result: SnapshotResult | None = None
    progress: trio.Event | None = None


def _move(chunks: list[bytes], writer: SnapshotWriter) -> None:
    while chunks:
        writer.add(chunks.pop(0))


class TimeSlice:
    """Yields to the event loop after each time slice."""

    def __init__(self) -> None:
        self._until = monotonic_ms() + SLICE_MS

    async def checkpoint(self) -> None:
        if monotonic_ms() >= self._until:
            await trio.lowlevel.checkpoint()
            self._until = monotonic_ms() + SLICE_MS


class SnapshotMover:
    """All snapshots of one node. `start` runs a coroutine function in the node's nursery."""

    def __init__(
        self,
        replica: Replica,
        disk: Disk,
        channel: Channel,
        start: Callable[[Callable[[], Awaitable[None]]], None],
        wake: Callable[[], None],
        on_state_replaced: Callable[[], None],
        on_saved: Callable[[SnapshotMeta, int, int], None],
        *,
        follows_size: bool = False,
    ) -> None:
        """`on_saved` gets its size in bytes, and the ms that it took. `follows_size`: see
        `space_out`."""
        self.save_seconds = Histogram(SLOW)
        self.errands = Errands()
        self.receiver = SnapshotReceiver(replica, disk, self.errands, channel, start, wake)
        self._replica = replica
        self._disk = disk
        self._channel = channel
        self._start = start
        self._wake = wake
        self._on_state_replaced = on_state_replaced
        self._on_saved = on_saved
        self._numbers = count(1)
        self._outgoing: dict[int, _Outgoing] = {}
        self._sending_to: set[NodeId] = set()
        self._follows_size = follows_size
        self._spaced_ms = 0
        self.space_out()

    # ------------------------------------------------------------------ own state machine

    def space_out(self) -> None:
        """Let as much log pass as the last snapshot has bytes, so that snapshots at most double
        what is written. Less if the disk has no room for it."""
        if self._follows_size and self._disk.snapshots:
            size, self._spaced_ms = self._disk.snapshots[-1].size, monotonic_ms()
            self._replica.space_snapshots(max(0, min(size, (self._disk.free_bytes - 2 * size) // 3)))

    def tick(self, now_ms: int) -> None:
        """A log that grows slowly need not get as large, as a start after a crash applies it."""
        usual = self._replica.config.snapshot_after_bytes
        if now_ms >= self._spaced_ms + SPACED_MS_MAX and self._replica.snapshots.log_bytes_min > usual:
            self._replica.space_snapshots(usual)

    async def save_before_stop(self) -> None:
        """Spare the next start a long log."""
        replica = self._replica
        if replica.snapshots.log_bytes_min > replica.config.snapshot_after_bytes:
            self._follows_size = False
            replica.space_snapshots(0)
            self._wake()
            with trio.move_on_after(STOP_SECONDS):
                while replica.saving is not None or replica.snapshots.is_due():  # noqa: ASYNC110  # once
                    await trio.sleep(POLL_SECONDS)

    def save(self, effect: SaveSnapshot) -> None:
        self._start(lambda: self._save(effect))

    async def _save(self, effect: SaveSnapshot) -> None:
        began = monotonic_ms()
        try:
            with telling_if_slow("node %s: saving a snapshot", self._replica.node_id):
                size = await self._write_out(effect)
        except DiskFull:
            size = 0
        if size:
            took_ms = monotonic_ms() - began
            self.save_seconds.add(took_ms / 1000)
            self._on_saved(effect.meta, size, took_ms)
            keep_from = self._replica.snapshot_saved(effect.meta)
            self.space_out()
            freeze_store()
            await self._compact(keep_from)
        else:
            self._replica.snapshot_failed()
        self._wake()

    async def _compact(self, keep_from: int) -> None:
        """One file at a time: removing a large one takes milliseconds."""
        with self.errands.needed():
            for start in self._disk.segment_starts:
                await trio.sleep(COMPACT_PAUSE_SECONDS)
                await self.errands.run(self._disk.compact, min(start, keep_from))
            while self._disk.is_freeing:  # noqa: ASYNC110  # threads do it
                await trio.sleep(POLL_SECONDS)
        self.space_out()

    async def _write_out(self, effect: SaveSnapshot) -> int:
        """Its bytes; 0 if there is a newer one."""
        time_slice, size, chunks = TimeSlice(), 0, list[bytes]()
        async with self.errands.writing(self._disk.snapshot_writer, effect.meta) as writer:
            for chunk in effect.view.chunks():
                chunks.append(chunk)
                size += len(chunk)
                if sum(map(len, chunks)) >= ERRAND_BYTES:
                    await run_beside(_move, chunks, writer)
                await time_slice.checkpoint()
            await run_beside(_move, chunks, writer)
            return size if await self.errands.run(writer.finish) else 0

    def load(self, effect: LoadSnapshot) -> None:
        self._start(lambda: self._load(effect.meta))

    async def _load(self, meta: SnapshotMeta) -> None:
        """Rebuild the state machine in a thread. Nothing is applied meanwhile, but the log since
        the snapshot is written."""
        telling = telling_if_slow("node %s: loading a snapshot", self._replica.node_id)
        try:
            with self.errands.needed(), short_turns(), telling:
                store = await in_thread(self._rebuild, meta)
        except InvalidInput:
            if self._replica.loading == meta:
                raise
            return  # another call loads a newer snapshot
        self._replica.snapshot_loaded(meta, store)
        self.space_out()
        freeze_store()
        self._on_state_replaced()
        self._wake()
        await in_thread(return_free_memory)

    def _rebuild(self, meta: SnapshotMeta) -> JobStore:
        if meta.index <= BOOTSTRAP_INDEX:
            return JobStore(self._replica.store.wanted, epoch=self._replica.store.epoch)
        chunks = freeze_along(self._disk.open_snapshot(meta))
        return JobStore.restore(chunks, self._replica.store.wanted)

    # ------------------------------------------------------------------ sending

    def send(self, message: InstallSnapshot) -> None:
        """Send the snapshot that Raft names; one transfer per member at a time."""
        if message.to not in self._sending_to:
            self._sending_to.add(message.to)
            self._start(lambda: self._send(message))

    async def _send(self, message: InstallSnapshot) -> None:
        number, outgoing = next(self._numbers), _Outgoing(message.to)
        self._outgoing[number] = outgoing
        try:
            who = self._replica.node_id, message.to
            with telling_if_slow("node %s: sending a snapshot to node %s", *who):
                arrived = await self._stream(number, outgoing, message)
            if not arrived:
                await trio.sleep(PAUSE_SECONDS)
        finally:
            del self._outgoing[number]
            self._sending_to.discard(message.to)
        self._replica.snapshot_status(message.to, ok=arrived)
        self._wake()

    async def _stream(self, number: int, outgoing: _Outgoing, message: InstallSnapshot) -> bool:
        try:
            chunks = self._disk.open_snapshot(message.snapshot)
        except InvalidInput:
            return False  # a newer one replaced it, which Raft sends next
        if not self._channel.say(message.to, SnapshotBegin(number, message)):
            return False
        digest, size, time_slice = hashlib.sha256(), 0, TimeSlice()
        while (chunk := await run_beside(lambda: next(chunks, None))) is not None:
            self.errands.on_copy_sent()
            if not await self._send_piece(outgoing, SnapshotChunk(number, size, chunk)):
                return False
            digest.update(chunk)
            size += len(chunk)
            await time_slice.checkpoint()
        if not await self._send_piece(outgoing, SnapshotEnd(number, size, digest.digest())):
            return False
        await self._progress(outgoing, lambda: outgoing.result is not None)
        return outgoing.result is not None and outgoing.result.ok

    async def _send_piece(self, outgoing: _Outgoing, record: SnapshotChunk | SnapshotEnd) -> bool:
        """False if the receiver refused, disconnected or makes no progress."""
        position = record.offset if isinstance(record, SnapshotChunk) else record.size

        def has_room() -> bool:
            return outgoing.result is not None or position - outgoing.confirmed < WINDOW_BYTES

        await self._progress(outgoing, has_room)
        if outgoing.result is not None or not has_room():
            return False
        return await self._channel.wait_room(outgoing.to) and self._channel.say(outgoing.to, record)

    async def _progress(self, outgoing: _Outgoing, reached: Callable[[], bool]) -> None:
        while not reached():
            outgoing.progress = trio.Event()
            with trio.move_on_after(TRANSFER_SECONDS) as scope:
                await outgoing.progress.wait()
            if scope.cancelled_caught:
                return

    def on_result(self, result: SnapshotResult) -> None:
        outgoing = self._outgoing.get(result.transfer)
        if outgoing is None:
            return
        outgoing.confirmed = max(outgoing.confirmed, result.received)
        if result.done:
            outgoing.result = result
        if outgoing.progress is not None:
            outgoing.progress.set()

    def on_peer_down(self, peer: NodeId) -> None:
        """End the transfers to this member: their last pieces may be lost."""
        for number, outgoing in self._outgoing.items():
            if outgoing.to == peer:
                self.on_result(SnapshotResult(number, True, False, 0, "the connection was lost"))
