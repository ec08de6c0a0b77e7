"""A story tells what has happened, when and where it has happened, and nothing else."""

import asyncio
import logging
import os
import re
import sqlite3
import threading
from contextlib import closing, suppress

import httpx2
import pytest
import trio

from quorker import App
from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.stories.events import EventKind
from quorker_sim.world.units import MS
from tests.sim.programs.running import Idle, run_call, run_script
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("renames", [False, True])
def test_file_that_a_crash_brings_back_is_told(renames):
    is_back = []

    async def main():
        is_back.append(os.path.exists("/data/lock"))
        if len(is_back) == 1:
            with open("/data/lock", "wb") as file:
                os.fsync(file.fileno())
            os.rename("/data/lock", "/data/old") if renames else os.unlink("/data/lock")
        await asyncio.Future()

    def script(cluster, client):
        yield cluster.inject("crash", "server", ms=100) & cluster.sleep(300)

    seen = set()
    for seed in range(10):
        is_back.clear()
        run = run_script(script, {"server": main}, seed=seed).check()
        seen.add(was_back := is_back[1])
        is_back.clear()
        assert ("has lock again, because a removal or a rename was not synced" in run.outline()) == was_back
    assert seen == {True, False}


@pytest.mark.parametrize("kind", ["client-crash", "crash", "power-cut"])
def test_crash_is_told_when_it_strikes_and_with_the_time_that_remains(kind):
    app = App("shop")
    work = app.task(name="work")(lambda: None)

    class Script(Workload):
        def request(self, client, draw):
            over = self.cluster.inject(kind, *([] if kind == "power-cut" else [1]), ms=200)
            yield self.cluster.sleep(5)
            yield client.call(work.enqueue)
            yield over

    simulation = Simulation(app, Script, faults=[])
    case = changed(simulation.case(0), custom=(CustomStep(100 * MS, "Script"),))
    events = simulation.run_with_story(case).check().story.events
    (start,) = (each for each in events if each.kind is EventKind.FAULT)
    (end,) = (each for each in events if each.kind is EventKind.FAULT_END)
    death = events[start.number]
    assert (death.kind, death.at_ns) == (EventKind.CRASH, start.at_ns)
    assert 150 * MS <= start.details["for_ns"] < 200 * MS
    assert end.at_ns - start.at_ns == pytest.approx(start.details["for_ns"], abs=10)


def story_of_cancellation(call, *args, moment=2, **options):
    def script(cluster, client):
        cluster.inject("client-cancel", 1, ms=50, amount=moment)
        yield cluster.sleep(1)
        yield client.call(call, *args)

    (line,) = re.findall("cancels a call .*", run_script(script, **options).check().outline())
    return line


async def probe(library):
    await library.sleep(0.001)


async def directly(library):
    await probe(library)


async def in_subtask(library):
    if library is asyncio:
        await asyncio.gather(probe(library))
    else:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(probe, library)


@pytest.mark.parametrize("library", [asyncio, trio])
@pytest.mark.parametrize(("call", "moment"), [(directly, 1), (directly, 2), (in_subtask, 3)])
def test_cancellation_is_told_with_its_place(library, call, moment):
    line = story_of_cancellation(call, library, moment=moment, runs_in=library.__name__)
    assert line.endswith(f", in probe at test_true_stories.py:{probe.__code__.co_firstlineno + 1}, in sleep")


def test_cancellation_names_each_library_between_the_program_and_its_wait():
    async def fetch():
        async with httpx2.AsyncClient() as client:
            await client.get("http://server:7")

    async def serve():
        await (await asyncio.start_server(lambda *_: None, port=7)).serve_forever()

    line = story_of_cancellation(fetch, hosts={"server": serve})
    assert re.search(r"in fetch at test_true_stories.py:\d+, in \S+ at httpx2/.*, in \S+ at httpcore2/", line)


def statements_in(run):
    return re.findall("SQL: (.*)", run.check().outline())


def test_story_and_tracer_get_only_the_statements_of_the_program():
    def visit(tracer=None):
        with closing(sqlite3.connect("/data/db", isolation_level=None)) as db:
            if tracer:
                db.set_trace_callback(tracer)
            for sql in statements:
                db.execute(sql).fetchall()

    statements = [
        "pragma busy_timeout = 10",
        "pragma synchronous = off",
        "create table t (n)",
        "insert into t values (1) returning n",
    ]
    assert statements_in(run_call(visit)) == statements[2:]
    traced = []
    run_call(lambda: visit(traced.append)).check()
    assert traced == statements


def test_statement_that_waits_for_a_lock_is_told_once_when_it_runs():
    def wait_for_lock():
        with (
            closing(sqlite3.connect("/data/db")) as db,
            closing(sqlite3.connect("/data/db", check_same_thread=False)) as other,
        ):
            other.execute("create table t (n)")
            other.execute("insert into t values (1)")
            (timer := threading.Timer(0.1, other.commit)).start()
            db.execute("insert into t values (2)")
            timer.join()

    assert statements_in(run_call(wait_for_lock))[3:] == ["BEGIN", "COMMIT", "insert into t values (2)"]


@pytest.mark.parametrize("fault", ["crash", "fsync-error"])
def test_rollback_that_a_fault_causes_is_not_told_as_a_statement(fault):
    async def main():
        db = sqlite3.connect("/data/db", autocommit=False)
        db.execute("create table if not exists t (n)")
        await asyncio.sleep(0.5)
        with suppress(sqlite3.OperationalError):
            db.commit()
        await asyncio.Future()

    def script(cluster, client):
        yield cluster.inject(fault, "server", ms=100) & cluster.sleep(600)

    assert "ROLLBACK" not in statements_in(run_script(script, {"server": main}))


def test_first_basic_config_of_a_program_sets_the_level_although_the_test_has_a_handler(caplog):
    async def main():
        logging.basicConfig(level=logging.INFO)
        logging.basicConfig(level=logging.DEBUG)
        logging.getLogger("shop").debug("a detail")
        logging.getLogger("shop").info("opens\nlate")

    caplog.set_level(logging.WARNING)
    before = [*logging.root.handlers]
    simulation = Simulation(with_functions({"server": main}), Idle, faults=[])
    run = simulation.run_with_story(simulation.case(0))
    assert [each.text for each in run.story.events if each.text.startswith("logs: ")] == [
        r"logs: opens\nlate"
    ]
    assert (logging.root.level, logging.root.handlers) == (logging.WARNING, before)
