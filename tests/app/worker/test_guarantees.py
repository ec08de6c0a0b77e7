"""How workers treat jobs that are stopped, returned or crash them, wherever functions run."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker import App, JobFailed, JobHandle, OpenConnection, current_job
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker.worker.reports import POSTPONE_MS, Reports
from quorker.worker.worker import Worker
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import ReleaseJob
from quorker_core.jobs.records.limits import StoreLimits
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.memory import MemoryStore

pytestmark = [pytest.mark.slow, pytest.mark.trio]
Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]


async def test_job_that_is_lost_between_its_arrival_and_its_start_does_not_continue(app, serve, monkeypatch):
    accept, lost = Worker._accept, []

    def accept_and_lose(worker, grants):
        accept(worker, grants)
        if not lost:
            lost.append(grants[0].token)
            worker.on_cancel(grants[0].token, "its session has ended")

    @app.task(runs_in="trio")
    async def report_fence() -> int:
        await trio.lowlevel.checkpoint()
        return current_job.fence

    monkeypatch.setattr(Worker, "_accept", accept_and_lose)
    async with serve(app):
        assert await (await report_fence.aenqueue()).aresult() > lost[0]


async def test_job_returns_to_its_queue_if_the_store_refuses_to_suspend_it():
    gateway, refusal = Mock(), Rejected("store_full", "")
    handle = Mock(report_nowait=lambda grant, report, resolve: resolve(None, refusal))
    Reports(gateway, handle, Mock(), Mock(), Mock(), bool).suspend(Mock(job_id="job", token=7), Mock())
    assert gateway.connection.submit_nowait.call_args.args[0] == ReleaseJob("job", 7, POSTPONE_MS)


async def test_deleting_a_job_stops_it_at_once(
    app: App, serve: Serve, autojump_clock: trio.abc.Clock
) -> None:
    """The store notifies the worker at once."""
    stopped = trio.Event()

    @app.task
    async def run_on() -> None:
        try:
            await trio.sleep_forever()
        finally:
            stopped.set()

    async with serve(app):
        job = await run_on.aenqueue()
        await wait_all_tasks_blocked()
        deleted_at = trio.current_time()
        await job.acancel()
        await stopped.wait()
        assert trio.current_time() - deleted_at < 1


class Until:
    """Functions of each kind that run until the test ends them."""

    def __init__(self, app: App, sync_functions: Any) -> None:
        self.started = threading.Event()
        self.end = threading.Event()
        register: Any = app.task
        self.tasks: dict[str, Any] = {
            "trio": app.task(self.on_trio),
            "asyncio": app.task(runs_in="asyncio")(self.on_asyncio),
            "thread": app.task(runs_in="thread")(self.in_thread),
            "process": register(sync_functions.say_and_hang),
        }

    async def on_trio(self) -> None:
        self.started.set()
        await trio.sleep_forever()

    async def on_asyncio(self) -> None:
        self.started.set()
        await asyncio.Event().wait()

    def in_thread(self) -> None:
        self.started.set()
        self.end.wait(60)


@pytest.mark.parametrize("where", ["trio", "asyncio", "thread", "process"])
async def test_worker_that_shuts_down_requeues_its_job_without_counting_a_failed_attempt(
    app: App, serve: Serve, sync_functions: Any, where: str
) -> None:
    until = Until(app, sync_functions)
    async with serve(app, grace=0.0):
        job: JobHandle[None] = await until.tasks[where].aenqueue()
        if where == "process":
            while not (await job.alog()).lines:
                await trio.lowlevel.checkpoint()
        else:
            await trio.to_thread.run_sync(until.started.wait)
    until.end.set()
    async with serve(app, workers=0) as attached:
        found = (await attached.connection.query("job_details", {"job_id": job.id})).value
    assert (found["state"], found["failures"], found["deliveries"]) == ("Enqueued", 0, 1)


async def test_job_is_quarantined_after_its_workers_have_died_too_often(app: App) -> None:
    @app.task
    async def deadly() -> int:
        return 1

    memory = MemoryStore(StoreLimits(max_lost_deliveries=2))
    async with attach(app, memory.connect("observer"), WorkerSettings(0, None, 0.0)):
        job = await deadly.aenqueue()
        for number in range(2):
            victim = memory.connect(f"victim {number}", ttl_ms=1000)
            async with victim.worker(["default"], 1, lambda token, reason: None) as worker:
                assert [grant.job_id for grant in await worker.receive()] == [job.id]
                victim.vanish()
                memory.advance(2000)
        assert await job.astate() == "Quarantined"
        with pytest.raises(JobFailed, match="lost 2 deliveries"):
            await job.aresult()
        assert await job.arequeue()
        async with attach(app, memory.connect("survivor"), WorkerSettings(1, None, 0.0)):
            assert await job.aresult() == 1


async def test_hanging_threads_do_not_block_other_threads(app: App, serve: Serve) -> None:
    """trio has 40 threads, and a member's log needs one for each segment. Tasks that hang used them
    up and stopped the node, so tasks take none of them."""
    hanging: list[int] = []
    end = threading.Event()

    @app.task(runs_in="thread")
    def hang() -> None:
        hanging.append(threading.get_ident())
        end.wait(600)

    @app.task(runs_in="thread")
    def quick() -> int:
        return 1

    try:
        async with serve(app, workers=41, grace=0.0):
            stuck = [await hang.aenqueue() for _ in range(40)]
            await wait_until(lambda: len(hanging) == 40, "all threads hang")
            for job in stuck:
                await job.acancel()
            assert await (await quick.aenqueue()).aresult() == 1
            assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0
    finally:
        end.set()


async def test_task_that_ignores_cancellation_does_not_delay_shutdown(
    app: App, serve: Serve, autojump_clock: trio.abc.Clock, caplog: pytest.LogCaptureFixture
) -> None:
    """Its job goes to another worker, which finishes it long before the first one wakes up. A
    stopping node waited for the task and kept renewing the lease of its job."""
    fences: list[int] = []

    @app.task
    async def oversleep() -> int:
        fences.append(current_job.fence)
        if len(fences) == 1:
            with trio.CancelScope(shield=True):
                await trio.sleep(1000)
        return current_job.fence

    async with serve(app, grace=1.0):
        job = await oversleep.aenqueue()
        await wait_all_tasks_blocked()
    assert trio.current_time() < 20
    assert f"job {job.id} (oversleep) ignored cancellation" in caplog.text
    async with serve(app):
        assert await job.aresult() == fences[1]
        await trio.sleep(2000)
        assert await job.aresult() == fences[1]


async def test_task_that_ignores_cancellation_does_not_delay_cancelling_the_worker(
    app: App, serve: Serve, autojump_clock: trio.abc.Clock
) -> None:
    @app.task
    async def oversleep() -> None:
        with trio.CancelScope(shield=True):
            await trio.sleep(1000)

    jobs: list[JobHandle[None]] = []
    with trio.CancelScope() as scope:
        async with serve(app):
            jobs.append(await oversleep.aenqueue())
            await wait_all_tasks_blocked()
            scope.cancel()
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert trio.current_time() < 20
    async with serve(app, workers=0):
        assert await jobs[0].astate() == "Enqueued"
