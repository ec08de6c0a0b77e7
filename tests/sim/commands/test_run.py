"""`quorker sim run`, `replay` and `ls`."""

import importlib.util
import itertools
import json
import re
from pathlib import Path

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.raft.state import RaftState
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.commands.program import GROUPS
from quorker_sim.scenario_files.replay_tokens import replay_line
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.world.violation import plain_name
from tests.support.failure_output import command_of_failure

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]
SMALL = 'chaos = "300ms"\n[[ops]]\nat = "150ms"\nkind = "propose"\nnode = 0\n'


@pytest.fixture
def small(tmp_path: Path) -> str:
    path = tmp_path / "small.toml"
    path.write_text(SMALL)
    return str(path)


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the core sends messages before its disk write is durable."""
    monkeypatch.setattr(RaftState, "hold", RaftState.send)


def test_run_and_replay_tell_the_story_of_figure_8(capsys: Capture) -> None:
    assert main(["sim", "run", "figure-8"]) == EXIT_OK
    told = capsys.readouterr().out
    assert main(["sim", "replay", "figure-8"]) == EXIT_OK
    bug = "commit-old-terms-by-counting"
    hint = f"With the bug {bug}, it breaks D1. To see that, add --mutant {bug}."
    assert told == f"{capsys.readouterr().out}1 of 1 seed ended as expected.\n{hint}\n"
    assert told.startswith("figure-8, seed 0\nFigure 8 of the Raft paper")
    logs = [re.split(r" {2,}", line.strip())[1:] for line in re.findall(r"^   member .*", told, re.MULTILINE)]
    a, b, c, d = zip(*logs, strict=True)
    assert a == ("1 2", "1 2", "1", "1", "1")
    assert b == ("1 2", "1 2", "1", "1", "1 3")
    assert c == ("1 2 4", "1 2 4", "1 2", "1", "1 3")
    assert set(d) == {"1 3 5"}
    assert "  A new leader has every committed entry.\n" in told
    assert not re.search("[0-9a-f]{32}", told)


def test_replay_of_a_failure_says_what_a_user_would_lose(capsys: Capture) -> None:
    assert main(["sim", "replay", "figure-8", "--mutant", "commit-old-terms-by-counting"]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert re.match(r"D1 is broken: member 1 .*entry 2", told)
    assert "in production, a write that was acknowledged" in told
    assert "guarantee held" not in told


def test_scenario_runs_over_its_seeds(capsys: Capture) -> None:
    assert main(["sim", "run", "partition-leader", "--counts"]) == EXIT_OK
    told = capsys.readouterr().out
    assert told.startswith("partition-leader\nThe leader is cut off ")
    assert len(re.findall(r"^ +\d  as expected +\d+ +\d+  [\d.]+s  [0-9a-f]{32}$", told, re.MULTILINE)) == 8
    assert re.search(r"^fault isolate +in 8 of 8 runs$", told, re.MULTILINE)


def test_scenario_runs_with_a_planted_bug(capsys: Capture) -> None:
    assert main(["sim", "run", "stale-reads", "--mutant", "read-without-a-round"]) == EXIT_OK
    told = capsys.readouterr().out
    assert "The mutant: A leader answers without asking " in told
    assert main(command_of_failure(told, "C4 is broken")) == EXIT_REFUSED
    blind = ["sim", "run", "partition-leader", "--seed", "0", "--mutant", "learners-may-lead"]
    assert main(blind) == EXIT_REFUSED
    missed = "overlooked: learners-may-lead was not found (its oracles: leader is a voter, election safety;"
    assert missed in capsys.readouterr().out
    command = ["sim", "run", "stale-reads", "--seed", "0", "--mutant", "read-without-a-round", "-o", "json"]
    assert main(command) == EXIT_OK
    assert json.loads(capsys.readouterr().out)["runs"][0]["oracle"] == "linearizable read"


BUG = "acknowledge-before-fsync"
WITH_BUG = f"--seed 3 --mutant {BUG}"
DOCUMENTS = {
    "run": f"run {{small}} --mutant {BUG}",
    "replay": f"replay {WITH_BUG} --trace",
    "explain": f"explain {WITH_BUG}",
    "html": f"html {WITH_BUG} --to {{to}}",
    "shrink": f"shrink {WITH_BUG} --runs 5 --to {{to}}",
    "fuzz": "fuzz --seeds 2 --jobs 1",
    "verify": "verify D1 --time 1s --jobs 1",
    "mutants": f"mutants --only {BUG} --replay 3",
    "ls": "ls",
    "keys": "keys",
}
"""A command of each verb. `replay-recording` is tried in another file."""
VERBS = {verb for verbs in GROUPS.values() for verb in verbs} - {"test"}


def test_json_output_tests_cover_every_sim_subcommand() -> None:
    assert {*DOCUMENTS, "replay-recording"} == VERBS


@pytest.mark.parametrize("verb", DOCUMENTS)
def test_subcommands_print_one_json_document_per_line(
    verb: str, small: str, tmp_path: Path, capsys: Capture
) -> None:
    command = DOCUMENTS[verb].format(small=small, to=tmp_path / "out")
    assert main(["sim", *command.split(), "-o", "jsonl"]) in (EXIT_OK, EXIT_REFUSED)
    lines = capsys.readouterr().out.splitlines()
    assert [type(json.loads(line)) for line in lines] == [dict] * (2 if verb == "run" else 1)


def test_unknown_bug_is_refused(capsys: Capture) -> None:
    assert main(["sim", "run", "stale-reads", "--mutant", "moth"]) == EXIT_USAGE
    assert "--mutant: there is no mutant 'moth'" in capsys.readouterr().err


def test_violation_prints_the_command_that_repeats_it(capsys, small, monkeypatch):
    monkeypatch.setattr(RaftState, "commit_to", None)
    assert main(["sim", "run", small, "--seed", "4"]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert main(command_of_failure(told, "An internal check failed before any guarantee did")) == EXIT_REFUSED
    assert capsys.readouterr().out.startswith(told.partition("Found in")[0])


def test_missing_violation_is_reported(capsys: Capture, small: str) -> None:
    Path(small).write_text(SMALL + '[expect]\noutcome = "violation"\noracle = "one vote"\n')
    assert main(["sim", "run", small]) == EXIT_REFUSED
    assert "lacks the expected violation (oracle: one vote).\nReplay it: " in capsys.readouterr().out


def test_expected_violation_is_exit_code_0(capsys: Capture, small: str, hasty: None) -> None:
    del hasty
    path = Path(small)
    path.write_text(SMALL + '[expect]\noutcome = "violation"\noracle = "durable before sent"\n')
    assert main(["sim", "run", small]) == EXIT_OK
    assert "as expected" in capsys.readouterr().out


def test_scenario_fails_if_a_situation_that_it_requires_never_occurs(capsys: Capture, small: str) -> None:
    Path(small).write_text('sometimes = ["fault crash"]\n' + SMALL)
    assert main(["sim", "run", small]) == EXIT_REFUSED
    assert "sometimes: no run reaches 'fault crash'\n" in capsys.readouterr().out
    assert main(["sim", "run", small, "--seed", "1"]) == EXIT_OK  # one seed need not reach everything


def test_runs_are_printed_as_json(capsys: Capture, small: str) -> None:
    assert main(["sim", "run", small, "-o", "json"]) == EXIT_OK
    document = json.loads(capsys.readouterr().out)
    assert document["scenario"] == "small"
    (row,) = document["runs"]
    assert (row["seed"], row["wrong"], row["replay"]) == (0, "", "")
    assert row["committed"] >= 2
    assert main(["sim", "replay", "--seed", "3", "--trace", "-o", "json"]) == EXIT_OK
    told = capsys.readouterr()
    assert json.loads(told.out)["seed"] == 3
    assert told.err.count("\n") > 20, "the story goes where it is in no program's way"


def test_violation_is_printed_as_json(capsys: Capture, small: str, hasty: None) -> None:
    del hasty
    assert main(["sim", "run", small, "-o", "json"]) == EXIT_REFUSED
    (row,) = json.loads(capsys.readouterr().out)["runs"]
    assert row["oracle"] == "durable before sent"
    assert row["replay"].startswith("quorker sim replay 'rs1:")


def test_trace_prints_every_event(capsys: Capture) -> None:
    assert main(["sim", "replay", "--seed", "1", "--profile", "short", "--trace"]) == EXIT_OK
    told = capsys.readouterr().out
    assert "becomes leader in term" in told
    assert "all faults end" in told


def test_exception_in_the_core_is_shown_with_its_traceback(
    capsys: Capture, small: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def burst(*_: object) -> None:
        raise AssertionError("burst")

    monkeypatch.setattr(RaftState, "commit_to", burst)
    assert main(["sim", "run", small]) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert re.match("An internal check failed .*AssertionError: burst", told)
    assert told.count('  File "') == 3
    assert "Traceback" in told


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("run nowhere", "nowhere: no such file, and no shipped scenario"),
        ("replay", "give a replay token (rs1:...), a scenario, or --seed"),
        ("replay hello", "hello: no such file, and no shipped scenario"),
        ("replay --seed 3 --profile huge", "--profile 'huge' does not exist. Known: "),
        ("replay --seed three", "Invalid value for --seed: unable to convert"),
        ("replay --seed -3", "--seed -3: must be a whole number from 0 to "),
        ("explain --seed -3", "--seed -3: must be a whole number from 0 to "),
        ("explain partition-leader --seed -3", "--seed -3: must be a whole number from 0 to "),
        ("run partition-leader --seed -3", "--seed -3: must be a whole number from 0 to "),
        ("mutants --only stale-votes-count --replay -3", "--replay -3: must be a whole number from 0 to "),
        ("mutants --only moth", "--only: there is no mutant 'moth'; `quorker sim ls --all` lists them"),
        ("dance", 'Unknown command "dance"'),
    ],
)
def test_usage_errors_are_one_line_and_exit_code_2(capsys: Capture, line: str, complaint: str) -> None:
    assert main(["sim", *line.split()]) == EXIT_USAGE
    told = capsys.readouterr()
    assert told.out == ""
    assert told.err.startswith("quorker: ")
    assert complaint in told.err
    assert told.err.count("\n") == 1


def test_replay_takes_a_scenario_file(capsys: Capture, tmp_path: Path) -> None:
    file = tmp_path / "mine.toml"
    file.write_text('chaos = "200ms"\n[[ops]]\nat = "150ms"\nkind = "propose"\nnode = 0\n')
    assert main(["sim", "run", str(file), "--seed", "4", "-o", "json"]) == EXIT_OK
    (ran,) = json.loads(capsys.readouterr().out)["runs"]
    assert main(["sim", "replay", str(file), "--seed", "4", "-o", "json"]) == EXIT_OK
    assert json.loads(capsys.readouterr().out) == ran | {"course": ""}


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("replay TOKEN --seed 3", "--seed has no effect, because a replay token"),
        ("html TOKEN --profile long", "--profile has no effect, because a replay token"),
        ("replay partition-leader --profile long", "--profile has no effect, because a scenario"),
        ("replay stale-reads", "add --mutant read-without-a-round"),
        ("mutants --only stale-votes-count --replay 0 --shrink", "--shrink has no effect"),
        ("mutants --only stale-votes-count --replay 0 --fast", "--fast has no effect"),
    ],
)
def test_options_without_effect_cause_a_warning(
    capsys: Capture, line: str, warning: str, tmp_path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    token = replay_line(Case(BareRaft(), chaos_ns=1)).split("'")[1]
    assert main(["sim", *line.replace("TOKEN", token).split()]) != EXIT_USAGE
    assert warning in capsys.readouterr().err


def test_bugs_scenarios_and_oracles_are_listed(capsys: Capture) -> None:
    assert main(["sim", "ls", "--all"]) == EXIT_OK
    told = capsys.readouterr().out
    for word in ("partition-leader", "power-cut", "short, churn, long, jobs", "persist-issued", *ORACLES):
        assert plain_name(word) in told
    assert main(["sim", "ls", "-o", "json"]) == EXIT_OK
    document = json.loads(capsys.readouterr().out)
    assert document["oracles"] == ORACLES
    head, *rows = told.partition("\n\n")[0].splitlines()
    assert head.startswith("SCENARIO ")
    for row, (name, description) in zip(rows, document["scenarios"].items(), strict=True):
        listed, *_, sentence = re.split(r"  +", row)
        assert (listed, sentence) == (
            name,
            " ".join(description.split()).removesuffix(".").split(". ")[0] + ".",
        )
    assert re.search(r"^worker-frozen-past-its-lease +test case +\S+ +yes ", told, re.MULTILINE)
    assert re.search(r"^crash-at-every-step +real members have no crash points", told, re.MULTILINE)
    assert document["real_processes"]["partition-leader"] == {"runs": True, "obstacles": {}}
    assert [*document["real_processes"]["crash-at-every-step"]["obstacles"]] == ["the key traps"]
    assert document["mutants"] == {name: mutant.wrong for name, mutant in MUTANTS.items()}


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--counts"]], ids=["story", "counts"])
def test_long_replay_shows_its_progress_only_on_a_terminal(
    options: list[str], capsys: Capture, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "late.toml"
    file.write_text('cluster = {}\nops = [{ at = "60s", kind = "enqueue" }]')
    command = ["sim", "replay", str(file), *options]
    monkeypatch.setattr("tqdm.std.time", itertools.count(step=10).__next__)
    assert main(command) == EXIT_OK
    piped = capsys.readouterr()
    assert not piped.err
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert main(command) == EXIT_OK
    shown = capsys.readouterr()
    seconds = [*map(int, re.findall(r"seed 0: (\d+) s simulated; the plan ends at 60 s", shown.err))]
    assert seconds == sorted(seconds)
    assert seconds[0] < seconds[-1]
    assert shown.err.endswith(" \r")
    assert shown.out == piped.out
    monkeypatch.setattr("tqdm.std.time", lambda: 0)
    assert main(command) == EXIT_OK
    assert not capsys.readouterr().err


def test_error_for_an_unknown_bug_names_the_command_that_lists_all_bugs(capsys: Capture) -> None:
    assert main(["sim", "replay", "--seed", "3", "--mutant", "moth"]) == EXIT_USAGE
    found = re.search(r"there is no mutant 'moth'; `quorker (.+)` lists them$", capsys.readouterr().err)
    assert found
    assert main(found[1].split()) == EXIT_OK
    told = capsys.readouterr().out
    assert [name for name in MUTANTS if not re.search(rf"^{name} ", told, re.MULTILINE)] == []


def test_help_lists_every_subcommand(capsys: Capture) -> None:
    assert main(["sim", "--help"]) == EXIT_OK
    told = capsys.readouterr().out
    for verb in VERBS:
        assert f" {verb} " in told
    places = [
        told.index(each) for each in ("Test your own code", " test ", "Run scenarios", " fuzz ", " mutants ")
    ]
    assert places == sorted(places)


def test_run_plants_the_expected_bug_and_fails_if_no_seed_shows_it(capsys: Capture, small: str) -> None:
    def run_expecting(mutant: str, oracle: str, *options: str) -> tuple[str, str]:
        Path(small).write_text(f'expect = {{ mutant = "{mutant}", oracle = "{oracle}" }}\n{SMALL}')
        code = main(["sim", "run", small, "-o", "json", *options])
        told = json.loads(capsys.readouterr().out)
        assert code == (EXIT_REFUSED if told["overlooked"] else EXIT_OK)
        return told["overlooked"], "".join(told["missing"])

    assert run_expecting(BUG, "durable before sent") == ("", "")
    assert "failed: durable before sent" in run_expecting(BUG, "liveness")[0]
    assert run_expecting("learners-may-lead", "leader is a voter", "--seed", "0") == ("", "")
    overlooked, missing = run_expecting("learners-may-lead", "leader is a voter")
    assert overlooked.startswith("learners-may-lead was not found")
    assert missing.startswith(f"small no longer finds its bug: {overlooked}")


def test_run_fails_for_a_fault_without_effect(capsys: Capture, tmp_path: Path) -> None:
    (tmp_path / "s.toml").write_text("""plan = [
        { kind = "power-cut", at = "200ms", for = "300ms" }, { kind = "crash", at = "300ms", for = "9ms" },
    ]""")
    assert main(["sim", "run", str(tmp_path / "s.toml")]) == EXIT_REFUSED
    assert "not tested: these planned faults had no effect: crash;" in capsys.readouterr().out


def test_sim_without_its_extra_says_what_to_install(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    from cyclopts import App as Program

    from quorker.cli.program import exit_code_of
    from quorker_sim import commands as sim

    find = importlib.util.find_spec

    def find_all_but_simpy(name: str) -> object:
        return None if name == "simpy" else find(name)

    monkeypatch.setattr(importlib.util, "find_spec", find_all_but_simpy)
    program = Program(name="quorker", result_action="return_value")
    program.command(sim.load_program())
    code = exit_code_of(lambda: program(["sim", "run", "x", "--seed", "3"], exit_on_error=False))
    assert code == EXIT_USAGE
    assert capsys.readouterr().err == 'quorker: the simulator needs an extra: pip install "quorker[sim]"\n'


def test_scenario_that_expects_an_unknown_bug_is_refused(capsys: Capture, tmp_path: Path) -> None:
    (tmp_path / "one.toml").write_text("[expect]\noracle = 'liveness'\nmutant = 'moth'")
    assert main(["sim", "run", str(tmp_path / "one.toml")]) == EXIT_USAGE
    assert "expect.mutant: there is no mutant 'moth'" in capsys.readouterr().err
