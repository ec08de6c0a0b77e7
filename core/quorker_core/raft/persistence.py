"""Orders writes to disk, and holds back messages until the writes that they depend on are durable.

Writes are numbered, and become durable in order. The log on disk equals the log in memory up to
index `stable`. Truncating the log lowers `stable` at once. It also limits how far the writes in
flight can raise `stable`, so that a late acknowledgement of overwritten entries has no effect.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from quorker_core import self_checks
from quorker_core.raft.effects import Persist, Send
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import NOBODY, AppendResponse, HardState, SnapshotMeta

NOTHING_CUT: Final = 0


@dataclass(slots=True)
class Write:
    """Tracks an unacknowledged `Persist`, which makes the log durable up to `last_index`."""

    seq: int
    last_index: int
    hard_state: HardState | None
    snapshot: SnapshotMeta | None


@dataclass(slots=True)
class Durable:
    """Holds the result of acknowledged writes: the hard state on disk, and any snapshot to
    install."""

    hard_state: HardState
    snapshot: SnapshotMeta | None = None


class PersistenceLane:
    """Numbers the disk writes of one member, and tracks them until they are acknowledged.

    `next_unwritten` is the first entry that is not part of any write yet. `written` is the hard
    state as of the newest write. `cut_from` and `snapshot` are the truncation and the snapshot with
    which the next write must begin.
    """

    __slots__ = (
        "cut_from",
        "durable",
        "held",
        "in_flight",
        "next_unwritten",
        "seq",
        "snapshot",
        "stable",
        "written",
    )

    def __init__(self, last_index: int, hard_state: HardState) -> None:
        self.seq = 0
        self.stable = last_index
        self.next_unwritten = last_index + 1
        self.in_flight: deque[Write] = deque()
        self.held: list[Send] = []
        self.durable = Durable(hard_state)
        self.written = hard_state
        self.cut_from = NOTHING_CUT
        self.snapshot: SnapshotMeta | None = None

    def cut(self, index: int) -> None:
        """Record that the log was truncated: entries >= `index` do not count, neither on disk nor
        in flight."""
        if index < self.next_unwritten:
            self.cut_from = min(self.cut_from or index, index)
            self.next_unwritten = index
        self.stable = min(self.stable, index - 1)
        for write in self.in_flight:
            write.last_index = min(write.last_index, index - 1)
        self.held = [send for send in self.held if not _speaks_for(send, index)]

    def replace(self, snapshot: SnapshotMeta, kept_to: int, last_index: int) -> None:
        """Record that `snapshot` replaces a log that was committed up to `kept_to` and ended at
        `last_index`."""
        if last_index > kept_to:
            self.cut(kept_to + 1)
        self.snapshot = snapshot
        self.next_unwritten = snapshot.index + 1

    def next_write(self, log: RaftLog, now: HardState, persist_commit: bool) -> Persist | None:
        """Return the next disk write, or None if none is needed. A write is needed if the disk is
        out of date, or if held messages must wait for earlier writes to become durable."""
        written = self.written
        promise_moved = (
            now.term != written.term
            or now.voted_for != written.voted_for
            or now.forgotten is not written.forgotten
        )
        commit_moved = now.commit_index != written.commit_index
        must_sync = (
            promise_moved
            or self.next_unwritten <= log.last_index
            or self.cut_from != NOTHING_CUT
            or self.snapshot is not None
        )
        if must_sync or (commit_moved and persist_commit) or (self.held and self.in_flight):
            return self._emit(log, now if promise_moved or commit_moved else None, must_sync)
        return None

    def _emit(self, log: RaftLog, hard_state: HardState | None, must_sync: bool) -> Persist:
        assert not self_checks.ON or _keeps_promises(self.written, hard_state or self.written), (
            "a promise is never taken back"
        )
        assert not self_checks.ON or log.first_index <= self.next_unwritten, (
            "entries are written before they are dropped"
        )
        self.seq += 1
        persist = Persist(
            self.seq,
            hard_state,
            self.cut_from or None,
            log.entries(self.next_unwritten, log.last_index + 1),
            self.snapshot,
            must_sync,
            tuple(self.held),
        )
        self.in_flight.append(Write(self.seq, log.last_index, hard_state, self.snapshot))
        self.next_unwritten = log.last_index + 1
        self.written = hard_state or self.written
        self.cut_from = NOTHING_CUT
        self.snapshot = None
        self.held = []
        return persist

    def acknowledge(self, seq: int) -> Durable:
        """Record that the writes up to `seq` are durable. Return the hard state on disk, and the
        newest snapshot that these writes contained, if any."""
        durable = self.durable
        durable.snapshot = None
        while self.in_flight and self.in_flight[0].seq <= seq:
            write = self.in_flight.popleft()
            self.stable = max(self.stable, write.last_index)
            durable.hard_state = write.hard_state or durable.hard_state
            durable.snapshot = write.snapshot or durable.snapshot
        return durable


def _keeps_promises(old: HardState, new: HardState) -> bool:
    return new.term > old.term or (new.term == old.term and old.voted_for in (NOBODY, new.voted_for))


def _speaks_for(send: Send, index: int) -> bool:
    """Return whether a message acknowledges an entry at or after `index`. Such a message must not
    be sent once that entry has been truncated."""
    message = send.message
    return isinstance(message, AppendResponse) and not message.rejected and message.index >= index
