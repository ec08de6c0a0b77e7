"""`quorker sim fuzz`: output, files and exit codes."""

import errno
import json
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.raft.state import RaftState
from quorker_sim.cluster.cases.lease_situations import Stake
from quorker_sim.commands import fuzz
from quorker_sim.commands.fuzz import FuzzOptions
from quorker_sim.commands.progress import campaign_progress
from quorker_sim.verification.guarantees.seed_campaign import (
    Chunk,
    FuzzCampaign,
    FuzzPlan,
    Totals,
    chunks_of,
    run_chunk,
    save_state,
)
from quorker_sim.verification.guarantees.table import GUARANTEES
from tests.support.failure_output import command_of_failure

pytestmark = pytest.mark.slow

OF_PLAIN_CAMPAIGN = [
    name for name, each in GUARANTEES.items() if {*each.profiles} & {"short", "leases", "real"}
]
Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the core sends messages before its disk write is durable."""
    monkeypatch.setattr(RaftState, "hold", RaftState.send)


def test_fuzz_campaign_without_failures_prints_speed_and_coverage(capsys: Capture, elsewhere: Path) -> None:
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "5", "--start", "7"]) == EXIT_OK
    told = capsys.readouterr().out
    assert re.match(r"6 runs, \d+ events, \d+s simulated: [\d.]+ runs/s, [\d,]+ events/s per core\n", told)
    assert re.search(r"^duplicate of AppendEntries +in \d runs$", told, re.MULTILINE)
    assert re.findall(r"^guarantee (..) was exercised in \d runs: ", told, re.MULTILINE) == OF_PLAIN_CAMPAIGN
    assert "guarantee T2 was exercised in 1 runs" in told
    assert len(re.findall(r"^never came up: .*lending job", told, re.MULTILINE)) == 1
    assert list(elsewhere.iterdir()) == []


def test_failing_campaign_prints_one_command_that_replays_the_shrunk_failure(
    capsys: Capture, elsewhere: Path, hasty: None
) -> None:
    del hasty
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "50"]) == EXIT_REFUSED
    told = capsys.readouterr().out
    command = command_of_failure(told, "D1 is broken")
    assert command[-1].endswith("-shrunk.toml")
    for line in (command, *(["sim", "run", str(each)] for each in (elsewhere / "failures").iterdir())):
        assert main(line) == EXIT_REFUSED
        assert capsys.readouterr().out.startswith("D1 is broken: ")


def test_campaign_that_keeps_going_tells_only_its_first_failure(capsys: Capture, hasty: None) -> None:
    line = "sim fuzz --jobs 1 --profile short --seeds 5 --keep-going --shrink-time 0"
    assert main(line.split()) == EXIT_REFUSED
    told = capsys.readouterr().out
    assert told.count(" is broken: ") == 1
    (further,) = re.findall(r"quorker (sim replay --seed .*)  # breaks D1", told)
    assert main(further.split()) == EXIT_REFUSED


def test_campaign_without_a_profile_also_runs_the_stack_engine() -> None:
    chunks = [*chunks_of(FuzzOptions(seeds=100).plan(), ())]
    sizes = {"short": 50, "leases": 15, "real": 3}
    assert chunks == [Chunk(name, turn * size, size) for turn in (0, 1) for name, size in sizes.items()]
    assert [*chunks_of(FuzzOptions(seeds=3, profile="real").plan(), ())] == [Chunk("real", 0, 3)]


def test_campaign_continues_after_chunks_of_another_size() -> None:
    chunks = chunks_of(FuzzOptions(seeds=9, profile="real").plan(), [Chunk("real", 0, 5)])
    assert [*chunks] == [Chunk("real", 5, 1), Chunk("real", 6, 3)]


def test_campaign_prints_json(capsys: Capture, hasty: None) -> None:
    del hasty
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "5", "--keep-going", "-o", "json"]) == EXIT_REFUSED
    document = json.loads(capsys.readouterr().out)
    assert document["runs"] == 6
    assert document["profiles"] == ["short", "leases", "real"]
    assert {*document["at_stake"]} == {*GUARANTEES} > {*Stake.__members__}
    assert len(document["failures"]) > 1
    assert document["failures"][0]["replay"].startswith("quorker sim replay 'rs1:")


def test_missing_coverage_fails_the_campaign_only_with_the_require_coverage_option(capsys: Capture) -> None:
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "2"]) == EXIT_OK
    assert (
        "never came up: fsync failed: a disk fails an fsync, and the process ends\n"
        in capsys.readouterr().out
    )
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "2", "--require-coverage"]) == EXIT_REFUSED


def test_campaign_with_a_state_file_skips_the_seeds_that_already_ran(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = ["sim", "fuzz", "--jobs", "1", "--profile", "short", "--state", "night.json"]
    assert main([*line, "--seeds", "50"]) == EXIT_OK
    assert capsys.readouterr().out.startswith("50 runs, ")
    chunks: list[Chunk] = []

    def run_and_count(chunk: Chunk, **options: Any) -> Totals:
        chunks.append(chunk)
        return run_chunk(chunk, **options)

    monkeypatch.setattr("quorker_sim.verification.guarantees.seed_campaign.run_chunk", run_and_count)
    assert main([*line, "--seeds", "60"]) == EXIT_OK
    assert capsys.readouterr().out.startswith("60 runs, ")
    assert chunks == [Chunk("short", 50, 10)]


def test_interrupted_campaign_prints_its_results(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(self: FuzzCampaign) -> None:
        self.totals.runs = 3
        raise KeyboardInterrupt

    monkeypatch.setattr(FuzzCampaign, "run", interrupted)
    assert main(["sim", "fuzz"]) == 130
    assert capsys.readouterr().out.startswith("3 runs, ")


def too_early(_: FuzzCampaign) -> None:
    pytest.fail("it runs")


@pytest.mark.parametrize("option", ["--failures", "--state"])
def test_unwritable_output_is_refused_before_the_first_run(
    capsys: Capture, elsewhere: Path, monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    monkeypatch.setattr(FuzzCampaign, "run", too_early)
    (elsewhere / "file").touch()
    assert main(["sim", "fuzz", option, "file/x"]) == EXIT_USAGE
    told = capsys.readouterr()
    assert told.out == ""
    assert re.fullmatch(rf"quorker: cannot write {option} file/x: .+: name another path\n", told.err)
    assert [each.name for each in elsewhere.iterdir()] == ["file"]


def test_failure_is_printed_when_the_disk_is_full(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch, hasty: None
) -> None:
    del hasty

    def save_nothing_new(path: Path, totals: Totals) -> None:
        if totals.runs:
            raise OSError(errno.ENOSPC, "No space left on device")
        save_state(path, totals)

    def write_nothing(*_: object) -> Path:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(fuzz, "save_state", save_nothing_new)
    monkeypatch.setattr(fuzz, "write_failure", write_nothing)
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "50", "--state", "night.json"]) == EXIT_REFUSED
    told = capsys.readouterr()
    assert told.out.startswith("D1 is broken: ")
    assert re.search(r"^Replay it: quorker sim replay 'rs1:.+'$", told.out, re.MULTILINE)
    assert "quorker: cannot write failures: No space left on device\n" in told.err
    assert "quorker: cannot write night.json: No space left on device\n" in told.err


def test_campaign_fails_when_its_state_file_cannot_be_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    def save_nothing_new(_: Path, totals: Totals) -> None:
        if totals.runs:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(fuzz, "save_state", save_nothing_new)
    assert main(["sim", "fuzz", "--jobs", "1", "--seeds", "2", "--state", "night.json"]) == EXIT_REFUSED


def test_time_too_short_for_a_run_is_refused(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_nothing(_: FuzzCampaign) -> None:
        pass

    monkeypatch.setattr(FuzzCampaign, "run", run_nothing)
    assert main(["sim", "fuzz", "--time", "1ms"]) == EXIT_USAGE
    told = capsys.readouterr()
    assert (told.out, told.err) == (
        "",
        "quorker: --time was over after 0.001 s, before the first run: give more\n",
    )


@pytest.mark.parametrize(
    ("seeds", "code"), [("--seeds 3", EXIT_OK), ("--seeds 4", EXIT_USAGE), ("", EXIT_USAGE)]
)
def test_continued_campaign_passes_without_a_run_only_if_no_seed_is_left(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch, seeds: str, code: int
) -> None:
    def run_nothing(_: FuzzCampaign) -> None:
        pass

    save_state(Path("night.json"), Totals(runs=3, done=[Chunk("short", 0, 3)]))
    monkeypatch.setattr(FuzzCampaign, "run", run_nothing)
    assert main(f"sim fuzz --profile short --state night.json --time 1s {seeds}".split()) == code
    assert ("before the first run" in capsys.readouterr().err) == (code == EXIT_USAGE)


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("--profile short,huge", "--profile 'huge' does not exist. Known: short,churn,long,jobs"),
        ("--seeds 0", "--seeds is 0: give at least 1"),
        ("--start -3", "--start -3: must be a whole number from 0 to "),
        ("--time 0s", "--time is 0: nothing would run"),
        ("--jobs -1", "--jobs is -1: give 0 to 256"),
        ("--jobs 1000", "--jobs is 1000: give 0 to 256"),
        ("--time soon", "'soon' is not a duration: write 90, 90s, 250ms, 10m, 2h or 1d"),
    ],
)
def test_usage_errors_are_one_line(capsys: Capture, line: str, complaint: str) -> None:
    assert main(["sim", "fuzz", *line.split()]) == EXIT_USAGE
    told = capsys.readouterr()
    assert told.out == ""
    assert complaint in told.err
    assert told.err.count("\n") == 1


def progress(monkeypatch, capsys, times, *, is_terminal):
    """Return what a campaign of 100 runs prints, if it does 30 more runs by each of these times."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("tqdm.std.time", lambda: clock.now)
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    with campaign_progress(FuzzPlan(("short",), 100), 0) as show:
        for number, now in enumerate(times, 1):
            clock.now = now
            show(Totals(runs=30 * number))
    return capsys.readouterr().err


def test_progress_is_redrawn_on_a_terminal(monkeypatch, capsys):
    shown = progress(monkeypatch, capsys, [0.1, 3.0, 3.1], is_terminal=True)
    assert re.fullmatch(r"\r60 of 100 runs, 20.00 runs/s, 0 violations\r +\r", shown)


def test_progress_is_printed_every_ten_seconds_if_the_output_is_not_a_terminal(monkeypatch, capsys):
    shown = progress(monkeypatch, capsys, [15.0, 16.0, 30.0], is_terminal=False)
    assert shown == "30 of 100 runs, 2.00 runs/s, 0 violations\n90 of 100 runs, 3.00 runs/s, 0 violations\n"
