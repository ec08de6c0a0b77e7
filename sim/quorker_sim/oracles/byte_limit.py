"""Checks that a store at its byte limit takes a new job only in place of ended jobs."""

from __future__ import annotations

from quorker_core.jobs.commands.catalogue import EnqueueFollowUps
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.jobs import Job
from quorker_core.packing import Decoded
from quorker_sim.oracles.bounds import MEMORY, MeteredStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.selftest.model.eviction import ENDED_JOBS_GO
from quorker_sim.selftest.model.state import ENDED
from quorker_sim.stories.story import LOG
from quorker_sim.world.phrases import listed


class ByteLimitedStore(MeteredStore):
    """Checks each command against the store's byte limit. The reference model cannot, because it
    does not estimate the sizes of records."""

    def __init__(self) -> None:
        super().__init__()
        self.history.assume_empty()  # like the stores of simulated members
        self._was_full_at_removal = False

    def remove_job(self, job: Job) -> int:
        self._was_full_at_removal |= self.state_bytes >= self.limits.max_state_bytes
        return super().remove_job(job)

    def perform(self, seq: int, wire: Decoded) -> Reply:
        self._was_full_at_removal = False
        size, count, limits = self.state_bytes, len(self.jobs), self.limits
        ended = {job.id for job in self.jobs.values() if job.state in ENDED}
        evicted_before = len(self.outcome.evicted)
        reply = super().perform(seq, wire)
        evicted = self.outcome.evicted[evicted_before:]
        percent = limits.reserve_percent if wire[0] == EnqueueFollowUps.OP else 100
        is_full = 100 * size >= percent * limits.max_state_bytes
        store = f"the store, which uses {size} of its {limits.max_state_bytes} bytes,"
        if is_full and len(self.jobs) > count and not evicted:
            raise Violation(
                MEMORY,
                f"{store} accepts a new job, but should refuse it",
                blames=LOG,
                entry=self.applied_index,
            )
        # The first jobs of a command can fill the store, which then makes room for the others.
        was_full = is_full or self._was_full_at_removal
        has_room = not was_full and len(self.jobs) + len(evicted) <= limits.max_jobs
        if evicted and (has_room or not ended.issuperset(evicted)):
            raise Violation(
                ENDED_JOBS_GO,
                f"{store} evicts {listed(evicted)}, although {'it has room' if has_room else 'only ended jobs may go'}",
                blames=LOG,
                job=evicted,
            )
        return reply
