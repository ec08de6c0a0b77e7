"""Any exception of a task fails its job, even SystemExit. Only a real Ctrl-C ends the program."""

import asyncio
import signal
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from decimal import Decimal
from typing import Any

import pytest
import trio

from quorker import NO_RETRY, App, Filter, JobFailed, JobHandle, OpenConnection

pytestmark = pytest.mark.trio
Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


def task_that_raises(app: App, error: BaseException, where: str) -> Any:
    async def on_loop() -> None:
        raise error

    def in_thread() -> None:
        raise error

    if where == "thread":
        return app.task(retry=NO_RETRY, runs_in="thread")(in_thread)
    return app.task(retry=NO_RETRY, runs_in="asyncio" if where == "asyncio" else None)(on_loop)


@pytest.mark.parametrize("where", ["trio", "asyncio", "thread"])
@pytest.mark.parametrize(
    "error",
    [
        KeyboardInterrupt("mine"),
        SystemExit(3),
        asyncio.CancelledError(),
        GeneratorExit(),
        BaseExceptionGroup("two", [KeyboardInterrupt(), ValueError()]),
    ],
    ids=lambda error: type(error).__name__,
)
async def test_no_exception_of_a_task_ends_its_worker(
    app: App, serve: Serve, where: str, error: BaseException
) -> None:
    """A member took a task's `KeyboardInterrupt` for Ctrl-C, released the job without a lost
    attempt, and ended; so did the next member that got the job."""
    raises = task_that_raises(app, error, where)

    @app.task
    async def fine() -> int:
        return 1

    async with serve(app):
        with pytest.raises(JobFailed, match=type(error).__name__):
            await (await raises.aenqueue()).aresult()
        assert await (await fine.aenqueue()).aresult() == 1


async def test_reraised_stale_cancellation_fails_the_job_and_not_the_worker(app: App, serve: Serve) -> None:
    @app.task(retry=NO_RETRY)
    async def raise_it_again() -> None:
        kept: list[trio.Cancelled] = []
        with trio.CancelScope() as scope:
            scope.cancel()
            try:
                await trio.sleep_forever()
            except trio.Cancelled as cancelled:
                kept.append(cancelled)
                raise
        raise kept[0]

    outcomes: list[str] = []
    async with serve(app):  # If the worker were cancelled, the rest of this block would be skipped silently.
        with pytest.raises(JobFailed) as failed:
            await (await raise_it_again.aenqueue()).aresult()
        outcomes.append(failed.value.error_type)
    assert outcomes == ["trio.Cancelled"]


async def test_subtask_cannot_end_the_asyncio_loop(app: App, serve: Serve) -> None:
    """asyncio passes these two exceptions through its event loop."""

    async def interrupt() -> None:
        raise KeyboardInterrupt

    async def leave() -> None:
        raise SystemExit(3)

    @app.task(runs_in="asyncio", retry=NO_RETRY)
    async def start(what: str) -> None:
        await asyncio.create_task(leave() if what == "leave" else interrupt())

    @app.task(runs_in="asyncio")
    async def fine() -> int:
        return 1

    async with serve(app):
        for what, kind in (("leave", "SystemExit"), ("interrupt", "KeyboardInterrupt")):
            with trio.fail_after(60), pytest.raises(JobFailed, match=kind):
                await (await start.aenqueue(what)).aresult()
        assert await (await fine.aenqueue()).aresult() == 1


@pytest.mark.parametrize("hook", ["performed", "electing", "applied"])
async def test_system_exit_in_a_filter_hook_is_logged_and_the_worker_continues(
    app: App, serve: Serve, hook: str, caplog: pytest.LogCaptureFixture
) -> None:
    class Leaving(Filter):
        pass

    def leave(*_: object) -> None:
        raise SystemExit(3)

    setattr(Leaving, hook, leave)

    @app.task(filters=[Leaving()])
    async def fine() -> int:
        return 1

    async with serve(app):
        assert await (await fine.aenqueue()).aresult() == 1
        assert await (await fine.aenqueue()).aresult() == 1
    assert "leave raised; it is ignored" in caplog.text


async def test_ctrl_c_during_a_task_ends_the_program(app: App, serve: Serve) -> None:
    """trio runs in the main thread here, so Python raises KeyboardInterrupt inside the task."""
    jobs: list[JobHandle[None]] = []

    @app.task(retry=NO_RETRY)
    async def compute() -> None:
        signal.raise_signal(signal.SIGINT)

    with pytest.RaisesGroup(KeyboardInterrupt, flatten_subgroups=True):
        async with serve(app):
            jobs.append(await compute.aenqueue())
            await trio.sleep_forever()
    async with serve(app, workers=0) as attached:
        found = (await attached.connection.query("job_details", {"job_id": jobs[0].id})).value
    assert (found["state"], found["failures"], found["deliveries"]) == ("Enqueued", 0, 1)


@pytest.mark.parametrize("runs_in", ["trio", "asyncio", "thread"])
@pytest.mark.trio
async def test_traceback_starts_in_the_code_of_the_task(app: App, serve: Serve, runs_in: Any) -> None:
    def spend() -> None:
        Decimal(1) / 0

    async def spend_async() -> None:
        spend()

    task: Any = app.task(retry=NO_RETRY, runs_in=runs_in)(spend if runs_in == "thread" else spend_async)
    async with serve(app):
        with pytest.raises(JobFailed) as caught:
            await (await task.aenqueue()).aresult()
    trace = caught.value.trace.splitlines()
    assert trace[0] == "Traceback (most recent call last):"
    assert trace[1].startswith(f'  File "{__file__}"')
    assert trace[1].endswith(f", in {task.name}")
