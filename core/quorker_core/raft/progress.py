"""Tracks what a leader knows about one follower's log, and how fast it may send to it.

A `FollowerProgress` is a small state machine (probe, replicate, snapshot) with an in-flight window.

This module follows `Progress` and `Inflights` in the package `tracker` of etcd's Raft library,
method by method. The paper has only `next_index` and `match_index`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, TypeAlias

from quorker_core import self_checks
from quorker_core.raft.messages import NodeId
from quorker_core.raft.quorum import JointVoters, VoteResult, joint_committed_index, joint_vote_result


class ProgressState(Enum):
    """Says how a leader currently sends its log to a follower."""

    PROBE = "probe"  # it is unknown where the logs match, so send one append at a time
    REPLICATE = "replicate"  # pipelined: next_index runs ahead of the acknowledgements
    SNAPSHOT = "snapshot"  # a snapshot is on its way: no appends


# These are cached, because every append uses them and enum members are ten times slower to look up
# on Python 3.11.
PROBE: Final = ProgressState.PROBE
REPLICATE: Final = ProgressState.REPLICATE
SNAPSHOT: Final = ProgressState.SNAPSHOT


class InflightWindow:
    """Tracks the appends sent and not yet acknowledged, limited by number and by bytes.

    `max_bytes` 0 means no limit. One append may cross the byte limit, because otherwise a large
    entry could never be sent.
    """

    __slots__ = ("_sent", "bytes", "max_bytes", "max_messages")

    def __init__(self, max_messages: int, max_bytes: int = 0) -> None:
        self.max_messages = max_messages
        self.max_bytes = max_bytes
        self.bytes = 0
        self._sent: deque[tuple[int, int]] = deque()  # (index of the last entry, bytes)

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        return len(self._sent) >= self.max_messages or 0 < self.max_bytes <= self.bytes

    def add(self, last_index: int, size: int) -> None:
        """Record an append that ends at `last_index`. Call if not full, with rising indexes."""
        sent = self._sent
        assert not self.is_full, "an append was sent past the in-flight limit"
        assert not sent or sent[-1][0] < last_index, "in-flight indexes must rise"
        sent.append((last_index, size))
        self.bytes += size

    def free_to(self, index: int) -> None:
        """Forget every append that ends at or below `index`."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self.bytes -= sent.popleft()[1]
        assert not self_checks.ON or sent or not self.bytes, "an empty window counts no bytes"

    def clear(self) -> None:
        self._sent.clear()
        self.bytes = 0


