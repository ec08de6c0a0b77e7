"""Checks the bounds on what a member keeps and writes between two snapshots, and on its store.

* A snapshot begins when enough log has been applied, which bounds the work of the next start.
* No snapshot begins earlier without a reason, which bounds the bytes that a member writes.
* The applied log in memory stays near `keep_bytes`, however rare snapshots are.
* A store that has reached its byte limit takes a new job only in place of ended jobs.

The sizes of the log come from the committed entries, not from the member's own counters.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from quorker_core.jobs.commands.catalogue import EnqueueFollowUps
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.member import snapshot_plan
from quorker_core.member.config import ReplicaConfig
from quorker_core.member.log_time import batch_in
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.messages import Entry
from quorker_sim.model.eviction import ENDED_JOBS_GO
from quorker_sim.model.state import ENDED
from quorker_sim.oracles.checks import FIRST, Violation
from quorker_sim.oracles.work import MeteredStore

WORK: Final = "bounded work between snapshots"
MEMORY: Final = "bounded memory [L6]"


class LogBounds:
    """Checks one process of a member, which starts from the snapshot at `index`.

    The host sets `spacing` to the bytes of log that it has requested between two snapshots, and
    sets `has_led` when the member becomes the leader.
    """

    def __init__(self, config: ReplicaConfig, committed: Sequence[Entry], index: int) -> None:
        self.spacing = 0
        self.has_led = False
        self._config = config
        self._name = f"n{config.raft.node_id}"
        self._committed = committed
        self._totals = [0] * (FIRST + 1)  # the bytes of all batches up to each index
        self._snapshot_index = self.applied_index = index
        self._largest_round = 0  # the most bytes that were applied at once

    def on_loaded(self, index: int) -> None:
        self._snapshot_index = self.applied_index = index

    def on_snapshot(self, index: int, *, is_needed: bool) -> None:
        """Check a snapshot that begins. It `is_needed` if an operator, a lagging follower or a full
        disk calls for it."""
        if not is_needed and not self._is_due(index):
            raise Violation(WORK, f"{self._name} begins a snapshot after only {self._progress(index)}")
        self._snapshot_index = index

    def on_applied(self, index: int, first_index: int, *, can_save: bool) -> None:
        """Check a member that has applied up to `index`, and keeps the log from `first_index`."""
        self._largest_round = max(self._largest_round, self._log_bytes(self.applied_index, index))
        self.applied_index = index
        if can_save and self._is_due(index):
            raise Violation(WORK, f"{self._name} begins no snapshot after {self._progress(index)}")
        # The log is trimmed at marks, and each mark may come one round late.
        marks = snapshot_plan.MARKS_HELD_BACK if self.has_led else snapshot_plan.MARKS_KEPT
        limit = (marks + 1) * (self._config.keep_bytes // snapshot_plan.MARKS_KEPT + self._largest_round)
        held = self._log_bytes(min(first_index - 1, index), index)
        if held > limit:
            raise Violation(MEMORY, f"{self._name} holds {held} bytes of applied log, more than {limit}")

    def _is_due(self, index: int) -> bool:
        since, config = self._snapshot_index, self._config
        is_long = index - since >= config.snapshot_after_entries
        is_large = self._batch_bytes(since, index) >= config.snapshot_after_bytes
        return (is_long or is_large) and self._log_bytes(since, index) >= self.spacing

    def _progress(self, index: int) -> str:
        since = self._snapshot_index
        return f"{index - since} entries with {self._batch_bytes(since, index)} bytes since index {since}"

    def _log_bytes(self, after: int, last: int) -> int:
        return self._batch_bytes(after, last) + (last - after) * ENTRY_OVERHEAD_BYTES

    def _batch_bytes(self, after: int, last: int) -> int:
        totals = self._totals
        while len(totals) <= last:
            totals.append(totals[-1] + len(batch_in(self._committed[len(totals) - FIRST - 1])))
        return totals[last] - totals[after]


class ByteLimitedStore(MeteredStore):
    """Checks the byte limit around each command. The reference model cannot, because it does not
    estimate the sizes of records."""

    def __init__(self) -> None:
        super().__init__()
        self.history.assume_empty()  # like the stores of simulated members

    def perform(self, seq: int, wire: Any) -> Reply:
        size, count, limits = self.state_bytes, len(self.jobs), self.limits
        ended = {job.id for job in self.jobs.values() if job.state in ENDED}
        evicted_before = len(self.outcome.evicted)
        reply = super().perform(seq, wire)
        evicted = self.outcome.evicted[evicted_before:]
        percent = limits.reserve_percent if wire[0] == EnqueueFollowUps.OP else 100
        is_full = 100 * size >= percent * limits.max_state_bytes
        store = f"at {self.applied_index}, a store with {size} of {limits.max_state_bytes} bytes"
        if is_full and len(self.jobs) > count and not evicted:
            raise Violation(MEMORY, f"{store} takes a new job")
        has_room = not is_full and len(self.jobs) + len(evicted) <= limits.max_jobs
        if evicted and (has_room or not ended.issuperset(evicted)):
            raise Violation(ENDED_JOBS_GO, f"{store} evicts {evicted}; ended are {sorted(ended)}")
        return reply
