"""Campaigns: every seed runs once, in any number of processes and after interruptions."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_core.raft.state import RaftState
from quorker_jepsen_like.commands import COMMAND
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import judge, load
from quorker_sim.search.processes import Died
from quorker_sim.verification.guarantees import seed_campaign
from quorker_sim.verification.guarantees.seed_campaign import (
    Chunk,
    FailedSeed,
    FuzzCampaign,
    FuzzPlan,
    Totals,
    chunks_of,
    load_state,
    run_chunk,
    save_state,
    write_failure,
)
from quorker_sim.workloads.profiles import SHORT, expand


def untold(_: Totals, __: Totals) -> None:
    pass


def campaign(plan: FuzzPlan, totals: Totals | None = None) -> Totals:
    totals = Totals() if totals is None else totals
    FuzzCampaign(plan, totals, untold).run()
    return totals


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug: the core sends messages before its disk write is durable."""
    monkeypatch.setattr(RaftState, "hold", RaftState.send)


def seeds_of(chunks: list[Chunk]) -> list[tuple[str, int]]:
    return [
        (chunk.profile, seed) for chunk in chunks for seed in range(chunk.first, chunk.first + chunk.count)
    ]


def test_chunks_of_seeds_cover_every_seed_once_and_alternate_profiles() -> None:
    chunks = list(chunks_of(FuzzPlan(("short", "jobs"), 120, start=7), []))
    seeds = seeds_of(chunks)
    assert sorted(seeds) == sorted((name, seed) for name in ("short", "jobs") for seed in range(7, 127))
    assert [chunk.profile for chunk in chunks[:4]] == ["short", "jobs", "short", "jobs"]


def test_resumed_campaign_skips_finished_chunks_of_seeds() -> None:
    plan = FuzzPlan(("short",), 120)
    first, *rest = chunks_of(plan, [])
    assert list(chunks_of(plan, [first])) == rest


def test_resumed_campaign_runs_only_the_missing_seeds_of_a_chunk() -> None:
    done = [Chunk("short", 90, 30), Chunk("short", 0, 3), Chunk("short", 10, 2), Chunk("jobs", 0, 120)]
    left = list(chunks_of(FuzzPlan(("short",), 130), done))
    assert left == [
        Chunk("short", 3, 7), Chunk("short", 12, 38), Chunk("short", 50, 40), Chunk("short", 120, 10),
    ]  # fmt: skip


def test_campaign_resumed_with_more_seeds_repeats_none() -> None:
    done = list(chunks_of(FuzzPlan(("short",), 60), []))
    assert list(chunks_of(FuzzPlan(("short",), 120), done)) == [
        Chunk("short", 60, 40),
        Chunk("short", 100, 20),
    ]


def test_campaign_without_a_seed_limit_keeps_producing_chunks_of_seeds() -> None:
    chunks = chunks_of(FuzzPlan(("short",), None), [])
    assert [next(chunks).first for _ in range(3)] == [0, 50, 100]


@pytest.mark.slow
def test_campaign_without_failures_counts_its_runs() -> None:
    totals = campaign(FuzzPlan(("short", "long"), 3, start=40))
    assert totals.runs == 6
    assert totals.failures == []
    assert totals.events > 1_000
    assert totals.sometimes["older entry committed by a newer term"] > 0


@pytest.mark.slow
def test_two_processes_give_the_same_results_as_one() -> None:
    plan = FuzzPlan(("short",), 60, start=100)
    alone, together = campaign(plan), campaign(FuzzPlan(("short",), 60, start=100, jobs=2))
    assert (alone.runs, alone.events, alone.true_ns) == (together.runs, together.events, together.true_ns)
    assert alone.sometimes == together.sometimes


