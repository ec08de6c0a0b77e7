"""`quorker sim shrink`: output, files and exit codes."""

import errno
import json
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.raft.state import RaftState
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.commands import replay
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.heading import ExpectedOutcome
from quorker_sim.scenario_files.scenario import load
from quorker_sim.workloads.profiles import expand

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the core sends messages before its disk write is durable."""
    monkeypatch.setattr(RaftState, "hold", RaftState.send)


def test_failing_seed_is_shrunk_to_a_small_scenario(capsys: Capture, tmp_path: Path, hasty: None) -> None:
    del hasty
    file = tmp_path / "small.toml"
    assert main(["sim", "shrink", "--seed", "3", "--to", str(file)]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert "members, 0 operations" in told
    assert "the file expects a violation" in told
    assert "\nD1 is broken: " in told
    assert "rs1:" not in told
    scenario = load(file)
    assert (scenario.expect.outcome, scenario.expect.oracle) == (
        ExpectedOutcome.VIOLATION,
        "durable before sent",
    )
    violation = run_case(scenario.case).violation
    assert violation is not None
    assert violation.oracle == "durable before sent"


def test_saved_failure_stays_a_regression_test(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    main(["sim", "fuzz", "--profile", "short", "--jobs", "1", "--failures", str(tmp_path), "-o", "json"])
    (file,) = map(str, tmp_path.iterdir())
    before = load(file)
    main(["sim", "shrink", file, "--to", file, "--runs", "5"])
    after = load(file)
    assert after.case != before.case
    assert (after.found.profile, after.case.events_max) == ("short", before.case.events_max)
    assert main(["sim", "run", file]) == EXIT_REFUSED
    monkeypatch.undo()
    assert main(["sim", "run", file]) == EXIT_OK


def test_shrunk_run_is_printed_as_json(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    del hasty
    monkeypatch.chdir(tmp_path)
    assert main(["sim", "shrink", "--seed", "3", "-o", "json"]) == EXIT_REFUSED
    found = json.loads(capsys.readouterr().out)
    assert load(found["file"]).expect.oracle == "durable before sent"
    assert (found["faults"], found["operations"], found["oracle"]) == (0, 0, "durable before sent")


def interrupted_after(runs: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise KeyboardInterrupt after this many runs."""
    cases: list[Case] = []

    def run(case: Case) -> RunReport:
        cases.append(case)
        if len(cases) >= runs:  # The command itself has made the first run.
            raise KeyboardInterrupt
        return run_case(case)

    monkeypatch.setattr("quorker_sim.runner.case_failure.run_case", run)


def test_interrupted_shrinking_writes_the_smallest_run(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    del hasty
    interrupted_after(10, monkeypatch)
    file = tmp_path / "small.toml"
    assert main(["sim", "shrink", "--seed", "3", "--to", str(file)]) == 130
    told = capsys.readouterr().out
    assert "\ninterrupted after 11 runs: " in told
    assert "rs1:" not in told
    assert f"written: {file} " in told
    case = load(file).case
    assert len(case.subject.ops) < len(expand(3).subject.ops)
    assert run_case(case).violation is not None


def test_interrupted_shrinking_is_printed_as_json(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    del hasty
    interrupted_after(1, monkeypatch)
    file = tmp_path / "small.toml"
    assert main(["sim", "shrink", "--seed", "3", "--to", str(file), "-o", "json"]) == 130
    found = json.loads(capsys.readouterr().out)
    assert found["interrupted"] is True
    assert load(file).case == expand(3)


@pytest.mark.parametrize("verb", ["shrink", "html"])
def test_unwritable_output_is_refused_before_the_first_run(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    def too_early(*_: object, **__: object) -> None:
        pytest.fail("it runs")

    monkeypatch.setattr(replay, "run_case", too_early)
    monkeypatch.setattr(replay, "story_of", too_early)
    assert main(["sim", verb, "--seed", "3", "--to", str(tmp_path / "none" / "x")]) == EXIT_USAGE
    assert "x: No such file or directory: choose another with --to" in capsys.readouterr().err


def test_replay_command_is_printed_even_if_the_disk_is_too_full_to_save_the_scenario(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    del hasty

    def write_nothing(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("quorker_sim.runner.case_failure.save", write_nothing)
    line = ["sim", "shrink", "--seed", "3", "--runs", "2", "--to", str(tmp_path / "x")]
    assert main(line) == EXIT_USAGE
    told = capsys.readouterr().out
    assert "quorker sim replay 'rs1:" in told
    assert "written: " not in told
    assert list(tmp_path.iterdir()) == []


def test_only_failing_runs_can_be_shrunk(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["sim", "shrink", "--seed", "3"]) == EXIT_USAGE
    assert list(tmp_path.iterdir()) == []
    assert "only a run that fails can be shrunk" in capsys.readouterr().err
