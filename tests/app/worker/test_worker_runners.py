"""Async jobs that succeed share a trio task and a cancel scope. No job can tell."""

import threading
from contextvars import ContextVar, copy_context

import pytest
import trio
import trio.testing

from quorker import NO_RETRY, Filter, JobCancelled, JobFailed, current_job
from quorker.worker.watchdog import LeaseOver

pytestmark = pytest.mark.trio

mark = ContextVar("mark", default=None)


async def test_each_job_has_its_own_context_and_outcome(app, serve):
    @app.task(retry=NO_RETRY)
    async def work(number: int):
        found = mark.get()
        mark.set(number)
        if number % 3 == 1:
            await trio.lowlevel.checkpoint()
        if number % 4 == 2:
            raise ValueError(current_job.id)
        current_job.log(f"line {number}")
        return [found, mark.get(), current_job.id]

    async with serve(app, workers=20) as connection:
        jobs = await app.aenqueue_many([work.call(number) for number in range(20)])
        for job in jobs[2::4]:
            with pytest.raises(JobFailed, match=job.id):
                await job.aresult()
        for number, job in enumerate(jobs):
            if number % 4 != 2:
                assert await job.aresult() == [None, number, job.id]
                assert [line.text for line in (await job.alog()).lines] == [f"line {number}"]
        counts = connection._worker.counts
        succeeded, failed = counts.seconds["default"], counts.failed_seconds["ValueError"]["default"]
        assert (counts.started, sum(succeeded.counts), sum(failed.counts)) == (20, 15, 5)


@pytest.mark.parametrize("returns_anyway", [False, True])
async def test_cancelling_a_job_does_not_cancel_the_next_job_in_the_same_slot(app, serve, returns_anyway):
    stopped = []

    @app.task
    async def work(hangs: bool) -> str:
        try:
            await trio.sleep(3600 if hangs else 0)
        except trio.Cancelled:
            stopped.append(current_job.id)
            if not returns_anyway:
                raise
        return "done"

    async with serve(app, workers=1):
        first, hanging, last = await app.aenqueue_many([work.call(hangs) for hangs in (False, True, False)])
        assert await first.aresult() == "done"
        await trio.testing.wait_all_tasks_blocked()
        await hanging.acancel()
        assert await last.aresult() == "done"
        with pytest.raises(JobCancelled):
            await hanging.aresult()
    assert stopped == [hanging.id]


async def test_job_that_is_requeued_after_losing_its_lease_does_not_cancel_the_next_attempt(app, serve):
    errors = [LeaseOver("the lease has ended")]

    @app.task(retry=NO_RETRY)
    async def work() -> int:
        await trio.lowlevel.checkpoint()
        if errors:
            raise errors.pop()
        return current_job.attempt

    async with serve(app, workers=1):
        assert await (await work.aenqueue()).aresult() == 1


async def test_code_on_trio_can_read_the_timeout_of_its_job(app, serve):
    left = []

    class Look(Filter):
        def performing(self, _):
            left.append(trio.current_effective_deadline() - trio.current_time())

    @app.task(timeout=600, runs_in="trio")
    async def on_trio() -> None:
        Look().performing(None)

    @app.task(timeout=600, runs_in="asyncio", filters=[Look()])
    async def on_asyncio() -> None: ...

    async with serve(app):
        for task in (on_trio, on_asyncio):
            await (await task.aenqueue()).aresult()
    assert [0 < seconds <= 600 for seconds in left] == [True, True]


async def test_thread_that_outlives_its_job_leaves_no_job_log_open(app, serve):
    contexts, found = [], []

    @app.task
    async def work() -> None:
        contexts.append(copy_context())

    async with serve(app) as connection:
        job = await work.aenqueue()
        await job.aresult()
        thread = threading.Thread(target=contexts[0].run, args=[lambda: found.append(current_job.id)])
        thread.start()
        thread.join()
        assert found == [job.id]
        assert connection._worker._job_logs._open == {}


async def test_using_returns_a_cached_copy_of_the_task_only_for_the_same_options(app):
    @app.task
    async def work() -> None: ...

    assert work.using(delay=1) is work.using(delay=1)
    assert work.using(delay=2).new_job().delay_ms == 2000
    assert work.using(priority=1).new_job().priority == 1
    with pytest.raises(ValueError, match="priority"):
        work.using(priority=True)
