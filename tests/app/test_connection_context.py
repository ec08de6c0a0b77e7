"""Connections from trio, asyncio and sync code, to an in-memory store."""

import asyncio
import signal
import sys
import threading
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from types import ModuleType
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from quorker import App, BlockingCall, JobPending, NotConnected, OpenConnection
from quorker.connection_context import ConnectionContext, attach
from quorker.options import WorkerSettings
from quorker.worker import worker as worker_module
from quorker_core.errors import ConfigurationError, StorageFailed
from quorker_transport.member.memory import MemoryStore


def connection(app: App, workers: int = 2, grace: float = 1.0) -> ConnectionContext:
    """Like `app.node(...)`, with an in-memory store instead of a member."""

    @asynccontextmanager
    async def opening() -> AsyncGenerator[OpenConnection]:
        connection = MemoryStore().connect()
        async with attach(
            app, connection, WorkerSettings(workers, None, grace), "somewhere:1", 7
        ) as attached:
            yield attached

    return ConnectionContext(opening)


@pytest.fixture
def own_threads():
    """Yield a function that lists the loop threads of this test, and check that none is left."""
    before = set(threading.enumerate())

    def started():
        return [
            thread for thread in threading.enumerate() if thread.name == "quorker" and thread not in before
        ]

    yield started
    assert not started()


pytestmark = pytest.mark.usefixtures("own_threads")


def make_tasks(app: App) -> Any:
    @app.task
    async def double(x: int) -> int:
        return 2 * x

    return double


def test_sync_code_can_enqueue_a_job_and_wait_for_its_result(app: App) -> None:
    double = make_tasks(app)
    with connection(app) as node:
        assert (node.address, node.node_id) == ("somewhere:1", 7)
        job = double.enqueue(4)
        assert job.result(timeout=10) == 8
        assert job.state() == "Succeeded"
        assert job.cancel() is False
        assert node.status().role == "leader"
    with pytest.raises(NotConnected):
        double.enqueue(1)


