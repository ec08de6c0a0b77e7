"""An async task that blocks the event loop is logged; one that waits is not."""

import asyncio
import gc
import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import ClassVar

import pytest
import trio

from quorker import NO_RETRY, App, JobFailed, OpenConnection
from quorker.worker.loops import outcome_of, watch_for_blocking

pytestmark = pytest.mark.trio
Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


class Clock:
    """A manual clock."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr("quorker.worker.loops.time", type("Time", (), {"monotonic": clock}))
    return clock


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "quorker.worker"]


async def test_async_task_that_blocks_the_event_loop_causes_a_warning(
    app: App, serve: Serve, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task(retry=NO_RETRY)
    async def blocks(fails: bool) -> str:
        await trio.lowlevel.checkpoint()
        clock.now += 7
        if fails:
            raise ValueError("at the end")
        return "done"

    async with serve(app):
        assert await (await blocks.aenqueue(False)).aresult() == "done"
        told = "an async task blocked the event loop of the worker for 7.0 s: make `blocks` a sync function"
        assert warnings(caplog) == [told]
        with pytest.raises(JobFailed, match="at the end"):
            await (await blocks.aenqueue(True)).aresult()
    assert warnings(caplog).count(told) == 2


@dataclass
class SlowToBuild:
    on_build: ClassVar[Callable[[], None]]
    number: int

    def __post_init__(self):
        SlowToBuild.on_build()


async def test_slow_conversion_of_arguments_in_a_trio_task_causes_the_warning(
    app, serve, clock, caplog, monkeypatch
):
    def take_seven_seconds():
        clock.now += 7

    monkeypatch.setattr(SlowToBuild, "on_build", staticmethod(take_seven_seconds), raising=False)
    row = SlowToBuild(1)

    @app.task(queue="unserved")
    def imports(row: SlowToBuild): ...

    @app.task(runs_in="trio")
    async def sends():
        await imports.aenqueue(row)

    async with serve(app):
        await (await sends.aenqueue()).aresult()
    assert any(each.endswith("make `sends` a sync function") for each in warnings(caplog))


async def test_async_task_that_only_awaits_causes_no_warning_about_blocking(
    clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async def waits() -> int:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(others_pass_time)
        return 3

    async def others_pass_time() -> None:
        clock.now += 60

    assert await watch_for_blocking("waits", waits()) == 3
    assert warnings(caplog) == []


async def test_cancelled_task_runs_its_finally_block() -> None:
    ended: list[str] = []

    async def waits() -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.append("cleaned up")

    with trio.move_on_after(0) as scope:
        await watch_for_blocking("waits", waits())
    assert (scope.cancelled_caught, ended) == (True, ["cleaned up"])


async def test_exceptions_thrown_into_the_coroutine_reach_the_task() -> None:
    async def waits() -> str:
        try:
            await trio.sleep_forever()
        except OSError as error:
            return str(error)

    async def attempt() -> str:
        return await watch_for_blocking("waits", waits())

    running = attempt()
    running.send(None)
    with pytest.raises(StopIteration, match="thrown"):
        running.throw(OSError("thrown"))


async def test_finished_asyncio_task_is_freed_without_the_garbage_collector():
    """A cycle would keep the arguments and the result of each job until the next collection."""

    async def is_freed():
        task = asyncio.create_task(outcome_of(lambda: asyncio.sleep(0)))
        await task
        left = weakref.ref(task)
        del task
        await asyncio.sleep(0)  # The event loop still refers to the task during this step.
        return left() is None

    gc.disable()
    try:
        assert await trio.to_thread.run_sync(asyncio.run, is_freed())
    finally:
        gc.enable()
