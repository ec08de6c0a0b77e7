"""The fault `thread-pause` switches threads inside the user's code."""

import json
import socket
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Programs, Simulation, Workload
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.programs.threading.switch_points import SwitchPoints
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error::quorker_sim.SimulationWarning")]

ROOT = Path(__file__).parents[3]
NUMBERS = """
last = 0


def successor(number):
    return number + 1


def take():
    global last
    last = successor(last)
    return last


def increment():
    global last
    number = last = last + 1
    return number
"""
SHOP = """
import asyncio, concurrent.futures, contextlib, functools, importlib, io, logging, socketserver, sqlite3, threading, time, uuid
import installed_numbers

last, lock, start = 0, threading.Lock(), uuid.uuid4().hex[:4]


def successor(number):
    return number + 1


def take():
    global last
    last = successor(last)
    return last


def increment():
    global last
    last += 1
    return last


def locked():
    with lock:
        return take()


def after_loop():
    for _ in range(20_000):
        successor(0)
    return take()


def slowly():
    time.sleep(0.2)
    return take()


def installed():
    return installed_numbers.take()


@functools.cache
def cached():
    return successor(1)


def with_caches():
    importlib.import_module("late_numbers")
    cached()
    return locked()


def in_pool():
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return pool.submit(take).result()


def in_own_loop():
    async def main():
        return take()

    return asyncio.run(main())


def through_asgiref():
    from asgiref.sync import async_to_sync, sync_to_async

    async def main():
        return await sync_to_async(take)()

    return async_to_sync(main)()


def in_log_filter():
    numbers, log = [], logging.Logger("numbers")
    log.addFilter(lambda _: numbers.append(take()))
    log.warning("takes a number")
    return numbers[0]


def in_thread_of_trio():
    import trio

    return trio.run(trio.to_thread.run_sync, take)


def on_trio():
    import trio

    async def main():
        return take()

    return trio.run(main)


def in_sqlite():
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.create_function("take", 0, take)
        rows = db.execute(" union all ".join(["select take()"] * 7))
        return [next(rows), rows.fetchone(), *rows.fetchmany(size=2), *rows.fetchall()][-1][0]


class Sink(io.RawIOBase):
    def writable(self):
        return True

    def write(self, data):
        take()
        return len(data)


sink = io.BufferedWriter(Sink())


def buffered():
    sink.write(b".")
    sink.flush()
    return last


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def finish_request(self, peer, _):
        with contextlib.suppress(OSError), peer.makefile() as lines:
            if (line := lines.readline()).endswith("!\\n"):
                peer.sendall(f"{start}:{globals()[line[:-2]]()}!".encode())


def serve():
    Server(("0.0.0.0", 80), None).serve_forever(60)


def serve_alone():
    server = Server(("0.0.0.0", 80), None)
    while True:
        with server.socket.accept()[0] as peer:
            server.finish_request(peer, None)


async def serve_async():
    async def answer(reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            name = (await reader.readuntil())[:-2].decode()
            number = locked() if name == "in_loop" else await asyncio.to_thread(globals()[name])
            writer.write(f"{start}:{number}!".encode())

    await (await asyncio.start_server(answer, "0.0.0.0", 80)).serve_forever()


def run_async():
    asyncio.run(serve_async())
"""
JOBS = """
import paused_shop
from quorker import App

app = App("pauses")


@app.task(runs_in={!r})
def number() -> int:
    return paused_shop.take()
"""
MODULES = ("paused_shop", "paused_jobs", "late_numbers", "installed_numbers")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/installed_numbers.py").write_text(NUMBERS)
    (tmp_path / "late_numbers.py").write_text(NUMBERS + "take()")
    (tmp_path / "paused_shop.py").write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    for name in MODULES:
        sys.modules.pop(name, None)


def ask(name):
    with socket.create_connection(("web", 80)) as server, server.makefile() as reply:
        server.sendall(f"{name}!\n".encode())
        return reply.read().rpartition("!")[0]