def test_threads_share_one_connection(app: App) -> None:
    double = make_tasks(app)
    results: list[int] = []

    def client(x: int) -> None:
        results.append(double.enqueue(x).result(timeout=30))

    with connection(app):
        threads = [threading.Thread(target=client, args=(x,)) for x in range(16)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert sorted(results) == [2 * x for x in range(16)]


def test_sync_result_call_raises_job_pending_at_its_timeout(app: App) -> None:
    double = make_tasks(app)
    with connection(app, workers=0), pytest.raises(JobPending):
        double.enqueue(1).result(timeout=0.01)


def test_asyncio_code_can_enqueue_a_job_and_wait_for_its_result(app: App) -> None:
    double = make_tasks(app)

    async def main() -> None:
        async with connection(app) as node:
            jobs = await asyncio.gather(*[double.aenqueue(x) for x in range(20)])
            assert await asyncio.gather(*[job.aresult() for job in jobs]) == [2 * x for x in range(20)]
            assert (await node.astatus()).role == "leader"
            with pytest.raises(BlockingCall, match=r"block the asyncio event loop.*await double\.aenqueue"):
                double.enqueue(1)

    asyncio.run(main())


def test_cancelling_an_asyncio_call_cancels_its_request(app: App) -> None:
    double = make_tasks(app)

    async def main() -> None:
        async with connection(app, workers=0):
            job = await double.aenqueue(1)
            waiting = asyncio.create_task(job.aresult(timeout=600))
            while not await job.astate():
                pass
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    asyncio.run(main())


class Endless:
    """An opening that never ends. It calls `on_start` once it has begun."""

    def __init__(self, on_start):
        self.on_start = on_start
        self.is_open = False

    @asynccontextmanager
    async def __call__(self):
        self.is_open = True
        try:
            self.on_start()
            await trio.sleep_forever()
            yield
        finally:
            self.is_open = False


def test_cancelled_opening_on_asyncio_leaves_nothing_open():
    async def main():
        here = asyncio.get_running_loop()
        opening = Endless(lambda: here.call_soon_threadsafe(entering.cancel))
        entering = asyncio.ensure_future(ConnectionContext(opening).__aenter__())
        with pytest.raises(asyncio.CancelledError):
            await entering
        assert not opening.is_open

    asyncio.run(main())


@pytest.mark.parametrize("receiver", [threading.main_thread, threading.current_thread])
def test_interrupted_opening_leaves_nothing_open(receiver):
    opening = Endless(lambda: signal.pthread_kill(receiver().ident, signal.SIGINT))
    with pytest.raises(KeyboardInterrupt), ConnectionContext(opening):
        pass
    assert not opening.is_open


def test_connection_opens_while_all_threads_of_asyncio_are_busy(app: App) -> None:
    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        release = threading.Event()
        busy = asyncio.ensure_future(asyncio.to_thread(release.wait))
        async with asyncio.timeout(60), connection(app):
            assert app.is_connected
        release.set()
        await busy

    asyncio.run(main())


def test_sync_calls_work_while_another_thread_imports_asyncio(app: App, monkeypatch) -> None:
    double = make_tasks(app)
    with connection(app):
        monkeypatch.setitem(sys.modules, "asyncio", ModuleType("asyncio"))  # as at the start of its import
        assert double.enqueue(4).result(timeout=10) == 8


def test_connection_opened_in_sync_code_can_be_used_from_a_trio_loop(app: App) -> None:
    double = make_tasks(app)

    async def main() -> None:
        job = await double.aenqueue(5)
        assert await job.aresult() == 10
        with trio.move_on_after(0.01) as scope:
            await (await double.using(delay=600).aenqueue(5)).aresult()
        assert scope.cancelled_caught

    with connection(app):
        trio.run(main)


@pytest.mark.trio
async def test_trio_code_and_its_threads_use_the_connection(app: App) -> None:
    double = make_tasks(app)
    async with connection(app):
        assert await (await double.aenqueue(1)).aresult() == 2
        assert await trio.to_thread.run_sync(lambda: double.enqueue(2).result()) == 4


@pytest.mark.trio
async def test_sync_with_is_refused_in_async_code(app: App) -> None:
    with pytest.raises(BlockingCall, match=r"`async with app\.node\(\.\.\.\):`"), app.node("unused"):
        pass
    with (
        pytest.raises(BlockingCall, match=r"`async with app\.connect\(\.\.\.\):`"),
        app.connect("127.0.0.1:7701"),
    ):
        pass


@pytest.mark.trio
async def test_exception_in_the_async_with_block_of_a_connection_is_raised_unchanged(app: App) -> None:
    with pytest.raises(KeyError):
        async with connection(app):
            raise KeyError("mine")


def test_exception_in_the_with_block_of_a_connection_is_raised_unchanged(app: App) -> None:
    with pytest.raises(KeyError), connection(app):
        raise KeyError("mine")


def failing_door(at: str, error: Exception) -> ConnectionContext:
    @asynccontextmanager
    async def opening() -> AsyncGenerator[OpenConnection]:
        async with trio.open_nursery():
            if at == "start":
                raise error
            yield OpenConnection(Mock(), "", 0)
            raise error

    return ConnectionContext(opening)


@pytest.mark.parametrize("at", ["start", "end"])
def test_errors_while_opening_or_closing_are_not_wrapped_in_an_exception_group(at: str) -> None:
    error = StorageFailed("the disk is gone")
    with pytest.raises(StorageFailed, match="the disk is gone"), failing_door(at, error):
        pass

    async def on(library: str) -> None:
        with pytest.raises(StorageFailed, match="the disk is gone"):
            async with failing_door(at, error):
                pass

    trio.run(on, "trio")
    asyncio.run(on("asyncio"))


def test_unexpected_end_of_the_node_is_logged(own_threads, caplog: pytest.LogCaptureFixture) -> None:
    """The program may run for days before it closes the connection and gets the error."""

    async def fail() -> None:
        raise StorageFailed("the disk is gone")

    @asynccontextmanager
    async def opening() -> AsyncGenerator[OpenConnection]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
            yield OpenConnection(Mock(), "", 0)

    connection = ConnectionContext(opening)
    connection.__enter__()
    for thread in own_threads():  # it may have ended already
        thread.join(60)
    assert "StorageFailed: the disk is gone" in caplog.text
    with pytest.raises(StorageFailed):
        connection.__exit__(None, None, None)


@pytest.mark.parametrize("library", ["none", "asyncio"])
def test_closing_does_not_wait_for_a_task_that_ignores_cancellation(
    own_threads, app: App, monkeypatch: pytest.MonkeyPatch, library: str
) -> None:
    """The task keeps running in its thread after the connection has closed."""
    monkeypatch.setattr(worker_module, "REPORT_SECONDS", 0.05)
    monkeypatch.setattr(worker_module, "TEAR_DOWN_SECONDS", 0.05)
    started, closed, saw = threading.Event(), threading.Event(), list[bool]()

    @app.task(runs_in="trio")
    async def stubborn() -> None:
        started.set()
        with trio.CancelScope(shield=True):
            saw.append(await trio.to_thread.run_sync(closed.wait, 30))

    async def on_asyncio() -> None:
        async with connection(app, grace=0.0):
            await stubborn.aenqueue()
            await asyncio.to_thread(started.wait)

    if library == "asyncio":
        asyncio.run(on_asyncio())
    else:
        with connection(app, grace=0.0):
            stubborn.enqueue()
            started.wait()
    closed.set()
    for thread in own_threads():
        thread.join(60)
    assert saw == [True], "the connection was closed while the task still ran"


def test_calls_after_the_event_loop_ended_raise_not_connected(app: App) -> None:
    double = make_tasks(app)
    with connection(app):
        job = double.enqueue(1)
        gateway = app.gateway()
    app.add_gateway(gateway)
    with pytest.raises(NotConnected, match="was closed"):
        job.result()


def test_innermost_of_two_open_connections_is_used(app: App) -> None:
    double = make_tasks(app)
    with connection(app), connection(app, workers=0):
        assert double.enqueue(1).state() == "Enqueued"


@pytest.mark.trio
async def test_task_that_cannot_be_imported_is_refused_at_start(app: App) -> None:
    @app.task
    def hidden() -> None: ...

    with pytest.raises(
        ConfigurationError, match=r"task hidden is defined inside .*move it to the top of its module"
    ):
        async with app.node("unused", workers=1):
            pass
