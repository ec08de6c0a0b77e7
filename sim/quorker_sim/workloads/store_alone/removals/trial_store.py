"""Applies commands to a copy of a store, one in each entry. Time stands still in the copy, and no
job leaves it, so each change is an effect of these commands."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import count

from quorker_core.errors import Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.oracles.store_invariants import require_applied


class TrialStore:
    """Holds a store that was loaded from `chunks`. `grants` has all that its workers have got
    since."""

    def __init__(self, chunks: Sequence[bytes]) -> None:
        self.store = store = JobStore.restore(chunks)
        self.grants: list[c.JobGrant] = []
        self.wt = store.wt  # the wall time of the next entry
        self._sequences = count(1)
        store.history.assume_empty()
        store.limits = replace(DEFAULT_LIMITS, piece=store.limits.piece)
        store.history.is_paused = True

    def apply(self, command: c.Command, session: int = 0) -> Decoded:
        """Return the value of a command. Raises `Rejected`."""
        store = self.store
        group = encode_group(session, 0, [(next(self._sequences) if session else 0, c.encode(command))])
        outcome = store.apply(store.applied_index + 1, encode_entry(store.lt, self.wt, [group]))
        require_applied(store.applied_index, outcome)
        self.grants += [each.payload for each in outcome.notices if isinstance(each.payload, c.JobGrant)]
        reply: Decoded = outcome.replies[0][2]
        if reply[0]:
            raise Rejected(reply[1], reply[2])
        return reply[1]

    def query(self, name: str, /, **arguments: Decoded) -> Decoded:
        return self.store.query(name, arguments)

    def settle(self) -> None:
        """Do what is due, and the work that earlier entries have left."""
        while self.apply(c.ReleaseDue()) or self.store.must_continue():
            pass

    def jobs(self) -> dict[str, Job]:
        return {job.id: job for job in self.store.jobs.values()}

    def is_undoing(self, job_id: str) -> bool:
        """Return whether a durable job has been cancelled, and has yet to end."""
        progress = self.store.steps.of(job_id).progress
        return progress.closing == "cancel" and not progress.is_finished


def waits_for_parent(job: Job) -> bool:
    return job.state == AWAITING and not job.is_parked
