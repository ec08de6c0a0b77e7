"""`quorker sim explain` and `quorker sim html`."""

import json
import re
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.raft.state import RaftState
from quorker_sim.scenario_files.replay_tokens import token_of
from quorker_sim.workloads.profiles import expand

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the core sends messages before its disk write is durable."""
    monkeypatch.setattr(RaftState, "hold", RaftState.send)


def test_explain_prints_the_same_for_a_seed_and_for_its_replay_token(capsys: Capture, hasty: None) -> None:
    del hasty
    assert main(["sim", "explain", "--seed", "3"]) == EXIT_REFUSED
    by_seed = capsys.readouterr().out
    assert by_seed.startswith("D1 is broken: n3 asks n1 for a vote")
    assert re.search(r"^51 of the 51 events that led to it|^\d+ of the \d+ events", by_seed, re.MULTILINE)
    assert main(["sim", "explain", token_of(expand(3))]) == EXIT_REFUSED
    assert capsys.readouterr().out == by_seed


def test_explanation_and_diagram_are_printed_as_json(capsys: Capture, tmp_path: Path, hasty: None) -> None:
    del hasty
    file = tmp_path / "run.html"
    assert main(["sim", "explain", "--seed", "3", "-o", "json"]) == EXIT_REFUSED
    explained = json.loads(capsys.readouterr().out)
    assert main(["sim", "html", "--seed", "3", "--to", str(file), "-o", "json"]) == EXIT_REFUSED
    drawn = json.loads(capsys.readouterr().out)
    rule, _, detail = explained["wrong"].partition(": ")
    assert rule == "durable before sent"
    assert explained["lines"][0] == f"D1 is broken: {detail}."
    assert drawn == {"file": str(file), "wrong": explained["wrong"], "events": explained["events"]}


def test_explain_accepts_the_number_of_any_event(capsys: Capture) -> None:
    assert main(["sim", "explain", "partition-leader", "--event", "40", "--limit", "5"]) == EXIT_OK
    told = capsys.readouterr().out
    assert len(re.findall(r"^#\d+ ", told, re.MULTILINE)) == 5
    assert re.search(r"^#40 ", told, re.MULTILINE)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--seed", "3"], "this run broke no guarantee: give the number of an event"),
        (["--seed", "3", "--event", "1000000"], r"there is no event 1000000: this run has events 1 to \d+"),
        (["--seed", "3", "--profile", "tiny"], "--profile 'tiny' does not exist. Known: short"),
        ([], "give a replay token"),
        (["rs1:damaged"], "this replay token is damaged"),
    ],
)
def test_explain_refuses_arguments_that_name_no_valid_run_or_event(
    capsys: Capture, arguments: list[str], why: str
) -> None:
    assert main(["sim", "explain", *arguments]) == EXIT_USAGE
    assert re.search(why, capsys.readouterr().err)


def test_html_command_writes_a_page_for_a_passing_run(capsys: Capture, tmp_path: Path) -> None:
    file = tmp_path / "jobs.html"
    assert main(["sim", "html", "--seed", "3", "--profile", "jobs", "--to", str(file)]) == EXIT_OK
    assert re.fullmatch(rf"{re.escape(str(file))}: \d+ events\n", capsys.readouterr().out)
    page = file.read_text()
    assert "<h1>seed 3 of jobs</h1>" in page
    assert "keeps every guarantee" in page


def test_html_command_writes_a_page_for_a_failing_run_and_exits_with_1(
    capsys: Capture, tmp_path: Path, hasty: None
) -> None:
    del hasty
    file = tmp_path / "broken.html"
    assert main(["sim", "html", token_of(expand(3)), "--to", str(file)]) == EXIT_REFUSED
    assert "; breaks D1: " in capsys.readouterr().out
    assert "quorker sim replay" in file.read_text()


def test_unwritable_page_is_refused(capsys: Capture, tmp_path: Path) -> None:
    file = tmp_path / "no such folder" / "run.html"
    assert main(["sim", "html", "--seed", "3", "--to", str(file)]) == EXIT_USAGE
    assert "run.html: No such file or directory: choose another with --to" in capsys.readouterr().err
