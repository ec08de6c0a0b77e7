"""A program that uses only asyncio: its tasks and hooks in a worker, a web server and a test."""

import asyncio
import contextvars
import itertools
import threading
import time
from contextlib import asynccontextmanager
from datetime import timedelta

import anyio
import pytest
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient

from quorker import NO_RETRY, Filter, JobFailed
from quorker.testing import TestingStopped
from quorker.worker import loops


def test_worker_hooks_and_tasks_run_on_the_same_asyncio_loop(app, tmp_path):
    seen = []

    async def note():
        await asyncio.sleep(0)
        seen.append(asyncio.get_running_loop())

    app.on_worker_start(note)
    app.on_worker_stop(runs_in="asyncio")(note)
    task = app.task(retry=NO_RETRY)(note)
    with app.node(tmp_path, profile="fast"):
        task.enqueue().result(30)
    assert seen == [seen[0]] * 3
    assert seen[0].is_closed()


def test_error_of_a_start_hook_keeps_the_worker_from_starting(app, tmp_path):
    @app.on_worker_start
    async def open_pool():
        await asyncio.sleep(0)
        raise ConnectionError("no database")

    with pytest.raises(ConnectionError, match="no database"), app.node(tmp_path, profile="fast"):
        pass
    assert "quorker-asyncio" not in {thread.name for thread in threading.enumerate()}


def test_tasks_run_on_the_loop_of_the_web_server(app, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(loops, "BLOCKING_SECONDS", 0)
    events, shared = [], {}

    @asynccontextmanager
    async def open_pool(_):
        shared["loop"] = asyncio.get_running_loop()
        events.append("pool opened")
        yield {"pool": 1}
        events.append("pool closed")

    @asynccontextmanager
    async def warm_up(_):
        await (await query.aenqueue()).aresult(30)
        yield {"cache": 2}

    @app.task(retry=NO_RETRY)
    async def query():
        events.append("job")
        return asyncio.get_running_loop() is shared["loop"]

    @app.on_worker_stop
    async def stopped():
        events.append(("worker stopped", asyncio.get_running_loop() is shared["loop"]))

    web = FastAPI(lifespan=app.lifespan(app.node(tmp_path, profile="fast"), outer=open_pool, inner=warm_up))

    @web.get("/")
    async def view(request: Request):
        return [await (await query.aenqueue()).aresult(30), request.state.pool, request.state.cache]

    with TestClient(web) as client:
        assert client.get("/").json() == [True, 1, 2]
    assert events == ["pool opened", "job", "job", ("worker stopped", True), "pool closed"]
    assert "blocked the event loop of the application" in caplog.text


def test_tasks_still_run_after_the_loop_that_opened_the_worker_has_stopped(app, tmp_path):
    @app.task
    async def answer():
        return 42

    node = app.node(tmp_path, profile="fast")
    asyncio.run(node.__aenter__())
    try:
        assert answer.enqueue().result(30) == 42
    finally:
        asyncio.run(node.__aexit__(None, None, None))


def test_task_sees_the_context_variables_of_filters(app, tmp_path):
    tenant = contextvars.ContextVar("tenant")

    class SetsTenant(Filter):
        def performing(self, attempt):
            tenant.set("acme")

    @app.task(filters=[SetsTenant()], retry=NO_RETRY)
    async def read():
        return tenant.get()

    with app.node(tmp_path, profile="fast"):
        assert read.enqueue().result(30) == "acme"


@pytest.mark.parametrize("is_in_test", [False, True])
def test_async_hooks_of_filters_run_on_the_loop_of_the_task(app, tmp_path, caplog, is_in_test):
    tenant, seen = contextvars.ContextVar("tenant", default=""), []

    class Audit(Filter):
        async def performing(self, attempt):
            await asyncio.sleep(0)
            self.token = tenant.set("acme")

        async def performed(self, attempt):
            tenant.reset(self.token)
            seen.append(asyncio.get_running_loop())

        async def electing(self, election):
            raise asyncio.CancelledError

    @app.task(filters=[Audit()], retry=NO_RETRY)
    async def read():
        seen.append(asyncio.get_running_loop())
        return tenant.get()

    with app.testing() if is_in_test else app.node(tmp_path, profile="fast"):
        assert read.enqueue().result(30) == "acme"
    assert seen == [seen[0]] * 2
    assert "Audit.electing raised; it is ignored" in caplog.text


def test_asyncio_sleep_in_a_task_advances_the_clock_of_app_testing(app, quorker):
    @app.task
    async def wait():
        await asyncio.gather(asyncio.sleep(3600), anyio.sleep(1800))
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(3600))

    start = quorker.now
    wait.enqueue().result()
    assert timedelta(hours=2) <= quorker.now - start < timedelta(hours=2, seconds=1)


def test_timeout_cancels_an_asyncio_task_in_app_testing(app, quorker):
    cleaned = []

    @app.task(timeout=600, retry=NO_RETRY)
    async def hang():
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(1)
            cleaned.append(True)

    with pytest.raises(JobFailed, match="JobTimeout"):
        hang.enqueue().result()
    assert cleaned


def test_asyncio_jobs_can_wait_for_other_jobs_and_for_locks_in_app_testing(app, quorker):
    steps = []

    @app.task
    async def write(name):
        async with app.lock("file"):
            steps.append(name)
            await asyncio.sleep(60)
            steps.append(name)

    @app.task
    async def write_both():
        for job in [await write.aenqueue("a"), await write.aenqueue("b")]:
            await job.aresult(600)

    write_both.enqueue().result()
    assert steps == ["a", "a", "b", "b"]


def test_clock_of_a_test_does_not_jump_while_a_task_waits_for_a_thread_or_socket(app, quorker):
    @app.task
    async def follow_up(): ...

    def work():
        time.sleep(0.05)
        follow_up.enqueue()

    async def greet(reader, writer):
        await asyncio.to_thread(work)
        writer.write(b"hello")
        writer.close()

    @app.task(timeout=600, retry=NO_RETRY)
    async def fetch():
        async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            answer = await reader.read()
            writer.close()
        return answer

    assert fetch.enqueue().result() == b"hello"
    assert [row.state for row in quorker.jobs()] == ["Succeeded", "Succeeded"]


@pytest.mark.slow
def test_drain_raises_testing_stopped_if_a_task_never_ends(app, quorker):
    @app.task
    async def poll():
        for _ in itertools.count():
            await asyncio.sleep(1)

    poll.enqueue()
    with pytest.raises(TestingStopped, match="waits or sleeps forever"):
        quorker.drain()


def test_asyncio_run_inside_an_asyncio_task_fails_with_advice(app, quorker):
    @app.task(retry=NO_RETRY)
    async def nested():
        await asyncio.sleep(0)
        sleep = asyncio.sleep(0)
        try:
            asyncio.run(sleep)
        finally:
            sleep.close()

    with pytest.raises(JobFailed, match="use await, or make the task a sync function"):
        nested.enqueue().result()
