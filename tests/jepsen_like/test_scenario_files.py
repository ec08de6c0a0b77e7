"""One scenario file runs in the simulator and on real processes, or the refusal helps."""

import ast
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from html import unescape
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorker.cli import main
from quorker.demo.ledger import DemoLedger, Execution
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_jepsen_like.chaos import run as chaos_run
from quorker_jepsen_like.real import run as real_run
from quorker_jepsen_like.real.pace import LEASE_SECONDS, pace_of
from quorker_jepsen_like.real.workers import job_holder
from quorker_sim import run
from quorker_sim.cluster.files.real_processes import NEEDS_CLUSTER, NOT_BUILT, left_out, obstacles
from quorker_sim.scenario_files.scenario import find, load, parse
from tests.support.manual import DOCS
from tests.support.taught_scenarios import taught_scenarios

TAUGHT = taught_scenarios()
PAGE = (DOCS / "simulate/scenarios.md").read_text()
EXAMPLE = PAGE.split("```toml\n")[1].split("```")[0]
ISOLATED = """
chaos = "600ms"
jobs = { clients = 2, colocated = 0, reliable = true }
plan = [{ at = "300ms", kind = "isolate", target = "leader", for = "200ms" }]
ops = [{ at = "250ms", kind = "enqueue", node = 1, every = "20ms", times = 10 }]
"""
LOSSY = 'name = "lossy"\nchaos = "1ms"\nnetwork = { loss = 0.01 }'


@pytest.mark.parametrize(("file", "taught"), TAUGHT, ids=[file for file, _ in TAUGHT])
def test_taught_scenario_is_accepted_or_refused_for_something_that_it_has(file, taught):
    assert not isinstance(taught, ast.AST), f"{file}: cannot compute {ast.unparse(taught)}; use plain values"
    is_name = isinstance(taught, str) and "=" not in taught
    scenario, text = (load(taught), find(taught).read_text()) if is_name else (parse(taught), str(taught))
    found = obstacles(scenario)
    assert NOT_BUILT not in found.values(), found
    named = [re.split(r"[ .]", part)[-1] for part in (*found, *left_out(scenario))]
    assert {*named} <= {*re.findall(r"[\w-]+", text)}


def test_scenarios_are_found_as_toml_blocks_names_texts_and_tables():
    kinds = {(Path(file).suffix, type(taught)) for file, taught in TAUGHT}
    assert {(".md", str), (".ipynb", str), (".ipynb", dict)} <= kinds
    assert {EXAMPLE, "frozen-worker"} <= {each for _, each in TAUGHT if isinstance(each, str)}


@pytest.mark.parametrize("path", ["mine.toml", "my files/it's $mine.toml", "./-mine.toml"])
def test_command_that_the_refusal_prints_works(path, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(LOSSY)
    assert real_run.main([path]) == EXIT_USAGE
    refusal, _, command = capsys.readouterr().err.partition("Run it in the simulator: quorker ")
    assert "the key network.loss" in refusal
    assert main(shlex.split(command)) == EXIT_OK
    assert capsys.readouterr().out.startswith("lossy, seed 0")


@pytest.mark.parametrize("real", ["true", "false"])
def test_file_with_timing_is_refused_with_the_remedy_and_runs_in_the_simulator(real, tmp_path, capsys):
    (file := tmp_path / "mine.toml").write_text(f'timing = "fast"\nreal = {real}\nchaos = "1ms"\njobs = {{}}')
    assert real_run.main([str(file)]) == EXIT_USAGE
    refusal, _, command = capsys.readouterr().err.partition("Run it in the simulator: quorker ")
    assert "the key timing (write a file with [cluster] instead" in refusal
    assert main(shlex.split(command)) == EXIT_OK


def test_clients_with_processes_of_their_own_need_a_file_with_cluster():
    ops = [
        {"kind": "increment", "node": 2, "at": "0s", "counter": "visits"},
        {"kind": "fetch", "node": 2, "at": "0s", "wait_for": "9s", "work": "11s", "renew": False},
        {"kind": "lock", "node": 1, "at": "1s", "wait_for": "30s"},
        {"kind": "read-local", "node": 1, "at": "1s", "counter": "visits"},
    ]
    plan = [{"kind": "client-isolate", "target": "holder", "at": "1s", "for": "1s"}]
    jobs = {"clients": 2, "colocated": 1, "reliable": True}
    scenario = parse({"real": True, "chaos": "11s", "jobs": jobs, "ops": ops, "plan": plan})
    assert {*obstacles(scenario).values()} == {NEEDS_CLUSTER}


def test_refusal_of_a_shipped_scenario_offers_its_name(capsys):
    assert real_run.main(["figure-8"]) == EXIT_USAGE
    assert capsys.readouterr().err.endswith(": quorker sim run figure-8\n")


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({}, []),
        ({"real": True, "jobs": {"ttl": "7s"}}, ["jobs.ttl", "real"]),
        (
            {"calm": "50s", "jobs": {"stuck": "1s", "reliable": True}},
            ["calm", "jobs.stuck"],
        ),
        ({"ops": [{"kind": "read-linear", "node": 1, "at": "9s", "amount": 7}]}, ["ops.read-linear.draw"]),
    ],
)
def test_only_written_keys_are_named(keys, named):
    scenario = parse(
        {"jobs": {"reliable": True}, "plan": [{"kind": "crash", "at": "3s", "for": "1s"}], **keys}
    )
    assert (obstacles(scenario), left_out(scenario)) == ({}, named)


