"""`is_cancelled` and `is_shutting_down` in threads, event loops and worker processes."""

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from quorker import NO_RETRY, App, JobFailed, JobHandle, OpenConnection, Step, current_job
from quorker.filters import Fail
from quorker.testing import AppUnderTest
from quorker.values.failure import Failure
from quorker.worker.attempts import Attempts, GiveBack
from quorker.worker.prefetch_backlog import GrantedJob
from quorker_core.jobs.commands.new_job import JobGrant

pytestmark = [pytest.mark.slow, pytest.mark.trio]
Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]
PATIENCE_SECONDS = 60


class Stubborn:
    """A job in a thread that runs until it sees its cancellation."""

    def __init__(self) -> None:
        self.started = threading.Event()
        self.ended = threading.Event()

    def work(self) -> None:
        assert not current_job.is_cancelled
        self.started.set()
        while not current_job.is_cancelled:
            time.sleep(0.01)
        self.ended.set()


async def happens(event: threading.Event) -> bool:
    return await trio.to_thread.run_sync(event.wait, PATIENCE_SECONDS)


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(PATIENCE_SECONDS):
        while True:
            if holds():
                return
            await trio.sleep(0.01)


@pytest.fixture
def stubborn(app: App) -> Stubborn:
    made = Stubborn()

    @app.task(runs_in="thread")
    def work() -> None:
        made.work()

    return made


async def start(app: App, stubborn: Stubborn, **options: Any) -> JobHandle[Any]:
    job = await app.tasks["work"].using(**options).aenqueue()
    assert await happens(stubborn.started)
    return job


async def test_thread_sees_that_its_job_was_deleted(app: App, serve: Serve, stubborn: Stubborn) -> None:
    async with serve(app):
        job = await start(app, stubborn)
        await job.acancel()
        assert await happens(stubborn.ended)


async def test_thread_task_is_told_to_stop_when_its_job_times_out(
    app: App, serve: Serve, stubborn: Stubborn
) -> None:
    async with serve(app):
        job = await start(app, stubborn, timeout=0.4, retry=NO_RETRY)
        with pytest.raises(JobFailed, match="a thread cannot be killed"):
            await job.aresult()
        assert await happens(stubborn.ended)


