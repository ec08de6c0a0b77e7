"""A healthy cluster takes every step, and each broken promise about its leader is noticed."""

from dataclasses import replace

import pytest

from quorker_core.member.member import Member
from quorker_core.raft import core, election
from quorker_core.raft.state import RaftState
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, OnCore
from quorker_sim.cluster.cases.variants import obstacle, turned_into
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.mutant import always
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.world.units import MS, SECOND
from tests.support.changed_cases import changed

CASE = Case(BareRaft(steady=True), seed=1, chaos_ns=300 * MS)
JOBS_CASE = changed(
    turned_into(CASE, JobsOnCore), calm_ns=30 * SECOND, raft=RaftKnobs(election_ms=180, heartbeat_ms=30)
)
KEPT = "stable leader kept"


def oracle_of(report: RunReport) -> str:
    return report.violation.oracle if report.violation is not None else ""


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, 4, 5])
def test_healthy_cluster_passes_every_steady_state_check(voters: int) -> None:
    for seed in range(8):
        report = run_case(replace(CASE, subject=replace(CASE.subject, voters=voters), seed=seed))
        assert report.violation is None, seed
        seen = report.sometimes
        assert (seen[KEPT], seen["stalled leader handed over"]) == (1, 1)
        assert seen["leader succeeded in a steady cluster"] == 2


@pytest.mark.parametrize(
    "case",
    [
        CASE.with_subject(replace(CASE.subject, voters=2)),
        CASE.with_subject(replace(CASE.subject, spares=1)),
        CASE.with_subject(replace(CASE.subject, dead_in_calm=1)),
        CASE.with_subject(replace(CASE.subject, raft=replace(CASE.subject.raft, check_quorum=False))),
        CASE.with_subject(replace(CASE.subject, steady=False)),
    ],
)
def test_cases_that_cannot_keep_a_leader_skip_the_steady_state_checks(case: Case) -> None:
    report = run_case(case)
    assert report.violation is None
    assert KEPT not in report.sometimes


@pytest.mark.slow
def test_members_with_a_job_store_get_the_same_steady_state_checks() -> None:
    seen = run_case(replace(JOBS_CASE, seed=2)).sometimes
    for what in (KEPT, "stalled leader handed over", "full leader handed over", "stopped leader handed over"):
        assert seen[what] == 1


@pytest.mark.slow
def test_oracle_rejects_a_leader_with_a_full_disk_that_does_not_hand_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Member, "_offer_leadership", always(None))
    assert oracle_of(run_case(replace(JOBS_CASE, seed=2))) == "full leader hands over [D5]"


@pytest.mark.slow
def test_profiles_run_steady_state_checks_in_a_share_of_their_runs() -> None:
    for profile in PROFILES.values():
        cases = [expand(seed, profile) for seed in range(80)]
        if not isinstance(cases[0].subject, OnCore):
            continue
        steady = [case for case in cases if case.subject.steady]
        assert not any(obstacle(case) for case in steady)
        if not steady and not all(map(obstacle, cases)):
            assert any(expand(seed, profile).subject.steady for seed in range(80, 2_000)), profile.name


def test_case_with_unnoticed_disk_damage_skips_the_steady_state_checks() -> None:
    """The steady phase crashes a leader, so hidden damage to another disk takes the majority."""
    rot = Fault(100 * MS, FaultKind.FILE_MISDIRECTED, 0, node=2, amount=5)
    case = replace(CASE, plan=(rot,), disk=replace(CASE.disk, files=True))
    assert "damage" in obstacle(case)
    assert not expand(3_026_778).subject.steady


def test_steady_state_checks_make_the_run_longer() -> None:
    plain, steady = run_case(CASE.with_subject(replace(CASE.subject, steady=False))), run_case(CASE)
    assert plain.events < steady.events
    assert plain.true_ns < steady.true_ns


def test_oracle_rejects_a_single_follower_deposing_a_healthy_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "_has_live_leader", always(False))

    def hasty(raft: RaftState) -> None:
        election.campaign(raft, election.Campaign.ELECTION)

    monkeypatch.setattr(election, "start", hasty)
    assert "stable leader [A2]" in {oracle_of(run_case(replace(CASE, seed=seed))) for seed in range(6)}


def test_oracle_rejects_a_leader_with_a_stalled_disk_that_does_not_hand_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(core.Raft, "disk_latency", always(None))
    assert oracle_of(run_case(CASE)) == "stalled leader hands over [A1]"


@pytest.mark.slow
def test_leader_that_stops_without_a_successor_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Member, "hand_over", always(False))
    assert oracle_of(run_case(replace(JOBS_CASE, seed=2))) == "stopped leader hands over [A1]"


def test_oracle_rejects_a_leader_that_receives_no_messages_and_does_not_step_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(election, "_check_quorum", always(True))
    assert oracle_of(run_case(CASE)) == "succession [A1]"
