"""Checks that a command that is refused has changed nothing."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.jobs.history.commands import RecallJobs
from quorker_core.packing import Decoded
from quorker_sim.cases.units import is_list
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.general.copies import first_difference
from quorker_sim.stories.words import record_words

WATCHED_EVERY: Final = 3  # Refusals are checked for one of this many commands, because snapshots are slow.


class WatchedStore(MeteredStore):
    """Raises `Violation` at the end of an entry, because the store catches what its rules raise."""

    _wrong: Violation | None = None

    def apply(self, index: int, data: bytes) -> ApplyResult:
        outcome = super().apply(index, data)
        if self._wrong is not None:
            raise self._wrong
        return outcome

    def _names_expired_lock(self, wire: Decoded) -> bool:
        expired = [name for name, lock in self.locks.items() if 0 < lock.expires_lt <= self.lt]
        return is_list(wire) and any(name in wire[1:2] for name in expired)

    def perform(self, seq: int, wire: Decoded) -> Reply:
        # A refused recall stores that refusal as the reply to the command that waited for it.
        is_watched = not seq % WATCHED_EVERY and not (is_list(wire) and wire[:1] == [RecallJobs.OP])
        # A command about a lock that has expired passes it on first, even if it is then refused.
        is_watched = is_watched and not self._names_expired_lock(wire)
        before = self.snapshot() if is_watched else None
        reply = super().perform(seq, wire)
        if before and reply[0] and (change := first_difference(self.snapshot().rows(), before.rows())):
            self._wrong = Violation(
                "honest refusal [C3]", f"{record_words(wire)} gets {record_words(reply)}, and leaves {change}"
            )
        return reply