@pytest.mark.slow
def test_reliable_jobs_of_the_stack_engine_take_exactly_their_work(monkeypatch):
    worked = []
    monkeypatch.setattr(
        "quorker_sim.stack_engine.oracles.leases.Holder.work_seconds",
        lambda _, each: worked.append(each) or each,
    )
    jobs = {"clients": 1, "work": "30ms", "reliable": True}
    ops = [{"kind": "enqueue", "node": 1, "at": "1s", "every": "10ms", "times": 30, "jitter": True}]
    run({"real": True, "chaos": "3s", "jobs": jobs, "ops": ops}).check()
    assert worked == [0.03] * 30 + [0]  # The last job probes the recovery.


@pytest.mark.parametrize(("nodes", "amount"), [([1], 0), ([1], 1), ([1, 2], 1)])
def test_unnoticed_roll_backs_are_accepted_with_a_warning(nodes, amount):
    plan = [{"kind": "roll-back", "node": node, "at": "1s", "for": "1s", "amount": amount} for node in nodes]
    scenario = parse({"plan": plan})
    assert obstacles(scenario) == {}
    warnings = real_run._warnings(scenario, pace_of(scenario.case))
    assert sum("leave amount out" in each for each in warnings) == amount


def test_fault_as_long_as_a_simulated_lease_is_as_long_as_a_real_one():
    plan = [{"kind": "client-pause", "client": 2, "at": "1s", "for": "1s"}]
    assert (
        pace_of(parse({"jobs": {"ttl": "1s"}, "raft": {"election": "200ms"}, "plan": plan}).case).stretch
        == LEASE_SECONDS
    )


def test_holder_is_the_client_that_has_last_started_a_job_which_still_runs(tmp_path):
    def running(node, job, fence):
        return DemoLedger(str(tmp_path), node).execution(SimpleNamespace(id=job, fence=fence, attempt=1))

    assert job_holder(tmp_path) is None
    with running(1, "a", 5):
        with running(103, "b", 6):
            assert job_holder(tmp_path) == 3
        assert job_holder(tmp_path) == 1
        with running(102, "a", 7):
            assert job_holder(tmp_path) == 2
        assert job_holder(tmp_path) is None


def test_holder_of_a_fetch_comes_before_that_of_a_lock(tmp_path):
    fetch, lock = Execution("job", 1, 0, 2, 1, 0, ""), Execution("lock resource 0", 2, 0, 3, 1, 0, "")
    assert job_holder(tmp_path, [fetch, lock]) == 2
    assert job_holder(tmp_path, [fetch._replace(ended=2), lock]) == 3