class Numbers(Workload):
    def __init__(self, *call, requests=20):
        self.call, self.requests = call, requests

    def setup(self, client):
        self.seen = set()

    def request(self, client, draw):
        call = yield client.call(*self.call)
        if call.ok and call.value:
            assert call.value not in self.seen, f"{call.value} was given twice"
            self.seen.add(call.value)


def shop(name, program="paused_shop:serve", *, faults=None, **options):
    return Simulation(Programs({"web": program}, **options), Numbers(ask, name), faults=faults)


def with_pause(simulation, *, nth=1, ms=300, function="", gap_ms=100):
    """Return a case with two requests of one client, and one pause."""
    pause = Fault(100 * MS, FaultKind.THREAD_PAUSE, ms * MS, Target.ALL, nth=nth, function=function)
    requests = CustomStep(100 * MS, "Numbers"), CustomStep((100 + gap_ms) * MS, "Numbers")
    return changed(simulation.case(0), custom=requests, plan=(pause,))


def pauses_of(run):
    return run.report.sometimes.get("fault thread-pause", 0)


@pytest.mark.parametrize("program", ["serve", "serve_async", "run_async"])
def test_default_search_finds_a_call_between_read_and_write_and_the_story_has_only_that_pause(program):
    smallest = shop("take", f"paused_shop:{program}").search(20).failure.shrink(60)
    assert [fault.kind for fault in smallest.case.plan] == ["thread-pause"]
    story = smallest.outline()
    assert story.count("a thread of web pauses for") == 1
    assert " at paused_shop.py:8 from paused_shop.py:14\n" in story
    assert "has a thread that goes on at paused_shop.py:8" in story


def test_pause_outlasts_a_whole_request_and_is_counted_and_saved(project):
    simulation = shop("take")
    run = simulation.run(with_pause(simulation, function="successor", ms=700, gap_ms=500))
    first, second = run.history
    assert first.called_ns < second.called_ns < second.returned_ns < first.returned_ns
    assert (first.value, pauses_of(run)) == (second.value, 1)
    run.save_scenario(project / "race.toml")
    assert 'function = "successor"' in (project / "race.toml").read_text()
    assert simulation.run(project / "race.toml").report.digest == run.report.digest


@pytest.mark.parametrize("free_threaded", [False, True])
def test_program_with_a_lock_passes(free_threaded):
    search = shop("locked", faults=["thread-pause"], free_threaded=free_threaded).check(6)
    assert search.struck["thread-pause"] > 10


def test_increment_is_a_race_only_without_the_gil():
    assert shop("increment", faults=["thread-pause"]).check(20).struck["thread-pause"] > 20
    assert "given twice" in str(shop("increment", free_threaded=True).search(20).failure.violation)


def test_threads_switch_in_an_installed_package_only_if_it_is_named():
    simulation = shop("installed")
    assert not pauses_of(simulation.run(with_pause(simulation, function="successor")))
    assert shop("installed", own_packages=["installed_numbers"]).search(20).failure


@pytest.mark.parametrize(
    "name", ["in_pool", "in_own_loop", "through_asgiref", "in_log_filter", "in_thread_of_trio"]
)
def test_pause_strikes_behind_the_usual_wrappers(name):
    simulation = shop(name)
    assert "given twice" in str(simulation.run(with_pause(simulation, function="successor")).violation)


@pytest.mark.parametrize("name", ["on_trio", "in_sqlite"])
def test_no_pause_stops_the_loop_of_the_simulation_or_holds_the_real_lock_of_sqlite(name):
    simulation = shop(name)
    run = simulation.run(with_pause(simulation, function="successor")).check()
    assert ([bool(call.ok and call.value) for call in run.history], pauses_of(run)) == ([True, True], 0)


