"""Threads take turns as the seed decides, and wait for each other in simulated time."""

import asyncio
import os
import queue
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path

import anyio
import pytest
import trio

from quorker_sim.programs.processes.process import here
from quorker_transport.assumptions import in_own_thread
from tests.sim.programs.running import run_call, run_script, value_of

# All hosts and runs share these, and they were made before any run.
LOCK, CONDITION, POOL = threading.Lock(), threading.Condition(), ThreadPoolExecutor(1)


def in_threads(*functions):
    threads = [threading.Thread(target=each) for each in functions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not any(thread.is_alive() for thread in threads)


def count_in_file(lock):
    def increment():
        with lock, path.open("r+") as file:
            number = int(file.read())
            file.seek(0)
            file.write(str(number + 1))

    (path := Path("/data/count")).write_text("0")
    in_threads(*[increment] * 4)
    return int(path.read_text())


def count_in_memory(lock):
    counts = [0]

    def increment():
        with lock:
            with LOCK:
                number = counts[0]
            with LOCK:
                counts[0] = number + 1

    in_threads(*[increment] * 4)
    return counts[0]


@pytest.mark.parametrize("count", [count_in_file, count_in_memory])
def test_seed_decides_whether_an_update_is_lost_unless_a_lock_prevents_it(count):
    racy = [value_of(partial(count, nullcontext()), seed=seed) for seed in (0, 1, 2, 0)]
    assert (min(racy) < 4, racy[0]) == (True, racy[-1])
    assert {value_of(partial(count, CONDITION), seed=seed) for seed in range(3)} == {4}


def test_waits_take_simulated_time():
    def call():
        event, items, began = threading.Event(), queue.SimpleQueue(), time.monotonic()
        threading.Timer(2, event.set).start()
        threading.Timer(5, items.put, ["item"]).start()
        seen = [event.wait(1), event.wait(9), round(time.monotonic() - began)]
        with pytest.raises(queue.Empty):
            items.get(timeout=1)
        with CONDITION:
            return [*seen, items.get(), CONDITION.wait(3), round(time.monotonic() - began)]

    assert value_of(call) == [False, True, 2, "item", False, 8]


@pytest.mark.parametrize("runs_in", ["asyncio", "trio"])
def test_pools_keep_their_size(runs_in):
    log = []

    def work(number):
        log.append(number)
        time.sleep(0.01)
        log.append(number)

    async def call():
        limiter = anyio.CapacityLimiter(1)
        async with anyio.create_task_group() as group:
            for number in range(3):
                group.start_soon(partial(anyio.to_thread.run_sync, work, number, limiter=limiter))
        if runs_in == "asyncio":
            loop = asyncio.get_running_loop()
            await asyncio.gather(*[loop.run_in_executor(POOL, work, number) for number in (3, 4)])
        else:
            await trio.to_thread.run_sync(lambda: [*POOL.map(work, (3, 4))])

    for _ in range(2):
        log.clear()
        value_of(call, runs_in=runs_in)
        assert (log[::2], log[6:]) == (log[1::2], [3, 3, 4, 4])


def test_event_loop_waits_for_a_thread_that_only_pauses():
    def write():
        with LOCK:
            for _ in range(20):
                Path("/data/file").write_text("x")

    async def call():
        writing = asyncio.create_task(asyncio.to_thread(write))
        while not writing.done():
            with LOCK:
                await_later = asyncio.sleep(0.001)
            await await_later
        with ThreadPoolExecutor() as pool:
            return pool.submit(int, "7").result()

    assert value_of(call) == 7


def test_loop_of_asyncio_run_may_block_and_takes_calls_from_threads():
    async def main():
        loop = asyncio.get_running_loop()
        time.sleep(1)  # noqa: ASYNC251
        return await asyncio.to_thread(
            lambda: asyncio.run_coroutine_threadsafe(asyncio.sleep(1, 7), loop).result()
        )

    assert value_of(lambda: asyncio.run(main())) == 7
    assert value_of(lambda: trio.run(trio.to_thread.run_sync, int, "7")) == 7


def test_crash_releases_the_locks_of_its_process_and_runs_no_finally_block():
    events = []

    def main():
        with LOCK, CONDITION:
            events.append("locked")
            try:
                time.sleep(1000)
            finally:
                events.append("cleaned")

    def script(cluster, client):
        yield cluster.inject("crash", "server", ms=100) & cluster.sleep(300)
        assert events == ["locked", "locked"]

    run_script(script, {"server": main}).check()
    assert not LOCK.locked()


def test_program_ends_after_its_threads_and_leaves_none_behind():
    before, ticks = threading.active_count(), []

    def tick():
        while True:
            time.sleep(0.05)
            ticks.append(1)

    def main():
        POOL.submit(int)
        threading.Thread(target=tick).start()

    value_of(partial(time.sleep, 0.5), {"server": main})
    assert (len(ticks) > 5, threading.active_count() <= before) == (True, True)


@pytest.mark.slow
def test_thread_that_imports_a_second_copy_of_threading_ends(tmp_path):
    """The copy registers a handler of `fork` for ever, so it gets a process of its own."""
    (folder := tmp_path / "site-packages").mkdir()
    shutil.copy(threading.__file__, folder / "second.py")
    code = f"from {__name__} import *; sys.path += sys.argv[1:]; value_of(lambda: bool(__import__('second')))"
    subprocess.run([sys.executable, "-c", code, folder], cwd=Path(__file__).parents[3], check=True)


def test_error_of_a_thread_fails_the_run():
    assert "KeyError in c1" in str(run_call(lambda: in_threads({}.popitem)).violation)


@pytest.mark.parametrize(
    ("shares", "words"),
    [
        ([1], "without waiting, at test_threads.py:.*: let a loop sleep"),
        ([0.5, 0.5], "let a loop sleep"),
        ([0.5, 0], "almost no CPU time .* at test_threads.py:.* really blocks .* overloaded"),
        ([0.1, 0.1], None),
    ],
)
def test_thread_that_never_waits_is_judged_by_its_cpu_time(monkeypatch, shares, words):
    """The thread gets these shares of a CPU in successive periods."""
    period, coming, used = 0.05, [], []

    def process_time():
        used.append(coming.pop(0) if coming else 0.03)
        return sum(used) * period

    def work():
        coming.extend(shares)
        while coming or words:
            os.getpid()

    monkeypatch.setattr("quorker_sim.stack_engine.threads.PATIENCE_SECONDS", period)
    monkeypatch.setattr("quorker_sim.stack_engine.threads.process_time", process_time)
    violation = run_call(work).violation
    assert re.search(words, str(violation)) if words else violation is None
    assert not coming


def test_thread_that_catches_everything_does_not_hang_the_end_of_the_run():
    def main():
        while True:
            with suppress(BaseException):
                time.sleep(1)

    value_of(int, {"server": main})


def test_crash_in_a_thread_stops_the_event_loop_that_waits_for_its_lock():
    crashes, zombies = [], []

    def save():
        with LOCK, Path("/data/log").open("ab") as file:
            here().before_call["fdatasync"] = here().kill
            crashes.append(here())
            os.fsync(file.fileno())

    async def main():
        task = asyncio.create_task(asyncio.to_thread(save))
        while not LOCK.locked() and not task.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        with LOCK:
            zombies.append(here().is_dead)

    for seed in range(4):
        run_call(int, {"server": main}, seed=seed).check()
    assert [each.is_dead for each in crashes] == [True] * 4
    assert not any(zombies)


@pytest.mark.parametrize("has_own_loop", [False, True])
def test_event_loop_may_poll_for_a_thread_that_pauses(has_own_loop):
    def save():
        time.sleep(0)
        return Path("/data/file").write_text("abc")

    async def poll():
        task = asyncio.create_task(asyncio.to_thread(save))
        while not task.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        return task.result()

    assert value_of((lambda: asyncio.run(poll())) if has_own_loop else poll) == 3


def test_thread_that_spins_on_sleep_lets_time_pass():
    def spin():
        with pytest.raises(ValueError, match="negative"):
            time.sleep(-1)
        threading.Timer(0.001, (event := threading.Event()).set).start()
        return any(time.sleep(0) or event.is_set() for _ in range(1_000))

    assert value_of(spin)


@pytest.mark.parametrize("keep", [partial(setattr, threading.local(), "session"), ContextVar("session").set])
def test_finalizers_at_the_end_of_a_thread_are_simulated(keep):
    class Session:
        def __init__(self, sock):
            weakref.finalize(self, say_goodbye, sock)

    def say_goodbye(sock):
        with sock:
            time.sleep(1)
            sock.sendall(socket.gethostname().encode())

    def main():
        near, far = socket.socketpair()
        (thread := threading.Thread(target=lambda: keep(Session(near)))).start()
        with far, far.makefile() as file:
            return file.read() == socket.gethostname(), thread.join(), thread.is_alive()

    (call,) = run_call(main).repeated().check().history
    assert call.value == (True, None, False)


def test_program_may_wrap_the_start_of_threads_as_sentry_does():
    def main():
        def start(thread):
            run = getattr(thread.run, "__func__", thread.run)
            thread.run = lambda: run(threading.current_thread())
            inner(thread)

        inner, threading.Thread.start, names = threading.Thread.start, start, []
        in_threads(lambda: names.append(socket.gethostname()))
        return names == [socket.gethostname()]

    before = threading.Thread.start
    assert value_of(main)
    assert threading.Thread.start is before


def test_first_check_of_a_private_api_waits_for_its_real_thread():
    def slow_check():
        time.sleep(0.05)
        return True

    async def first_use():
        return in_own_thread(slow_check)

    assert value_of(first_use)
