"""When a grace period ends, and which deadlines the watchdog gets, in virtual time."""

import math
from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from quorker.worker import cancelled_jobs
from quorker.worker.children import Child, Done, NoOutcome
from quorker.worker.pool import SPARE_SECONDS, STACK_SECONDS, ChildPool, Interrupted
from quorker.worker.prefetch_backlog import GrantedJob
from quorker.worker.worker import Worker
from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.new_job import JobGrant
from tests.app.worker.test_children import call, no_requests

pytestmark = pytest.mark.trio

TIMEOUT, GRACE = 60, 10
CALL = call("hang")._replace(timeout=TIMEOUT)


class HangingChild(Child):
    """Stands in for a worker process whose task never ends, and for its watchdog."""

    group, jitter, jobs, was_signalled, is_alive = 77, 0, 0, False, False

    def __init__(self):
        self.loaded, self.deadlines = set(), []

    def watch(self, group, seconds):
        self.deadlines.append(trio.current_time() + seconds)

    async def send_order(self, frame, order):
        self._order = order

    async def next_outcome(self, *_):
        if not self.loaded:
            return Done(b"")
        await trio.sleep_until(self._order.timeout_at)
        return NoOutcome.TIMED_OUT

    async def stack(self):
        return ""

    async def kill(self):
        self.killed_at = trio.current_time()


@pytest.fixture
def job():
    return GrantedJob(JobGrant(*CALL.grant), 0.0, Mock(), Mock())


async def run(job, wanted=CALL):
    child = HangingChild()
    pool = ChildPool(1, Mock(watch=child.watch), Mock(jobs=None), lambda: None, None, GRACE, 0)
    pool._clock, pool._take = Mock(monotonic=trio.current_time), AsyncMock(return_value=child)
    with suppress(Interrupted):
        await pool.run(wanted, no_requests, Mock(), job=job)
    return child


@pytest.mark.parametrize(("waited", "left"), [(0, GRACE), (SPARE_SECONDS - 3, 3), (SPARE_SECONDS + 1, 0)])
async def test_grace_period_after_a_timeout_ends_before_the_store_takes_the_job(
    autojump_clock, job, waited, left
):
    await trio.sleep(waited)
    child, end = await run(job), waited + TIMEOUT + left
    assert child.killed_at == end
    # While the process loads, only the end of the lease applies.
    assert child.deadlines == [math.inf, end, end, end + STACK_SECONDS]


async def test_watchdog_gives_a_durable_task_no_grace_period(autojump_clock, job):
    child = await run(job, CALL._replace(step_bytes_max=1000))
    assert child.killed_at == child.deadlines[1] == TIMEOUT


async def test_grace_period_counts_from_the_cancel_for_the_watchdog_too(autojump_clock, job, nursery):
    async def cancel():
        await trio.sleep(5)
        job.stop("deleted", with_grace=True)

    nursery.start_soon(cancel)
    child = await run(job)
    assert child.killed_at == child.deadlines[-1] == 5 + GRACE


@pytest.fixture
def seconds_until_kill(job, nursery, monkeypatch):
    """End the lease of a running job. The store confirms once that the job is deleted, and then
    answers with `later`."""
    monkeypatch.setattr(cancelled_jobs, "JobDetailRow", Mock(of=lambda row: row))
    task = Mock(options=Mock(concurrency=None, rate=None, ordered=None, unique_key=None, unique_of=None))

    async def measure(reason, later):
        answers = iter(
            [AsyncMock(return_value=Mock(state=cancelled_jobs.DELETED, limit_key="", unique_key=""))]
        )
        gateway = Mock(request=lambda _: next(answers, later)())
        settings = Mock(queues=(), allocation=Mock(slots_by_queue=()))
        job.interrupt = trio.CancelScope()
        with trio.move_on_after(GRACE) as job.scope:
            cancelled_jobs.CancelledJobs(gateway, {job.grant.token: job}, settings).stop(
                job, task, reason, nursery
            )
            await trio.sleep_forever()
        return trio.current_time()

    return measure


async def test_job_whose_lease_has_lapsed_gets_no_grace_period(autojump_clock, seconds_until_kill):
    assert await seconds_until_kill("not renewed", trio.sleep_forever) == 0


@pytest.mark.parametrize(
    ("later", "seconds"),
    [(trio.sleep_forever, 1.1), (AsyncMock(side_effect=NotApplied("no leader")), 0.1)],
    ids=["silence", "error"],
)
async def test_clean_up_ends_unless_the_store_confirms_the_cancel(
    autojump_clock, seconds_until_kill, later, seconds
):
    assert await seconds_until_kill("deleted", later) == pytest.approx(seconds)


async def test_shutdown_keeps_the_lease_of_a_job_for_its_whole_grace_period(autojump_clock, job):
    job.interrupt, released_at = trio.CancelScope(), []
    worker = Mock(_jobs={1: job}, running=[job.grant], _interrupted=[], _grace_seconds=GRACE)
    worker._wait_idle = trio.sleep_forever
    worker._handle = AsyncMock(release_nowait=lambda _: released_at.append(trio.current_time()))
    await Worker.shut_down(worker, grace=3, report_within=1)
    assert released_at == [3 + GRACE + 1]
