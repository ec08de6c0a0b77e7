"""`quorker sim verify`: verdicts, files and exit codes. `make verify` runs all of it."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.raft.state import RaftState
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.commands.fuzz import _size_of
from quorker_sim.scenario_files.scenario import load
from quorker_sim.verification.guarantees.schedule import Schedule
from quorker_sim.verification.guarantees.seed_campaign import Chunk
from tests.support.failure_output import command_of_failure

pytestmark = pytest.mark.slow

BUG = "acknowledge-before-fsync"
POWER_CUT = Chunk("scenario rack-loses-power", 0, 2)


@pytest.fixture
def verify(tmp_path, monkeypatch, capsys):
    """Return a function that runs the command, with `chunks` instead of its schedule if given."""
    monkeypatch.chdir(tmp_path)

    def run(line, chunks=None, jobs=1):
        if chunks is not None:
            monkeypatch.setattr(Schedule, "chunks", lambda *_, **__: iter(chunks))
        code = main(["sim", "verify", "--jobs", str(jobs), *line.split()])
        printed = capsys.readouterr()
        return code, json.loads(printed.out) if "json" in line else printed.out + printed.err

    return run


def verdicts(document):
    return {row["name"]: row["verdict"] for row in document["guarantees"]}


@pytest.mark.parametrize("jobs", [1, 2])
def test_row_has_the_sentence_the_runs_and_the_verdict(verify, tmp_path, jobs):
    code, text = verify("D1 D7", [POWER_CUT], jobs)
    assert code == EXIT_OK
    assert re.search(r"(?m)^D1  An acknowledged write survives every crash\. +2 runs +held$", text)
    assert re.search(r"(?m)^D7 .* no runs +not tested$", text)
    assert "needs a checkout and PostgreSQL: make campaign RUN=outbox-sim" in text
    assert re.search(r"2 runs in .* from 1 of \d+ scenarios, 0 of", text)
    assert [*tmp_path.iterdir()] == []


def test_guarantee_that_was_never_at_stake_is_not_tested(verify):
    code, document = verify("D1 T3 -o json", [POWER_CUT])
    assert (code, verdicts(document)) == (EXIT_REFUSED, {"D1": "held", "T3": "not tested"})
    assert document["guarantees"][1]["command"] == "quorker sim verify T3"


def test_command_fails_at_once_if_it_can_test_nothing(verify):
    code, document = verify("S1 --time 1h -o json")
    assert (code, verdicts(document), document["runs"]) == (EXIT_REFUSED, {"S1": "not tested"}, 0)


def test_failure_is_shrunk_and_told_and_its_command_repeats_it(verify):
    code, text = verify(f"durability --mutant {BUG}")
    command = command_of_failure(text, "D1 is broken")
    assert main(command) == code == EXIT_REFUSED
    assert "Shrunk to 0 operations" in text
    assert command[2].endswith("-shrunk.toml")
    assert [load(path).expect.mutant for path in Path("failures").iterdir()] == [BUG, BUG]
    assert main(command[:3]) == EXIT_OK


def test_size_of_a_shrunk_case_counts_many_faults():
    plan = tuple(Fault(at, FaultKind.CRASH, 1, node=1) for at in range(4))
    assert _size_of(Case(BareRaft(), plan=plan)) == "4 faults and no operations"
    assert _size_of(Case(BareRaft(), plan=plan[:3])).count("crash of") == 3


def test_broken_guarantee_gets_a_row_although_it_was_not_asked_for(verify):
    code, document = verify(f"D3 --shrink-time 0 -o json --mutant {BUG}")
    assert (code, verdicts(document)["D1"]) == (EXIT_REFUSED, "broken")
    assert document["shrunk"]["file"].startswith("failures")


def test_nothing_has_held_after_a_failure_of_a_general_oracle(verify, monkeypatch):
    def chunks():
        yield POWER_CUT
        monkeypatch.setattr(RaftState, "hold", None)
        yield Chunk("case short", 0, 1)

    code, document = verify("D1 --shrink-time 0 -o json", chunks())
    assert (code, verdicts(document)) == (EXIT_REFUSED, {"D1": "undecided"})
    assert document["failures"][0]["oracle"] == "exception"
    _, text = verify("D1 --shrink-time 0", [Chunk("case short", 0, 1)])
    command_of_failure(text, "An internal check failed before any guarantee did")


WITH_BUG_IN_SEED_2 = """
import os, sys, time
from quorker.cli import main
from quorker_sim.verification.guarantees import schedule, seed_campaign
from quorker_sim.runner import any_case, watchdog

