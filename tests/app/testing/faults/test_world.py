"""`World`: every kind of code runs there, in virtual time, and can be struck by faults."""

import asyncio
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import httpx2
import pytest
import trio
from fastapi import FastAPI
from fastapi.testclient import TestClient
from flask import Flask

from quorker import NO_RETRY, App, Filter
from quorker.testing import TestingStopped, faults
from quorker.testing.faults.story import user_line
from quorker_core.errors import ConfigurationError, InvalidInput
from tests.app.testing.faults.corpus import Bank, charge, charge_with_key, charged_once
from tests.app.testing.faults.corpus import app as corpus

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[4]
away = SimpleNamespace(bank=None, log=None, cache=None)


def try_faults(app, scenario, **options):
    """Run the scenario with single faults, which are enough here."""
    return faults.try_faults(app, scenario, runs=0, **options)


class Log(list):
    """A log whose calls are points at which faults can happen."""

    def note(self, *what):
        self.append(what if len(what) > 1 else what[0])


@pytest.fixture
def app():
    return App("world")


def test_every_kind_of_task_waits_in_virtual_time(app):
    @app.task
    def plain():
        time.sleep(60)
        away.log.note("plain")

    @app.task(runs_in="thread")
    def in_thread():
        time.sleep(60)
        away.log.note("thread")

    @app.task(runs_in="asyncio")
    async def on_asyncio():
        await asyncio.sleep(60)
        await asyncio.to_thread(away.log.note, "asyncio")

    @app.task(runs_in="trio")
    async def on_trio():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep, 60)
            nursery.start_soon(trio.to_thread.run_sync, away.log.note, "trio")

    def scenario(world):
        log = world.outside(away, "log", Log)
        tasks = plain, in_thread, on_asyncio, on_trio
        for task in tasks:
            task.enqueue()
        began = time.monotonic()
        world.run()
        assert time.monotonic() - began < 30
        assert set(log) == {"plain", "thread", "asyncio", "trio"}

    assert try_faults(app, scenario).singles > 20


def test_faults_are_also_injected_into_the_trio_subtasks_of_a_job(app):
    @app.task(runs_in="trio")
    async def charge_both():
        async with trio.open_nursery() as nursery:
            for name in ("ann", "bob"):
                nursery.start_soon(pay, name)

    async def pay(name):
        away.bank.pay(name, 20)

    def scenario(world):
        bank = world.outside(away, "bank", Bank)
        charge_both.enqueue()
        world.run()
        assert len(bank.paid) == 2

    with pytest.raises(AssertionError) as caught:
        try_faults(app, scenario)
    assert "X dies after bank.pay(" in caught.value.__notes__[0]


def test_time_module_follows_the_simulated_clock_inside_a_job(app):
    @app.task
    def measure():
        since = time.monotonic(), time.time()
        time.sleep(90)
        return [round(time.monotonic() - since[0]), round(time.time() - since[1])]

    def scenario(world):
        job, began = measure.enqueue(), world.now
        world.run()
        steady, wall = job.result()
        assert (steady, wall % 3600) == (90, 90)  # the wall clock may jump by an hour
        assert (world.now - began).total_seconds() >= 90

    assert try_faults(app, scenario).singles


def test_fastapi_and_flask_requests_can_enqueue_jobs_in_a_fault_test(app):
    flask, fastapi = Flask("shop"), FastAPI()

    @app.task
    def ship(order):
        away.log.note(order)

    @flask.get("/plain/<order>")
    def order_here(order):
        ship.enqueue(order)
        return "ok"

    @fastapi.get("/async/{order}")
    async def order_async(order: str):
        await ship.aenqueue(order)

    @fastapi.get("/thread/{order}")
    def order_in_thread(order: str):
        ship.enqueue(order)

    async def ask_fastapi(path):
        transport = httpx2.ASGITransport(fastapi)
        async with httpx2.AsyncClient(transport=transport, base_url="http://shop") as client:
            return (await client.get(path)).status_code

    def scenario(world):
        log = world.outside(away, "log", Log)
        requests = [
            world.request(flask.test_client().get, "/plain/a"),
            world.request(ask_fastapi, "/async/b"),
            world.request(ask_fastapi, "/thread/c"),
        ]
        world.run()
        for order, request in zip("abc", requests, strict=True):
            status = getattr(request.answer, "status_code", request.answer)
            assert status != 200 or order in log

    assert try_faults(app, scenario).singles > 20


