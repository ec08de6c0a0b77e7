"""`--mutant` plants a bug in a run, and the printed replay command repeats it."""

import re
import shlex
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]
BUG = "acknowledge-before-fsync"
WITH_BUG = ["--seed", "3", "--mutant", BUG]


def test_replay_with_a_planted_bug_breaks_a_guarantee(capsys: Capture) -> None:
    assert main(["sim", "replay", *WITH_BUG]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert told.startswith("D1 is broken: ")
    assert "rs1:" not in told
    assert main(["sim", "replay", "--seed", "3"]) == EXIT_OK


def test_run_with_a_planted_bug_is_explained_and_drawn(capsys: Capture, tmp_path: Path) -> None:
    assert main(["sim", "explain", *WITH_BUG]) == EXIT_REFUSED
    assert capsys.readouterr().out.startswith("D1 is broken: ")
    page = tmp_path / "run.html"
    assert main(["sim", "html", *WITH_BUG, "--to", str(page)]) == EXIT_REFUSED
    assert f"--mutant {BUG}" in page.read_text()


def test_run_with_a_planted_bug_is_shrunk_to_a_scenario(capsys: Capture, tmp_path: Path) -> None:
    file = tmp_path / "small.toml"
    assert main(["sim", "shrink", *WITH_BUG, "--runs", "30", "--to", str(file)]) == EXIT_REFUSED
    found = re.search(r"^written: .* \(quorker (sim run .*)\)$", capsys.readouterr().out, re.MULTILINE)
    assert found
    assert main(shlex.split(found[1])) == EXIT_OK
    assert main(["sim", "run", str(file)]) == EXIT_OK


@pytest.mark.parametrize("verb", ["replay", "explain", "html", "shrink"])
def test_unknown_bug_is_refused(capsys: Capture, verb: str) -> None:
    assert main(["sim", verb, "--seed", "3", "--mutant", "moth"]) == EXIT_USAGE
    assert "--mutant: there is no mutant 'moth'" in capsys.readouterr().err
