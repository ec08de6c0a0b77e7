"""Writes the results that are too large for the job store to their files.

The job has done its work, so only the write is repeated. Drivers do not agree on which of their
errors waiting can fix, so all errors are treated alike, and only times decide:

* After `SLOT_SECONDS`, the worker takes another job. The finished job keeps its lease. Its result
  stays in memory, so only a limited number of jobs give up their slots.
* After `PATIENCE_SECONDS`, the job fails with `ResultNotStored`.
* The store ends a lease soon after the job's own timeout. Just before that, the job returns to its
  queue without a failure. The worker remembers since when it has tried, so that the job runs again
  less and less often, and still fails in the end.
"""

import math
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

import trio

from quorker.client.large_values import store
from quorker.client.operations import run_operation
from quorker.context import timeout_seconds
from quorker.errors import ResultNotStored
from quorker.filters import Fail, GiveBack, Succeed
from quorker.values.failure import describe
from quorker.values.references import LargeValue
from quorker.worker.prefetch_backlog import GrantedJob
from quorker.worker.reloaders import WorkerGateway
from quorker_core.errors import QuorkerError
from quorker_transport.connection import LENT_MAX
from quorker_transport.loggers import get_logger
from quorker_transport.machine import this_machine

logger = get_logger("quorker.worker")

SLOT_SECONDS: Final = 30.0
PATIENCE_SECONDS: Final = 3600.0
OVERTIME_SECONDS: Final = 25.0  # The store waits 30 seconds beyond the timeout of a job.
FIRST_PAUSE_SECONDS: Final = 1.0
PAUSE_SECONDS_MAX: Final = 10.0
WAITING_MAX: Final = LENT_MAX // 2  # The other extra slots are left for jobs that wait for jobs.
WAITING_BYTES_MAX: Final = 256 << 20
REMEMBERED_MAX: Final = 10_000


class _Writing:
    """Holds the state of one result. `done` is set once `outcome` is certain."""

    def __init__(self) -> None:
        self.outcome: Succeed | Fail | None = None
        self.problem = "it did not answer"
        self.done = trio.Event()


class LargeResults:
    """Writes the large results of one worker to the folder `url`."""

    def __init__(self, gateway: WorkerGateway, url: str) -> None:
        self._gateway = gateway
        self._url = url
        self._waiting: list[int] = []  # the sizes of the results whose jobs have given up their slots
        self._first_tries: dict[str, float] = {}  # of the jobs that were given back, by their ids

    async def store(
        self, job: GrantedJob, packed: bytes, on_slot_freed: Callable[[], None]
    ) -> Succeed | Fail | GiveBack:
        """Write a result, and return the outcome to report."""
        now = trio.current_time()
        first_try = self._first_tries.pop(job.grant.job_id, now)
        lease_end = job.arrived + (timeout_seconds(job.grant) or math.inf) + OVERTIME_SECONDS
        writing = _Writing()
        with trio.move_on_after(max(0.0, lease_end - this_machine().job_clock.monotonic())):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write, job, packed, first_try + PATIENCE_SECONDS, writing)
                await self._wait(job, len(packed), writing, on_slot_freed)
                nursery.cancel_scope.cancel()
        if writing.outcome is not None:
            return writing.outcome
        if not job.stop_reason and trio.current_time() >= first_try + PATIENCE_SECONDS:
            return _failure(writing.problem)
        if len(self._first_tries) >= REMEMBERED_MAX:
            del self._first_tries[next(iter(self._first_tries))]
        self._first_tries[job.grant.job_id] = first_try
        return GiveBack(0 if job.stop_reason else round((now - first_try) * 1000))

    async def _write(self, job: GrantedJob, packed: bytes, end: float, writing: _Writing) -> None:
        job_id = job.grant.job_id
        pause = FIRST_PAUSE_SECONDS
        while writing.outcome is None:
            try:
                reference = await run_operation(store(self._url, "result", job_id, packed), self._gateway)
                writing.outcome = Succeed(LargeValue.of(reference, packed))
            except (OSError, QuorkerError) as error:
                if pause == FIRST_PAUSE_SECONDS:
                    logger.warning("job %s waits to store its result, because %s", job_id, error)
                writing.problem = str(error)
                if job.stop_reason:
                    break
                if trio.current_time() >= end:
                    writing.outcome = _failure(writing.problem)
                else:
                    await _sleep_unless_stopped(job, pause)
                    pause = min(2 * pause, PAUSE_SECONDS_MAX)
        writing.done.set()

    async def _wait(
        self, job: GrantedJob, size: int, writing: _Writing, on_slot_freed: Callable[[], None]
    ) -> None:
        """Wait for the end of the writing, and free the job's slot meanwhile if there is room."""
        seconds = SLOT_SECONDS
        while True:
            with trio.move_on_after(seconds):
                await writing.done.wait()
                return
            if len(self._waiting) < WAITING_MAX and sum(self._waiting) + size <= WAITING_BYTES_MAX:
                break
            seconds = PAUSE_SECONDS_MAX
        with self._counting(size):
            on_slot_freed()
            if not job.has_lost_lease:
                await self._lend_slot(job, writing)
            await writing.done.wait()

    async def _lend_slot(self, job: GrantedJob, writing: _Writing) -> None:
        """Take another job until the writing or the lease ends. The store itself frees the slot of
        a job without a lease, although its write may still hang."""
        with trio.CancelScope() as lending, self._gateway.connection.lend_slot(job.grant.queue):
            job.on_lost_lease += (lending.cancel,)
            await writing.done.wait()

    @contextmanager
    def _counting(self, size: int) -> Generator[None]:
        self._waiting.append(size)
        try:
            yield
        finally:
            self._waiting.remove(size)


async def _sleep_unless_stopped(job: GrantedJob, seconds: float) -> None:
    with trio.CancelScope() as job.scope:
        await trio.sleep(seconds)
    job.scope = None


def _failure(problem: str) -> Fail:
    why = f"the job did its work, but its result could not be written to App(large_values=...): {problem}"
    return Fail(describe(ResultNotStored(why)), may_retry=False)