def test_jobs_wait_for_each_other_and_for_locks(app):
    @app.task
    def child(number):
        with app.lock("one at a time", ttl=5):
            time.sleep(1)
        return number + 1

    @app.task
    def parent():
        return child.enqueue(1).result(timeout=120) + child.enqueue(2).result(timeout=120)

    def scenario(world):
        job = parent.enqueue()
        world.run()
        assert job.result() == 5

    assert try_faults(app, scenario).singles


def test_task_is_stopped_at_its_timeout(app):
    @app.task(timeout=30, retry=NO_RETRY)
    def hang():
        try:
            time.sleep(1000)
        finally:
            away.log.note("its process was killed")

    def scenario(world):
        log = world.outside(away, "log", Log)
        hang.enqueue()
        world.run()
        assert ([job.error_type for job in world.jobs()], log) == (["JobTimeout"], [])

    assert try_faults(app, scenario, expected_errors=[TimeoutError]).singles


def test_recurring_jobs_run_while_time_passes(app):
    @app.recurring("0 * * * *")
    def tick():
        away.log.note("tick")

    def scenario(world):
        log = world.outside(away, "log", Log)
        began = world.now
        world.run(hours=3)
        assert (world.now - began).total_seconds() >= 3 * 3600
        assert len(log) >= 3

    assert try_faults(app, scenario).singles


def test_each_simulated_process_has_its_own_globals(app):
    @app.task
    def count():
        away.cache["seen"] = away.cache.get("seen", 0) + 1
        away.log.note(away.cache["seen"])

    def scenario(world):
        log = world.outside(away, "log", Log)
        world.per_process(away, "cache", dict)
        assert not away.cache
        count.enqueue()
        count.enqueue()
        world.run()
        assert log == [1, 2]

    with pytest.raises(AssertionError, match=r"\[1, 1") as caught:
        try_faults(app, scenario, workers=1)
    assert "X dies" in caught.value.__notes__[0]


def test_worker_reports_a_failure_when_a_fault_kills_the_process_of_a_sync_task(app):
    @app.task(retry=NO_RETRY)
    def write():
        away.log.note("written")

    def scenario(world):
        world.outside(away, "log", Log)
        write.enqueue()
        world.run()
        assert [job.error_type for job in world.jobs()] == ["WorkerProcessDied"]

    try_faults(app, scenario, replay="write(): after log.note('written') | loses its process")


def test_faults_can_strike_after_each_call_to_a_watched_object(app):
    def place_order(bank):
        bank.pay("ann", 20)
        bank.pay("bob", 20)

    def scenario(world):
        bank = Bank()
        world.request(place_order, world.watch(bank, "bank"))
        world.run()
        assert len(bank.paid) != 1

    with pytest.raises(AssertionError) as caught:
        try_faults(app, scenario)
    assert "X dies after bank.pay('ann', 20)" in caught.value.__notes__[0]


def test_fault_test_runs_inside_a_notebooks_event_loop(app):
    """In a notebook, an asyncio loop runs in the same thread."""

    @app.task
    def note():
        away.log.note("done")

    def scenario(world):
        log = world.outside(away, "log", Log)
        note.enqueue()
        world.run()
        assert "done" in log

    async def cell():
        loop = asyncio.get_running_loop()
        assert try_faults(app, scenario).singles > 1
        assert asyncio.get_running_loop() is loop

    asyncio.run(cell())


