"""Expands a seed into a case. Each run has only a few kinds of faults (swarm testing).

Each purpose draws from its own stream, so additions never change earlier draws. Therefore new kinds
of faults and operations need their own stream, not a place in the tuples here.
"""

from dataclasses import dataclass, replace
from typing import Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import GROUPED_MAX, LATENCIES, DiskKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.faults import FaultKind, Point, Trap
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs, RaftKnobs
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import MemberOp, Op, OpKind
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, JobsOnStack, Members, OnCore
from quorker_sim.cluster.cases.variants import obstacle, turned_into, with_only_ops, with_ops
from quorker_sim.cluster.generators import on_stack
from quorker_sim.cluster.generators.bursts import in_bursts
from quorker_sim.cluster.generators.clients import (
    OF_LEADERS,
    after_warm_up,
    using_level_5,
    with_aimed_operations,
    with_drawn_operations,
    with_every_operation,
    with_more_operations,
    with_tenants,
)
from quorker_sim.cluster.generators.faults import (
    on_files,
    with_damage,
    with_low_disks,
    with_network_faults,
    with_operators,
    with_reconfigurations,
    with_restarts,
    with_troubled_raise,
    with_upgrades,
    with_wrong_hosts,
)
from quorker_sim.cluster.generators.settings import with_settings, with_store_settings
from quorker_sim.generators.world import draw_clocks, draw_fault, draw_network, draw_trap
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS, SECOND, US


@dataclass(frozen=True, slots=True)
class Profile:
    """Describes the cases that a campaign generates from seeds: cluster sizes, durations, numbers
    of faults and features."""

    name: str
    sizes: tuple[int, ...]
    chaos_ms: tuple[int, int]
    faults_max: int
    ops_max: int
    churn_ppm: int  # share of runs that change members
    jobs: bool = False
    damage_max: int = 0  # how often disks lose synced data, at most
    files_ppm: int = 30_000  # share of runs in which the real storage runs on simulated files
    low_disks_ppm: int = 200_000  # share of runs with a job store in which disks are nearly full
    # The share of eligible runs that end with a check of leader stability and failover.
    steady_ppm: int = 100_000
    slower: int = 1  # multiplies the heartbeat interval and the election timeout
    mixed: bool = False  # clients use every feature in every run
    # Members run two versions. In the end all are upgraded, and the format level rises.
    upgrades: bool = False
    bursts: bool = False  # clients send their requests in bursts
    tenant_ops_max: int = 0  # the most operations of each kind: tenant, ordered, debounce, set-rule
    # The most `blend` operations (jobs with random options). A run gets up to half as many `survey`
    # operations, and up to twice as many `aim` operations.
    aimed_ops_max: int = 0
    drawn_ops_max: int = 0  # about the most operations with random job options or random commands
    durable_ppm: int = 0  # Among the runs with `drawn_ops_max`, this share may have durable jobs.
    real: bool = False  # the real members and clients run
    trials: bool = False  # each run puts one kind of lease at risk
    disk_trials: bool = False  # in each run, a member has one kind of trouble with its data
    wait_trials: bool = False  # each run has leases of minutes, and new work long after its faults
    actions: tuple[str, ...] = ()  # if there are any, the clients of the stack engine run an App
    store_alone: bool = False  # one job store runs without a cluster, and makes up to `ops_max` moves
    # A renamed profile seeds its random draws with this former name, so that its cases stay the
    # same.
    drawn_as: str = ""


K = FaultKind
OF_CLIENTS: Final = (K.CLIENT_CRASH, K.CLIENT_PAUSE, K.LINE_RESET, K.LINE_STALL)
OF_MEMBERS: Final = (
    K.CRASH, K.POWER_CUT, K.PAUSE, K.ISOLATE, K.DEAF, K.MUTE, K.SPLIT, K.BRIDGE, K.LINK, K.CLOG, K.DISK_STALL,
    K.DISK_SLOW, K.FSYNC_ERROR, K.WALL_JUMP, K.CLOCK_RATE, K.SLOW_APPLIER, K.TRANSFER, K.CAMPAIGN, K.SNAPSHOT,
)  # fmt: skip
LIKELY: Final = (K.CRASH, K.CRASH, K.ISOLATE, K.SPLIT, K.PAUSE)
POINTS: Final = tuple(Point)[:11]
CHURNING: Final = (OpKind.ADD_VOTER, *OF_LEADERS)
OF_WORK: Final = (
    *4 * (OpKind.ENQUEUE,), OpKind.LOCK, OpKind.LOCK, OpKind.DELETE, OpKind.REQUEUE, OpKind.CLOSE,
)  # fmt: skip


def raft_case(seed: int, profile: Profile) -> Case[BareRaft]:
    return with_settings(with_reconfigurations(plain_raft_case(seed, profile)))


