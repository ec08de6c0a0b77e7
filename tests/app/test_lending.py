"""A job that waits for a job under its own limit lends its place, but never works beside it."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import anyio
import pytest

from quorker import NO_RETRY, App, JobPending, Limit, current_job
from quorker.client import lending
from quorker.testing import faults

SECONDS = 60
LEDGER = Limit(1, group="ledger")
LOOPS = ["asyncio", "trio"]
app = App("bank")


# The jobs of one test share a folder, because some run in worker processes.


@contextmanager
def at_work(folder):
    """Fail if another job is at work."""
    Path(folder, "ledger").mkdir()
    try:
        yield
    finally:
        Path(folder, "ledger").rmdir()


def happen(folder, event):
    Path(folder, event).touch()


def wait_until(condition):
    deadline = time.monotonic() + SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    return found


async def until(folder, event):
    while not os.path.exists(f"{folder}/{event}"):  # noqa: ASYNC110, ASYNC240
        await anyio.sleep(0.01)


def work(folder, until_event=""):
    with at_work(folder):
        wait_until(Path(folder, until_event).exists)


def tasks_in(*places):
    def declare(function):
        options = {"concurrency": LEDGER, "retry": NO_RETRY}
        return {
            each: app.task(name=f"{function.__name__}.{each}", runs_in=each, **options)(function)
            for each in places
        }

    return declare


@app.task(concurrency=LEDGER, retry=NO_RETRY, runs_in="asyncio")
async def child(folder, until_event=""):
    with at_work(folder):
        happen(folder, "child")
        await until(folder, until_event)
        await asyncio.sleep(0.02)
    return 1


@pytest.fixture(scope="module")
def worker(tmp_path_factory):
    has_ended = threading.Event()
    threading.Thread(target=has_ended.wait, name="older than all jobs").start()
    try:
        with app.node(tmp_path_factory.mktemp("data"), profile="fast", workers=4):
            yield
    finally:
        has_ended.set()


@pytest.fixture
def folder(worker, tmp_path, monkeypatch):
    monkeypatch.setattr(lending, "REPORT_AFTER_POLLS", 2)
    return str(tmp_path)


# ---------------------------------------- idle parents


async def one_by_one(jobs):
    return [await job.aresult() for job in jobs]


async def with_gather(jobs):
    return await asyncio.gather(*(job.aresult() for job in jobs))


async def with_wait_for(jobs):
    return [await asyncio.wait_for(job.aresult(), SECONDS) for job in jobs]


async def with_task_group(jobs):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(job.aresult()) for job in jobs]
    return [task.result() for task in tasks]


async def with_anyio(jobs):
    async with anyio.create_task_group() as group:
        for job in jobs:
            group.start_soon(job.aresult)
    return await one_by_one(jobs)


WAYS = {each.__name__: each for each in (one_by_one, with_gather, with_wait_for, with_task_group, with_anyio)}


@tasks_in(*LOOPS)
async def waits(folder, way):
    results = await WAYS[way]([await child.aenqueue(folder) for _ in range(3)])
    with at_work(folder):
        return results


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loop", "way"), [*(("asyncio", way) for way in WAYS), ("trio", "one_by_one"), ("trio", "with_anyio")]
)
def test_idle_parent_lends_its_place(folder, loop, way):
    assert waits[loop].enqueue(folder, way).result(SECONDS) == [1, 1, 1]


@pytest.mark.parametrize(("loop", "way"), [("asyncio", "with_gather"), ("trio", "one_by_one")])
def test_parent_lends_its_place_in_a_test(tmp_path, loop, way):
    other = App("other")
    inner = other.task(concurrency=LEDGER, runs_in="asyncio")(child.function)

    @other.task(concurrency=LEDGER, runs_in=loop)
    async def outer():
        return await WAYS[way]([await inner.aenqueue(str(tmp_path)) for _ in range(2)])

    with other.testing():
        assert outer.enqueue().result() == [1, 1]


@pytest.mark.slow
def test_parent_lends_its_place_on_the_loop_of_the_program(tmp_path):
    other = App("other", runs_in="asyncio")
    inner = other.task(concurrency=LEDGER)(child.function)

    @other.task(concurrency=LEDGER, retry=NO_RETRY)
    async def outer():
        return await with_task_group([await inner.aenqueue(str(tmp_path)) for _ in range(2)])

    async def program():
        async with other.node(tmp_path / "data", profile="fast", workers=2):
            return await (await outer.aenqueue()).aresult(SECONDS)

    assert asyncio.run(program()) == [1, 1]


@pytest.mark.slow
def test_parent_lends_its_place_in_a_test_with_faults():
    other = App("other")
    inner = other.task(concurrency=LEDGER, name="inner")(lambda: 1)
    outer = other.task(concurrency=LEDGER, name="outer")(lambda: inner.enqueue().result(600))

    def scenario(world):
        job = outer.enqueue()
        world.run()
        assert job.result() == 1

    assert faults.try_faults(other, scenario, runs=0).singles


@app.task(concurrency=LEDGER, retry=NO_RETRY)
def waits_in_sync_code(folder, uses_asyncio):
    job = child.enqueue(folder)
    result = asyncio.run(job.aresult()) if uses_asyncio else job.result()
    work(folder)
    return result


waits_in_thread = tasks_in("thread")(waits_in_sync_code.function)["thread"]


@pytest.mark.slow
@pytest.mark.parametrize("uses_asyncio", [False, True])
@pytest.mark.parametrize("task", [waits_in_sync_code, waits_in_thread], ids=["process", "thread"])
def test_sync_parent_lends_its_place(folder, task, uses_asyncio):
    assert task.enqueue(folder, uses_asyncio).result(SECONDS) == 1


@app.task(runs_in="asyncio")
async def unrelated(folder):
    def download():
        happen(folder, "began")
        wait_until(Path(folder, "enough").exists)

    thread = threading.Thread(target=download)
    thread.start()
    await asyncio.to_thread(download)
    await asyncio.to_thread(thread.join)  # It must see the file before pytest deletes the folder.


@pytest.mark.slow
def test_threads_of_another_job_do_not_keep_a_parent_from_lending(folder):
    neighbour = unrelated.enqueue(folder)
    wait_until(Path(folder, "began").exists)
    assert [each.enqueue(folder, "one_by_one").result(SECONDS) for each in waits.values()] == [[1, 1, 1]] * 2
    assert waits_in_thread.enqueue(folder, False).result(SECONDS) == 1
    happen(folder, "enough")
    neighbour.result(SECONDS)


# ---------------------------------------- parents that ask to lend


async def as_they_complete(batch, jobs):
    return [await each for each in asyncio.as_completed([job.aresult(lend=True) for job in jobs])]


ASKING = {
    "as_completed": as_they_complete,
    "in a thread": lambda batch, jobs: asyncio.to_thread(lambda: [job.result(lend=True) for job in jobs]),
    "results": lambda batch, jobs: app.aresults(jobs, lend=True),
    "batch results": lambda batch, jobs: batch.aresults(lend=True),
    "batch end": lambda batch, jobs: batch.await_ended(lend=True),
}


@tasks_in("asyncio")
async def asks_to_lend(folder, way):
    async with app.batch("children") as batch:
        for _ in range(2):
            await child.using(batch=batch).aenqueue(folder)
    jobs, background = await batch.amembers(), asyncio.create_task(asyncio.Event().wait())
    await ASKING[way](batch, jobs)
    background.cancel()
    with at_work(folder):
        return [await job.astate() for job in jobs]


@pytest.mark.slow
@pytest.mark.parametrize("way", ASKING)
def test_busy_parent_lends_its_place_if_it_asks_to(folder, way):
    assert asks_to_lend["asyncio"].enqueue(folder, way).result(SECONDS) == ["Succeeded"] * 2


# ---------------------------------------- taking the place back


@tasks_in(*LOOPS)
async def is_cancelled(folder):
    job = await child.aenqueue(folder, "cancelled")
    with anyio.CancelScope() as scope:
        scopes[folder] = scope  # Another job cancels it, because a subtask would keep this job busy.
        await job.aresult()
    with at_work(folder):
        return scope.cancelled_caught


scopes = {}


async def cancel_the_parent(folder):
    await until(folder, "child")
    scopes[folder].cancel()
    await anyio.sleep(0.1)
    happen(folder, "cancelled")


cancellers = {each: app.task(name=f"cancel.{each}", runs_in=each)(cancel_the_parent) for each in LOOPS}


@pytest.mark.slow
@pytest.mark.parametrize("loop", LOOPS)
def test_cancelled_wait_ends_when_the_place_is_back(folder, loop):
    cancellers[loop].enqueue(folder)
    assert is_cancelled[loop].enqueue(folder).result(SECONDS) is True


@app.task(durable=True, runs_in="asyncio")
async def first_of(folder):
    await current_job.await_any(await child.aenqueue(folder, "answered"), "answer")


@app.task(concurrency=LEDGER, retry=NO_RETRY)
def waits_for_a_workflow(folder):
    job = first_of.enqueue(folder)
    Path(folder, "id").write_text(job.id)
    job.result()
    work(folder)


@pytest.mark.slow
def test_wait_outlasts_the_awaited_job_if_the_borrower_still_works(folder):
    parent = waits_for_a_workflow.enqueue(folder)
    wait_until(Path(folder, "child").exists)
    workflow = app.job(Path(folder, "id").read_text())
    workflow.signal("answer")
    workflow.result(SECONDS)
    with pytest.raises(JobPending):
        parent.result(0.3)
    happen(folder, "answered")
    parent.result(SECONDS)


@tasks_in("thread")
def times_out(folder):
    job = child.enqueue(folder, "late")
    while not Path(folder, "child").exists():
        with suppress(JobPending):
            job.result(1.01)
    work(folder)


@pytest.mark.slow
def test_wait_outlasts_its_timeout_if_the_borrower_still_works(folder):
    parent = times_out["thread"].enqueue(folder)
    wait_until(Path(folder, "child").exists)
    with pytest.raises(JobPending):
        parent.result(1.4)
    happen(folder, "late")
    parent.result(SECONDS)


# ---------------------------------------- busy parents


def enqueue_child(folder):
    job = child.enqueue(folder)
    Path(folder, "new id").write_text(job.id)
    Path(folder, "new id").rename(f"{folder}/id")
    return job


@tasks_in(*LOOPS)
async def works_in_a_subtask(folder):
    async def subtask():
        with at_work(folder):
            await until(folder, "enough")

    job = await anyio.to_thread.run_sync(enqueue_child, folder)
    async with anyio.create_task_group() as group:
        group.start_soon(subtask)
        await job.aresult()


@tasks_in(*LOOPS)
async def waits_in_a_subtask(folder):
    job = await anyio.to_thread.run_sync(enqueue_child, folder)
    async with anyio.create_task_group() as group:
        group.start_soon(job.aresult)
        with at_work(folder):
            await until(folder, "enough")


@tasks_in("asyncio")
async def works_in_an_executor(folder):
    job = await asyncio.to_thread(enqueue_child, folder)
    working = asyncio.get_running_loop().run_in_executor(None, work, folder, "enough")
    await job.aresult()
    await working


@app.task(concurrency=LEDGER, retry=NO_RETRY)
def works_in_a_thread(folder):
    threading.Thread(target=work, args=(folder, "enough"), name="bookkeeper", daemon=True).start()
    enqueue_child(folder).result()


@app.task(concurrency=LEDGER, retry=NO_RETRY)
def starts_a_thread_from_a_pool(folder):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(threading.Thread(target=work, args=(folder, "enough"), name="nested").start)
    enqueue_child(folder).result()


@app.task(concurrency=LEDGER, retry=NO_RETRY)
def works_in_a_pool(folder):
    with ThreadPoolExecutor(1, "pool") as pool:
        pool.submit(work, folder, "enough")
        enqueue_child(folder).result()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "reason"),
    [
        *((each, "another of its async tasks") for each in works_in_a_subtask.values()),
        *((each, "another of its async tasks") for each in waits_in_a_subtask.values()),
        (works_in_an_executor["asyncio"], "a thread pool"),
        (works_in_a_thread, "the thread bookkeeper"),
        (starts_a_thread_from_a_pool, "the thread nested"),
        (works_in_a_pool, "a thread pool"),
    ],
    ids=lambda each: getattr(each, "name", ""),
)
def test_busy_parent_keeps_its_place_until_it_is_idle_and_says_why(folder, caplog, task, reason):
    parent = task.enqueue(folder)
    wait_until(Path(folder, "id").exists)
    blocked = app.job(Path(folder, "id").read_text())
    (deadlock,) = wait_until(lambda: [each for each in blocked.blockers() if each.code == "deadlock"])
    assert (deadlock.subject, reason in deadlock.summary) == (parent.id, True)
    wait_until(lambda: f"possible deadlock: job {parent.id}" in caplog.text)
    assert "lend=True" in caplog.text
    happen(folder, "enough")
    parent.result(SECONDS)
    assert blocked.result(SECONDS) == 1


@app.step(timeout=SECONDS, retry=NO_RETRY)
def waits_in_a_step(folder):
    enqueue_child(folder).result()


@app.task(concurrency=LEDGER, durable=True, retry=NO_RETRY)
def has_a_step_with_a_timeout(folder):
    waits_in_a_step(folder)


@pytest.mark.slow
def test_step_that_its_worker_may_abandon_does_not_lend(folder):
    """After the timeout of a sync step, the job may continue in another process."""
    parent = has_a_step_with_a_timeout.enqueue(folder)
    wait_until(Path(folder, "id").exists)
    blocked = app.job(Path(folder, "id").read_text())
    wait_until(lambda: any("sync step that has a timeout" in each.summary for each in blocked.blockers()))
    parent.delete()
    assert blocked.result(SECONDS) == 1
