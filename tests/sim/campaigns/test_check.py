"""The campaigns `check` and `check-determinism`: their output and exit codes."""

import json

import pytest

from quorker_core.errors import EXIT_OK, EXIT_USAGE
from quorker_sim.campaigns.__main__ import main


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ("--voters 2 --crashes 0", 0, "states are safe"),
        ("--voters 1 -o json", 0, '"is_complete": true'),
        ("--max-states 10", 1, "Gave up after 10 safe states"),
        ("--mutant commit-quorum-too-small", 1, "unsafe state: the committed entry"),
        ("--elections 0", 2, "--elections is 0: give a number from 1 to 7"),
    ],
)
def test_sim_check_prints_its_outcome_and_sets_the_exit_code(capsys, options, code, text):
    assert main(["check", *options.split()]) == code
    assert text in "".join(capsys.readouterr())


def test_determinism_is_checked_for_the_given_profile(monkeypatch: pytest.MonkeyPatch) -> None:
    checked = []
    monkeypatch.setattr("quorker_sim.runner.determinism.everywhere", list)
    monkeypatch.setattr("quorker_sim.runner.determinism.check", lambda cases, _: checked.extend(cases) or [])
    assert main(["check-determinism", "--profile", "churn", "--seeds", "2"]) == EXIT_OK
    assert checked == ["seed 0 of churn", "seed 1 of churn"]


@pytest.mark.slow
def test_determinism_check_exits_with_0_if_the_runs_are_equal(capsys) -> None:
    assert main(["check-determinism", "--seed", "3", "-o", "json"]) == EXIT_OK
    found = json.loads(capsys.readouterr().out)
    assert found["differences"] == []
    assert found["cases"] == 1
    assert len(found["places"]) >= 3


def test_zero_seeds_are_refused(capsys) -> None:
    assert main(["check-determinism", "--seeds", "0"]) == EXIT_USAGE
    assert "give at least 1" in capsys.readouterr().err
