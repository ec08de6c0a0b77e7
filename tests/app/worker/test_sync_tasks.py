"""Sync tasks with threads, event loops, slow start hooks and a grace period."""

import importlib
import math
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa

from quorker import App, BlockingCall, JobFailed, hooks
from quorker.client import gateway
from quorker.connection_context import attach
from quorker.contrib.sqlalchemy import Outbox
from quorker.options import read_worker_settings
from quorker.worker.cancelled_jobs import CancelledJobs
from quorker.worker.children import Child
from quorker.worker.pool import SPARE_SECONDS
from quorker_core.jobs.records.limits import StoreLimits
from quorker_jepsen_like.waiting import wait_until

CLEANED = ["started", "interrupted True", "cleaned"]


@pytest.fixture
def tasks(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    monkeypatch.setattr(hooks, "_at_process_start", [])
    return importlib.import_module("ordinary_tasks")


@pytest.fixture
def work(tasks, memory):
    @asynccontextmanager
    async def working(workers=1, **options):
        connection = memory.connect()
        async with attach(tasks.app, connection, read_worker_settings(workers, None, 0, **options)) as opened:
            yield opened
        await connection.close()

    return working


class Events:
    def __init__(self, folder):
        self.file, self.go = str(folder / "events"), folder / "go"
        self.clear()

    def clear(self):
        Path(self.file).write_text("")

    def read(self):
        return Path(self.file).read_text().splitlines()

    async def wait(self, *events):
        await wait_until(lambda: self.read() == [*events], f"the events are {events}")


@pytest.fixture
def events(tmp_path):
    return Events(tmp_path)


async def failure_of(job):
    with pytest.raises(JobFailed) as failed:
        await job.aresult()
    return failed.value


# ---------------------------------------- threads and event loops


def check_threads(first, second, of_first, of_second):
    assert of_first == [first.id] * 3
    assert of_second[:2] == [second.id] * 2
    assert "the thread left has outlived its job" in of_second[2]
    assert "has outlived its job" in of_second[3]


@pytest.mark.trio
async def test_task_uses_threads_and_event_loops_but_a_leftover_thread_has_no_job(tasks, work, events):
    async with work():
        jobs = [await tasks.use_threads.aenqueue(is_first) for is_first in (True, False)]
        check_threads(*jobs, *await tasks.app.aresults(jobs))
        assert [len(str(await job.alog()).splitlines()) for job in jobs] == [2, 1]
        await tasks.app.aresults(
            [await tasks.crawl.aenqueue(events.file, each) for each in ("asyncio", "trio")]
        )
        await events.wait("page", "page")


def test_threads_and_event_loops_work_in_app_testing_too(tasks, events, monkeypatch):
    with tasks.app.testing(), ThreadPoolExecutor(1) as pool:
        monkeypatch.setattr(tasks, "shared_pool", pool)
        jobs = [tasks.use_threads.enqueue(is_first) for is_first in (True, False)]
        check_threads(*jobs, *tasks.app.results(jobs))
        tasks.app.job(tasks.crawl.enqueue(events.file).result()).result()
    assert events.read() == ["page"]


@pytest.mark.trio
async def test_worker_process_does_not_block_the_loop_that_must_answer(app: App, serve, monkeypatch):
    async with serve(app, workers=0):
        connected = app.gateway()
        monkeypatch.setattr(gateway, "_inherited", [object()])
        with pytest.raises(BlockingCall, match="event loop of its connection"):
            connected.request_blocking(gateway.ReadStatus())


# ---------------------------------------- slow start hooks


def test_wait_for_a_process_and_grace_period_end_before_the_store_takes_the_job():
    assert StoreLimits().timeout_grace_ms > SPARE_SECONDS * 1000


@pytest.fixture
def slow_hook(monkeypatch, tmp_path):
    monkeypatch.setenv("MODEL_FOLDER", str(tmp_path))
    monkeypatch.setattr("quorker.worker.pool.SPARE_SECONDS", 0.1)


@pytest.mark.slow
@pytest.mark.usefixtures("slow_hook")
@pytest.mark.trio
async def test_process_keeps_loading_while_its_job_returns_to_the_queue(tasks, work, events, caplog):
    async with work():
        job = await tasks.note.using(timeout=60).aenqueue(events.file, "ran")
        await events.wait("loading")
        caplog.clear()
        await wait_until(lambda: caplog.text.count("is still loading") > 2, "the job returns to its queue")
        events.go.touch()
        await job.aresult()  # The task has no retries.
    assert events.read() == ["loading", "ran"]


@pytest.mark.slow
@pytest.mark.usefixtures("slow_hook")
@pytest.mark.trio
async def test_hook_that_hangs_is_killed_and_named(tasks, work, events, monkeypatch, caplog):
    monkeypatch.setattr("quorker.worker.pool.LOAD_SECONDS_MAX", 0.5)
    async with work():
        failed = await failure_of(await tasks.note.using(timeout=0.1).aenqueue(events.file, "ran"))
        assert "killed after 0.6 s of loading the app and running its on_process_start" in failed.message
        assert "did not get ready" in caplog.text
        job = await tasks.note.aenqueue(events.file, "ran")
        await wait_until(lambda: f"job {job.id} waits for a worker process" in caplog.text, "a warning")
        events.go.touch()
        await job.aresult()


@pytest.mark.slow
@pytest.mark.trio
async def test_crash_of_a_step_is_recorded_however_long_the_next_process_takes(
    tasks, work, events, monkeypatch
):
    monkeypatch.setattr("quorker.worker.pool.SPARE_SECONDS", 0.01)
    async with work():
        await (await tasks.survive_crash.aenqueue(events.file)).aresult()
    assert events.read() == ["crashed"]


# ---------------------------------------- the grace period


@pytest.fixture
def time_out(monkeypatch):
    """Return a function that lets the timeout of the running job pass."""
    orders, send_order = [], Child.send_order
    monkeypatch.setattr("quorker.worker.children._EXIT_SECONDS", 0.05)
    monkeypatch.setattr(Child, "send_order", lambda *given: orders.append(given[-1]) or send_order(*given))
    return lambda: setattr(orders[-1], "timeout_at", 0.0)


@pytest.mark.slow
@pytest.mark.trio
async def test_task_cleans_up_at_its_timeout_under_its_mutex_and_fails_even_if_it_returns(
    tasks, work, events, time_out
):
    async with work(2, grace_period=20, preload=True):
        for how in ("", "return"):
            events.clear()
            events.go.unlink(missing_ok=True)
            job = await tasks.convert.using(timeout=600, mutex=True).aenqueue(events.file, how)
            await events.wait("started")
            time_out()
            await events.wait(*CLEANED[:2])
            follower = await tasks.convert.using(mutex=True).aenqueue(events.file)
            assert [await job.astate(), await follower.astate()] == ["Processing", "Enqueued"]
            await follower.acancel()
            events.go.touch()
            failed = await failure_of(job)
            assert (failed.error_type, events.read(), str(await job.alog())) == (
                "JobTimeout",
                CLEANED,
                "cleaned",
            )
            assert ("in convert" in failed.trace) == (not how)


@pytest.mark.slow
@pytest.mark.trio
async def test_task_that_cannot_be_interrupted_is_killed_after_the_grace_period(
    tasks, work, events, time_out
):
    async with work(grace_period=0.1):
        job = await tasks.convert.using(timeout=600).aenqueue(events.file, "keep the GIL")
        await events.wait("started")
        time_out()
        assert (await failure_of(job)).error_type == "JobTimeout"


@pytest.mark.slow
@pytest.mark.trio
async def test_cancelled_task_keeps_its_slot_while_it_cleans_up(tasks, work, events):
    async with work(grace_period=20, preload=True) as opened:
        job = await tasks.convert.aenqueue(events.file)
        follower = await tasks.note.aenqueue(events.file, "next")
        await events.wait("started")
        await job.acancel()
        await events.wait(*CLEANED[:2])
        await wait_until(lambda: len(opened.running_tasks) == 2, "the store has granted the slot again")
        assert [each.began is None for each in opened._worker._jobs.values()] == [False, True]
        events.go.touch()
        await follower.aresult()
    assert events.read() == [*CLEANED, "next"]


@pytest.mark.slow
@pytest.mark.trio
async def test_cancelled_job_of_an_outbox_cleans_up(tasks, work, events, tmp_path, monkeypatch):
    async def may_continue(*args, real=CancelledJobs._may_continue):
        answers.append(await real(*args))
        return answers[-1]

    answers, engine = [], sa.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sa.NullPool)
    monkeypatch.setattr(CancelledJobs, "_may_continue", may_continue)
    monkeypatch.setattr(tasks.app, "outboxes", [])
    (outbox := Outbox(tasks.app, engine, sa.MetaData())).table.create(engine)
    with engine.begin() as connection:
        outbox.add(connection, tasks.convert, events.file)
    async with work(grace_period=20, preload=True) as opened:
        await events.wait("started")
        await tasks.app.job(opened._worker.running[0].job_id).acancel()
        await wait_until(lambda: answers, "the worker has asked the store")
        assert answers[0]
        await events.wait(*CLEANED[:2])
        events.go.touch()
        await events.wait(*CLEANED)


