"""Checks that a store at its byte limit takes a new job only in place of ended jobs or results."""

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.jobs import Job
from quorker_core.packing import Decoded
from quorker_sim.oracles.bounds import MEMORY, MeteredStore
from quorker_sim.oracles.model.eviction import ENDED_JOBS_GO
from quorker_sim.oracles.model.state import ENDED
from quorker_sim.stories.events import LOG
from quorker_sim.world.phrases import listed
from quorker_sim.world.violation import Violation


class ByteLimitedStore(MeteredStore):
    """Checks each command against the store's byte limit. The reference model cannot, because it
    does not estimate the sizes of records."""

    def __init__(self) -> None:
        super().__init__()
        self.history.assume_empty()  # like the stores of simulated members
        self._was_full_at_removal = False
        self._unfinished = set[str]()  # before the command, or at their removal

    def remove_job(self, job: Job) -> int:
        self._was_full_at_removal |= self.state_bytes >= self.limits.max_state_bytes
        if job.state not in ENDED:
            self._unfinished.add(job.id)
        return super().remove_job(job)

    def perform(self, seq: int, wire: Decoded) -> Reply:
        self._was_full_at_removal = False
        size = self.state_bytes
        count = len(self.jobs)
        limits = self.limits
        self._unfinished = {job.id for job in self.jobs.values() if job.state not in ENDED}
        results = {*self.collections.hashes.evictable}
        evicted_before = len(self.outcome.evicted)
        reply = super().perform(seq, wire)
        evicted = self.outcome.evicted[evicted_before:]
        percent = limits.reserve_percent if wire[0] == c.EnqueueFollowUps.OP else 100
        is_full = 100 * size >= percent * limits.max_state_bytes
        store = f"the store, which uses {size} of its {limits.max_state_bytes} bytes,"
        has_made_room = evicted or not results.issubset(self.collections.hashes.evictable)
        if is_full and len(self.jobs) > count and not has_made_room:
            raise Violation(
                MEMORY,
                f"{store} accepts a new job, but should refuse it",
                blames=LOG,
                entry=self.applied_index,
            )
        if not evicted:
            return reply
        # The first jobs of a command can fill the store, which then makes room for the others.
        was_full = is_full or self._was_full_at_removal
        requested = _requested_jobs(c.decode(wire), created=len(self.jobs) + len(evicted) - count)
        has_room = not was_full and count + requested <= limits.max_jobs
        if has_room or not self._unfinished.isdisjoint(evicted):
            raise Violation(
                ENDED_JOBS_GO,
                f"{store} evicts {listed(evicted)}, although {'it has room' if has_room else 'only ended jobs may go'}",
                blames=LOG,
                job=evicted,
            )
        return reply


def _requested_jobs(command: c.Command, created: int) -> int:
    """Return for how many jobs a command may make room. It does so before it notices duplicates."""
    match command:
        case c.EnqueueBatch():
            return len(command.jobs) + len(command.callbacks)
        case c.EnqueueJobs():
            return len(command.jobs)
        case c.Transaction():
            return sum(isinstance(op, c.CreateJob) for op in command.ops)
        case _:  # Other commands create one job at a time.
            return created + 1