async def test_job_fails_even_if_its_thread_returns_just_after_the_timeout(
    app: App, serve: Serve, stubborn: Stubborn, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even if the thread returns before the event loop notices the timeout."""
    monkeypatch.setattr("quorker.worker.attempts.timeout_seconds", lambda grant: PATIENCE_SECONDS)
    async with serve(app):
        job = await start(app, stubborn, timeout=0.4, retry=NO_RETRY)
        with pytest.raises(JobFailed, match="a thread cannot be killed"):
            await job.aresult()


async def test_exception_raised_after_the_timeout_is_reported_instead_of_the_timeout(
    app: App, serve: Serve
) -> None:
    @app.task(timeout=0.2, retry=NO_RETRY)
    async def work() -> None:
        time.sleep(0.3)  # noqa: ASYNC251  # the event loop cannot cancel it
        assert current_job.is_cancelled
        raise LookupError("why")

    async with serve(app):
        with pytest.raises(JobFailed, match="why"):
            await (await work.aenqueue()).aresult()


async def test_job_fails_even_if_its_worker_process_returns_just_after_the_timeout(
    app: App, serve: Serve, sync_functions: Any
) -> None:
    """This holds even if the task returns before its process is killed."""
    async with serve(app):
        job = await app.task(retry=NO_RETRY, timeout=0.5)(sync_functions.work_until_its_time_is_up).aenqueue()
        with pytest.raises(JobFailed, match="its timeout"):
            await job.aresult()


async def test_thread_task_is_told_to_stop_when_its_worker_shuts_down(
    app: App, serve: Serve, stubborn: Stubborn
) -> None:
    async with serve(app, grace=0.0):
        await start(app, stubborn)
    assert await happens(stubborn.ended)


async def test_thread_task_is_told_to_stop_when_its_worker_is_cancelled(
    app: App, serve: Serve, stubborn: Stubborn
) -> None:
    with trio.CancelScope() as scope:
        async with serve(app):
            await start(app, stubborn)
            scope.cancel()
            await trio.sleep_forever()
    assert await happens(stubborn.ended)


async def test_step_that_ends_early_at_a_shutdown_is_not_recorded(app: App, serve: Serve) -> None:
    stubborn = Stubborn()

    @app.task(durable=True, runs_in="thread")
    def work() -> None:
        Step(stubborn.work)()

    async with serve(app, grace=0.0):
        job = await start(app, stubborn)
    async with serve(app, workers=0):
        assert (await job.astate(), await job.asteps()) == ("Enqueued", [])


@pytest.mark.parametrize("runs_in", ["thread", "process"])
async def test_step_that_ends_early_at_the_timeout_of_its_job_is_not_recorded(
    app: App, serve: Serve, sync_functions: Any, monkeypatch: pytest.MonkeyPatch, runs_in: Any
) -> None:
    monkeypatch.setattr("quorker.worker.attempts.timeout_seconds", lambda grant: PATIENCE_SECONDS)
    register = app.task(durable=True, runs_in=runs_in, retry=NO_RETRY, timeout=0.3)
    task = register(sync_functions.step_until_its_time_is_up)
    async with serve(app):
        job = await task.aenqueue()
        with pytest.raises(JobFailed, match="timeout"):
            await job.aresult()
        assert [step for step in await job.asteps() if step.state == "done"] == []


async def test_every_kind_of_job_sees_the_shutdown(
    app: App, serve: Serve, sync_functions: Any, tmp_path: Path
) -> None:
    started = [threading.Event() for _ in range(3)]

    @app.task
    async def on_trio() -> str:
        started[0].set()
        while True:
            if current_job.is_shutting_down:
                return f"cancelled: {current_job.is_cancelled}"
            await trio.sleep(0.01)

    @app.task(runs_in="asyncio")
    async def on_asyncio() -> str:
        started[1].set()
        while True:
            if current_job.is_shutting_down:
                return f"cancelled: {current_job.is_cancelled}"
            await asyncio.sleep(0.01)

    @app.task(runs_in="thread")
    def in_a_thread() -> str:
        started[2].set()
        while not current_job.is_shutting_down:
            time.sleep(0.01)
        return f"cancelled: {current_job.is_cancelled}"

    register: Any = app.task
    in_a_process = register(sync_functions.wait_for_shutdown)
    marker = tmp_path / "started"
    async with serve(app, grace=PATIENCE_SECONDS):
        jobs: list[JobHandle[Any]] = [
            await on_trio.aenqueue(),
            await on_asyncio.aenqueue(),
            await in_a_thread.aenqueue(),
            await in_a_process.aenqueue(str(marker)),
        ]
        assert all([await happens(each) for each in started])
        await until(marker.exists)
    async with serve(app, workers=0):
        assert [await job.aresult() for job in jobs] == ["cancelled: False"] * 4


async def test_job_can_release_itself_at_shutdown(app: App, serve: Serve) -> None:
    started = threading.Event()

    @app.task(runs_in="thread", retry=NO_RETRY)
    def count() -> None:
        started.set()
        while not current_job.is_shutting_down:
            time.sleep(0.01)
        assert app.job(current_job.id).requeue()

    async with serve(app):
        job = await count.aenqueue()
        assert await happens(started)
    async with serve(app, workers=0) as attached:
        details = (await attached.connection.query("job_details", {"job_id": job.id})).value
    assert (details["state"], details["failures"]) == ("Enqueued", 0)


async def test_is_cancelled_and_is_shutting_down_are_false_in_app_testing(
    app: App, quorker: AppUnderTest
) -> None:
    @app.task
    def ask() -> list[bool]:
        return [current_job.is_cancelled, current_job.is_shutting_down]

    job = await ask.aenqueue()
    await quorker.adrain()
    assert await job.aresult() == [False, False]


def durable_job_with_cleanup(app, loop, began, **options):
    """Return a durable task whose first try of its step hangs, and whose `finally` calls a step."""
    sleep = asyncio.sleep if loop == "asyncio" else trio.sleep

    @app.step
    async def work() -> str:
        if not began.is_set():
            began.set()
            await sleep(PATIENCE_SECONDS)
        return "done"

    @app.step
    async def clean_up() -> None:
        pass

    @app.task(durable=True, runs_in=loop, **options)
    async def flow() -> str:
        try:
            return await work()
        finally:
            await clean_up()

    return flow


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
async def test_durable_job_continues_after_a_shutdown_that_interrupts_a_try_block(app, serve, loop):
    began = threading.Event()
    flow = durable_job_with_cleanup(app, loop, began)
    async with serve(app, grace=0):
        job = await flow.aenqueue()
        assert await happens(began)
    async with serve(app):
        assert await job.aresult(PATIENCE_SECONDS) == "done"


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
async def test_durable_job_fails_as_timed_out_when_its_timeout_interrupts_a_try_block(app, serve, loop):
    flow = durable_job_with_cleanup(app, loop, threading.Event(), timeout=0.2, retry=NO_RETRY)
    async with serve(app):
        with pytest.raises(JobFailed, match="JobTimeout"):
            await (await flow.aenqueue()).aresult(PATIENCE_SECONDS)


@pytest.mark.parametrize(
    ("message", "is_returned"), [("'ls' died with <Signals.SIGTERM: 15>.", True), ("no such user", False)]
)
async def test_failure_during_a_shutdown_counts_unless_the_stop_signal_has_caused_it(message, is_returned):
    job = GrantedJob(JobGrant("J1", 1, "default", "task", b"", 1, 0, 0, 1), 0.0, threading.Event(), Mock())
    job.shutdown.set()
    attempts = Attempts(Mock(), App("test"), Mock(), is_alone=True)
    outcome = await attempts.decide(job, Mock(electing=()), Failure(("Error",), message, ""))
    assert isinstance(outcome, GiveBack if is_returned else Fail)
