"""Faults of clocks and processes: their effect, their end, and that seeds draw them."""

from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import RequestVote, VoteResponse
from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Point, Target, Trap
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.cluster.generators.faults import OF_CLIENTS, OF_HOSTS
from quorker_sim.runner.any_case import run_case
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.profiles import JOBS_CHURN, LONG_JOBS, SHORT, expand
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.units import MS

OF_WALL_CLOCKS = {kind for kind in FaultKind if rule_of(kind).of == "wall clocks"}


def struck(kind: FaultKind, amount: int) -> Cluster:
    """A fault strikes member 2 at 500 ms for 200 ms."""
    fault = Fault(500 * MS, kind, 200 * MS, Target.ANY, 2, amount)
    cluster = Cluster(Case(BareRaft(), seed=3, plan=(fault,)), Trace())
    for node in cluster.nodes.values():
        node.start()
    cluster.nemesis.start()
    return cluster


def wall_at(cluster: Cluster, at_ms: int) -> int:
    """Return how many ms the wall clock of member 2 is ahead of true time."""
    cluster.world.kernel.run(until=at_ms * MS)
    return cluster.nodes[2].clock.wall_ms(at_ms * MS) - EPOCH_MS - at_ms


def test_wall_clock_that_jumps_back_and_forth_ends_at_the_right_time() -> None:
    cluster = struck(FaultKind.WALL_STROBE, 5_000)
    seen = [wall_at(cluster, at_ms) for at_ms in range(490, 760)]
    assert set(seen) == {0, 5_000}
    assert sum(one != other for one, other in pairwise(seen)) >= 6
    assert seen[-10:] == [0] * 10


@pytest.mark.parametrize(
    ("kind", "amount", "during", "after"),
    [
        (FaultKind.WALL_STEP, -300, -300, -300),
        (FaultKind.WALL_SLEW, 100_000, 10, 20),
        (FaultKind.WALL_FREEZE, 0, -100, -200),
    ],
)
def test_clock_faults_make_a_wall_clock_jump_drift_or_stop(
    kind: FaultKind, amount: int, during: int, after: int
) -> None:
    cluster = struck(kind, amount)
    assert [wall_at(cluster, at_ms) for at_ms in (490, 600, 750, 800)] == [0, during, after, after]


def test_slow_node_handles_one_event_per_interval() -> None:
    cluster = struck(FaultKind.SLOW_NODE, 10_000)
    node, kernel = cluster.nodes[2], cluster.world.kernel
    kernel.run(until=505 * MS)
    handled: list[int] = []
    for number in range(4):
        node.inbox.append(partial(handled.append, number))
    seen: list[int] = []
    for at_ms in range(511, 560, 10):
        kernel.run(until=at_ms * MS)
        seen.append(len(handled))
    assert seen == sorted(seen)
    assert all(later - earlier <= 1 for earlier, later in pairwise(seen))
    kernel.run(until=750 * MS)
    assert handled == [0, 1, 2, 3]
    assert not node.paused


def test_frozen_member_handles_its_waiting_messages_in_one_batch_when_it_resumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = struck(FaultKind.PAUSE, 0)
    cluster.world.kernel.run(until=600 * MS)
    node = cluster.nodes[2]
    assert node.raft is not None
    term, write, issued = node.raft.term, node.disk.submit, list[Persist]()

    def submit(record: Persist, state: Any, now_ms: int) -> None:
        issued.append(record)
        write(record, state, now_ms)

    monkeypatch.setattr(node.disk, "submit", submit)
    node.inbox.clear()
    for later in (1, 2):
        node.deliver((RequestVote(1, 2, term + later, 100, term + later, transfer=True), None))
    assert node.paused
    assert not issued
    node.resume()
    (record,) = issued
    assert record.hard_state is not None
    assert record.hard_state.term == term + 2
    answers = [send.message for send in record.then if isinstance(send.message, VoteResponse)]
    assert [answer.term for answer in answers if answer.granted] == [term + 1, term + 2]


