"""A search keeps its budget, and has the same outcome in any number of processes."""

import itertools
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_REFUSED, EXIT_USAGE, InvalidInput, QuorkerError
from quorker_sim import Simulation, SimulationRun, SimulationWarning, Violation, Workload
from quorker_sim.scenario_files.scenario import load
from quorker_sim.simulation import seed_runs, stalls
from quorker_sim.simulation.pytest_steering import STEERING
from quorker_sim.simulation.simulation import simulation_at
from tests.sim.simulation.targets import TARGETS

pytestmark = pytest.mark.slow

SOURCE = """
import itertools, multiprocessing, os, pathlib, signal, time
from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.world.warning import warn

is_child, counter = multiprocessing.parent_process() is not None, itertools.count()

def wait_for(name):
    while is_child and not os.path.exists(name):
        time.sleep(0.01)

class Echo(Host):
    def on_request(self, request, reply): reply(request)
    def on_message(self, source, message): pass

class Asks(Workload):
    requests = 4
    def request(self, client, draw):
        yield client.ask(1, "hello")
    def check(self, client):
        seed = self.cluster.case.seed
        {}

simulation = Simulation(Hosts(Echo), Asks, faults=[])
"""
FILE = "budget_sim.py"


@pytest.fixture
def checking(tmp_path, monkeypatch):
    """Return a function that makes a simulation whose runs end with these lines."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(seed_runs, "ALONE_SECONDS", 0)
    before = multiprocessing.active_children()

    def make(*lines):
        (tmp_path / FILE).write_text(SOURCE.format("\n        ".join(lines)))
        return simulation_at(FILE)

    yield make
    sys.modules.pop("budget_sim", None)
    assert {*multiprocessing.active_children()} <= {*before}


def asking(kind, wait_ms=lambda: 0, **options):
    target, ask = TARGETS[kind]

    class Asks(Workload):
        requests = 2

        def request(self, client, draw):
            yield self.cluster.sleep(wait_ms())
            yield ask(client)

    return Simulation(target, Asks, faults=[], **options)


def test_search_in_python_runs_100_seeds_in_its_own_process(checking):
    assert checking("assert not is_child").search().runs == 100


@pytest.mark.parametrize(("seeds", "limit", "runs"), [(None, "2m", 120), (7, 120, 7), (7, 3, 3), (7, 0.1, 1)])
@pytest.mark.filterwarnings("ignore:.*the time limit ended the search")
def test_search_ends_at_its_time_or_its_count(checking, monkeypatch, seeds, limit, runs):
    monkeypatch.setattr(seed_runs, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    assert checking().search(seeds, time=limit).runs == runs


@pytest.mark.parametrize("given", [{"time": 0}, {"time": "soon"}, {"jobs": 0}, {"jobs": 257}, {"seeds": []}])
def test_impossible_budget_is_refused(checking, given):
    with pytest.raises(InvalidInput, match=f"^{next(iter(given))}"):
        checking().search(**given)


@pytest.mark.parametrize("given", ["--time=0", "--jobs=-1", "--seeds=0", "--first=-1"])
def test_command_refuses_an_impossible_budget(given, capsys):
    assert main(["sim", "test", FILE, given]) == EXIT_USAGE
    assert given.partition("=")[0] in capsys.readouterr().err


@pytest.mark.parametrize(
    ("kind", "count"), [("machine", 1000), ("hosts", 1000), ("app", 100), ("programs", 100)]
)
def test_command_gives_cheap_simulations_more_seeds_and_cores_on_request(kind, count, checking, monkeypatch):
    budgets = []

    def note(_, budget):
        budgets.append(budget)
        raise InvalidInput("enough")

    monkeypatch.setattr("quorker_sim.commands.test.searches_at", lambda _: (asking(kind), None))
    monkeypatch.setattr("quorker_sim.commands.test.left_out", lambda *_: [])
    monkeypatch.setattr("quorker_sim.commands.test.search_within", note)
    monkeypatch.setattr("quorker_sim.commands.replay.usable_cpus", lambda: 6)
    main(["sim", "test", FILE, "--first", "5"])
    main(["sim", "test", FILE, "--time", "2m", "--jobs", "0"])
    assert [(each.seeds, each.seconds, each.jobs) for each in budgets] == [
        (range(5, 5 + count), None, 1),
        (range(1 << 63), 120, 6),
    ]


def test_simulation_that_cannot_be_imported_stays_in_its_process():
    with pytest.warns(SimulationWarning, match="one process instead of 2.*variable of a module"):
        assert asking("hosts").search(3, jobs=2).runs == 3


def test_processes_give_the_same_evidence_and_pass_on_warnings(checking, tmp_path):
    simulation = checking(
        "pathlib.Path(f'{os.getpid()}.pid').touch()",
        "self.cluster.sometimes('odd', seed % 2)",
        "if seed == 20: warn('a doubt')",
    )
    searches = []
    for jobs in (1, 2):
        with pytest.warns(SimulationWarning, match="a doubt"):
            searches.append(simulation.search(30, jobs=jobs))
    assert searches[0] == searches[1]
    assert len([*tmp_path.glob("*.pid")]) == 3


def test_first_failure_wins_although_later_seeds_fail_sooner_or_hang(checking, capsys):
    checking(
        "if seed == 3: wait_for('later')",
        "if seed == 5: pathlib.Path('later').touch(); wait_for('ever')",
        "assert seed not in (3, 4)",
    )
    outcomes = []
    for jobs in "12":
        assert main(["sim", "test", FILE, "--jobs", jobs, "--runs", "5", "-o", "json"]) == EXIT_REFUSED
        outcomes.append((json.loads(capsys.readouterr().out), load("shrunk.toml")))
    assert outcomes[0] == outcomes[1]
    assert outcomes[0][0]["seed"] == 3


def test_process_that_dies_is_an_error_that_names_its_seed(checking):
    with pytest.raises(QuorkerError, match="seed 1 ended with exit code 0") as raised:
        checking("if is_child: os._exit(0)").search(2, jobs=2)
    assert main(str(raised.value).split("`")[1].split()[1:]) == 0


def test_command_saves_the_run_of_a_process_that_dies(checking, capsys):
    checking("if is_child: os._exit(0)")
    assert main(["sim", "test", FILE, "--seeds", "2", "--jobs", "2"]) == EXIT_REFUSED
    assert "seed 1 ended with exit code 0" in capsys.readouterr().err
    assert load("shrunk.toml").case.seed == 1
    assert main(["sim", "replay", "shrunk.toml"]) == 0


def test_error_of_another_process_is_raised_here(checking):
    with pytest.raises(SystemExit, match="misuse"):
        checking("if seed == 1: raise SystemExit('misuse')").search(2, jobs=2)


@pytest.mark.parametrize("error", ["AssertionError", "SystemExit"])
def test_search_has_no_verdict_if_only_other_processes_fail(checking, error):
    with pytest.raises(QuorkerError, match=r"seed 1 passes twice .*the file is locked.*--jobs 1"):
        checking(f"if is_child: raise {error}('the file is locked')").search(9, jobs=2)


CLEANS_UP = """
import atexit
data = pathlib.Path("data")
data.write_text("3")
if is_child: atexit.register(data.unlink, missing_ok=True)
"""


@pytest.mark.parametrize("jobs", [[], ["--jobs", "2"]])
@pytest.mark.parametrize("guard", ["", "if data.exists(): "])
def test_cleanup_at_the_exit_of_another_process_does_not_hide_a_failure(checking, capsys, guard, jobs):
    checking(f"{guard}assert seed != int(data.read_text()), 'PLANTED'.lower()" + CLEANS_UP)
    assert main(["sim", "test", FILE, "--seeds", "9", "--runs", "2", *jobs]) == EXIT_REFUSED
    assert "planted" in "".join(capsys.readouterr())


def test_failure_of_a_run_that_is_not_deterministic_is_not_lost(checking):
    simulation = checking(
        "yield self.cluster.sleep(next(counter))",
        "yield client.ask(1, 0)",
        "assert not is_child, 'by chance'",
    )
    with pytest.warns(SimulationWarning, match="not deterministic"):
        assert "by chance" in str(simulation.search(2, jobs=2).failure.shrink().violation)


def test_slow_seed_is_named(checking, monkeypatch, capsys):
    monkeypatch.setattr("quorker_sim.search.processes.SLOW_SECONDS", 0.01)
    monkeypatch.setattr("quorker_sim.search.processes.POLL_SECONDS", 0.01)
    checking("time.sleep(0.1)").search(2, jobs=2)
    printed = capsys.readouterr().err
    assert printed.index("is still importing") < printed.index("seed 1 is still running")


def test_ctrl_c_keeps_a_failure_without_shrinking_it_further(checking, capsys):
    simulation = checking("if next(counter) == 0: signal.raise_signal(signal.SIGINT)", "assert False")
    with pytest.raises(SystemExit, match=str(EXIT_INTERRUPTED)):
        main(["sim", "test", FILE])
    assert load("shrunk.toml").case.subject.custom == simulation.case(0).subject.custom


@pytest.mark.parametrize("hangs", [False, True])
def test_ctrl_c_ends_all_processes(checking, tmp_path, hangs):
    checking("if is_child: pathlib.Path('begun').touch()", "wait_for('ever')" * hangs)
    command = [sys.executable, "-m", "quorker", "sim", "test", FILE, "--time", "5m", "--jobs", "2"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, start_new_session=True, **pipes) as search:
        while not (tmp_path / "begun").exists() and search.poll() is None:
            time.sleep(0.05)
        os.killpg(search.pid, signal.SIGINT)
        next(line for line in search.stdout if "Ctrl-C again" in line)
        if hangs:
            os.killpg(search.pid, signal.SIGINT)
        printed = search.stdout.read()  # A surviving process would keep the pipe open.
    assert (search.returncode, "Traceback" in printed) == (EXIT_INTERRUPTED, False)
    assert hangs or "to continue, pass --first" in printed


@pytest.mark.parametrize("kind", TARGETS)
def test_every_kind_of_simulation_can_require_determinism(kind):
    assert asking(kind, require_determinism=True).search(2).failure is None
    failure = asking(kind, itertools.count().__next__, require_determinism=True).search(2).failure
    assert failure.violation.oracle == "runs are deterministic"


def test_printed_command_shows_a_difference_between_runs_again(checking, capsys):
    checking("yield self.cluster.sleep(next(counter))", "yield client.ask(1, 0)").requires_determinism = True
    assert main(["sim", "test", FILE, "--first", "4"]) == EXIT_REFUSED
    assert main(capsys.readouterr().out.rpartition("(quorker ")[2].rstrip(")\n").split()) == EXIT_REFUSED
    assert "seed 4 breaks runs are deterministic" in capsys.readouterr().out


def test_import_that_gives_another_simulation_is_an_error(checking):
    checking("assert is_child or seed != 1")
    exec("simulation = Simulation(Hosts(Echo), Asks)", names := vars(sys.modules["budget_sim"]))  # noqa: S102
    with pytest.raises(QuorkerError, match="gives another simulation"):
        names["simulation"].search(5, jobs=2)


@pytest.mark.parametrize("is_terminal", [True, False])
def test_terminal_shows_a_failure_before_it_is_shrunk(checking, capsys, monkeypatch, is_terminal):
    checking("assert seed != 2")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    assert main(["sim", "test", FILE, "--jobs", "1", "--runs", "3"]) == EXIT_REFUSED
    shown = capsys.readouterr().err
    assert (
        "seed 2 fails, and is saved in shrunk.toml; shrinking it with up to 3 runs," in shown
    ) == is_terminal
    assert ("asks 'hello'" in shown) == is_terminal


def test_failure_is_saved_before_shrinking_begins(checking, monkeypatch):
    simulation, saved = checking("assert seed != 2"), []
    monkeypatch.setattr(
        SimulationRun, "shrink", lambda run, *_, **__: saved.append(load("shrunk.toml")) or run
    )
    assert main(["sim", "test", FILE]) == EXIT_REFUSED
    assert saved[0].case.subject.custom == simulation.case(2).subject.custom


@pytest.fixture
def slow_runs(monkeypatch):
    """Let two minutes pass between any two looks of the shrinker at its clock."""
    monkeypatch.setattr(seed_runs, "time", SimpleNamespace(monotonic=itertools.count(0, 120).__next__))


@pytest.mark.usefixtures("slow_runs")
def test_command_stops_shrinking_after_a_minute_and_says_how_to_continue(checking, capsys):
    case = checking("assert False").case(0)
    assert main(["sim", "test", FILE]) == EXIT_REFUSED
    assert load("shrunk.toml").case.subject.custom == case.subject.custom
    command = capsys.readouterr().out.partition("to continue, run quorker ")[2].splitlines()[0]
    assert main(command.split()) == EXIT_REFUSED
    smallest = load("shrunk.toml").case
    assert (smallest.subject.custom, smallest.events_max) == ((), case.events_max)


@pytest.mark.usefixtures("slow_runs")
@pytest.mark.parametrize("option", [["--runs", "150"], ["--shrink-time", "10h"]])
def test_options_lift_the_time_limit_of_shrinking(checking, capsys, option):
    checking("assert False")
    assert main(["sim", "test", FILE, *option]) == EXIT_REFUSED
    assert not load("shrunk.toml").case.subject.custom
    assert "to continue" not in capsys.readouterr().out


@pytest.mark.usefixtures("slow_runs")
@pytest.mark.parametrize("test", ["", "test_shop.py::test_order"])
def test_check_stops_shrinking_only_under_pytest(checking, monkeypatch, test):
    monkeypatch.setattr(STEERING, "test", test)
    with pytest.raises(Violation) as raised:
        checking("assert False").check()
    assert ("--quorker-shrink-time" in raised.value.__notes__[-1]) == bool(test)
    assert bool(STEERING.raised.case.subject.custom) == bool(test)


@pytest.mark.parametrize("kind", ["programs", "app"])
def test_shrinking_of_slow_runs_begins_with_no_faults_and_the_last_request(kind):
    target, ask = TARGETS[kind]

    class Asks(Workload):
        def request(self, client, draw):
            yield ask(client)

        def check(self, client):
            assert not self.cluster.history

    failure = Simulation(target, Asks, faults=["pause"]).run()
    assert failure.case.plan
    smallest = failure.shrink(3).case
    assert (smallest.plan, smallest.subject.custom) == ((), failure.case.subject.custom[-1:])


PREPARES_DATA = """
def note(event):
    with open("events", "a") as file:
        print(event, file=file)

