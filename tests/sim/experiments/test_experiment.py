"""Inspecting a run: instants are exact, and violations come with their replay command."""

import json
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

import quorker_sim
from quorker_core.errors import InvalidInput
from quorker_core.jobs.store import JobStore
from quorker_core.raft.state import RaftState
from quorker_sim import run
from quorker_sim.cases.case import Case, with_reference
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnStack, SimulationOnCore
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.experiments.views import DOWN
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome
from quorker_sim.scenario_files.replay_tokens import case_of
from quorker_sim.scenario_files.scenario import Scenario, load
from quorker_sim.stories.events import EventKind
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.profiles import LONG_JOBS, expand
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

CASE = Case(
    BareRaft(ops=tuple(ProposeOp(at * MS, 0) for at in range(150, 600, 10))),
    seed=5,
    chaos_ns=600 * MS,
    plan=(Fault(300 * MS, FaultKind.CRASH, 200 * MS, Target.LEADER),),
)


def test_shipped_scenario_runs_by_its_name() -> None:
    r = run("partition-leader.toml", seed=2).check()
    assert r.case.seed == 2
    assert r.sometimes["fault isolate"] == 1
    assert repr(r) == "<Run of partition-leader, seed 2: as expected>"


@pytest.mark.parametrize("seed", ["a", "3", 1.5, True, -1, 1 << 63])
def test_invalid_seed_is_refused(seed: Any) -> None:
    with pytest.raises(InvalidInput, match=rf"^seed {seed!r}: must be a whole number from 0 to \d+$"):
        run(CASE, seed=seed)


def test_object_with_an_index_method_is_accepted_as_a_seed() -> None:
    class Number:
        def __index__(self) -> int:
            return 7

    assert run(CASE, seed=cast("int", Number())).report.digest == run(CASE, seed=7).report.digest


def test_run_accepts_a_path_a_scenario_a_case_or_a_scenario_name(tmp_path: Path) -> None:
    scenario = load("partition-leader")
    path = tmp_path / "mine.toml"
    path.write_text('name = "mine"\nchaos = "200ms"\n')
    assert run(path).scenario.name == "mine"
    assert (
        run(scenario).report.digest
        == run(scenario.case).report.digest
        == run("partition-leader").report.digest
    )


def test_run_can_be_inspected_for_the_state_of_its_members_at_any_time() -> None:
    r = run(CASE)
    before, during, after = r.at("299ms"), r.at("300ms"), r.at("590ms")
    leader = before.leader
    assert leader is not None
    assert leader.role == "leader"
    assert leader.term >= 1
    assert leader.commit_index <= leader.last_index
    assert [row.index for row in leader.log] == list(range(leader.log[0].index, leader.last_index + 1))
    assert during.node(leader.id).role == DOWN
    assert during.node(leader.id).term == leader.term  # the term comes from the member's disk
    assert after.leader is not None
    assert after.leader.term > leader.term
    assert after.commit_index > before.commit_index
    assert (before.at_ns, before.is_over) == (299 * MS, False)


def test_inspecting_the_same_instant_twice_shows_the_same_state() -> None:
    r = run(CASE)
    first, second = r.at("450ms"), r.at(450 * MS)
    assert first.table() == second.table()
    assert [node.log for node in first.nodes] == [node.log for node in second.nodes]
    assert [node.store for node in first.nodes] == [node.store for node in second.nodes]


def test_inspected_leader_matches_the_recorded_election_events() -> None:
    """Each instant matches the story of the whole run."""
    r = run(CASE)
    elected = [
        event for event in r.events if event.kind is EventKind.ROLE and event.details["role"] == "leader"
    ]
    assert len(elected) >= 2
    for event in elected:
        leader = r.at(event.at_ns).leader
        assert leader is not None
        assert (f"n{leader.id}", leader.term) == (event.lane, event.details["term"])


def test_inspecting_a_time_after_the_end_shows_the_final_state() -> None:
    r = run(CASE)
    end = r.at("1h")
    assert end.is_over
    assert end.at_ns == r.report.true_ns
    assert end.ended_by is None
    assert sorted(node.role for node in end.nodes) == ["follower", "follower", "leader"]
    assert {(node.last_index, node.applied_index) for node in end.nodes} == {
        (end.commit_index, end.commit_index)
    }
    assert end.node(2).log[-1].index == end.commit_index


def test_violation_found_on_the_disks_ends_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    def scan(_: Cluster) -> None:
        raise Violation("durability", "a disk lost something")

    monkeypatch.setattr(Cluster, "scan", scan)
    end = run(CASE).at("1h")
    assert isinstance(end.ended_by, Violation)
    assert end.leader is not None


def test_inspection_helpers_return_fault_counts_and_log_entries() -> None:
    r = run(CASE)
    assert r.noted("fault", "no such thing") == {"fault crash": 1}
    leader = r.at("290ms").leader
    assert leader is not None
    uncommitted = leader.uncommitted
    assert uncommitted, "an entry is under way"
    assert (uncommitted[0].index, uncommitted[-1]) == (leader.commit_index + 1, leader.log[-1])
    first = leader.log[0].index
    assert leader.entries(first, first + 1) == leader.log[:2]


def test_store_can_be_inspected() -> None:
    r = run(expand(3, LONG_JOBS))
    node = r.at("1s").leader or r.at("1s").node(1)
    assert isinstance(node.store, JobStore)
    assert node.store.applied_index == node.applied_index