def test_no_thread_pauses_while_it_holds_the_real_lock_of_a_buffered_file(monkeypatch):
    monkeypatch.setattr("quorker_sim.stack_engine.threads.PATIENCE_SECONDS", 5)
    simulation = shop("buffered")
    run = simulation.run(with_pause(simulation, function="successor")).check()
    assert [call.value[-1] for call in run.history] == ["1", "2"]


def test_long_loop_does_not_take_the_pauses_from_the_code_behind_it():
    simulation = shop("after_loop")
    runs = (simulation.run(with_pause(simulation, function="after_loop", nth=nth)) for nth in (3, 8))
    assert [pauses_of(run) for run in runs] == [1, 0]
    assert simulation.run(with_pause(simulation, function="take")).outline().count("pauses for") == 1


def test_only_some_default_seeds_have_pauses():
    def seeds(faults):
        simulation = shop("locked", faults=faults)
        return [
            seed for seed in range(40) if "thread-pause" in {each.kind for each in simulation.case(seed).plan}
        ]

    assert (seeds([]), seeds(["crash"]), seeds(["thread-pause"])) == ([], [], [*range(40)])
    assert 0 not in seeds(None)
    assert 8 <= len(seeds(None)) <= 20


@pytest.mark.parametrize(
    ("program", "name", "faults"),
    [("serve_alone", "take", None), ("serve_async", "in_loop", None), ("serve", "take", [])],
)
def test_nothing_is_watched_with_one_thread_or_without_a_pause(monkeypatch, program, name, faults):
    starts = []
    monkeypatch.setattr(SwitchPoints, "start", starts.append)
    simulation = shop(name, f"paused_shop:{program}", faults=faults)
    assert (simulation.run(1).check().history != [], starts) == (True, [])


def test_event_loop_that_needs_the_lock_of_a_paused_thread_ends_the_pause():
    class Both(Numbers):
        def request(self, client, draw):
            self.call = ask, ("in_loop" if self.cluster.history else "locked")
            yield from super().request(client, draw)

    Both.__name__ = "Numbers"
    simulation = Simulation(Programs({"web": "paused_shop:serve_async"}), Both())
    run = simulation.run(with_pause(simulation, function="successor", ms=900)).check()
    assert ([call.value[-1] for call in run.history], pauses_of(run)) == (["1", "2"], 1)


def test_crash_ends_a_paused_thread():
    simulation = shop("take")
    case = with_pause(simulation, function="successor", ms=900, gap_ms=500)
    crash = Fault(200 * MS, FaultKind.CRASH, 10 * MS, host="web")
    run = simulation.run(changed(case, plan=(*case.plan, crash))).check()
    assert ([bool(call.ok and call.value) for call in run.history], pauses_of(run)) == ([False, True], 1)
    assert "goes on" not in run.outline()


@pytest.mark.parametrize("is_function", [False, True])
def test_first_and_later_runs_agree_despite_imports_and_caches(is_function):
    def serve():
        module.last = 0
        module.serve()

    module = import_module("paused_shop")
    programs = with_functions({"web": serve if is_function else "paused_shop:serve"}, free_threaded=True)
    simulation = Simulation(programs, Numbers(ask, "with_caches"), faults=["thread-pause"])
    first, second = simulation.run(1), simulation.run(1)
    assert pauses_of(first) > 5
    assert first.report.digest == second.report.digest == simulation.run_with_story(first.case).report.digest
    assert first.report.simpler_plan == second.report.simpler_plan


def test_clients_pause_only_in_their_own_modules():
    def failure(function):
        simulation = Simulation(Programs({"web": "paused_shop:serve"}), Numbers(function))
        return simulation.run(with_pause(simulation, function="successor")).violation

    assert failure(import_module("paused_shop").slowly) is None
    assert "given twice" in str(failure("paused_shop:slowly"))


