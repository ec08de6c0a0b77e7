"""Checks that a command that is refused has changed nothing."""

from typing import Final

from quorker_core.jobs.capacity import has_capacity
from quorker_core.jobs.commands.catalogue import WriteStep
from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.jobs.history.commands import RecallJobs
from quorker_core.jobs.options.enqueue import reserve
from quorker_core.packing import Decoded
from quorker_sim.cases.units import is_list
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.general.copies import first_difference
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation

WATCHED_EVERY: Final = 3  # Refusals are checked for one of this many commands, because snapshots are slow.


class WatchedStore(MeteredStore):
    """Raises `Violation` at the end of an entry, because the store catches what its rules raise."""

    _wrong: Violation | None = None

    def apply(self, index: int, data: bytes) -> ApplyResult:
        outcome = super().apply(index, data)
        if self._wrong is not None:
            raise self._wrong
        return outcome

    def _may_change_first(self, wire: Decoded) -> bool:
        """Return whether a command may change the store although it is refused."""
        # A refused recall stores that refusal as the reply to the command that waited for it.
        if wire[:1] == [RecallJobs.OP]:
            return True
        # A step evicts ended jobs for its record, before the command that it encloses is tried.
        if wire[:1] == [WriteStep.OP]:
            with reserve(self):
                return not has_capacity(self, 0)
        # A command about a lock that has expired passes it on first.
        return any(name in wire[1:2] for name, lock in self.locks.items() if 0 < lock.expires_lt <= self.lt)

    def perform(self, seq: int, wire: Decoded) -> Reply:
        is_watched = not seq % WATCHED_EVERY and not (is_list(wire) and self._may_change_first(wire))
        before = self.snapshot() if is_watched else None
        reply = super().perform(seq, wire)
        if before and reply[0] and (change := first_difference(self.snapshot().rows(), before.rows())):
            self._wrong = Violation(
                "honest refusal [C3]",
                f"the store refuses the command {format_record(wire)} ({reply[1]}), but changes its records: it has {change}",
                blames=LOG,
                entry=self.applied_index,
            )
        return reply
