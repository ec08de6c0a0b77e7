"""Simulated members stop, lose connections and promote learners as real ones do."""

from dataclasses import replace

import pytest

from quorker_core.member.member import Member
from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.operations import MemberOp, OpKind
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import at_level
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.world.units import MS, SECOND

CASE = Case(
    JobsOnCore(raft=RaftKnobs(election_ms=180, heartbeat_ms=30), jobs=JobsKnobs(colocated=3)),
    seed=1,
    chaos_ns=800 * MS,
    calm_ns=30 * SECOND,
)


def suffered(*plan: Fault, case: Case = CASE) -> JobsCluster:
    """Return a cluster at the end of its faults."""
    case = replace(case, plan=plan)
    check_case(case, "case")
    cluster = JobsCluster(case, Trace())
    cluster.suffer()
    return cluster


def test_stopped_member_leaves_no_session_behind() -> None:
    """After a crash the session has to expire instead."""
    names: dict[FaultKind, set[str]] = {}
    for kind in (FaultKind.STOP, FaultKind.CRASH):
        leader = leader_of(suffered(Fault(600 * MS, kind, SECOND, node=3)).nodes)
        assert leader is not None
        names[kind] = {session.name for session in leader.replica.store.sessions.values()}
    assert names == {FaultKind.STOP: {"c1", "c2"}, FaultKind.CRASH: {"c1", "c2", "c3"}}


def test_leader_transfers_its_leadership_before_a_graceful_stop() -> None:
    cluster = suffered(Fault(600 * MS, FaultKind.STOP, 50 * MS, Target.LEADER))
    assert cluster.world.sometimes["leader handed over before it stopped"] == 1
    assert len(cluster.world.oracles.leaders) == 2


@pytest.mark.slow
def test_leader_promotes_a_new_learner_to_a_voter() -> None:
    case = CASE.with_subject(replace(CASE.subject, spares=1, ops=(MemberOp(500 * MS, OpKind.ADD_MEMBER, 4),)))
    leader = leader_of(suffered(case=case).nodes)
    assert leader is not None
    assert leader.replica.raft.conf_state.voters == (1, 2, 3, 4)
    assert run_case(case).violation is None


@pytest.mark.parametrize("kind", [FaultKind.ISOLATE, FaultKind.CONNECTION_RESET, FaultKind.CRASH])
def test_member_is_told_only_once_that_a_connection_has_ended(
    monkeypatch: pytest.MonkeyPatch, kind: FaultKind
) -> None:
    """The number of waiting messages does not matter. This is about level 3, because simulated
    members that can raise their level also poll their connections, which reports an end again."""
    lost: list[tuple[NodeId, NodeId]] = []

    def note(member: Member[object], peer: NodeId, tell=Member.peer_unreachable) -> None:
        lost.append((member.replica.node_id, peer))
        tell(member, peer)

    monkeypatch.setattr(Member, "peer_unreachable", note)
    suffered(Fault(600 * MS, kind, 100 * MS, node=3), case=at_level(CASE, 3))
    assert lost
    assert all(3 in pair for pair in lost)
    assert len(lost) == len(set(lost))
