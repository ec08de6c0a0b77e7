"""Which ended jobs make room for new ones, from level 4 on.

The store says which went, and the model judges each: it had ended, nothing may still ask for its
result, its least retention was over, and none that could go would have expired sooner.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from quorker_core.jobs.tables.limits import DEFAULT_LIMITS
from quorker_sim.model.batches import BATCH
from quorker_sim.model.jobs import ENDED, RUNNABLE, ModelJob
from quorker_sim.model.starts import ModelStarts
from quorker_sim.oracles.checks import Violation

ENDED_JOBS_GO: Final = "only ended jobs make room [J24]"


class ModelRoom(ModelStarts):
    """`gone`: jobs that made room in this entry, as the store says. `least_ms`: the least
    retention, of what ended after `least_since`. The store may keep a job for twice as long."""

    def __init__(self, note: Callable[[str], None]) -> None:
        super().__init__(note)
        self.makes_room = False
        self.jobs_max, self.locks_max = DEFAULT_LIMITS.max_jobs, DEFAULT_LIMITS.max_locks
        self.least_ms = self.least_since = 0
        self.gone: Iterator[str] = iter(())

    def begin_to_make_room(self) -> None:
        """With a least retention, jobs that ended before count as ended now."""
        if self.least_ms and not self.makes_room:
            self.least_since = -1
            for job in self.jobs.values():
                job.entered_lt = self.lt
        self.makes_room = True

    def set_least(self, least_ms: int) -> None:
        """Called at the end of each entry."""
        if not self.least_ms:
            self.least_since = self.lt
        self.least_ms = least_ms

    def may_go(self, needed: Collection[Any], *, surely: bool = False) -> list[ModelJob]:
        """The soonest to expire first."""
        if not self.makes_room:
            return []
        awaited = {job.parent for job in self.jobs.values() if job.state == "Awaiting"}
        queued = {place[2] for places in self.queues.values() for place in places}
        kept = {*needed, *awaited, *queued, *self.unresolved, *self.all_held()}
        free = [
            job
            for job in self.jobs.values()
            if job.state in ENDED and job.expires and job.id not in kept
            if job.state == "Deleted" or self._is_old(job, surely)
        ]
        return sorted(free, key=lambda job: (job.expires, job.created))

    def _is_old(self, job: ModelJob, surely: bool) -> bool:
        if not self.least_ms:
            return True
        age_ms = self.lt - job.entered_lt
        return job.entered_lt + surely <= self.least_since or age_ms >= self.least_ms * (1 + surely)

    @property
    def has_all_locks(self) -> bool:
        return len(self.locks) >= self.locks_max

    def fits(self, jobs: int, needed: Collection[str], *, told: bool) -> bool:
        """`told`: what the store says, for the time in which it may say either."""
        missing = len(self.jobs) + jobs - self.jobs_max
        if missing <= 0 or len(self.may_go(needed, surely=True)) >= missing:
            return True
        return told and len(self.may_go(needed)) >= missing

    def make_room(self, jobs: int, needed: Collection[str] = ()) -> None:
        for _ in range(len(self.jobs) + jobs - self.jobs_max):
            free = {job.id: job for job in self.may_go(needed)}
            first = next(iter(self.may_go(needed, surely=True)), None)
            told = next(self.gone, "no job")
            job = free.get(told)
            if job is None or (first is not None and first.expires < job.expires):
                raise Violation(ENDED_JOBS_GO, f"{told} went at {self.index}, must be first of {[*free]}")
            self.note("ended job made room for a new one")
            self.drop(job.id)

    def end_entry(self) -> None:
        if rest := [*self.gone]:
            raise Violation(ENDED_JOBS_GO, f"{rest} went at {self.index}, although there was room")

    def all_held(self) -> set[str | int]:
        """Also what an unfinished continuation or callback may still read."""
        held = super().all_held()
        if not self.makes_room:
            return held
        running = {job.parent for job in self.jobs.values() if job.state in RUNNABLE}
        waiting = {
            job.parent for job in self.jobs.values() if job.state == "Awaiting" and self.is_callback(job)
        }
        read = running | waiting
        return held | {job.id for job in self.jobs.values() if {job.id, BATCH + job.spec.batch_id} & read}
