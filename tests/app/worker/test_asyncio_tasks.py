"""Async tasks on an asyncio loop: results, errors, cancellation, timeouts and calls to quorker."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

import pytest
import trio

from quorker import NO_RETRY, App, JobCancelled, JobFailed, OpenConnection, current_job
from quorker.worker import loops
from quorker_core.errors import ConfigurationError

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


@pytest.mark.trio
async def test_asyncio_task_runs_on_its_own_loop(app: App, serve: Serve) -> None:
    @app.task(runs_in="asyncio")
    async def answer(x: int, *, plus: int = 0) -> list[Any]:
        reader, writer = await asyncio.open_connection("localhost", port)
        line = await reader.readline()
        writer.close()
        await writer.wait_closed()
        return [x + plus, line, current_job.id, threading.current_thread() is threading.main_thread()]

    async def greet(stream: trio.SocketStream) -> None:
        await stream.send_all(b"hello\n")

    async with serve(app), trio.open_nursery() as nursery:
        listeners: list[trio.SocketListener] = await nursery.start(partial(trio.serve_tcp, greet, 0))
        port = listeners[0].socket.getsockname()[1]
        job = await answer.aenqueue(1, plus=2)
        assert await job.aresult() == [3, b"hello\n", job.id, False]
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_asyncio_tasks_share_one_loop(app: App, serve: Serve) -> None:
    """This lets tasks share a client or a connection pool."""
    loops: set[asyncio.AbstractEventLoop] = set()

    @app.task(runs_in="asyncio")
    async def note() -> None:
        loops.add(asyncio.get_running_loop())

    async with serve(app):
        for job in [await note.aenqueue() for _ in range(3)]:
            await job.aresult()
    (loop,) = loops
    assert loop.is_closed()
    assert "quorker-asyncio" not in {thread.name for thread in threading.enumerate()}


@pytest.mark.trio
async def test_asyncio_tasks_enqueue_and_wait_for_jobs(app: App, serve: Serve) -> None:
    @app.task
    async def double(x: int) -> int:
        await trio.lowlevel.checkpoint()
        return 2 * x

    @app.task(runs_in="asyncio")
    async def ask(x: int) -> int:
        current_job.log("asking")
        return await (await double.aenqueue(x)).aresult()

    async with serve(app):
        job = await ask.aenqueue(4)
        assert await job.aresult() == 8
        assert str(await job.alog()) == "asking"


@pytest.mark.trio
@pytest.mark.parametrize("error", [ValueError("x"), SystemExit(3), asyncio.CancelledError()])
async def test_any_exception_fails_the_asyncio_job(app: App, serve: Serve, error: BaseException) -> None:
    @app.task(runs_in="asyncio", retry=NO_RETRY)
    async def raise_it() -> None:
        raise error

    @app.task(runs_in="asyncio")
    async def fine() -> int:
        return 1

    async with serve(app):
        with pytest.raises(JobFailed, match=type(error).__name__):
            await (await raise_it.aenqueue()).aresult()
        assert await (await fine.aenqueue()).aresult() == 1


@pytest.mark.trio
async def test_asyncio_task_is_cancelled_at_its_timeout(app: App, serve: Serve) -> None:
    cleaned: list[str] = []

    @app.task(runs_in="asyncio", timeout=0.05, retry=NO_RETRY)
    async def sleep_long() -> None:
        try:
            await asyncio.sleep(600)
        finally:
            await asyncio.sleep(0)
            cleaned.append(current_job.id)

    async with serve(app):
        job = await sleep_long.aenqueue()
        with pytest.raises(JobFailed, match=r"JobTimeout: sleep_long was stopped after 0\.05 s, its timeout"):
            await job.aresult()
    assert cleaned == [job.id]


@pytest.mark.trio
async def test_deleting_the_job_cancels_the_asyncio_task(app: App, serve: Serve) -> None:
    started, stopped = threading.Event(), threading.Event()

    @app.task(runs_in="asyncio")
    async def run_on() -> None:
        started.set()
        try:
            await asyncio.sleep(600)
        finally:
            stopped.set()

    async with serve(app):
        job = await run_on.aenqueue()
        await trio.to_thread.run_sync(started.wait)
        assert await job.acancel()
        await trio.to_thread.run_sync(stopped.wait)
        with pytest.raises(JobCancelled):
            await job.aresult()


@pytest.mark.trio
async def test_asyncio_task_that_blocks_its_loop_is_abandoned(
    app: App, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loops, "CLEAN_UP_SECONDS", 0.05)
    release = threading.Event()

    @app.task(runs_in="asyncio", timeout=0.05, retry=NO_RETRY)
    async def block() -> None:
        release.wait(60)

    @app.task
    async def fine() -> int:
        return 1

    async with serve(app):
        with pytest.raises(JobFailed, match="JobTimeout"):
            await (await block.aenqueue()).aresult()
        assert await (await fine.aenqueue()).aresult() == 1
    release.set()


def test_runs_in_refuses_asyncio_for_a_sync_function_and_thread_for_an_async_function(app: App) -> None:
    def plain() -> None: ...

    async def coroutine() -> None: ...

    register: Any = app.task
    for function, runs_in in ((plain, "asyncio"), (coroutine, "thread")):
        with pytest.raises(
            ConfigurationError, match=f"an async def runs in trio or asyncio.* not in {runs_in}"
        ):
            register(runs_in=runs_in)(function)


def test_asyncio_tasks_run_in_app_testing(app: App) -> None:
    @app.task
    async def after(x: int) -> int:
        return x

    @app.task(runs_in="asyncio")
    async def work() -> int:
        await asyncio.sleep(0)
        await after.aenqueue(2)
        return 7

    async def under_asyncio() -> None:
        with app.testing() as quorker:
            job = await work.aenqueue()
            await quorker.adrain()
            assert await job.aresult() == 7
            assert [row.state for row in quorker.jobs(task="after")] == ["Succeeded"]
            assert asyncio.get_running_loop() is loop

    with app.testing() as quorker:
        assert work.enqueue().result() == 7
        assert [row.state for row in quorker.jobs(task="after")] == ["Succeeded"]
    loop = asyncio.new_event_loop()
    loop.run_until_complete(under_asyncio())
    loop.close()


@pytest.mark.trio
async def test_calls_in_one_loop_iteration_wake_the_asyncio_thread_once(monkeypatch):
    sizes, create_tasks = [], loops._Crossing._create_tasks

    def counted(crossing, calls):
        sizes.append(len(calls))
        create_tasks(crossing, calls)

    monkeypatch.setattr(loops._Crossing, "_create_tasks", counted)
    async with loops.open_asyncio_loop() as loop, trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(loop.run, lambda: asyncio.sleep(0))
    assert sizes == [50]
