"""Members of different versions in one cluster: upgrades, downgrades and the raise of the level."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Point, Trap
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.generators.faults import OF_FIRST_STARTS
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.levels import Levels
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.jobs_on_core.upgrades import wait_before_raise_ms
from quorker_sim.workloads.profiles import UPGRADES, expand
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

OLD, NEW = FIRST_LEVEL, NEWEST
CASE = Case(
    JobsOnCore(raft=RaftKnobs(election_ms=180, heartbeat_ms=30), jobs=JobsKnobs(colocated=3)),
    seed=1,
    chaos_ns=2 * SECOND,
    calm_ns=30 * SECOND,
)


def upgrade(*nodes: int, at_ms: int = 500) -> tuple[Fault, ...]:
    return tuple(
        Fault((at_ms + 100 * turn) * MS, FaultKind.UPGRADE, 0, node=node) for turn, node in enumerate(nodes)
    )


def downgrade(node: int, at_ms: int) -> Fault:
    return Fault(at_ms * MS, FaultKind.DOWNGRADE, 0, node=node, amount=1)


def suffered(*plan: Fault, supports: int = OLD, files: bool = False) -> JobsCluster:
    """Return the cluster at the end of its faults."""
    case = replace(
        CASE, subject=replace(CASE.subject, jobs=JobsKnobs(colocated=3, supports=supports)), plan=plan
    )
    case = replace(case, disk=replace(case.disk, files=files))
    check_case(case, "case")
    assert run_case(case).violation is None
    cluster = JobsCluster(case, Trace())
    cluster.suffer()
    return cluster


def levels(cluster: JobsCluster) -> set[int]:
    return {node.replica.store.level for node in cluster.nodes.values()}


@pytest.mark.slow
def test_level_rises_when_the_last_member_is_upgraded() -> None:
    assert levels(suffered(*upgrade(1, 2))) == {OLD}
    assert levels(suffered(*upgrade(1, 2, 3))) == {NEW}
    assert levels(suffered(supports=NEW)) == {NEW}


@pytest.mark.slow
@pytest.mark.parametrize("before", range(OLD + 1, NEW))
def test_cluster_at_a_later_format_level_can_be_rolled_back_and_upgraded(before: int) -> None:
    rolled_back = suffered(*upgrade(1, 2), downgrade(1, 900), supports=before)
    assert levels(rolled_back) == {before}
    assert "older version refused by its disk" not in rolled_back.world.sometimes
    assert levels(suffered(*upgrade(1, 2, 3), supports=before)) == {NEW}


@pytest.mark.slow
@pytest.mark.parametrize("files", [False, True])
def test_member_can_be_downgraded_only_before_the_level_is_raised(files: bool) -> None:
    refused = "older version refused by its disk"
    before = suffered(*upgrade(1, 2), downgrade(1, 900), files=files)
    assert refused not in before.world.sometimes
    after = suffered(downgrade(1, 1_500), supports=NEW, files=files)
    assert after.world.sometimes[refused] == 1
    assert levels(after) == {NEW}


@pytest.mark.slow
@pytest.mark.parametrize("voters", [1, 3])
@pytest.mark.parametrize("point", OF_FIRST_STARTS)
def test_new_cluster_does_not_wait_after_a_crash_during_its_first_start(point: Point, voters: int) -> None:
    jobs = JobsKnobs(colocated=voters, supports=NEW, serves_from=NEW - 1)
    new = replace(CASE, subject=replace(CASE.subject, voters=voters, jobs=jobs), chaos_ns=SECOND)
    assert wait_before_raise_ms(new) * MS > new.chaos_ns + new.calm_ns
    for nth in range(1, 5):
        assert run_case(replace(new, traps=(Trap(point, nth, 200 * MS),))).violation is None, nth


@pytest.mark.slow
@pytest.mark.parametrize("kind", [FaultKind.CRASH, FaultKind.DISK_LOW, FaultKind.FILE_FULL])
def test_old_log_is_raised_although_members_crash_or_have_full_disks_meanwhile(kind: FaultKind) -> None:
    """The member leads again soon after its upgrade, and the fault strikes at each step of that."""
    work = tuple(EnqueueOp(at_ms * MS, 1) for at_ms in range(100, 900, 50))
    for after_ms in range(2, 14):
        fault = Fault((500 + after_ms) * MS, kind, 100 * MS, node=1)
        jobs = JobsKnobs(clients=1, supports=OLD + after_ms % 5, serves_from=NEW)
        case = replace(
            CASE,
            subject=replace(CASE.subject, voters=1, jobs=jobs, ops=work),
            chaos_ns=SECOND,
            plan=(*upgrade(1), fault),
        )
        report = run_case(replace(case, disk=replace(case.disk, files=True, median_ns=2 * MS)))
        assert report.violation is None, after_ms
        assert "old log raised at once" in report.sometimes


FOUND = (
    2_000_234,  # a retry is planned while the leader's clock is ahead
    3_000_144,  # a member still stops as the faults end
    3_000_474,  # a restarted member repeats the grant of a lock
    3_000_653,  # a schedule is paused when the clock is back before its declaration
    3_001_733,  # a schedule was replaced before the raise, and the clock went back after it
    70_000_052,  # a removed member unseats each leader before it may raise the level
)


@pytest.mark.slow
def test_no_seed_with_upgrades_breaks_a_guarantee() -> None:
    for seed in (*range(4), *FOUND):
        assert run_case(expand(seed, UPGRADES)).violation is None, seed


# ---------------------------------------------------------------------- oracles


def test_oracle_rejects_raising_the_level_without_a_members_support() -> None:
    members = Levels()
    members.on_raise(NEW, (1, 2), {1: NEW, 2: NEW, 3: OLD})
    for connected in ({1: NEW}, {1: NEW, 2: OLD}):
        with pytest.raises(Violation, match="raised when all support it"):
            members.on_raise(NEW, (1, 2), connected)


@pytest.mark.slow
@pytest.mark.parametrize("nth", [1, 2, 3])
@pytest.mark.parametrize("files", [False, True])
def test_old_log_is_raised_although_a_member_crashes_while_it_writes_the_raise(nth: int, files: bool) -> None:
    work = tuple(EnqueueOp(at_ms * MS, 1) for at_ms in range(100, 1900, 100))
    case = replace(
        CASE,
        subject=replace(CASE.subject, jobs=JobsKnobs(colocated=3, supports=OLD, serves_from=NEW), ops=work),
        disk=replace(CASE.disk, files=files),
        plan=upgrade(1, 2, 3, at_ms=700),
        traps=(Trap(Point.RAISE_ISSUED, nth, 50 * MS),),
    )
    cluster = JobsCluster(case, Trace())
    armed = cluster.world.traps.armed[Point.RAISE_ISSUED]
    cluster.run()
    assert not armed


def test_search_aims_crashes_and_full_disks_at_the_raise() -> None:
    cases = [expand(seed, UPGRADES) for seed in range(200)]
    aimed = [case for case in cases if any(trap.point is Point.RAISE_ISSUED for trap in case.traps)]
    assert len(aimed) >= 20
    assert sum(any(fault.kind is FaultKind.FILE_FULL for fault in case.plan) for case in aimed) >= 5


def test_oracle_rejects_a_command_at_an_old_level() -> None:
    Levels().on_commands(1, 5, NEW, NEW)
    with pytest.raises(Violation, match="no command at an old level"):
        Levels().on_commands(1, 5, NEW - 1, NEW)


def test_oracle_rejects_sending_an_entry_of_a_newer_format_level_to_an_older_version() -> None:
    members = Levels()
    members.on_read(1, OLD, OLD, "an entry")
    members.on_read(1, NEW, OLD, "an entry")
    with pytest.raises(Violation, match="builds apply what they get"):
        members.on_read(1, OLD, NEW, "an entry")


@pytest.mark.parametrize("identity", ["", "fedcba9876543210"])
def test_members_with_another_identity_or_none_are_rejected(identity: str) -> None:
    members, first, second = Levels(), JobStore(level=NEW), JobStore(level=NEW)
    first.identity, second.identity = "0123456789abcdef", identity
    members.on_state(1, first)
    with pytest.raises(Violation, match="one identity"):
        members.on_state(2, second)


def test_members_at_different_levels_are_rejected() -> None:
    members, new, old = Levels(), JobStore(level=NEW), JobStore(level=OLD)
    new.identity = "0123456789abcdef"
    members.on_state(1, new)
    members.on_state(2, new)
    with pytest.raises(Violation, match="replicas are equal"):
        members.on_state(3, old)
