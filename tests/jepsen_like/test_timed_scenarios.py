"""A scenario with `timing` means the same on real processes as in the simulator."""

import os
import re
import signal
import subprocess
import sys
import time

import pytest

from quorker.cli import main
from quorker.demo.ledger import Execution
from quorker_core.errors import EXIT_USAGE
from quorker_jepsen_like.real.opening import opening_of
from quorker_jepsen_like.real.pace import pace_of
from quorker_jepsen_like.real.run import cluster_for, run_real
from quorker_jepsen_like.real.workers import job_holder
from quorker_sim import run
from quorker_sim.cases.real_processes import NEEDS_TIMING, obstacles
from quorker_sim.cases.scenario import parse

JOBS = {"clients": 2, "colocated": 1, "reliable": True, "invisibility": "2s"}
OPS = [
    {"kind": "offer", "node": 1, "at": "0s"},
    {"kind": "increment", "node": 2, "at": "0s", "counter": "visits"},
    {"kind": "lock", "node": 2, "at": "0s", "hold": "11s"},
    {"kind": "fetch", "node": 2, "at": "0s", "wait_for": "9s", "work": "11s", "renew": False},
    {"kind": "fetch", "node": 1, "at": "3s", "wait_for": "30s"},
    {"kind": "lock", "node": 1, "at": "3s", "wait_for": "30s"},
    {"kind": "read-local", "node": 1, "at": "4s", "counter": "visits"},
    {"kind": "enqueue", "node": 2, "at": "5s"},
]


def scenario_with(kind, **keys):
    plan = [{"kind": kind, "target": "holder", "at": "2s", "for": "8s"}]
    return parse({"real": True, "voters": 1, "chaos": "11s", "jobs": JOBS, "ops": OPS, "plan": plan, **keys})


@pytest.mark.parametrize("real", [False, True])
def test_members_get_the_timeouts_of_the_file_and_nothing_is_scaled(real, tmp_path):
    jobs, raft = {"ttl": "7s", "slots": 3}, {"election": "1.5s"}
    case = parse({"timing": "default", "real": real, "chaos": "1m", "jobs": jobs, "raft": raft}).case
    assert (pace_of(case).stretch, pace_of(case, 30).stretch) == (1, 0.5)
    cluster = cluster_for(case, tmp_path)
    assert cluster.config == {"profile": "default", "lease": 7, "election_timeout": 1.5}
    assert "--workers 3" in " ".join(cluster.arguments(1))
    assert "--workers 0" in " ".join(cluster.arguments(2))


def test_scripts_need_timing_and_the_refusal_says_so():
    assert {*obstacles(scenario_with("client-isolate")).values()} == {NEEDS_TIMING}
    assert obstacles(scenario_with("client-isolate", timing="fast")) == {}


def test_holder_of_a_fetch_comes_before_that_of_a_lock(tmp_path):
    fetch, lock = Execution("job", 1, 0, 2, 1, 0, ""), Execution("lock resource 0", 2, 0, 3, 1, 0, "")
    assert job_holder(tmp_path, [fetch, lock]) == 2
    assert job_holder(tmp_path, [fetch._replace(ended=2), lock]) == 3


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize(
    ("kind", "order", "enqueue"),
    [
        ("client-pause", ["2 gets", "1 gets", "1 is done with", "2 gives up"], "skipped"),
        ("client-isolate", ["2 gets", "2 gives up", "1 gets", "1 is done with"], "unknown"),
        ("client-crash", ["2 gets", "1 gets", "1 is done with"], "skipped"),
    ],
)
async def test_fetch_and_lock_share_the_fate_of_their_process(kind, order, enqueue, tmp_path):
    found = await run_real(scenario_with(kind, timing="fast"), 0, tmp_path)
    assert (found.verdict.broken, found.struck, found.verdict.taken_over) == ([], {kind: 1}, 1)
    story = "\n".join(found.story)
    assert re.findall(r"Client (.*) lock resource 0", story) == order
    assert "accepts the `acknowledge` of client 1" in story
    assert ("refuses the `acknowledge` of client 2" in story) == (kind != "client-crash")
    assert "Client 1 reads 1 from the counter visits." in story
    assert [call.outcome for call in found.calls if call.kind == "enqueue"] == [enqueue]


@pytest.mark.slow
@pytest.mark.trio
async def test_stopped_member_gets_sigterm_and_its_client_returns(tmp_path):
    plan = [{"kind": "stop", "at": "1ms", "for": "3s"}]
    ops = [{"kind": kind, "node": 1, "at": "4s"} for kind in ("enqueue", "strange")]
    table = {"timing": "fast", "voters": 1, "chaos": "5s", "jobs": {"clients": 1}, "plan": plan, "ops": ops}
    found = await run_real(parse(table), 0, tmp_path)
    assert (found.verdict.broken, [call.outcome for call in found.calls]) == ([], ["ok"])
    assert found.verdict.malformed == 1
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
@pytest.mark.parametrize("seed", range(3))
def test_opening_has_the_leader_and_the_first_worker_of_the_simulated_run(seed):
    ops = [{"kind": "enqueue", "node": 1, "at": "2s"}]
    simulated = run(
        {"real": True, "timing": "fast", "chaos": "3s", "jobs": {"colocated": 0}, "ops": ops}, seed
    )
    opening, first = opening_of(simulated.case, seed), simulated.leaders()[0]
    assert (opening.leader, opening.at_ns / 1e6) == (first["member"], pytest.approx(first["at_ms"]))
    assert opening.workers[0] == simulated.leases()[0]["client"]


@pytest.mark.slow
@pytest.mark.parametrize(("send", "number"), [("kill", signal.SIGTERM), ("killpg", signal.SIGINT)])
def test_signal_to_the_command_ends_the_run_and_ctrl_c_keeps_its_report(tmp_path, send, number):
    (tmp_path / "mine.toml").write_text('timing = "default"\nvoters = 1\nchaos = "30s"')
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
