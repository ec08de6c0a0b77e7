"""Checks that no log entry does much work beyond what its commands name.

A member applies an entry on the thread that also sends its heartbeats. Time cannot be checked in a
simulation, so this oracle counts operations: each change of a job or of a turn, and each job or
queue entry that is removed. Runs lower the limit `piece`, so that few jobs suffice to exceed it.
"""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import ApplyResult, Reply, Value
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.checks import Violation

BOUNDED: Final = "bounded work per entry"
TAKE_OPERATIONS: Final = 3  # A job leaves its queue and changes, and its session takes a turn.
PIECE_OPERATIONS: Final = 24  # Maintenance has about six kinds of work, with up to four for a job.
IN_PIECES: Final = c.ReleaseDue | c.ExpireRecords | c.Maintain | c.CancelBatch | c.FetchNext
"""These commands are small, however much there is to do."""


class MeteredStore(JobStore):
    """Counts the operations of maintenance, and of what follows the commands of an entry."""

    _excess = ""
    _mark = 0, 0, 0

    def apply(self, index: int, data: bytes) -> ApplyResult:
        outcome = super().apply(index, data)
        if self._excess:  # The store would have caught an exception from a hook.
            raise Violation(BOUNDED, f"entry {index}: {self._excess}")
        return outcome

    def handle(self, command: c.Command, wire: Value) -> Reply:
        self._begin_count()
        reply = super().handle(command, wire)
        if isinstance(command, IN_PIECES):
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
        self._mark = self.order, len(self.jobs), self.queues.total_length

    def _end_count(self, what: str, most: int) -> None:
        order, jobs, entries = self._mark
        count = (
            self.order - order + max(0, jobs - len(self.jobs)) + max(0, entries - self.queues.total_length)
        )
        if count > most and self.level >= 6:
            self._excess = f"{what} makes {count} operations, and at most {most} are allowed"
