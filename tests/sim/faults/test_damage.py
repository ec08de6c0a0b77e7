"""Disks that lose synced data: members notice it, and runs stay clean."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from quorker_core.raft.messages import (
    ConfState,
    DataLoss,
    Entry,
    HardState,
    SnapshotMeta,
)
from quorker_sim.cases.case import Case, DiskKnobs, Fault, FaultKind, Op, OpKind, RaftKnobs, Target
from quorker_sim.cases.expansion import DAMAGE, DAMAGED_JOBS, SHORT, Profile, expand
from quorker_sim.cases.expansion_faults import DAMAGE_OF_LOGS
from quorker_sim.cases.fault_table import UNNOTICED
from quorker_sim.cases.replay import seed_line
from quorker_sim.disks.disk import DurableLog
from quorker_sim.runs.cluster import Cluster, run_case
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import MS

BASE = SnapshotMeta(1, 1, ConfState((1, 2, 3)))


# The model


def filled() -> DurableLog:
    durable = DurableLog(HardState(3, 2, 5), BASE, 0)
    durable.entries = [Entry(3, index) for index in range(2, 8)]
    return durable


def test_simulated_disk_remembers_which_lost_entries_it_once_held() -> None:
    durable = filled()
    durable.lose_from(5)
    assert (durable.last, durable.holds(5, 3), durable.held(5, 3), durable.held(5, 2)) == (
        4,
        False,
        True,
        False,
    )


def test_disk_can_be_rolled_back_to_an_earlier_image() -> None:
    durable = filled()
    image = durable.image()
    durable.entries += [Entry(4, 8)]
    durable.hard_state = HardState(4, 1, 8)
    durable.put_back(image)
    assert (durable.last, durable.hard_state) == (7, HardState(3, 2, 5))
    assert durable.held(8, 4)


def test_recorded_data_loss_never_becomes_less_severe() -> None:
    durable = filled()
    durable.forget(DataLoss.HARD_STATE)
    durable.forget(DataLoss.ENTRIES)
    assert durable.hard_state.forgotten is DataLoss.HARD_STATE


def test_faults_never_wipe_half_of_the_members_at_once() -> None:
    plan = tuple(
        Fault(at_ms * MS, FaultKind.WIPE, 5 * MS, Target.ANY, 1 + at_ms % 3) for at_ms in range(100, 110)
    )
    cluster = Cluster(Case(1, plan=plan, chaos_ns=115 * MS), Trace(None))
    cluster.run()
    assert 0 < cluster.world.sometimes["fault wipe"] < len(plan)
    assert cluster.world.sometimes["fault wipe"] == cluster.world.sometimes["damage wipe"]


def test_limit_on_wiped_disks_follows_the_number_of_voters_after_membership_changes() -> None:
    """One of four voters may lose its data. After two have left, none may."""
    wipe = Fault(300 * MS, FaultKind.WIPE, 5 * MS, Target.ANY, 2)
    gone = (Op(100 * MS, OpKind.REMOVE, 3), Op(160 * MS, OpKind.REMOVE, 4))
    case = Case(1, voters=4, spares=1, plan=(wipe,))
    assert "fault wipe" in run_case(case).sometimes
    assert "fault wipe" not in run_case(replace(case, ops=gone)).sometimes


def test_roll_back_fault_after_the_chaos_phase_has_no_effect() -> None:
    fault = Fault(100 * MS, FaultKind.ROLL_BACK, 200 * MS, Target.ANY, 2)
    assert "fault roll-back" in run_case(Case(1, plan=(fault,))).sometimes
    assert "fault roll-back" not in run_case(Case(1, plan=(fault,), chaos_ns=250 * MS)).sometimes


# Runs


@pytest.mark.slow
@pytest.mark.parametrize(("profile", "seeds"), [(DAMAGE, 120), (DAMAGED_JOBS, 8)], ids=["raft", "jobs"])
def test_disk_damage_breaks_no_guarantee(profile: Profile, seeds: int) -> None:
    seen: Counter[str] = Counter()
    for seed in range(seeds):
        report = run_case(expand(seed, profile))
        assert report.violation is None, seed_line(seed, profile.name)
        seen.update(report.sometimes.keys())
    assert {f"damage {kind}" for kind in DAMAGE_OF_LOGS} | {"has its say again", "disk went back"} <= set(
        seen
    )


@pytest.mark.parametrize("files", [False, True])
def test_leader_and_member_notice_that_the_members_disk_was_rolled_back(files: bool) -> None:
    """No operator reports the old disk, but the leader remembers more than it holds."""
    ops = tuple(Op(at_ms * MS, OpKind.PROPOSE, 0) for at_ms in range(200, 800, 5))
    fault = Fault(400 * MS, FaultKind.ROLL_BACK, 200 * MS, Target.FOLLOWER, 2, UNNOTICED)
    case = Case(
        7,
        plan=(fault,),
        ops=ops,
        raft=RaftKnobs(election_ms=200, heartbeat_ms=10),
        disk=DiskKnobs(files=files),
    )
    said: list[str] = []
    report = run_case(case, said.append)
    assert report.violation is None
    assert {"fault roll-back", "rejoins", "has its say again"} <= set(report.sometimes)
    named = [line for line in said if "went back from" in line]
    assert len(named) == 2, "its own words, and the leader's"


def test_profile_without_damage_draws_no_damage_faults() -> None:
    """Profiles without damage draw no damage faults."""
    kinds = {fault.kind for seed in range(50) for fault in expand(seed, SHORT).plan}
    assert not kinds & {*DAMAGE_OF_LOGS}
