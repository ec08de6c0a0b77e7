"""Checks that no due job waits longer than its lag allows [T6].

Judged from level 4 on, once all wall clocks are right, as long as one leader stays. What was
planned while clocks were wrong counts as well.

* A delay begins with the entry that planned it, and passes in true time. A job for an instant waits
  for that.
* A recurring job is due at its next slot that has not fired.
* The leader may be late by `LAG_MS`, and by the error of its monotonic clock.
"""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.schedules import Schedules
from quorker_sim.oracles.store_invariants import WALL_FOLLOWS
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.kernel import MS

LATE: Final = "due jobs do not wait [T6]"
LAG_MS: Final = 3_000
SLOWEST: Final = 10  # a monotonic clock loses at most one part in so many


class Punctual:
    """Checks that due jobs are enqueued in time. `judged` says whether anything could have been
    late."""

    def __init__(self, schedules: Schedules) -> None:
        self.judged = False
        self._schedules = schedules
        self._made_ms: dict[int, int] = {}  # by log index, in true time
        self._term = 0
        self._since_ms = 0

    def on_batch(self, index: int, now_ns: int) -> None:
        self._made_ms[index] = now_ns // MS

    def check(self, now_ns: int, term: int, store: JobStore) -> None:
        """Check the leader's `store` for overdue jobs. Call this only while all wall clocks are
        right."""
        now_ms = now_ns // MS
        if store.level < WALL_FOLLOWS or term != self._term:
            self._term, self._since_ms = term, now_ms
            return
        self.judged = self.judged or now_ms > self._since_ms + LAG_MS
        for job in store.jobs.values():
            if job.due_wt and now_ms > max(self._due_ms(job), self._since_ms) + LAG_MS:
                raise Violation(LATE, f"{job.id} was due at {self._due_ms(job)} and still waits at {now_ms}")
        late = self._schedules.late(EPOCH_MS + now_ms, EPOCH_MS + self._since_ms, LAG_MS)
        if late:
            raise Violation(LATE, f"recurring jobs {late} have not fired since {self._since_ms} at {now_ms}")

    def _due_ms(self, job: Job) -> int:
        record = job.current
        assert record is not None
        if job.due_wt == job.spec.at_wt:
            return job.due_wt - EPOCH_MS
        delay_ms = job.due_wt - record.at_wt
        return self._made_ms[record.log_index] + delay_ms + delay_ms // SLOWEST
