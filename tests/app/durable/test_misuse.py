"""Ordinary Python in a body either works or quarantines the job, whatever the body catches."""

import asyncio
import concurrent.futures
import inspect
import queue
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import asynccontextmanager, suppress
from contextvars import copy_context
from functools import partial
from multiprocessing.pool import ThreadPool

import anyio
import pytest
import trio

from quorker import Retry, current_job
from quorker.body_scope import current_body
from quorker.durable import alarms, branch, threads


@pytest.fixture
def send(app, calls):
    @app.step
    async def send(number, seconds=0):
        await anyio.sleep(seconds)
        calls.append(number)
        return number

    return send


def marked_line(function):
    """Return the file and the number of the line that ends with `# here`."""
    lines, first = inspect.getsourcelines(function)
    return f"{__file__}:{first + [line.endswith('# here' + chr(10)) for line in lines].index(True)}: "


def reason(store):
    [row] = store.jobs(task="flow")
    assert (row.state, row.failures) == ("Quarantined", 0)
    return row.reason


async def gathers(send):
    await asyncio.gather(send(1), send(2), return_exceptions=True)  # here


async def forgets_a_task(send):
    asyncio.create_task(send(1))  # noqa: RUF006  # here


async def forgets_await(send):
    send(1)  # here


async def uses_a_task_group(send):
    async with asyncio.TaskGroup() as group:
        group.create_task(send(1))  # here


async def races_waits(_):
    await asyncio.wait([asyncio.create_task(current_job.areceive("a"))])  # here


async def waits_for_a_queue(send):
    async def work():
        await send(await numbers.get())  # here
        numbers.task_done()

    (numbers := asyncio.Queue()).put_nowait(1)
    worker = asyncio.create_task(work())
    await numbers.join()
    await worker


async def cancels_a_step(send):
    async with asyncio.timeout(1):
        await send(1, seconds=5)  # here


async def repeats_a_key(send):
    for _ in "ab":
        await send.using(key="same")(1)  # here


async def blocks(_):
    current_job.sleep(1)  # here


async def uses_a_nursery(send):
    async with trio.open_nursery() as nursery:  # here
        nursery.start_soon(send, 1)


async def waits_for_an_event(send):
    async def work():
        with suppress(BaseException):
            await send(1)  # here
            done.set()

    done = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await done.wait()


async def moves_on_in_a_step(send):
    with trio.move_on_after(1):
        await send(1, seconds=5)  # here


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    ("loop", "mistake", "remedy"),
    [
        ("asyncio", gathers, "agather"),
        ("asyncio", forgets_a_task, "agather"),
        ("asyncio", forgets_await, "write `await`"),
        ("asyncio", uses_a_task_group, "agather"),
        ("asyncio", races_waits, "agather"),
        ("asyncio", waits_for_a_queue, "agather"),
        ("asyncio", cancels_a_step, "timeout="),
        ("asyncio", repeats_a_key, "its own key"),
        ("asyncio", blocks, "current_job.asleep"),
        ("trio", uses_a_nursery, "agather"),
        ("trio", waits_for_an_event, "agather"),
        ("trio", moves_on_in_a_step, "timeout="),
    ],
)
def test_forbidden_call_quarantines_the_job_even_if_the_task_catches_all_exceptions(
    app, store, send, loop, mistake, remedy
):
    @app.task(durable=True, runs_in=loop)
    async def flow():
        with suppress(BaseException):
            await mistake(send)

    flow.enqueue()
    store.run("1m")
    assert reason(store).startswith(marked_line(mistake))
    assert remedy in reason(store)


def test_blocking_enqueue_in_an_async_durable_task_quarantines_the_job(app, store):
    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        with suppress(Exception):
            app.task(name="child")(print).enqueue()

    flow.enqueue()
    store.drain()
    assert "aenqueue" in reason(store)


