"""In `app.testing()`, a trio task may give work to a thread, which takes real time."""

import asyncio
import threading
import time

import pytest
import trio

from quorker import NO_RETRY
from quorker.testing import TestingStopped

WORK_SECONDS = 0.05


def test_task_that_waits_for_a_thread_is_neither_stuck_nor_timed_out(app, quorker):
    @app.task(retry=NO_RETRY, runs_in="trio")
    async def convert(limit):
        with trio.fail_after(limit or float("inf")):
            await trio.to_thread.run_sync(time.sleep, WORK_SECONDS, abandon_on_cancel=True)
        return "done"

    for limit in (0, 60):
        job = convert.enqueue(limit)
        assert quorker.drain() == 1
        assert job.result() == "done"


def test_timeout_ends_the_wait_for_a_thread(app, quorker):
    over = threading.Event()

    @app.task(runs_in="trio")
    async def hang():
        with trio.move_on_after(WORK_SECONDS) as scope:
            await trio.to_thread.run_sync(over.wait, abandon_on_cancel=True)
        over.set()
        return scope.cancelled_caught

    assert hang.enqueue().result() is True


def test_thread_of_a_job_can_enqueue_another_job_and_wait_until_it_has_run(app, quorker):
    """The store is changed in the event loop, where it can wake other tasks."""
    ran = threading.Event()

    @app.task
    async def helper():
        ran.set()

    @app.task
    async def short():
        pass

    def enqueue_and_wait():
        time.sleep(WORK_SECONDS)  # the slot of `short` becomes free
        helper.enqueue()
        return ran.wait(30)

    @app.task(retry=NO_RETRY, runs_in="trio")
    async def outer():
        return await trio.to_thread.run_sync(enqueue_and_wait)

    job = outer.enqueue()
    short.enqueue()
    assert quorker.drain() == 3
    assert job.result() is True


def test_drain_stops_a_job_that_enqueues_itself_forever_even_if_it_uses_threads(app, quorker):
    @app.task(runs_in="trio")
    async def again():
        await trio.to_thread.run_sync(time.sleep, WORK_SECONDS / 10)
        await again.aenqueue()

    again.enqueue()
    with pytest.raises(TestingStopped, match=r"^5 attempts were made"):
        quorker.drain(limit=5)


def test_adrain_in_an_asyncio_task_runs_asyncio_jobs_and_leaves_the_task_running(app, quorker):
    @app.task(runs_in="asyncio")
    async def nap():
        await asyncio.sleep(60)
        return "rested"

    @app.task
    def own_loop():
        return asyncio.run(asyncio.sleep(0, "ran"))

    async def test():
        task, jobs = asyncio.current_task(), [await nap.aenqueue(), await own_loop.aenqueue()]
        await quorker.adrain()
        return [await job.aresult() for job in jobs], asyncio.current_task() is task

    assert asyncio.run(test()) == (["rested", "ran"], True)
