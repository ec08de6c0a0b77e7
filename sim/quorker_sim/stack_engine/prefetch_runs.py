"""Takes prefetched jobs in runs, by the rules that `quorker.worker.pool` describes.

The pool itself needs real processes. This stands in for it, so that the worker's side of a run is
tested: jobs leave the backlog together, succeed together, or return to it.
"""

from collections.abc import Callable

import trio

from quorker.worker.pool import RUN_JOBS_MAX, RUN_SECONDS
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker_core.jobs.commands.new_job import JobGrant


class PrefetchRuns:
    """Follows the runs of one worker. `finish_at_once` runs a job that takes no time and returns
    its result, or returns None if the job needs an attempt of its own."""

    def __init__(self, finish_at_once: Callable[[JobGrant], bytes | None]) -> None:
        self._finish_at_once = finish_at_once
        self._start_by: dict[PrefetchRun, float] = {}  # of the runs that are between two jobs

    async def work(self, job: GrantedJob, run: PrefetchRun, seconds: float) -> None:
        """Work on a job that begins or continues a run."""
        now = trio.current_time()
        if run not in self._start_by:
            run.extend(job.grant, RUN_JOBS_MAX - 1)
        start_by = self._start_by.pop(run, now + RUN_SECONDS)
        try:
            await trio.sleep_until(min(now + seconds, start_by))
        except trio.Cancelled:
            run.cut_short()
            raise
        if trio.current_time() >= start_by:
            run.cut_short()
            await trio.sleep_until(now + seconds)
        elif run.following:
            self._start_by[run] = start_by
            job.ended = trio.current_time()
            self._gather(run)

    def _gather(self, run: PrefetchRun) -> None:
        for job in [*run.following][:-1]:
            if job.stop_reason or (result := self._finish_at_once(job.grant)) is None:
                return
            run.gathered.append((result, trio.current_time()))