def jobs_case(seed: int, profile: Profile) -> Case[JobsOnCore]:
    case = plain_jobs_case(seed, profile)
    if profile.drawn_ops_max:
        case = after_warm_up(with_drawn_operations(case, profile.drawn_ops_max, profile.durable_ppm))
    return with_store_settings(with_low_disks(case, profile.low_disks_ppm), may_fill_store=profile.bursts)


def stack_case(seed: int, profile: Profile) -> Case[JobsOnStack]:
    draw = stream_of(seed, profile)
    draft = drafted(draw, seed, profile)
    case = on_stack.drawn(draft, profile.faults_max, profile.ops_max)
    return on_stack.with_changes_of_members(draw, case) if draft.subject.spares else case


def plain_raft_case(seed: int, profile: Profile) -> Case[BareRaft]:
    case = _with_faults(drafted(stream_of(seed, profile), seed, profile), profile)
    case = with_ops(case, _of_members(Stream(seed, "ops"), profile, case))
    if profile.damage_max:
        case = with_damage(case, profile.damage_max)
    return _finished(on_files(case, profile.files_ppm, profile.faults_max), profile)


def plain_jobs_case(seed: int, profile: Profile) -> Case[JobsOnCore]:
    draft = drafted(stream_of(seed, profile), seed, profile)
    case = turned_into(draft, JobsOnCore)
    case = case.with_subject(replace(case.subject, jobs=_jobs(seed, draft.subject.voters)))
    case = _with_ops(with_restarts(_with_faults(case, profile)), profile)
    if profile.bursts:
        case = in_bursts(case)
    if profile.damage_max:
        case = with_damage(case, profile.damage_max)
    if profile.upgrades:
        case = with_upgrades(case)
    case = using_level_5(case, always_administers=profile.mixed)
    if profile.tenant_ops_max:
        case = with_tenants(case, profile.tenant_ops_max)
    if profile.aimed_ops_max:
        case = with_aimed_operations(case, profile.aimed_ops_max)
    case = on_files(case, profile.files_ppm, profile.faults_max)
    return _finished(with_troubled_raise(case) if profile.upgrades else case, profile)


def stream_of(seed: int, profile: Profile) -> Stream:
    return Stream(seed, "case", profile.drawn_as or profile.name)