def test_campaign_stops_at_the_first_failure_by_default(hasty: None) -> None:
    del hasty
    short = campaign(FuzzPlan(("short",), 20))
    (failure,) = short.failures
    assert (failure.oracle, failure.raised) == ("durable before sent", "")
    assert short.runs == failure.seed + 1
    assert short.done == [Chunk("short", 0, short.runs)]  # the rest of that chunk is still to do
    full = campaign(FuzzPlan(("short",), 20, keep_going=True), short)
    assert len(full.failures) > 10
    assert full.failures[0] == failure
    assert full.runs == 20
    assert len({each.seed for each in full.failures}) == len(full.failures)


def test_exception_in_the_core_is_recorded_as_a_failure_with_its_traceback(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def burst(*_: object) -> None:
        raise AssertionError("burst")

    monkeypatch.setattr(RaftState, "commit_to", burst)
    (failure,) = run_chunk(Chunk("short", 0, 20)).failures
    assert failure.oracle == "exception"
    assert "AssertionError: burst" in failure.raised
    assert "Traceback" in failure.raised


def test_stopped_chunk_of_seeds_counts_only_its_finished_runs() -> None:
    asked: list[None] = []

    def after_three(_: int) -> bool:
        asked.append(None)
        return len(asked) > 3

    batch = run_chunk(Chunk("short", 0, 20), is_stopped=after_three)
    assert batch.runs == 3
    totals = Totals()
    totals.add(batch)
    assert totals.done == [Chunk("short", 0, 3)]


@pytest.mark.slow
def test_campaign_stops_at_its_time_limit() -> None:
    for jobs in (1, 2):
        totals = campaign(FuzzPlan(("short",), None, seconds=0.0, jobs=jobs))
        assert totals.runs == 0
    totals = campaign(FuzzPlan(("short",), None, seconds=0.5, jobs=2))
    assert totals.runs == sum(chunk.count for chunk in totals.done)


def test_saved_campaign_state_is_read_back(tmp_path: Path) -> None:
    path = tmp_path / "state.json"
    totals = campaign(FuzzPlan(("short",), 4))
    totals.failures.append(FailedSeed("short", 3, "liveness", "stuck"))
    save_state(path, totals)
    assert load_state(path) == totals
    assert load_state(tmp_path / "none.json") == Totals()
    assert [each.name for each in tmp_path.iterdir()] == ["state.json"]


def test_campaign_state_from_another_source_version_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "state.json"
    save_state(path, Totals())
    monkeypatch.setattr(
        "quorker_sim.verification.guarantees.seed_campaign.sources_hash", lambda: "000000000000"
    )
    with pytest.raises(InvalidInput, match=r"state.json: written by other sources"):
        load_state(path)


def test_campaign_state_depends_on_the_transport_the_app_and_their_libraries(monkeypatch) -> None:
    monkeypatch.setattr(seed_campaign, "packages_hash", set)
    assert seed_campaign.sources_hash.__wrapped__() > {"quorker_transport", "quorker", "trio", "simpy"}


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"version": 2}', '{"version": 1, "sources": "x"}'])
def test_invalid_campaign_state_file_is_refused(tmp_path: Path, text: str) -> None:
    path = tmp_path / "state.json"
    path.write_text(text)
    with pytest.raises(InvalidInput, match=r"state.json: not a campaign state"):
        load_state(path)


def test_failing_run_is_saved_as_a_scenario_that_reproduces_the_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(RaftState, "hold", RaftState.send)
        (failure,) = run_chunk(Chunk("short", 0, 20)).failures
        scenario = load(write_failure(tmp_path / "failures", failure))
        (case,) = scenario.cases()
        assert case == expand(failure.seed, SHORT)
        assert judge(scenario, run_case(case)).startswith("breaks durable before sent: ")
    assert judge(scenario, run_case(case)) == ""
    assert f"quorker sim replay --seed {failure.seed} --profile short" in scenario.description


def interrupts(monkeypatch: pytest.MonkeyPatch, seed: int, times: int = 1) -> list[int]:
    """Presses Ctrl-C this often while a seed runs. Returns the seeds that finished."""
    ended: list[int] = []

    def run(case: Case) -> RunReport:
        if case.seed == seed:
            for _ in range(times):
                signal.raise_signal(signal.SIGINT)
        report = run_case(case)
        ended.append(case.seed)
        return report

    monkeypatch.setattr(seed_campaign, "run_case", run)
    return ended