def test_job_stopped_for_a_forbidden_call_can_be_cancelled_or_fixed_and_requeued(app, store, note, calls):
    @app.task(durable=True)
    def flow(name):
        note(name)
        if not calls.count("fixed"):
            app.job(current_job.id).state()

    cancelled, fixed = flow.enqueue("a"), flow.enqueue("b")
    store.drain()
    assert cancelled.cancel()
    store.drain()
    calls.append("fixed")
    fixed.requeue()
    store.drain()
    assert (cancelled.state(), fixed.state(), calls) == (
        "Deleted",
        "Succeeded",
        ["a", "b", "undo a", "fixed"],
    )


# ---------------------------------------- threads


def in_a_pool(work):
    with ThreadPoolExecutor() as pool:
        pool.submit(work)


def in_a_pool_of_multiprocessing(work):
    with ThreadPool(1) as pool:
        pool.apply(quietly, [work])


def quietly(work):
    with suppress(BaseException):
        work()


def in_a_thread(work):
    (thread := threading.Thread(target=quietly, args=[work])).start()
    thread.join()


def in_a_forgotten_thread(work):
    threading.Timer(0.02, work).start()


def in_a_thread_of_a_thread(work):
    threading.Thread(target=in_a_forgotten_thread, args=[work]).start()


def in_a_forgotten_daemon(work):
    threading.Thread(target=work, daemon=True).start()


def in_a_forgotten_pool(work):
    pool = ThreadPoolExecutor(1)
    pool.submit(time.sleep, 0.02)
    pool.submit(work)
    pool.shutdown(wait=False)


def behind_a_queue(work):
    results = queue.Queue()
    threading.Thread(target=lambda: results.put(work())).start()
    return results.get()


@pytest.fixture
def impatient(monkeypatch):
    """Only for a body that gets stuck: in a running one, the interrupt may hit a finalizer."""
    monkeypatch.setattr(branch, "STUCK_SECONDS", 0.01)


@pytest.mark.parametrize("runs_in", ["thread", "process"])
@pytest.mark.parametrize(
    "start",
    [
        in_a_pool,
        in_a_thread,
        in_a_forgotten_thread,
        in_a_thread_of_a_thread,
        in_a_forgotten_daemon,
        in_a_forgotten_pool,
        behind_a_queue,
        in_a_pool_of_multiprocessing,
    ],
)
def test_calling_a_step_from_another_thread_quarantines_the_job(
    app, store, note, calls, runs_in, start, monkeypatch, request
):
    monkeypatch.setattr(threads, "DAEMON_SECONDS", 60)  # A loaded machine may start a thread late.
    if start is behind_a_queue:
        request.getfixturevalue("impatient")

    def flow():
        start(lambda: note("a"))  # here

    flow.__qualname__ = "flow"
    app.task(durable=True, runs_in=runs_in)(flow).enqueue()
    store.drain()
    assert (reason(store).startswith(marked_line(flow)), calls) == (True, [])


def test_calling_a_step_from_another_thread_quarantines_a_job_that_has_begun_to_wait(app, store, note):
    @app.task(durable=True, runs_in="thread")
    def flow():
        in_a_forgotten_thread(lambda: note("a"))
        current_job.receive("never")

    flow.enqueue()
    store.drain()
    assert "another thread" in reason(store)


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_step_in_a_thread_that_an_async_job_never_joins_is_refused(app, store, note, calls, loop):
    @app.task(durable=True, runs_in=loop)
    async def flow():
        in_a_forgotten_thread(lambda: note("a"))

    flow.enqueue()
    store.drain()
    assert ("async def" in reason(store), calls) == (True, [])


def test_thread_that_outlives_its_job_is_reported(app, store, note, calls, monkeypatch, caplog):
    monkeypatch.setattr(threads, "THREAD_SECONDS", 0)
    has_ended, started = threading.Event(), []

    @app.task(durable=True, runs_in="thread")
    def flow():
        started.append(threading.Thread(target=lambda: has_ended.wait(60) and note("a")))
        started[-1].start()  # here

    (job := flow.enqueue()).result()
    has_ended.set()
    for thread in started:
        thread.join()
    assert job.log().lines[0].text.startswith(marked_line(flow.function) + "the body has left a thread")
    assert ("this call is not recorded" in caplog.text, calls) == (True, ["a"])