@pytest.mark.parametrize(("runs_in", "pauses"), [("thread", 1), ("process", 0)])
def test_threads_that_stand_in_for_worker_processes_never_pause(project, runs_in, pauses):
    (project / "paused_jobs.py").write_text(JOBS.format(runs_in))
    jobs = import_module("paused_jobs")
    programs = Programs({"web": "quorker worker paused_jobs:app"}, app=jobs.app)
    simulation = Simulation(programs, Numbers(lambda: jobs.number.enqueue().result(5)))
    run = simulation.run(with_pause(simulation, function="successor"))
    assert (pauses_of(run), bool(run.violation)) == (pauses, bool(pauses))


def beside_worker(project, *names):
    """Return a run in which a web server has a worker, and gets a request for each name."""

    class InTurn(Numbers):
        def request(self, client, draw):
            name = names[len(self.cluster.history)]
            self.call = (lambda: jobs.number.enqueue().result(5),) if name == "job" else (ask, name)
            yield from super().request(client, draw)

    InTurn.__name__ = "Numbers"
    (project / "paused_jobs.py").write_text(JOBS.format("process"))
    (project / "web.py").write_text("import paused_jobs, paused_shop\npaused_shop.serve()")
    jobs = import_module("paused_jobs")
    programs = Programs({"web": project / "web.py"}, app=jobs.app, workers_on=["web"])
    simulation = Simulation(programs, InTurn())
    return simulation.run(with_pause(simulation, function="successor", ms=900))


def test_web_threads_pause_beside_a_worker_with_worker_processes(project):
    assert "given twice" in str(beside_worker(project, "take", "take").violation)


def test_job_of_a_worker_process_never_meets_a_paused_thread(project):
    run = beside_worker(project, "take", "job").check()
    assert ([str(call.value)[-1] for call in run.history], pauses_of(run)) == (["1", "2"], 1)


def test_pause_can_be_injected_into_a_host():
    def strike(cluster):
        yield cluster.inject("thread-pause", "web", ms=200, nth=2)

    simulation = Simulation(Programs({"web": "paused_shop:serve"}), Numbers(ask, "locked"), strike, faults=[])
    assert simulation.check(2).struck["thread-pause"] == 2


def test_bad_input_is_refused():
    with pytest.raises(InvalidInput, match="free_threaded is 'yes': it must be True or False"):
        shop("take", free_threaded="yes")
    simulation = shop("take")
    with pytest.raises(InvalidInput, match="function: only thread-pause has one; leave it out"):
        simulation.run(changed(simulation.case(0), plan=(Fault(0, FaultKind.CRASH, MS, function="take"),)))


WITH_TOOL = """
from tests.sim.programs.test_thread_pauses import shop, with_pause
simulation = shop("take")
print("verdict:", simulation.run(with_pause(simulation, function="successor")).violation)
"""


def run_with(project, *words, **options):
    (project / "main.py").write_text(WITH_TOOL)
    paths = f"{ROOT}:{project}/site-packages"
    environment = {"PYTHONPATH": paths, **options.pop("env", {})}
    command = [sys.executable, *words]
    return subprocess.check_output(command, cwd=project, env=environment, text=True, timeout=120, **options)


@pytest.mark.parametrize("core", ["sysmon", "ctrace"])
def test_coverage_measures_the_lines_behind_a_pause(project, core):
    output = run_with(
        project, "-m", "coverage", "run", "--include=paused_shop.py", "main.py", env={"COVERAGE_CORE": core}
    )
    assert "given twice" in output
    report = json.loads(run_with(project, "-m", "coverage", "json", "-q", "-o", "-"))
    assert {9, 14, 15} <= {*report["files"]["paused_shop.py"]["executed_lines"]}


def test_debugger_stops_in_a_thread_that_has_paused(project):
    (project / "paused_shop.py").write_text(
        SHOP.replace("    last = successor(last)\n", "    last = successor(last)\n    breakpoint()\n")
    )
    output = run_with(project, "main.py", input="p 'saw', last\nnext\ncontinue\n" * 2)
    assert (output.count("('saw', 1)"), "given twice" in output) == (2, True)