note("import")
time.sleep(0.5)
note("imported")
"""


def test_no_import_of_the_file_overlaps_another_import_or_a_run(checking, tmp_path):
    checking("note('run')" + PREPARES_DATA)
    assert main(["sim", "test", FILE, "--seeds", "6", "--jobs", "3"]) == 0
    events = [event for event, _ in itertools.groupby((tmp_path / "events").read_text().split())]
    assert events[:10] == ["import", "imported", "run", *["import", "imported"] * 3, "run"]


def test_file_that_cannot_be_imported_again_is_an_error(checking):
    with pytest.raises(QuorkerError, match=r"cannot import .*the port is taken.*--jobs 1"):
        checking("pass\nif is_child: raise OSError('the port is taken')").search(4, jobs=2)


def test_process_that_dies_in_its_import_is_an_error(checking):
    with pytest.raises(QuorkerError, match=r"cannot import .*ended with exit code 3"):
        checking("pass\nif is_child: os._exit(3)").search(4, jobs=2)


def test_imports_of_a_script_do_not_overlap(checking, tmp_path):
    checking("time.sleep(1 if seed == 0 else 0)" + PREPARES_DATA)
    with open(FILE, "a") as script:
        script.write("if __name__ == '__main__': simulation.search(6, jobs=3)")
    subprocess.run([sys.executable, FILE], check=True)
    events = (tmp_path / "events").read_text().split()
    assert events == ["import", "imported"] * max(5, len(events) // 2)


def test_no_further_import_begins_after_ctrl_c(checking, tmp_path, monkeypatch):
    monkeypatch.setattr("quorker_sim.search.processes.EXIT_SECONDS", 60)  # The running import can end.
    checking("pass\nif is_child: os.kill(os.getppid(), signal.SIGINT)" + PREPARES_DATA)
    with pytest.raises(SystemExit, match=str(EXIT_INTERRUPTED)):
        main(["sim", "test", FILE, "--jobs", "3"])
    assert (tmp_path / "events").read_text().split() == ["import", "imported"] * 2


def test_ctrl_c_ends_an_import_that_hangs(checking, capsys):
    checking("pass\nif is_child: os.kill(os.getppid(), signal.SIGINT); wait_for('ever')")
    with pytest.raises(SystemExit, match=str(EXIT_INTERRUPTED)):
        main(["sim", "test", FILE, "--jobs", "2"])
    assert "to continue, pass --first 1" in capsys.readouterr().out


@pytest.mark.filterwarnings("ignore:.*the time limit ended the search")
def test_time_limit_ends_an_import_that_hangs_with_a_warning(checking, monkeypatch):
    monkeypatch.setattr(seed_runs, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    with pytest.warns(SimulationWarning, match="time ran out during the imports"):
        assert checking("pass\nwait_for('ever')").search(time=30, jobs=2).runs == 1


def test_imports_that_take_most_of_the_time_give_a_warning(checking, monkeypatch):
    monkeypatch.setattr(seed_runs, "time", SimpleNamespace(monotonic=lambda: 20 * os.path.exists("imported")))
    simulation = checking("pass\nif is_child: pathlib.Path('imported').touch()")
    with pytest.warns(SimulationWarning, match="took 20.0 of the search's 30 seconds"):
        assert simulation.search(4, time=30, jobs=2).runs == 4


@pytest.mark.filterwarnings("error::quorker_sim.SimulationWarning")
def test_message_of_a_failure_may_differ_between_processes(checking):
    assert checking("assert seed != 2, os.getpid()").search(4, jobs=2).failure.case.seed == 2


def test_time_limit_keeps_the_real_clock_while_a_run_replaces_it(monkeypatch):
    monkeypatch.setattr(seed_runs, "time", module := SimpleNamespace(monotonic=itertools.count().__next__))
    is_late = seed_runs.stop_after(2)
    module.monotonic = lambda: 1000
    assert [is_late(), is_late()] == [False, True]


def test_stalled_run_is_named_and_may_finish_after_the_time_limit(checking, monkeypatch, capsys):
    monkeypatch.setattr(stalls, "STALL_SECONDS", 0.05)
    checking("while 'seed 4 has made no progress' not in os.sys.stderr.getvalue(): time.sleep(0.2)")
    assert main(["sim", "test", FILE, "--first", "4", "--seeds", "1", "--time", "1ms"]) == 0
    assert "may hang" in capsys.readouterr().err


@pytest.mark.parametrize("options", [[], ["--time", "1h"]])
def test_simulation_keeps_its_own_cpu_timer_and_handler(checking, options):
    checking(
        "if not next(counter):",
        "    signal.signal(signal.SIGVTALRM, lambda *_: None)",
        "    signal.setitimer(signal.ITIMER_VIRTUAL, 10_000)",
        "signal.raise_signal(signal.SIGVTALRM)",
        "assert signal.getitimer(signal.ITIMER_VIRTUAL)[0] > 9_000",
    )
    subprocess.run([sys.executable, "-m", "quorker", "sim", "test", FILE, "--seeds=2", *options], check=True)