def test_violation_is_raised_with_its_replay_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(RaftState, "hold", RaftState.send)
    r = run(CASE)
    for _ in range(2):
        with pytest.raises(Violation, match=r"durable before sent") as raised:
            r.check()
        assert len(raised.value.__notes__) == 1
    found = re.fullmatch(r"quorker sim replay '(rs1:.+)'", r.replay)
    assert r.violation
    assert r.violation.__notes__ == [f"\n{r.tell()}\n\nReplay it: {r.replay}"]
    assert found
    assert case_of(found[1])[0] == r.case
    end = r.at("10s")
    assert end.is_over
    assert isinstance(end.ended_by, Violation)
    assert "breaks D1: " in repr(r)
    expected = Scenario("s", CASE, expect=Expect(ExpectedOutcome.VIOLATION, "durable before sent"))
    run(expected).check()


def test_check_keeps_the_notes_and_the_traceback_of_a_users_violation() -> None:
    def users_oracle() -> None:
        raise Violation("mine", "an order is lost")

    with pytest.raises(Violation) as first:
        users_oracle()
    first.value.add_note("order 7")
    r = run(CASE)
    r.report = replace(
        r.report,
        case=with_reference(turned_into(CASE, SimulationOnCore), "shop:simulation"),
        violation=first.value,
    )
    with pytest.raises(Violation) as raised:
        r.check()
    assert raised.value.__notes__ == ["order 7", f"repeat it: {r.replay}"]
    assert raised.traceback[-1].name == "users_oracle"


def test_check_names_a_file_only_if_it_replays_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RaftState, "hold", RaftState.send)
    r = run("partition-leader", seed=2)
    with pytest.raises(Violation, match=r"(?s)\nD1 is broken: .*sim replay partition-leader --seed 2$"):
        r.check()
    with pytest.raises(Violation, match="rs1:"):
        run(replace(r.scenario, case=CASE)).check()
    untold = run("partition-leader", seed=2)
    monkeypatch.undo()
    assert r.tell().endswith("<- breaks D1")
    with pytest.warns(UserWarning, match="this shows another run"):
        assert untold.tell().endswith("it ended differently when it was repeated.")


def test_check_raises_if_an_expected_violation_does_not_happen() -> None:
    scenario = Scenario("s", replace(CASE, plan=()), expect=Expect(ExpectedOutcome.VIOLATION, "liveness"))
    with pytest.raises(
        AssertionError, match=r"s, seed 5, breaks nothing, but a violation was expected .oracle: liveness"
    ):
        run(scenario).check()


def test_event_and_state_tables_are_rows_that_can_be_written_as_json() -> None:
    r = run(CASE)
    rows = r.table("crash", EventKind.START)
    assert {row["kind"] for row in rows} == {"crash", "start"}
    assert rows[0]["at_ms"] == rows[0]["at_ns"] / 1e6
    assert len(r.table()) == len(r.events)
    assert json.dumps(rows)
    assert json.dumps(r.at("400ms").table())


@pytest.mark.parametrize("instant", ["soon", "5", "-1s"])
def test_inspecting_a_run_at_an_invalid_time_is_refused(instant: str) -> None:
    with pytest.raises(InvalidInput, match=r"is not a duration|is before the start"):
        run(CASE).at(instant)


def test_unknown_node_or_event_kind_is_refused() -> None:
    with pytest.raises(InvalidInput, match=r"node 9: this cluster has nodes 1 to 3"):
        run(CASE).at("100ms").node(9)
    with pytest.raises(ValueError, match=r"'nonsense' is not a valid EventKind"):
        run(CASE).table("nonsense")


def test_importing_quorker_sim_loads_its_submodules_only_on_first_use() -> None:
    script = (
        "import sys, quorker_sim; assert 'simpy' not in sys.modules; from quorker_sim import run, Run, Moment"
    )
    subprocess.run([sys.executable, "-c", script], check=True)
    with pytest.raises(AttributeError, match=r"has no attribute 'walk'"):
        getattr(quorker_sim, "walk")  # noqa: B009  # type checkers would refuse the attribute written directly


def test_inspected_state_of_a_run_on_the_stack_engine_agrees_with_its_events() -> None:
    crash = Fault(1_500 * MS, FaultKind.CRASH, 300 * MS, Target.LEADER)
    ops = (EnqueueOp(1_200 * MS, 2),)
    finished = run(
        Case(JobsOnStack(jobs=JobsKnobs(2), ops=ops), 1, chaos_ns=2_000 * MS, plan=(crash,))
    ).check()
    elected = next(row for row in finished.table("role") if row["details"]["role"] == "leader")
    assert finished.at(elected["at_ns"] - 1).leader is None
    assert f"n{finished.at(elected['at_ns']).leader.id}" == elected["lane"]

    before, after = finished.at("1499ms"), finished.at("1700ms")
    crashed = after.node(before.leader.id)
    assert (after.at_ns, after.is_over, crashed.role) == (1_700 * MS, False, DOWN)
    assert crashed.last_index >= before.commit_index == before.leader.commit_index > 1
    assert len(before.leader.store.jobs) == 1
    assert finished.at(0).commit_index == 1
    end = finished.at("1h")
    assert (end.is_over, end.at_ns) == (True, finished.report.true_ns)


@pytest.mark.parametrize("look", [lambda finished: finished.at("1ms"), lambda finished: finished.events])
def test_run_warns_if_it_is_inspected_without_its_planted_bug(look) -> None:
    with planted(MUTANTS["commit-quorum-too-small"]):
        finished = run(CASE)
    with pytest.warns(UserWarning, match="this shows another run"):
        look(finished)
