"""A sweep has one row for each run, in one order, wherever the runs take place."""

import os
import pickle
import signal
import subprocess
import sys
import termios
import warnings
from types import ModuleType

import psutil
import pytest

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_sim import SimulationWarning, run, sweep
from quorker_sim.stories.trace import Trace
from tests.support.dask_cluster import is_running, wait_for
from tests.support.manual import blocks_of


def proposing(count, **more):
    ops = [{"at": "500ms", "kind": "propose", "node": 1, "every": "10ms", "times": count}]
    return {"chaos": "1s", "ops": ops, **more}


def events(run):
    return {"events": run.report.events}


def tables(run):
    return {
        "calls": run.calls(),
        "leaders": run.leaders(),
        "events": [(each.at_ns, each.lane, each.kind, each.causes) for each in run.events],
        "told": run.story.sentences,
    }


@pytest.fixture
def recorded(monkeypatch):
    """Say for each simulation whether it has recorded its events."""
    found, digest = [], Trace.digest
    monkeypatch.setattr(Trace, "digest", lambda trace: found.append(trace.story is not None) or digest(trace))
    return found


@pytest.mark.parametrize("scenario", [proposing(2), pytest.param("killed-worker", marks=pytest.mark.slow)])
def test_each_run_is_simulated_once_and_has_its_usual_tables(recorded, scenario):
    rows = sweep(scenario, {}, tables, seeds=2, jobs=1)
    assert recorded == [True, True]
    assert rows[1] == {"seed": 1, "violation": None} | tables(run(scenario, 1))


def test_events_are_recorded_only_if_measure_needs_them(recorded):
    sweep(proposing(1), {}, lambda run: tables(run) if run.case.seed == 2 else {}, seeds=4, jobs=1)
    assert recorded == [True, False, False, True, True]


def test_row_can_hold_its_run():
    (row,) = sweep(proposing(1), {}, lambda run: {"run": run}, jobs=1)
    assert pickle.loads(pickle.dumps(row["run"])).calls() == run(proposing(1)).calls()


def test_interrupt_keeps_the_finished_rows_and_their_warnings():
    def measure(run):
        if run.case.seed == 2:
            raise KeyboardInterrupt
        warnings.warn("a doubt", SimulationWarning, stacklevel=1)
        return events(run)

    with pytest.warns(SimulationWarning, match="a doubt"), pytest.raises(KeyboardInterrupt) as raised:
        sweep(proposing(1), {}, measure, seeds=4, jobs=1)
    assert raised.value.rows == sweep(proposing(1), {}, events, seeds=2, jobs=1)
    assert raised.value.__notes__[0].startswith("2 of 4 runs have finished")


def test_rows_follow_the_values_and_then_the_seeds():
    rows = sweep(proposing, {"count": [2, 1], "voters": iter([1, 3])}, events, seeds=[7, 5], jobs=1)
    assert rows == [
        {"count": count, "voters": voters, "seed": seed, "violation": None}
        | events(run(proposing(count, voters=voters), seed))
        for count in (2, 1)
        for voters in (1, 3)
        for seed in (7, 5)
    ]


@pytest.mark.parametrize(("seeds", "expected"), [(None, [4, 5]), (3, [0, 1, 2])])
def test_scenario_without_values_runs_its_own_seeds_by_default(seeds, expected):
    rows = sweep(proposing(1, seeds={"first": 4, "count": 2}), {}, events, seeds=seeds, jobs=1)
    assert [row["seed"] for row in rows] == expected


