"""Checks how a store changes while it applies an entry.

* A command that is refused has changed nothing.
* A rule changes only the job that is stored. With an outdated copy, it would subtract wrong values
  from sizes and indexes, which a later change may hide.
"""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.jobs.history.commands import RecallJobs
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.tables import FollowedJobs
from quorker_core.packing import Decoded
from quorker_sim.cases.units import is_list
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.general.copies import first_difference

WATCHED_EVERY: Final = 3  # Refusals are checked for one of this many commands, because snapshots are slow.


class _WatchedJobs(FollowedJobs):
    def change(self, old: Job, new: Job) -> None:
        # The store reports this exception as a fault of the entry.
        assert self.get(old.id) == old, f"a rule changes an outdated copy of {old.id}"
        super().change(old, new)


class WatchedStore(MeteredStore):
    """Raises `Violation` at the end of an entry, because the store catches what its rules raise."""

    _wrong: Violation | None = None

    def create_tables(self) -> None:
        super().create_tables()
        self.jobs.__class__ = _WatchedJobs

    def apply(self, index: int, data: bytes) -> ApplyResult:
        outcome = super().apply(index, data)
        if self._wrong is not None:
            raise self._wrong
        return outcome

    def perform(self, seq: int, wire: Decoded) -> Reply:
        # A refused recall stores that refusal as the reply to the command that waited for it.
        is_watched = not seq % WATCHED_EVERY and not (is_list(wire) and wire[:1] == [RecallJobs.OP])
        before = self.snapshot() if is_watched else None
        reply = super().perform(seq, wire)
        if before and reply[0] and (change := first_difference(self.snapshot().rows(), before.rows())):
            self._wrong = Violation("honest refusal [C3]", f"{wire} gets {reply}, and leaves {change}")
        return reply