@pytest.mark.usefixtures("impatient")
def test_job_that_is_blocked_on_a_thread_continues_after_the_step_in_that_thread_is_retried(
    app, store, calls
):
    @app.step(retry=Retry(delays=[5]))
    def flaky():
        calls.append("try")
        return 1 // (len(calls) - 1)

    job = app.task(durable=True, name="flow")(lambda: behind_a_queue(flaky.using(key="once"))).enqueue()
    store.run(6)
    assert (job.result(), calls) == (1, ["try", "try"])


@pytest.mark.parametrize("keeps_context", [False, True])
def test_calling_a_sync_step_through_an_asyncio_executor_quarantines_the_job(
    app, store, note, calls, keeps_context
):
    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        with suppress(Exception):
            loop = asyncio.get_running_loop()
            await (asyncio.to_thread(note, "a") if keeps_context else loop.run_in_executor(None, note, "a"))

    flow.enqueue()
    store.drain()
    assert ("async def" in reason(store), calls) == (True, [])


def test_enqueue_from_another_thread_of_a_durable_job_is_not_repeated_by_a_replay(app, store):
    child = app.task(name="child")(print)

    @app.task(durable=True, runs_in="thread")
    def flow():
        in_a_pool(child.enqueue)
        current_job.sleep(1)

    job = flow.enqueue()
    store.drain()
    assert (job.state(), "is not recorded" in job.log().lines[0].text) == ("Awaiting", True)
    store.run(2)
    assert ("is not recorded" in reason(store), len(store.jobs(task="child"))) == (True, 1)


@pytest.mark.parametrize("runs_in", ["thread", "process"])
def test_thread_started_inside_a_step_may_call_other_steps_as_plain_functions(
    app, store, note, calls, runs_in
):
    @app.task(durable=True, runs_in=runs_in)
    def flow():
        app.step(lambda: in_a_pool(lambda: note("a")))()

    flow.enqueue().result()
    assert calls == ["a"]


def test_unrelated_thread_may_call_a_step_as_a_plain_function_while_a_durable_job_runs(
    app, store, note, calls
):
    in_body, has_called = threading.Event(), threading.Event()

    @app.task(durable=True, runs_in="thread")
    def flow():
        in_body.set()
        assert has_called.wait(60)

    with ThreadPoolExecutor() as web_server:
        web_server.submit(lambda: (in_body.wait(60), note("a"), has_called.set()))
        flow.enqueue().result()
    assert calls == ["a"]


def test_pool_that_outlives_a_job_serves_the_next_job_if_threads_inherit_the_context(
    app, store, note, calls, monkeypatch
):
    """Python does this with PYTHON_THREAD_INHERIT_CONTEXT=1, and tracing libraries wrap `start`."""
    threads.follow_threads()
    start = threading.Thread.start

    def start_in_this_context(thread):
        thread.run = partial(copy_context().run, thread.run)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_in_this_context)
    with ThreadPoolExecutor(1) as pool:

        @app.task(durable=True, runs_in="thread")
        def first():
            pool.submit(int).result()

        @app.task(durable=True, runs_in="thread", name="flow")
        def flow():
            pool.submit(quietly, lambda: note("a")).result()

        first.enqueue().result()
        assert pool.submit(current_body.get).result() is None
        flow.enqueue()
        store.drain()
    assert ("another thread" in reason(store), calls) == (True, [])


