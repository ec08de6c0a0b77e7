"""Decides when the leader raises the level of the state machine, and says what it waits for.

All voters and learners must support the new level: others could not even read the entries that
follow. Until the raise, each member can return to the previous version.

The leader waits some minutes before the raise, so that operators can still do that.

All this concerns the levels above `Replica.level_to_serve`. The replica raises a lower level to
that one by itself, whatever operators hold and whoever is connected. For a new cluster, which has
no previous version, it is the highest level that all members met so far support (decision 148).
"""

from typing import Final

from quorker_core.jobs.capacity import LEVEL_KEY
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import NodeId
from quorker_core.timing import NEVER

# Operators control upgrades through the hash `LEVEL_KEY`, which every version can write. The field
# `hold` has a reason to keep the current format level, or "" to release the hold. The field
# `finish` has a level that may be reached without the waiting time.
HOLD: Final = "hold"
FINISH: Final = "finish"
RAISE_AFTER_MS: Final = 5 * 60 * 1000  # time to notice that a version is bad, and to roll back
CHECK_MS: Final = 1_000


def hold(reason: str) -> SetRangeInHash:
    """Return the command that keeps the cluster at its current format level."""
    return SetRangeInHash(LEVEL_KEY, ((HOLD, reason),))


def finish(level: int) -> SetRangeInHash:
    """Return the command that raises the format level to `level` without the usual waiting time,
    once all members support that level."""
    return SetRangeInHash(LEVEL_KEY, ((FINISH, str(level)),))


class Upgrade:
    """Raises the cluster's format level when all members support a higher one. `supports` is the
    highest level that this build supports, and `others` has the highest level of each connected
    member."""

    def __init__(
        self, replica: Replica, supports: int = FIRST_LEVEL, raise_after_ms: int = RAISE_AFTER_MS
    ) -> None:
        self.supports = supports
        self.others: dict[NodeId, int] = {}
        self.check_at_ms = NEVER
        self._replica = replica
        self._raise_after_ms = raise_after_ms
        self._ready_since_ms: int | None = None
        self._raised: tuple[int, int] = 0, 0  # (term, level) of the last raise that was proposed
        replica.found_at(supports)

    def on_leader_changed(self) -> None:
        self.check_at_ms = 0
        self._ready_since_ms = None

    def on_connected(self, peer: NodeId, supports: int) -> None:
        self.others[peer] = supports
        if supports < self._replica.founding_level:
            self._replica.found_at(supports)
        self.check_at_ms = 0

    def on_disconnected(self, peer: NodeId) -> None:
        self.others.pop(peer, None)

    def check(self) -> None:
        """Raise the format level of the cluster if this member leads and the upgrade is due. Sets
        `check_at_ms` to the time of the next check."""
        replica = self._replica
        now = self._replica.now_ms
        if not self._has_level_to_wait_for:
            self.check_at_ms = NEVER
            return
        self.check_at_ms = now + CHECK_MS
        if replica.is_at_old_level or self.obstacle():
            self._ready_since_ms = None
            return
        if self._ready_since_ms is None:
            self._ready_since_ms = now
        if waits_ms := self.waits_ms():
            self.check_at_ms = now + min(CHECK_MS, waits_ms)
        elif replica.raise_level(self._target):
            self._raised = replica.raft.term, self._target

    @property
    def _known(self) -> dict[NodeId, int]:
        """Return the highest format level that each member supports, or 0 for a disconnected
        member."""
        others = {node: self.others.get(node, 0) for node in self._replica.raft.configuration.members()}
        return {**others, self._replica.node_id: self.supports}

    @property
    def _has_level_to_wait_for(self) -> bool:
        return self.is_pending and self.supports > self._replica.config.serves_from

    @property
    def _target(self) -> int:
        return min(self._known.values())

    def _field(self, name: str) -> str:
        return self._replica.store.collections.hashes.field(LEVEL_KEY, name) or ""

    def _level_in(self, name: str) -> int:
        """Return the level in this field, or -1. Any client can write any text there."""
        text = self._field(name)
        return int(text) if text.isdecimal() and len(text) < 10 else -1

    @property
    def is_pending(self) -> bool:
        """Return whether this member leads and supports a higher format level than the cluster
        uses."""
        return self._replica.is_leader and self.supports > self._replica.store.level

    def waits_ms(self) -> int:
        """Return how long the leader will still wait before it raises the format level, if no
        obstacle appears."""
        if self._replica.is_at_old_level or self._level_in(FINISH) >= self._target:
            return 0
        since = self._replica.now_ms if self._ready_since_ms is None else self._ready_since_ms
        return max(0, since + self._raise_after_ms - self._replica.now_ms)

    def obstacle(self) -> str:
        """Return why this leader cannot raise the format level yet, apart from the waiting time; ""
        if it can."""
        replica = self._replica
        if replica.is_at_old_level:
            return ""
        if reason := self._field(HOLD):
            return f"held: {reason}"
        if older := [f"{node}" for node, level in self._known.items() if level <= replica.store.level]:
            return f"waits for node {', '.join(older)}"
        if replica.is_changing_members or not replica.has_applied_own_term:
            return "waits for a change of members or leader"
        if self._raised == (replica.raft.term, self._target):
            return "is being raised"
        return ""