@pytest.mark.slow
@pytest.mark.trio
async def test_grace_period_interrupts_a_query_of_postgresql(tasks, work, events, postgres):
    def is_sleeping():
        return outside.execute("select from pg_stat_activity where wait_event = 'PgSleep'").rowcount

    address = f"host={postgres.directory} user=shop dbname=postgres"
    with psycopg.connect(address, autocommit=True) as outside:
        async with work(grace_period=5):
            job = await tasks.query.aenqueue(events.file, address)
            await wait_until(is_sleeping, "the query runs")
            await job.acancel()
            await events.wait("cleaned")
        assert not is_sleeping()


@pytest.mark.slow
@pytest.mark.trio
async def test_task_is_killed_if_its_clean_up_could_overlap_with_another_attempt(
    tasks, work, events, monkeypatch
):
    monkeypatch.setattr("quorker.options.GRACE_SECONDS_MAX", math.inf)
    async with work(grace_period=600, preload=True) as opened:

        async def stop(task, *calls):
            """Return the events of a task whose clean-up never ends, after it was killed."""
            events.clear()
            job = await task.aenqueue(events.file)
            for number, call in enumerate(calls, 1):
                await events.wait(*CLEANED[:number])
                await call(job)
            await wait_until(lambda: not opened.running_tasks, "the task is killed")
            return events.read()

        async def cancel(job):
            await job.acancel()

        async def delete(job):
            await job.adelete()

        async def postpone(job):
            await job.areschedule(delay=600)

        async def restore(job):
            await tasks.app.queues.apause("default")
            await job.arequeue()

        assert await stop(tasks.convert_alone, cancel) == ["started"]
        assert await stop(tasks.convert.using(tenant="acme"), cancel) == ["started"]
        assert await stop(tasks.convert_durably, delete) == ["started"]
        assert await stop(tasks.convert, postpone) == ["started"]
        await stop(tasks.convert.using(mutex=True), cancel)
        await stop(tasks.convert.using(unique="key"), cancel)
        await stop(tasks.convert, cancel, restore)


@pytest.mark.slow
@pytest.mark.trio
async def test_task_cleans_up_at_a_shutdown_before_its_job_returns_to_the_queue(tasks, work, events):
    events.go.touch()
    async with work(grace_period=20):
        job = await tasks.convert.aenqueue(events.file, "return")
        await events.wait("started")
    assert events.read() == CLEANED
    async with work(0):
        assert await job.astate() == "Enqueued"


@pytest.mark.slow
@pytest.mark.trio
async def test_end_of_the_lease_kills_during_a_grace_period_although_the_worker_is_frozen(
    tasks, work, events, monkeypatch
):
    monkeypatch.setattr("quorker.options.GRACE_SECONDS_MAX", math.inf)
    async with work(grace_period=600) as opened:
        job = await tasks.convert.aenqueue(events.file)
        await events.wait("started")
        await job.acancel()
        await events.wait(*CLEANED[:2])
        watchdog = opened._worker._executor._pool._watchdog
        (process,) = watchdog._ends
        watchdog._lease_seconds = lambda: 0.2
        watchdog._send_lease()
        assert freeze_until_end_of(process) == os.CLD_KILLED


def freeze_until_end_of(process):
    return os.waitid(os.P_PID, process, os.WEXITED | os.WNOWAIT).si_code