def drafted(draw: Stream, seed: int, profile: Profile) -> Case[BareRaft]:
    """Return the members and the world, without a plan, from which all other cases are made."""
    voters = draw.choice(profile.sizes)
    churns = draw.chance(profile.churn_ppm)
    spares = draw.between(1, 2) if churns else 0
    chaos_ns = draw.between(*profile.chaos_ms) * MS
    clients = _jobs(seed, voters).clients if profile.jobs else 0
    members = BareRaft(
        voters=voters,
        spares=spares,
        raft=_raft(draw, profile.slower),
        machine=_machine(Stream(seed, "machine knobs")),
        dead_in_calm=0 if churns or not draw.chance(250_000) else draw.between(0, (voters - 1) // 2),
        thorough=draw.chance(100_000),
    )
    return Case(
        members,
        seed,
        chaos_ns,
        calm_ns=(30 if profile.slower > 1 else 10) * SECOND,
        events_max=400 * profile.ops_max + 20 * chaos_ns // MS * (voters + spares),
        network=draw_network(Stream(seed, "network knobs"), chaos_ns),
        disk=_disk(Stream(seed, "disk knobs")),
        clocks=draw_clocks(Stream(seed, "clock knobs"), voters + spares + clients),
        traps=_traps(Stream(seed, "traps"), chaos_ns),
    )


def _finished[S: OnCore](case: Case[S], profile: Profile) -> Case[S]:
    case = without_idle_faults(case)
    is_steady = not obstacle(case) and Stream(case.seed, "steadiness").chance(profile.steady_ppm)
    return case.with_subject(replace(case.subject, steady=is_steady))


def _with_faults[S: Members](case: Case[S], profile: Profile) -> Case[S]:
    """Add faults of only a few kinds, so that rare combinations of them occur."""
    draw = Stream(case.seed, "plan")
    kinds = [*draw.sample(OF_MEMBERS, draw.between(1, 4)), *draw.sample(LIKELY, draw.between(0, 3))]
    if profile.jobs:
        kinds.extend(draw.sample(OF_CLIENTS, draw.between(0, 3)))
    plan = [draw_fault(draw, case, kinds) for _ in range(draw.log_uniform(1, profile.faults_max))]
    case = with_network_faults(replace(case, plan=by_time(plan)), profile.faults_max)
    return with_operators(with_wrong_hosts(case, profile.faults_max))


def _with_ops(case: Case[JobsOnCore], profile: Profile) -> Case[JobsOnCore]:
    ops = _of_clients(Stream(case.seed, "client ops"), profile, case.subject.jobs.clients, case.chaos_ns)
    if case.subject.spares:
        ops = by_time((*ops, *_churn(Stream(case.seed, "churn beside jobs"), profile, case)))
    case = with_more_operations(with_only_ops(case, ops), profile.ops_max)
    return _with_new_members(with_every_operation(case) if profile.mixed else case)


def _with_new_members[S: Members](case: Case[S]) -> Case[S]:
    """Return the case, for some seeds with an operator who adds spare nodes."""
    draw = Stream(case.seed, "new members")
    if not case.subject.spares or not draw.chance(500_000):
        return case
    joining = draw.sample(case.nodes[case.subject.voters :], draw.between(1, case.subject.spares))
    ops = [MemberOp(draw.below(case.chaos_ns), OpKind.ADD_MEMBER, node) for node in joining]
    return with_ops(case, ops)


def _churn(draw: Stream, profile: Profile, case: Case) -> list[Op]:
    nodes = len(case.nodes)
    return [
        op_from_number(
            draw.below(case.chaos_ns), draw.choice(CHURNING), draw.between(1, nodes), draw.between(1, nodes)
        )
        for _ in range(draw.between(1, max(2, profile.ops_max // 4)))
    ]


def _of_members(draw: Stream, profile: Profile, case: Case[BareRaft]) -> list[Op]:
    reads_ppm = draw.choice((0, 100_000, 300_000, 600_000))
    ops: list[Op] = []
    for _ in range(draw.between(profile.ops_max // 4, profile.ops_max)):
        kind = OpKind.READ if draw.chance(reads_ppm) else OpKind.PROPOSE
        node = 0 if draw.chance(MILLION // 2) else draw.between(1, len(case.nodes))
        ops.append(op_from_number(draw.below(case.chaos_ns), kind, node, draw.choice((1, 1, 1, 4))))
    return ops + _churn(draw, profile, case) if case.subject.spares else ops


def _of_clients(draw: Stream, profile: Profile, clients: int, chaos_ns: int) -> tuple[Op, ...]:
    count = draw.between(profile.ops_max // 4, profile.ops_max)
    kinds = [OpKind.ENQUEUE, *draw.sample(OF_WORK, 4)]
    return by_time(
        op_from_number(
            draw.below(chaos_ns), draw.choice(kinds), draw.between(1, clients), draw.between(0, 1 << 16)
        )
        for _ in range(count)
    )


# ---------------------------------------------------------------------- knobs


def _raft(draw: Stream, slower: int) -> RaftKnobs:
    heartbeat = draw.between(4, 15) * slower
    return RaftKnobs(
        election_ms=heartbeat * draw.between(4, 10),
        heartbeat_ms=heartbeat,
        pre_vote=not draw.chance(150_000),
        check_quorum=not draw.chance(150_000),
        max_append_bytes=draw.choice((1 << 20, 1 << 20, 200, 0)),
        max_inflight_messages=draw.choice((256, 8, 1)),
        max_uncommitted_bytes=draw.choice((1 << 24, 1 << 24, 1 << 10)),
        forwarding=not draw.chance(300_000),
    )


def _jobs(seed: int, voters: int) -> JobsKnobs:
    draw = Stream(seed, "jobs knobs")
    return JobsKnobs(
        clients=draw.between(2, 5),
        colocated=draw.between(0, min(2, voters)),
        ttl_ms=draw.choice((1_000, 1_000, 1_500)),
        retransmit_ms=draw.log_uniform(30, 400),
        stuck_ms=draw.log_uniform(100, 800),
        slots=draw.between(1, 4),
        work_ms=draw.log_uniform(5, 1_500),
        piece=draw.choice((500, 2, 1)),
        rounds=draw.choice((1, 2, 2, 8)),
        history_max=draw.choice((50, 3)),
    )


def _disk(draw: Stream) -> DiskKnobs:
    return DiskKnobs(
        latency=draw.choice(LATENCIES),
        median_ns=draw.log_uniform(20 * US, 5 * MS),
        grouped_max=draw.choice((GROUPED_MAX, GROUPED_MAX, 1)),
    )


def _machine(draw: Stream) -> MachineKnobs:
    snapshots = draw.chance(500_000)
    return MachineKnobs(
        snapshot_every=draw.log_uniform(3, 40) if snapshots else 0,
        keep_entries=draw.choice((0, 0, 3, 20)),
        apply_ns=draw.choice((0, 0, 0, draw.log_uniform(100 * US, 20 * MS))),
        keep_bytes=draw.choice((0, 0, 0, draw.log_uniform(1, 3_000))),
    )


def _traps(draw: Stream, chaos_ns: int) -> tuple[Trap, ...]:
    if draw.chance(500_000):
        return ()
    return tuple(draw_trap(draw, POINTS, chaos_ns) for _ in range(draw.between(1, 5)))