@pytest.mark.slow
def test_interrupted_campaign_counts_its_finished_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    plan, totals = FuzzPlan(("short",), 10), Totals()
    with monkeypatch.context() as patch:
        ended = interrupts(patch, seed=3)
        with pytest.raises(KeyboardInterrupt):
            campaign(plan, totals)
    assert ended == [0, 1, 2, 3]
    assert (totals.runs, totals.done) == (4, [Chunk("short", 0, 4)])
    assert counted(campaign(plan, totals)) == counted(campaign(plan))


def test_second_ctrl_c_stops_a_campaign_without_waiting_for_the_current_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The current run may never end."""
    ended = interrupts(monkeypatch, seed=3, times=2)
    with pytest.raises(KeyboardInterrupt):
        campaign(FuzzPlan(("short",), 10))
    assert ended == [0, 1, 2]


def counted(totals: Totals) -> tuple[object, ...]:
    return totals.runs, totals.events, totals.true_ns, totals.sometimes


@pytest.mark.slow
def test_interruption_counts_the_runs_of_all_processes() -> None:
    plan, totals = FuzzPlan(("short",), 100, jobs=2), Totals()

    def chunks():
        yield from (Chunk("short", 0, 90), Chunk("short", 90, 5))
        signal.raise_signal(signal.SIGINT)  # One process has asked for more, and the other still runs.
        yield Chunk("short", 95, 5)

    with pytest.raises(KeyboardInterrupt):
        FuzzCampaign(plan, totals, untold, chunks()).run()
    assert [each.first for each in totals.done] == [0, 90]
    assert counted(campaign(plan, totals)) == counted(campaign(plan))


@pytest.mark.slow
@pytest.mark.skipif(os.name == "nt", reason="a console of Windows has no such signal")
def test_interrupted_campaign_continues_later(tmp_path: Path) -> None:
    """Ctrl-C reaches the whole process group, as from a terminal."""
    state = tmp_path / "state.json"
    line = ["sim", "fuzz", "--time", "5m", "--jobs", "2", "--state", str(state), "-o", "json"]
    process = subprocess.Popen(
        [*COMMAND, *line],
        cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
    )  # fmt: skip
    try:
        while not (state.exists() and load_state(state).runs):
            assert process.poll() is None
            time.sleep(0.05)
        os.killpg(process.pid, signal.SIGINT)
        out, err = process.communicate(timeout=300)
    finally:
        process.kill()
    assert process.returncode == 130, err
    assert json.loads(out)["runs"] == load_state(state).runs > 0
    assert "Traceback" not in err


@pytest.mark.slow
def test_interruption_waits_until_results_are_counted() -> None:
    """Otherwise the totals and the saved state would differ."""
    told: list[int] = []

    def interrupted(totals: Totals, _: Totals) -> None:
        os.kill(os.getpid(), signal.SIGINT)
        told.append(totals.runs)

    with pytest.raises(KeyboardInterrupt):
        FuzzCampaign(FuzzPlan(("short",), 100), Totals(), interrupted).run()
    assert told == [50]


@pytest.mark.parametrize(("exit_code", "kept"), [(-9, 0), (1, 1)])
def test_continued_campaign_repeats_only_a_seed_that_was_killed_from_outside(tmp_path, exit_code, kept):
    work = seed_campaign._SharedWork(plan := FuzzPlan(("short",), 5), lambda: False)
    totals = work.totals_of_dead(work.task(0, Chunk("short", 0, 5)), Died(exit_code))
    save_state(tmp_path / "state", totals)
    saved = load_state(tmp_path / "state")
    assert (len(totals.failures), len(saved.failures), saved.runs) == (1, kept, kept)
    assert [*chunks_of(plan, saved.done)] == [Chunk("short", kept, 5 - kept)]