def report_of(run, usual=any_case.report_of):
    if run.case.seed == 2:
        print("reached the bug", flush=True)
        {}
    return usual(run)

any_case.report_of, watchdog.HANG_SECONDS = report_of, 1
schedule.Schedule.chunks = lambda *_, **__: iter([seed_campaign.Chunk("short", 0, 5)])
if __name__ == "__main__":
    sys.exit(main())
"""


def verify_with(bug, folder, jobs=1, program=("buggy.py",), typed=""):
    (folder / "buggy.py").write_text(WITH_BUG_IN_SEED_2.format(bug))
    command = [sys.executable, *program, *f"sim verify D1 --jobs {jobs}".split()]
    return subprocess.run(command, cwd=folder, input=typed, capture_output=True, text=True, check=False)


def test_one_job_keeps_the_patches_and_breakpoints_of_its_program(tmp_path):
    program = "-c", "exec(open('buggy.py').read())"  # A spawned process could not import it.
    ran = verify_with("breakpoint()", tmp_path, program=program, typed="p run.case.seed\nc\n")
    assert "(Pdb) 2\n" in ran.stdout
    assert "5 runs in" in ran.stdout


def test_run_that_crashes_in_c_prints_its_stack(tmp_path):
    ran = verify_with("os.kill(os.getpid(), 11)", tmp_path, jobs=2)
    assert re.search(r'buggy.py", line \d+ in report_of', ran.stderr)


def test_profiler_sees_the_runs_of_one_job(tmp_path):
    assert "(run_case)" in verify_with("pass", tmp_path, program=("-m", "cProfile", "buggy.py")).stdout


def test_run_that_makes_progress_may_outlast_every_limit(tmp_path):
    slow = "sys._getframe(1).f_locals['watchdog'].clock = time.time_ns\n"
    slow += "        while time.process_time() < 2: sum(range(10_000))"
    assert "5 runs in" in verify_with(slow, tmp_path).stdout


@pytest.mark.parametrize(
    ("bug", "jobs", "words"),
    [
        ("time.sleep(1000)", 1, "hangs in report_of"),
        ("time.sleep(1000)", 2, "hangs in report_of"),
        ("os._exit(0)", 2, "exit code 0"),
        ("os._exit(0)", 1, "exit code 0"),
        ("os.kill(os.getpid(), 9)", 1, "exit code -9"),
        ("sum(iter(int, 1))", 1, "hung in C code"),
        ("sum(iter(int, 1))", 2, "hung in C code"),
    ],
)
def test_run_that_hangs_or_dies_is_saved_and_never_repeated(tmp_path, bug, jobs, words):
    if sys.platform == "darwin" and jobs == 1 and "sleep" not in bug:
        pytest.skip("macOS runs a single job in the command's process")
    ran = verify_with(bug, tmp_path, jobs)
    assert (ran.returncode, ran.stdout.count("reached the bug")) == (EXIT_REFUSED, 1)
    assert re.search(f"(?s)internal check failed.*{words}.*seed 2 of profile short", ran.stdout), ran.stderr
    assert [load(path).case.seed for path in (tmp_path / "failures").iterdir()] == [2]


def test_ctrl_c_reports_the_runs_so_far(verify):
    def chunks():
        yield POWER_CUT
        raise KeyboardInterrupt

    code, document = verify("D1 -o json", chunks())
    assert (code, document["runs"], document["interrupted"]) == (EXIT_INTERRUPTED, 2, True)


@pytest.mark.parametrize(
    ("line", "named"),
    [("T9", "'T9'"), ("--time 0", "--time"), ("--first=-1", "--first"), ("--mutant none", "'none'")],
)
def test_bad_input_is_refused(verify, line, named):
    code, text = verify(line)
    assert code == EXIT_USAGE
    assert named in text
