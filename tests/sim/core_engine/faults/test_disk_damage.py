"""Disks that lose synced data: members notice it, and runs stay clean."""

from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from itertools import product

import pytest

from quorker_core.disk import set_aside, storage_open
from quorker_core.disk.snapshot_files import SnapshotStore
from quorker_core.raft.messages import (
    ConfState,
    DataLoss,
    Entry,
    HardState,
    SnapshotMeta,
)
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.fault_rules import DAMAGE_OF_LOGS
from quorker_sim.cases.fault_table import UNNOTICED
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.operations import MemberOp, OpKind, ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.disks.record_files import RecordFiles, recover_hard_state
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import seed_line
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import always, around, instead
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.profiles import DAMAGE, DAMAGED_JOBS, SHORT, expand
from quorker_sim.world.units import MS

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


def test_faults_never_wipe_half_of_the_members_at_once() -> None:
    plan = tuple(
        Fault(at_ms * MS, FaultKind.WIPE, 5 * MS, Target.ANY, 1 + at_ms % 3) for at_ms in range(100, 110)
    )
    cluster = Cluster(Case(BareRaft(), 1, plan=plan, chaos_ns=115 * MS), Trace(None))
    cluster.run()
    assert 0 < cluster.world.sometimes["fault wipe"] < len(plan)
    assert cluster.world.sometimes["fault wipe"] == cluster.world.sometimes["damage wipe"]


def test_limit_on_wiped_disks_follows_the_number_of_voters_after_membership_changes() -> None:
    """One of four voters may lose its data. After two have left, none may."""
    wipe = Fault(300 * MS, FaultKind.WIPE, 5 * MS, Target.ANY, 2)
    gone = (MemberOp(100 * MS, OpKind.REMOVE, 3), MemberOp(160 * MS, OpKind.REMOVE, 4))
    case = Case(BareRaft(voters=4, spares=1), 1, plan=(wipe,))
    assert "fault wipe" in run_case(case).sometimes
    assert "fault wipe" not in run_case(case.with_subject(replace(case.subject, ops=gone))).sometimes


def test_roll_back_fault_after_the_chaos_phase_has_no_effect() -> None:
    fault = Fault(100 * MS, FaultKind.ROLL_BACK, 200 * MS, Target.ANY, 2)
    assert "fault roll-back" in run_case(Case(BareRaft(), 1, plan=(fault,))).sometimes
    assert "fault roll-back" not in run_case(Case(BareRaft(), 1, plan=(fault,), chaos_ns=250 * MS)).sometimes


# Detection


@pytest.mark.parametrize("count", [0, 1, 15, 16, 500])
def test_recovery_of_damaged_records_marks_the_entries_and_keeps_the_vote(count):
    durable = filled()
    durable.entries = [Entry(3, 2 + position) for position in range(count)]
    files, trust = RecordFiles(durable.recovered()), storage_open.Trust(others_help=True)
    assert recover_hard_state(files.intact, trust) == durable.hard_state
    for damaged in (files.with_damaged_log(), files.with_damaged_snapshot()):
        assert recover_hard_state(damaged, trust) == HardState(3, 2, 0, DataLoss.ENTRIES)


def struck(*kinds, files=False):
    plan = tuple(Fault((300 + at) * MS, kind, 20 * MS, node=2, amount=2) for at, kind in enumerate(kinds))
    return Case(BareRaft(), 1, plan=plan, chaos_ns=400 * MS, disk=DiskKnobs(files=files))


(TAKEN_FOR_TORN,) = MUTANTS["any-damage-passes-for-a-torn-tail"].changes
UNCHECKED_SNAPSHOT = instead(SnapshotStore, "damage", always(None))
UNMARKED_COPY = instead(set_aside, "mark_hard_state_uncertain", always(None))
UNMARKED_DIRECTORY = around(storage_open, "make_directory", lambda make, *given: make(*given[:3]))


@pytest.mark.parametrize(
    ("kind", "files", "bug"),
    [
        (FaultKind.LOSE_SUFFIX, False, TAKEN_FOR_TORN),
        (FaultKind.SPOIL_SNAPSHOT, False, UNCHECKED_SNAPSHOT),
        (FaultKind.ROLL_BACK, False, UNMARKED_COPY),
        (FaultKind.ROLL_BACK, True, UNMARKED_COPY),
        (FaultKind.WIPE, False, UNMARKED_DIRECTORY),
        (FaultKind.WIPE, True, UNMARKED_DIRECTORY),
    ],
)
def test_twins_find_a_recovery_that_overlooks_a_loss(kind, files, bug):
    case = struck(kind, files=files)
    assert run_case(case).violation is None
    with ExitStack() as undo:
        bug.apply(undo)
        assert run_case(case).violation.oracle == "the mark survives"


@pytest.mark.parametrize("kinds", list(product(DAMAGE_OF_LOGS, repeat=2)), ids=" ".join)
def test_member_rejoins_after_two_losses_and_gets_the_flag_only_for_a_replaced_disk(kinds):
    said = []
    report = run_case(struck(*kinds), said.append)
    assert report.violation is None
    assert "has its say again" in report.sometimes
    is_replaced = FaultKind.WIPE in kinds or FaultKind.ROLL_BACK in kinds
    assert any("with --rejoin" in line for line in said) == is_replaced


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
    ops = tuple(ProposeOp(at_ms * MS, 0) for at_ms in range(200, 800, 5))
    fault = Fault(400 * MS, FaultKind.ROLL_BACK, 200 * MS, Target.FOLLOWER, 2, UNNOTICED)
    case = Case(
        BareRaft(ops=ops, raft=RaftKnobs(election_ms=200, heartbeat_ms=10)),
        7,
        plan=(fault,),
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