@pytest.mark.slow
def test_sweep_starts_its_processes_after_ipython_has_reset_the_main_module(monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
    del main.__spec__
    assert len(sweep(proposing(1), {}, lambda _: {}, seeds=2, jobs=2)) == 2


def test_broken_guarantee_is_a_row_without_figures_and_a_warning():
    with pytest.warns(SimulationWarning, match="1 of 2 runs failed.*events_max=20, seed 3"):
        broken, passed = sweep(
            proposing, {"count": [1], "events_max": [20, 10**6]}, events, seeds=[3], jobs=1
        )
    assert broken.pop("violation").startswith("event budget: ")
    assert broken == {"count": 1, "events_max": 20, "seed": 3}
    assert passed["events"] > 20


def test_expected_violation_is_measured():
    scenario = proposing(1, events_max=20, expect={"outcome": "violation", "oracle": "event budget"})
    (row,) = sweep(scenario, {}, events, jobs=1)
    assert row["violation"].startswith("event budget: ")
    assert row["events"]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"scenario": "figure-8"}, "must be a function that takes count"),
        ({"values": {"count": []}}, "values['count'] is []"),
        ({"values": {"count": "12"}}, "values['count'] is '12'"),
        ({"values": {"count": 3}}, "values['count'] is 3"),
        ({"values": [1]}, "values is [1]"),
        ({"values": {"seed": [1]}}, "the column 'seed'"),
        ({"values": {"count": [1, 0]}}, "count=0, scenario.ops"),
        ({"seeds": 0}, "seeds is 0"),
        ({"seeds": [-1]}, "-1"),
        ({"seeds": [1.5]}, "1.5"),
        ({"jobs": -1}, "jobs is -1"),
        ({"measure": None}, "measure is None"),
        ({"measure": lambda _: 5}, "measure returned 5"),
        ({"measure": lambda _: {"count": 5}}, "the column 'count'"),
    ],
)
def test_bad_arguments_are_refused(change, message):
    given = {"scenario": proposing, "values": {"count": [1]}, "measure": events, "jobs": 1}
    with pytest.raises(InvalidInput) as refused:
        sweep(**given | change)
    assert message in str(refused.value)


@pytest.mark.slow
def test_processes_give_the_same_rows_and_warnings_with_a_local_function():
    def measure(run):
        warnings.warn("a doubt", SimulationWarning, stacklevel=1)
        return events(run) | {"pid": os.getpid()}

    def swept(jobs):
        with pytest.warns(SimulationWarning) as warned:
            rows = sweep(proposing, {"count": [9, 1]}, measure, seeds=3, jobs=jobs)
        assert [str(each.message) for each in warned] == [
            "count=9, seed 0: a doubt",
            "count=1, seed 0: a doubt",
        ]
        return {row.pop("pid") for row in rows}, rows

    (here, rows), (others, same_rows) = swept(1), swept(2)
    assert same_rows == rows
    assert len(others - here) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("measure", "message"),
    [
        (lambda run: {"x": 1 / (run.case.seed - 2)}, "(?s)count=1, seed 2 raised.*ZeroDivisionError"),
        (lambda run: os._exit(3) if run.case.seed == 2 else {}, "count=1, seed 2 ended with exit code 3"),
    ],
    ids=["error", "exit"],
)
def test_error_in_another_process_names_its_run(measure, message):
    with pytest.raises(QuorkerError, match=message):
        sweep(proposing, {"count": [1]}, measure, seeds=4, jobs=2)


@pytest.mark.slow
def test_example_of_the_guide_runs_as_a_script(tmp_path):
    (block,) = blocks_of("simulate/measure.md", "Sweep settings and seeds")
    (script := tmp_path / "failover.py").write_text(f"{block.text}    print(len(rows))\n")
    assert subprocess.check_output([sys.executable, script], text=True) == "4\n"


ENDLESS = """
import os, time
from quorker_sim import sweep

def measure(run):
    os.write(1, b"%d\\n" % os.getpid())  # `print` can write twice, and so mix the lines of two processes.
    time.sleep(600 * (run.case.seed % 2))
    return {}

try:
    sweep("figure-8", {}, measure, seeds=4, jobs=2)
except KeyboardInterrupt as interrupt:
    print("finished:", *(row["seed"] for row in interrupt.rows), flush=True)
    input()
"""


@pytest.mark.slow
@pytest.mark.linux
def test_terminal_shows_progress_and_an_interrupt_ends_the_processes():
    ours, terminal = os.openpty()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": terminal}
    termios.tcsetwinsize(terminal, (24, 80))
    with subprocess.Popen([sys.executable, "-c", ENDLESS], text=True, **pipes) as script:
        try:
            processes = [psutil.Process(int(script.stdout.readline())) for _ in range(4)]
            wait_for(lambda: b"/4 " in os.read(ours, 1000))
            script.send_signal(signal.SIGINT)
            assert script.stdout.readline() == "finished: 0 2\n"  # Seed 2 has overtaken seed 1.
            assert not any(map(is_running, processes))
        finally:
            script.kill()
            os.close(ours)
            os.close(terminal)