def test_report_without_matplotlib_is_refused_before_the_run(tmp_path, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    assert real_run.main(["job-kills-its-worker", "--report", str(tmp_path / "runs")]) == EXIT_USAGE
    with pytest.raises(SystemExit):
        chaos_run.main(["--out", str(tmp_path / "runs")])
    printed = capsys.readouterr()
    assert (printed.out, printed.err.count("needs matplotlib: pip install matplotlib")) == ("", 2)


def test_report_that_cannot_be_written_is_refused_before_the_run(capsys):
    assert real_run.main(["job-kills-its-worker", "--report", __file__]) == EXIT_USAGE
    assert capsys.readouterr().err.startswith(f"cannot write reports to {__file__}: ")


@pytest.mark.slow
def test_run_that_raises_an_exception_keeps_a_report_with_its_name_as_text(tmp_path, monkeypatch):
    async def broken(*_):
        raise RuntimeError("<no leader>")

    monkeypatch.setattr(real_run, "run_real", broken)
    (file := tmp_path / "mine.toml").write_text('name = "../<b>"\ndescription = "<b>"\nchaos = "1ms"')
    assert real_run.main([str(file), "--report", str(tmp_path / "runs")]) == EXIT_REFUSED
    (report,) = tmp_path.glob("runs/b-*/report.html")
    assert "FAILED: the run did not finish" in (page := report.read_text())
    assert "&lt;no leader&gt;" in page
    assert "<b>" not in page


def report_of(scenario, capfd):
    """Run the manual's command on a scenario, check the links of its report, and return that."""
    Path("mine.toml").write_text(scenario)
    command = re.search(r"^quorker (sim run mine.toml --processes[^#\n]*)", PAGE, re.MULTILINE)
    assert main(command[1].split()) == EXIT_OK
    printed = capfd.readouterr().out
    assert "warning" not in printed
    report = Path(re.search(r"report: (.*)", printed)[1])
    page = unescape(report.read_text())
    assert "All guarantees hold" in page
    links = re.findall(r'(?:href|src)="([^"]*)"', page)
    assert {"history.jsonl", "n1.log", "simulated-timeline.html", "timeline.svg"} <= {*links}
    assert all(report.with_name(link).stat().st_size for link in links)
    return page


@pytest.mark.slow
def test_example_of_the_manual_runs_on_real_processes_with_a_report(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    page = report_of(EXAMPLE, capfd)
    assert "<td>Runs of each job, fetch and lock<td>2<td>2" in page
    assert 'src="leases.svg"' in page


@pytest.mark.slow
def test_file_without_cluster_runs_on_real_processes_with_a_report(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    page = report_of(ISOLATED, capfd)
    assert "<td>Faults that had an effect<td>1 of 1<td>1 of 1" in page


@pytest.mark.slow
@pytest.mark.trio
async def test_stopped_member_gets_sigterm_and_its_client_returns(tmp_path):
    plan = [{"kind": "stop", "at": "1ms", "for": "100ms"}]
    ops = [{"kind": "enqueue", "node": 1, "at": "400ms", "patience": "2s"}]
    table = {"voters": 1, "chaos": "500ms", "jobs": {"clients": 1}, "plan": plan, "ops": ops}
    found = await real_run.run_real(parse(table), 0, tmp_path)
    assert (found.verdict.broken, [call.outcome for call in found.calls]) == ([], ["ok"])
    assert (tmp_path / "n1.log").read_text().count("stops on SIGTERM") == 2  # also at the end


def test_planted_bug_is_refused_on_real_processes(capsys):
    assert main(["sim", "run", "partition-leader", "--processes", "--mutant", "any"]) == EXIT_USAGE
    assert "only the simulator has --mutant" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["real", "chaos", "rehearsal"])
def test_runner_names_its_missing_extra(runner):
    code = (
        "import runpy, sys; sys.modules['simpy'] = None; runpy.run_module(sys.argv[1], run_name='__main__')"
    )
    command = [sys.executable, "-c", code, f"quorker_jepsen_like.{runner}.run"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stderr == 'a run on real processes needs an extra: pip install "quorker[sim]"\n'


@pytest.mark.slow
@pytest.mark.parametrize(("send", "number"), [("kill", signal.SIGTERM), ("killpg", signal.SIGINT)])
def test_signal_to_the_command_ends_the_run_and_ctrl_c_keeps_its_report(tmp_path, send, number):
    (tmp_path / "mine.toml").write_text('voters = 1\nchaos = "30s"')
    command = [sys.executable, "-m", "quorker", "sim", "run", "mine.toml", "--processes", "--report", "runs"]
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores it.
    process = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, start_new_session=True)
    signal.signal(signal.SIGINT, before)
    with process:
        while process.poll() is None and not any(
            log.stat().st_size for log in tmp_path.glob("runs/*/n1.log")
        ):
            time.sleep(0.1)
        getattr(os, send)(process.pid, number)
        assert b"Traceback" not in process.communicate()[1]
    unfinished = [
        "the run did not finish" in page.read_text() for page in tmp_path.glob("runs/*/report.html")
    ]
    assert unfinished == ([True] if number == signal.SIGINT else [])
