"""Checks the bounds on what a member keeps and writes between two snapshots, and on its store.

* A snapshot begins when enough log has been applied, which bounds the work of the next start.
* No snapshot begins earlier without a reason, which bounds the bytes that a member writes.
* The applied log in memory stays near `keep_bytes`, however rare snapshots are.

The sizes of the log come from the committed entries, not from the member's own counters.

`MeteredStore` checks that no log entry does much work beyond what its commands name.
A member applies an entry on the thread that also sends its heartbeats. Time cannot be checked in a
simulation, so this oracle counts operations: each change of a job or of a turn, and each job or
queue entry that is removed. Runs lower the limit `piece`, so that few jobs suffice to exceed it.
"""

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.jobs.store import JobStore
from quorker_core.member import snapshot_plan
from quorker_core.member.config import ReplicaConfig
from quorker_core.member.log_time import batch_in
from quorker_core.packing import Decoded
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.messages import Entry
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation

BOUNDED: Final = "bounded work per entry"
# Starting a job takes three operations: removing it from its queue, changing its state, and
# updating the order in which sessions get jobs.
TAKE_OPERATIONS: Final = 3
# Maintenance has about six kinds of work, each with up to four operations for a job.
PIECE_OPERATIONS: Final = 24
IN_PIECES: Final = c.ReleaseDue | c.ExpireRecords | c.Maintain | c.CancelBatch | c.FetchNext
"""Each of these commands may do only a bounded amount of work, however much work is waiting."""


class MeteredStore(JobStore):
    """Counts the operations of each maintenance command, and those that the store performs after
    the commands of an entry, such as dispatch."""

    _excess = ""
    _mark = 0, 0, 0

    def apply(self, index: int, data: bytes) -> ApplyResult:
        outcome = super().apply(index, data)
        # The violation is raised here, because the store catches exceptions that its hooks raise.
        if self._excess:
            raise Violation(
                BOUNDED,
                f"the store does too much work for entry {index}: {self._excess}",
                blames=LOG,
                entry=index,
            )
        return outcome

    def handle(self, command: c.Command, wire: Decoded) -> Reply:
        if not isinstance(command, IN_PIECES):
            return super().handle(command, wire)
        self._begin_count()
        reply = super().handle(command, wire)
        self._end_count(type(command).__name__, PIECE_OPERATIONS * self.limits.piece)
        return reply

    def before_dispatch(self) -> None:
        self._begin_count()
        super().before_dispatch()
        self._end_count("resolving continuations", PIECE_OPERATIONS * self.limits.piece)
        self._begin_count()

    def after_dispatch(self, former_order: int) -> None:
        self._end_count("dispatch", TAKE_OPERATIONS * 2 * self.limits.piece)
        super().after_dispatch(former_order)

    def _begin_count(self) -> None:
        self._mark = self.order, len(self.jobs), self._entries()

    def _entries(self) -> int:
        """Count the queue entries, without the repeats that the storage API has added for a job.
        They all go at once when their job is postponed or ends."""
        return self.queues.total_length - sum(len(each) - 1 for each in self.queues.tracked.values())

    def _end_count(self, what: str, most: int) -> None:
        order, jobs, entries = self._mark
        count = self.order - order + max(0, jobs - len(self.jobs)) + max(0, entries - self._entries())
        if count > most and self.level >= 6:
            self._excess = f"{what} makes {count} operations, and at most {most} are allowed"


WORK: Final = "bounded work between snapshots"
MEMORY: Final = "bounded memory"


class LogBounds:
    """Checks the log size and the snapshots of a member until its next restart. The member starts
    from the snapshot at `index`.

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
        """Check that a new snapshot does not begin too early. `is_needed` is true if an operator, a
        lagging follower or a full disk calls for the snapshot."""
        if not is_needed and not self._is_due(index):
            raise Violation(
                WORK, f"{self._name} begins a snapshot after only {self._progress(index)}", file=self._name
            )
        self._snapshot_index = index

    def on_applied(self, index: int, first_index: int, *, can_save: bool) -> None:
        """Check a member that has applied up to `index`, and keeps the log from `first_index`."""
        self._largest_round = max(self._largest_round, self._log_bytes(self.applied_index, index))
        self.applied_index = index
        if can_save and self._is_due(index):
            raise Violation(
                WORK, f"{self._name} begins no snapshot after {self._progress(index)}", file=self._name
            )
        # A member trims its log only at marks: log indexes that it notes after applying a batch of
        # entries. So the log between two marks can be one batch longer than planned.
        marks = snapshot_plan.MARKS_HELD_BACK if self.has_led else snapshot_plan.MARKS_KEPT
        limit = (marks + 1) * (self._config.keep_bytes // snapshot_plan.MARKS_KEPT + self._largest_round)
        held = self._log_bytes(min(first_index - 1, index), index)
        if held > limit:
            raise Violation(
                MEMORY,
                f"{self._name} keeps {held} bytes of applied log in memory, but may keep at most {limit}",
                entry=index,
            )

    def _is_due(self, index: int) -> bool:
        since = self._snapshot_index
        config = self._config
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