def test_crash_of_a_slow_node_breaks_no_guarantee() -> None:
    case = Case(
        BareRaft(ops=tuple(ProposeOp(at * MS, 0) for at in range(100, 700, 10))),
        seed=4,
        chaos_ns=800 * MS,
        plan=(
            Fault(200 * MS, FaultKind.SLOW_NODE, 500 * MS, Target.LEADER, 1, 3_000),
            Fault(300 * MS, FaultKind.CRASH, 5 * MS, Target.ANY, 1),
            Fault(310 * MS, FaultKind.CRASH, 5 * MS, Target.ANY, 2),
        ),
    )
    assert run_case(case).violation is None


def test_clients_have_their_own_clocks() -> None:
    plan = (
        Fault(100 * MS, FaultKind.CLIENT_CLOCK_RATE, MS, Target.ANY, 1, 50_000),
        Fault(100 * MS, FaultKind.CLIENT_WALL_JUMP, MS, Target.ANY, 1, 7_000),
    )
    case = Case(
        JobsOnCore(voters=1, jobs=JobsKnobs(clients=1, colocated=0)), seed=1, chaos_ns=1_100 * MS, plan=plan
    )
    cluster = JobsCluster(case, Trace())
    for node in cluster.nodes.values():
        node.start()
    cluster.begin()
    cluster.nemesis.start()
    cluster.world.kernel.run(until=1_100 * MS)
    clock = cluster.clients[1].clock
    assert clock.monotonic_ms(1_100 * MS) == 1_150
    assert clock.wall_ms(1_100 * MS) == EPOCH_MS + 8_100
    assert cluster.nodes[1].clock.monotonic_ms(1_100 * MS) == 1_100


@pytest.mark.slow
@pytest.mark.parametrize("point", sorted({*Point} - {Point.SNAPSHOT_RECEIVED, Point.RAISE_ISSUED}))
def test_every_crash_point_can_be_reached_with_a_job_store(point: Point) -> None:
    """Snapshots are taken every few entries. A received snapshot needs a member that lags."""
    case = expand(11, LONG_JOBS)
    case = replace(
        case,
        subject=replace(
            case.subject,
            voters=3,
            dead_in_calm=0,
            machine=replace(case.subject.machine, snapshot_every=5, keep_entries=0),
        ),
        plan=(),
        traps=(Trap(point, 1, 20 * MS),),
    )
    assert sprung(case, point)


@pytest.mark.slow
def test_member_can_be_crashed_at_the_moment_it_receives_a_snapshot() -> None:
    cut = Fault(300 * MS, FaultKind.ISOLATE, 700 * MS, Target.FOLLOWER, 2)
    case = expand(11, LONG_JOBS)
    case = replace(
        case,
        subject=replace(
            case.subject,
            voters=3,
            dead_in_calm=0,
            machine=replace(case.subject.machine, snapshot_every=3, keep_entries=0),
        ),
        plan=(cut,),
        traps=(Trap(Point.SNAPSHOT_RECEIVED, 1, 20 * MS),),
    )
    assert sprung(case, Point.SNAPSHOT_RECEIVED)


def sprung(case: Case, point: Point) -> bool:
    cluster = JobsCluster(case, Trace())
    armed = cluster.world.traps.armed[point]
    cluster.run()
    return not armed and cluster.world.traps.reached[point] >= 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("profile", "kinds"), [(SHORT, {*OF_HOSTS} - OF_WALL_CLOCKS), (LONG_JOBS, {*OF_HOSTS, *OF_CLIENTS})]
)
def test_seeds_draw_every_possible_kind_of_fault(profile: Profile, kinds: set[FaultKind]) -> None:
    drawn = {fault.kind for seed in range(300) for fault in expand(seed, profile).plan}
    assert kinds <= drawn
    assert profile.jobs or not drawn & OF_WALL_CLOCKS


@pytest.mark.slow
def test_churn_profile_changes_the_membership_in_most_runs_with_jobs() -> None:
    changed = 0
    for seed in range(6):
        case = expand(seed, JOBS_CHURN)
        cluster = JobsCluster(case, Trace())
        cluster.run()
        changed += any(
            durable.snapshot.conf_state.voters != tuple(range(1, case.subject.voters + 1))
            or any(entry.kind for entry in durable.entries)
            for durable in (node.disk.durable for node in cluster.nodes.values())
        )
    assert changed >= 4
