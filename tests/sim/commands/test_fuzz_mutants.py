"""`quorker sim mutants`: output and exit codes."""

import json

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]


def mutants(*arguments: str) -> int:
    return main(["sim", "mutants", *arguments])


def test_results_table_names_the_oracle_that_found_a_planted_bug(capsys: Capture) -> None:
    assert mutants("--only", "acknowledge-before-fsync", "--shrink") == EXIT_OK
    told = capsys.readouterr().out
    assert "durable before sent (short, 0)" in told
    assert told.splitlines()[-1].startswith("1 of 1 found, 1 of them within 1,000 ordinary runs")


def test_results_for_planted_bugs_are_printed_as_json(capsys: Capture) -> None:
    assert mutants("--only", "commit-quorum-too-small", "-o", "json") == EXIT_OK
    (row,) = json.loads(capsys.readouterr().out)
    assert (row["verdict"], row["found_by"]) == ("found", "commit on durable majority")


def test_results_for_planted_bugs_are_printed_as_json_lines(capsys: Capture) -> None:
    assert mutants("--only", "commit-quorum-too-small", "-o", "jsonl") == EXIT_OK
    (line,) = capsys.readouterr().out.splitlines()
    assert json.loads(line)["name"] == "commit-quorum-too-small"


def test_two_processes_find_the_planted_bugs_and_report_them_in_order(capsys: Capture) -> None:
    names = ("--only", "commit-quorum-too-small", "--only", "acknowledge-before-fsync")
    assert mutants(*names, "--jobs", "2", "-o", "json") == EXIT_OK
    rows = json.loads(capsys.readouterr().out)
    assert [(row["name"], row["verdict"]) for row in rows] == [(name, "found") for name in names[1::2]]


def test_planted_bug_that_is_not_found_gives_exit_code_1(capsys: Capture) -> None:
    late = "snapshots-cost-the-entries-behind-them"  # this bug takes about fifty runs to find
    assert mutants("--only", late, "--runs", "2") == EXIT_REFUSED
    assert capsys.readouterr().out.endswith(f"missed: {late}\n")


def test_replay_of_a_planted_bug_prints_every_event(capsys: Capture) -> None:
    assert mutants("--only", "commit-quorum-too-small", "--replay", "0") == EXIT_REFUSED
    told = capsys.readouterr().out
    assert "becomes leader in term" in told
    assert "This run breaks D1: " in told.splitlines()[-1]


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--only", "nonsense"], "no mutant 'nonsense'"),
        (["--replay", "1"], "name it with --only"),
        (["--jobs", "0"], "--jobs at least 1"),
    ],
)
def test_wrong_options_are_refused(arguments: list[str], told: str, capsys: Capture) -> None:
    assert mutants(*arguments) == EXIT_USAGE
    assert told in capsys.readouterr().err