class FollowerProgress:
    """Holds what the leader knows about one follower. 0 <= match_index < next_index always holds.

    The logs agree up to `match_index`. `next_index` is the next entry to send. In SNAPSHOT, it
    follows the higher of `pending_snapshot` and `match_index`. `sent_commit` is the highest commit
    index that was sent. While `paused`, the leader waits for a response before the next append. A
    heartbeat response also ends the pause, because the append may be lost.

    `session` identifies this period of the follower's membership, and responses from another
    session never count. `flight` counts the returns to PROBE. A response from an earlier flight may
    confirm entries, but its rejection is ignored.

    `rejoin` is the follower's rejoin id while its responses do not count, and otherwise 0.
    `remembered` keeps the `match_index` from before the rejoin, until the follower reports where
    its log ends.
    """

    __slots__ = (
        "flight",
        "inflight",
        "is_learner",
        "match_index",
        "next_index",
        "paused",
        "pending_snapshot",
        "recent_active",
        "rejoin",
        "remembered",
        "sent_commit",
        "session",
        "state",
    )

    def __init__(
        self,
        next_index: int,
        inflight: InflightWindow,
        *,
        match_index: int = 0,
        is_learner: bool = False,
        recent_active: bool = False,
        session: int = 0,
        rejoin: int = 0,
    ) -> None:
        self.match_index = match_index
        self.next_index = next_index
        self.sent_commit = 0
        self.state = PROBE
        self.paused = False
        self.pending_snapshot = 0
        self.recent_active = recent_active
        self.is_learner = is_learner
        self.session = session
        self.rejoin = rejoin
        self.remembered = 0
        self.flight = 0
        self.inflight = inflight

    @property
    def is_paused(self) -> bool:
        """Return whether no append may be sent now."""
        return self.paused or self.state is SNAPSHOT

    def with_learner(self, is_learner: bool) -> FollowerProgress:
        """Return a copy for the same follower after a promotion or demotion."""
        twin = FollowerProgress(
            self.next_index,
            self.inflight,
            match_index=self.match_index,
            is_learner=is_learner,
            recent_active=self.recent_active,
            session=self.session,
            rejoin=self.rejoin,
        )
        twin.state, twin.paused = self.state, self.paused
        twin.sent_commit, twin.pending_snapshot = self.sent_commit, self.pending_snapshot
        twin.flight = self.flight
        return twin

    def become_probe(self) -> None:
        """Start to probe for the point where the logs match, after `match_index` or a pending
        snapshot."""
        base = max(self.match_index, self.pending_snapshot)  # `pending_snapshot` is 0 in other states
        self._enter(PROBE, base + 1)
        self.flight += 1
        self.sent_commit = min(self.sent_commit, base)

    def become_replicate(self) -> None:
        """Start to pipeline appends after `match_index`, now that the follower's log is known to
        match."""
        self._enter(REPLICATE, self.match_index + 1)

    def become_snapshot(self, snapshot_index: int) -> None:
        """Record that a snapshot that ends at `snapshot_index` is on its way."""
        self._enter(SNAPSHOT, snapshot_index + 1)
        self.pending_snapshot = self.sent_commit = snapshot_index

    def _enter(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next_index = next_index
        self.paused = False
        self.pending_snapshot = 0
        self.inflight.clear()

    def sent_entries(self, count: int, size: int) -> None:
        """Record that an append with `count` entries of `size` bytes, starting at next_index, was
        sent."""
        if self.state is REPLICATE:
            if count:
                self.next_index += count
                self.inflight.add(self.next_index - 1, size)
            self.paused = self.inflight.is_full
        elif self.state is PROBE:
            self.paused = self.paused or count > 0
        else:
            raise AssertionError("an append was sent to a follower that waits for a snapshot")

    def can_bump_commit(self, index: int) -> bool:
        """Return whether sending this commit index may advance the follower's commit index."""
        return self.sent_commit < index and self.sent_commit < self.next_index - 1

    def maybe_update(self, index: int) -> bool:
        """Record that the follower acknowledged entries up to `index`. Return False if that was
        already known."""
        if index <= self.match_index:
            return False
        self.match_index = index
        if index >= self.next_index:
            self.next_index = index + 1
        self.paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Move `next_index` back after the follower rejected an append that follows index
        `rejected`. The follower's log may agree with ours up to `hint`.

        Return False if the rejection is stale, because that index has since been acknowledged or
        the append was not the last probe.
        """
        if self.state is REPLICATE:
            if rejected <= self.match_index:
                return False
            self.next_index = self.match_index + 1
        elif rejected != self.next_index - 1:
            return False
        else:
            self.next_index = max(min(rejected, hint + 1), self.match_index + 1)
            self.paused = False
        self.sent_commit = min(self.sent_commit, self.next_index - 1)
        return True


ProgressMap: TypeAlias = dict[NodeId, FollowerProgress]


@dataclass(frozen=True, slots=True)
class ProgressTemplate:
    """Holds the initial values for the `FollowerProgress` of followers that join the configuration
    now."""

    last_index: int
    max_inflight_messages: int
    max_inflight_bytes: int = 0
    session: int = 0

    def new(self, *, is_learner: bool = False) -> FollowerProgress:
        """Return the progress of a new follower. It counts as active, because otherwise the next
        quorum check could fail."""
        return FollowerProgress(
            max(self.last_index, 1),
            InflightWindow(self.max_inflight_messages, self.max_inflight_bytes),
            is_learner=is_learner,
            recent_active=True,
            session=self.session,
        )


def committed(voters: JointVoters, progress: Mapping[NodeId, FollowerProgress]) -> int:
    """Return the highest index that the voters' acknowledgements commit."""
    counted = {node_id: 0 if known.rejoin else known.match_index for node_id, known in progress.items()}
    return joint_committed_index(voters, counted)


def quorum_active(voters: JointVoters, progress: Mapping[NodeId, FollowerProgress]) -> bool:
    """Return whether a quorum of voters was heard from since `recent_active` was last cleared."""
    active = {
        node_id: known.recent_active and not known.rejoin
        for node_id, known in progress.items()
        if not known.is_learner
    }
    return joint_vote_result(voters, active) is VoteResult.WON