@pytest.mark.parametrize("runs_in", ["thread", "asyncio"])
def test_body_can_use_a_pool_of_interpreters(app, store, runs_in):
    with concurrent.futures.InterpreterPoolExecutor(1) as pool:

        def in_sync_code():
            return pool.submit(abs, -7).result()

        async def on_asyncio():
            return await asyncio.get_running_loop().run_in_executor(pool, abs, -7)

        flow = app.task(durable=True, runs_in=runs_in)(in_sync_code if runs_in == "thread" else on_asyncio)
        assert flow.enqueue().result() == 7


# ---------------------------------------- timeouts around waits


@asynccontextmanager
async def own_timeout(seconds):
    async with asyncio.timeout(seconds):
        yield


@asynccontextmanager
async def cancel_scope(seconds):
    with anyio.fail_after(seconds):
        yield


@pytest.mark.parametrize("in_branch", [False, True])
@pytest.mark.parametrize(
    ("loop", "limit"),
    [
        ("asyncio", asyncio.timeout),
        ("asyncio", own_timeout),
        ("asyncio", cancel_scope),
        ("trio", cancel_scope),
    ],
)
def test_job_is_quarantined_when_an_event_loop_timeout_around_its_wait_would_fire(
    app, store, loop, limit, in_branch
):
    async def flow():
        async with limit(60):
            wait = current_job.areceive("answer")
            return await (current_job.agather(wait) if in_branch else wait)  # here

    task = app.task(durable=True, runs_in=loop, timeout=30)(flow)
    in_time, late = task.enqueue(), task.enqueue()
    store.run(59)
    assert [line.text.startswith(marked_line(flow)) for line in late.log().lines] == [True]
    in_time.signal("answer")
    store.run(2)
    assert (in_time.state(), late.state()) == ("Succeeded", "Quarantined")
    assert store.jobs()[1].reason.startswith(marked_line(flow))
    assert "timeout=" in store.jobs()[1].reason


def test_timeout_that_fires_only_in_a_replay_quarantines_the_job(app, store, send, calls, monkeypatch):
    monkeypatch.setattr("quorker.durable.run.CALLS_PER_TURN", 1)

    @app.task(durable=True, runs_in="trio")
    async def flow():
        with trio.move_on_after(0 if calls else 60):
            await send(1)
        await current_job.asleep(1)

    flow.enqueue()
    store.run(2)
    assert "the body has cancelled send#1" in reason(store)


def test_job_is_quarantined_if_it_sleeps_longer_than_the_asyncio_timeout_around_the_sleep(app, store):
    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        async with asyncio.timeout(60):
            await current_job.asleep(100)

    flow.enqueue()
    store.run(61)
    assert "sleep#1 waits inside asyncio.timeout" in reason(store)


@pytest.mark.parametrize("slow", ["_seconds_to_timeout", "_alarm"])
def test_job_is_quarantined_when_a_timeout_fires_just_as_its_wait_begins(app, store, monkeypatch, slow):
    scope = trio.CancelScope()

    async def outlast_the_timeout(*_):
        scope.cancel()
        await trio.sleep_forever()

    @app.task(durable=True, runs_in="trio")
    async def flow():
        scope.deadline = trio.current_time() + 60
        with scope:
            await current_job.asleep(100)

    monkeypatch.setattr(alarms, slow, outlast_the_timeout)
    flow.enqueue()
    store.run()
    assert "the body has cancelled sleep#1" in reason(store)


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_timeouts_that_cannot_fire_during_a_wait_are_allowed(app, store, send, loop):
    @app.task(durable=True, runs_in=loop, timeout=5)
    async def flow():
        with anyio.fail_after(2) as ended:
            await send(1)
            await current_job.asleep(1)
        await current_job.asleep(60)
        return ended.cancelled_caught

    job = flow.enqueue()
    store.run(62)
    assert (job.result(), job.log().lines) == (False, ())


# ---------------------------------------- bare except


def listens():
    while True:
        try:
            return current_job.receive("answer", timeout="1h")  # here
        except:  # noqa: E722, S112
            continue