def test_invariant_given_to_always_fails_at_the_first_call_that_breaks_it(app):
    @app.task
    def move(amount):
        away.log.note(-amount)
        away.log.note(amount)

    def scenario(world):
        log = world.outside(away, "log", Log)

        def nothing_is_lost():
            assert sum(log) == 0, f"{log} is {sum(log)}"

        world.always(nothing_is_lost)
        move.enqueue(5)
        world.run()

    with pytest.raises(AssertionError, match=r"\[-5\] is -5") as caught:
        try_faults(app, scenario)
    assert caught.value.__notes__[0].count("log.note") == 1


def test_shutdown_fault_cancels_an_async_task_and_its_job_runs_again(app):
    @app.task(runs_in="trio")
    async def on_trio():
        await work(trio.sleep)

    @app.task(runs_in="asyncio")
    async def on_asyncio():
        await work(asyncio.sleep)

    async def work(sleep):
        away.log.note("begins")
        try:
            await sleep(1)
            away.log.note("ends")
        finally:
            away.log.note("cleans up")

    for task in on_trio, on_asyncio:

        def scenario(world, task=task):
            log = world.outside(away, "log", Log)
            task.enqueue()
            world.run()
            assert log == ["begins", "cleans up", "begins", "ends", "cleans up"]

        try_faults(app, scenario, replay=f"{task.name}(): after log.note('begins') | shuts down")


@pytest.mark.parametrize(
    ("check", "message"),
    [
        (lambda: faults.each_once("aab", "abc"), "missing: 'c'"),
        (lambda: faults.each_once("aab", "ab"), "too often: 'a'"),
        (lambda: faults.at_least_once("aab", "a"), "not expected: 'b'"),
        (lambda: faults.no_orphans([1, 2], [1]), "without a parent: 2"),
        (lambda: faults.in_order([1, 3, 2]), "2 comes after 3"),
    ],
)
def test_list_assertion_helpers_name_the_offending_items(check, message):
    faults.each_once("ba", "ab")
    faults.at_least_once("aab", "ab")
    faults.no_orphans([1], [1, 2])
    faults.in_order([1, 1, 2])
    with pytest.raises(AssertionError, match=message):
        check()


def test_report_says_when_a_scenario_fails_without_any_fault():
    with pytest.raises(AssertionError) as caught:
        try_faults(corpus, lambda world: pytest.fail("no") if world.run() else charged_twice(world))
    assert caught.value.__notes__[0].startswith("It fails without any fault (run 1):\n")


def charged_twice(world):
    bank = world.outside(away, "bank", Bank)
    assert bank.paid


def test_replay_value_from_a_report_reproduces_the_failure_and_passes_after_the_fix():
    with pytest.raises(AssertionError) as caught:
        try_faults(corpus, lambda world: charged_once(world, charge))
    replay = eval(caught.value.__notes__[0].partition("Again: replay=")[2])
    with pytest.raises(AssertionError, match="dies"):
        try_faults(corpus, lambda world: charged_once(world, charge), replay=replay)
    cured = replay.replace("charge(", "charge_with_key(").replace("20)", "20, key='<job id>')")
    assert try_faults(corpus, lambda world: charged_once(world, charge_with_key), replay=cured).runs == 1


def test_replay_value_that_is_malformed_or_names_an_unreached_fault_is_refused():
    with pytest.raises(ConfigurationError, match="did not get to"):
        try_faults(corpus, lambda world: charged_once(world, charge), replay="pack(7): at the end | dies")
    with pytest.raises(InvalidInput, match="copy it from the report"):
        try_faults(corpus, lambda world: charged_once(world, charge), replay="pack(7): at the end")


STORY = """
from quorker.testing.faults import try_faults
from tests.app.testing.faults.corpus import PAIRS, app
for scenario, bug, *_ in PAIRS[::4]:
    try:
        try_faults(app, lambda world: scenario(world, bug))
    except AssertionError as error:
        print(*error.__notes__)
"""


def test_failure_reports_do_not_depend_on_the_hash_seed():
    told = [
        subprocess.run(
            [sys.executable, "-c", STORY], cwd=ROOT, env={"PYTHONHASHSEED": seed}, check=True,
            capture_output=True, text=True, timeout=120,
        ).stdout
        for seed in ("1", "2")
    ]  # fmt: skip
    assert told[0].count("Again: ") == 4
    assert told[0] == told[1]


# ---------------------------------------------------------------------- refusals


def test_try_faults_refuses_a_fake_service_object_that_an_earlier_run_already_used():
    bank = Bank()

    def scenario(world):
        world.outside(away, "bank", lambda: bank)
        charge.enqueue("ann")
        world.run()

    with pytest.raises(InvalidInput, match="same object as in an earlier run"):
        try_faults(corpus, scenario)


@pytest.mark.parametrize(
    ("act", "message"),
    [
        (lambda world: world.outside(away, "bank", Bank()), "give a class or function"),
        (lambda world: world.outside(away, "bnak", Bank), "has no attribute 'bnak'"),
        (lambda world: None, "no job or request has run"),
    ],
)
def test_wrong_use_of_world_raises_an_error_with_an_explanation(act, message):
    with pytest.raises((InvalidInput, ConfigurationError), match=message):
        try_faults(corpus, act)


def test_job_that_uses_a_thread_or_waits_forever_stops_a_fault_test_with_an_explanation(app):
    @app.task(retry=NO_RETRY)
    def elsewhere():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(away.log.note, 1).result()

    @app.task(runs_in="asyncio")
    async def on_a_socket():
        await asyncio.Event().wait()

    @app.task(runs_in="trio")
    async def forever():
        await trio.sleep_forever()

    def run(task):
        def scenario(world):
            world.outside(away, "log", Log)
            task.enqueue()
            world.run()

        try_faults(app, scenario)

    with pytest.raises(ConfigurationError, match=r"calls log.note\(1\) from another thread"):
        run(elsewhere)
    with pytest.raises(TestingStopped, match=r"on_a_socket\(\) waits for a socket"):
        run(on_a_socket)
    with pytest.raises(TestingStopped, match=r"forever\(\): not finished after"):
        run(forever)


def test_fastapi_test_client_is_refused_with_an_explanation_instead_of_hanging(app):
    fastapi = FastAPI()

    @app.task
    def ship():
        pass

    @fastapi.get("/")
    async def order():
        await ship.aenqueue()

    def scenario(world):
        world.request(TestClient(fastapi).get, "/")
        world.run()

    with pytest.raises(ConfigurationError, match="instead of TestClient"):
        try_faults(app, scenario)


def test_exception_of_a_web_request_fails_the_test_if_no_fault_was_injected(app):
    def scenario(world):
        world.request(lambda: 1 / 0)
        world.run()

    with pytest.raises(ZeroDivisionError):
        try_faults(app, scenario)


def test_async_hook_of_a_filter_runs_in_an_asyncio_app():
    app, seen = App("world", runs_in="asyncio"), []

    class Noting(Filter):
        async def performing(self, attempt):
            seen.append(attempt.job.task)

    task = app.task(name="work", filters=[Noting()], retry=NO_RETRY)(lambda: None)

    def scenario(world):
        task.enqueue()
        world.run()

    try_faults(app, scenario)
    assert set(seen) == {"work"}


def test_trio_code_in_a_task_without_runs_in_fails_as_in_a_worker(app):
    @app.task(retry=NO_RETRY)
    async def has_a_trio_timeout():
        with trio.move_on_after(1):
            await asyncio.sleep(2)

    def scenario(world):
        job = has_a_trio_timeout.enqueue()
        world.run()
        job.result()

    with pytest.raises(RuntimeError, match='pass runs_in="trio" to the task'):
        try_faults(app, scenario)


@pytest.mark.parametrize(
    ("file", "expected"), [("/tmp/ipykernel_71/3408217558.py", "cell:1"), ("/shop/tasks.py", "tasks.py:1")]
)
def test_line_of_a_notebook_is_not_named_after_its_temporary_file(file, expected):
    assert eval(compile("user_line()", file, "eval"), {"user_line": user_line}) == expected