def listens_in_two_loops():
    lock = threading.Lock()
    while True:
        with suppress(BaseException), lock:
            return listens()


async def listens_on_a_loop():
    while True:
        try:
            return await current_job.areceive("answer", timeout="1h")  # here
        except:  # noqa: E722
            await anyio.sleep(1)


@pytest.mark.parametrize(
    ("runs_in", "body", "culprit"),
    [
        ("thread", listens, listens),
        ("process", listens_in_two_loops, listens),
        ("asyncio", listens_on_a_loop, listens_on_a_loop),
        ("trio", listens_on_a_loop, listens_on_a_loop),
    ],
)
def test_job_is_suspended_at_a_wait_even_inside_a_loop_with_a_bare_except(app, store, runs_in, body, culprit):
    job, trace = app.task(durable=True, runs_in=runs_in)(body).enqueue(), sys.gettrace()
    store.run("90m")
    assert job.state() == "Awaiting"
    assert job.log().lines[0].text.startswith(marked_line(culprit))
    job.signal("answer", 7)
    assert (job.result(), sys.gettrace()) == (7, trace)


# ---------------------------------------- races of steps with keys


async def first_completed(racers):
    return [await each for each in asyncio.as_completed(racers)][0]  # noqa: RUF015  # this waits for all racers


async def cancels_the_losers(racers):
    [winner], losers = await asyncio.wait(map(asyncio.create_task, racers), return_when="FIRST_COMPLETED")
    for loser in losers:
        loser.cancel()
    return winner.result()


async def first_in_a_nursery(racers):
    async def race(racer):
        winners.append(await racer)
        nursery.cancel_scope.cancel()

    winners = []
    async with trio.open_nursery() as nursery:
        for racer in racers:
            nursery.start_soon(race, racer)
    return winners[0]


@pytest.mark.parametrize(
    ("loop", "race", "finished"),
    [
        ("asyncio", first_completed, [1, 2, 3]),
        ("asyncio", cancels_the_losers, [1]),
        ("trio", first_in_a_nursery, [1]),
    ],
)
def test_race_between_concurrent_steps_has_the_same_winner_in_each_replay(
    app, store, send, calls, loop, race, finished
):
    winners = []

    @app.task(durable=True, runs_in=loop)
    async def flow():
        winners.append(await race([send.using(key=str(each))(each, each) for each in (3, 1, 2)]))
        await current_job.asleep(10)
        await current_job.asleep(10)

    job = flow.enqueue()
    store.run(30)
    assert (job.state(), winners, calls) == ("Succeeded", [1] * 4, finished)


def test_step_that_the_task_starts_but_never_awaits_is_still_retried(app, store, calls):
    @app.step(retry=Retry(delays=[5]))
    async def flaky():
        calls.append("try")
        if len(calls) == 1:
            raise ConnectionError

    @app.task(durable=True, runs_in="asyncio")
    async def flow():
        asyncio.create_task(flaky.using(key="once")()).add_done_callback(lambda task: task.exception())

    job = flow.enqueue()
    store.run(6)
    assert (job.state(), calls) == ("Succeeded", ["try", "try"])


def test_steps_with_keys_in_a_thread_pool_each_get_their_own_result_in_a_replay(app, store, note, calls):
    @app.task(durable=True, runs_in="thread")
    def flow():
        with ThreadPoolExecutor(1) as pool:
            futures = [pool.submit(lambda key: note.using(key=key)(key), key) for key in "abc"]
            found = sorted(each.result() for each in as_completed(futures))
        current_job.sleep(1)
        return found

    job = flow.enqueue()
    store.run(2)
    assert job.result() == calls == ["a", "b", "c"]


def test_app_testing_warns_if_a_replay_returns_a_different_result(app, store, calls):
    @app.task(durable=True)
    def flow():
        calls.append(1)
        return len(calls)

    (job := flow.enqueue()).result()
    assert "another result when it is replayed" in job.log().lines[0].text
