"""Draws further faults of a seed: on networks, hosts and disks, and by operators."""

from dataclasses import replace
from functools import cache
from typing import Final

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case, with_plan
from quorker_sim.cases.fault_rules import DAMAGE, DAMAGE_OF_FILES, DAMAGE_OF_LOGS, without_idle_faults
from quorker_sim.cases.fault_table import On, kinds_on, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Point, Target, Trap
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.operations import DrawnOp, JobOp, OpKind
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, Members, OnCore
from quorker_sim.cluster.cases.variants import UNNOTICED, at_level, with_jobs, with_ops
from quorker_sim.generators.world import draw_fault, draw_some, narrowed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
OF_NETWORKS: Final = (
    K.RING, K.FLAPPING, K.SWIZZLE, K.FILTER, K.THROTTLE, K.SLOW_PAIR, K.CONNECTION_RESET,
)  # fmt: skip
OF_HOSTS: Final = (K.WALL_STEP, K.WALL_STROBE, K.WALL_SLEW, K.WALL_FREEZE, K.SLOW_NODE)
OF_CLIENTS: Final = (K.CLIENT_CLOCK_RATE, K.CLIENT_WALL_JUMP)
DURING_CHANGES: Final = (K.TRANSFER, K.TRANSFER, K.CAMPAIGN, K.SNAPSHOT, K.PAUSE, K.ISOLATE, K.CRASH)
OF_FILES: Final = (K.FILE_ERROR, K.FILE_FULL, K.FSYNC_ERROR, K.CRASH, K.POWER_CUT)
OF_FIRST_STARTS: Final = (
    Point.ELECTED, Point.PERSIST_ISSUED, Point.DURABLE, Point.RELEASED, Point.BEFORE_APPLY, Point.AFTER_APPLY,
)  # fmt: skip


def with_network_faults[S: Members](case: Case[S], faults_max: int) -> Case[S]:
    """Return the case, for some seeds with links that have little bandwidth, carry messages in
    their real encoding or have further faults."""
    draw = Stream(case.seed, "network, further")
    network = narrowed(case.network, draw)
    case = replace(case, network=replace(network, wire_bytes=draw.chance(120_000)))
    return (
        with_plan(case, draw_some(draw, case, OF_NETWORKS, faults_max // 3)) if draw.chance(350_000) else case
    )


def with_wrong_hosts[S: Members](case: Case[S], faults_max: int) -> Case[S]:
    """Return the case, for some seeds with wrong wall clocks, wrong clocks of clients and slow
    members."""
    draw = Stream(case.seed, "hosts, further")
    kinds = OF_HOSTS + OF_CLIENTS if case.subject.clients else OF_HOSTS
    return with_plan(case, draw_some(draw, case, kinds, faults_max // 3)) if draw.chance(300_000) else case


def with_operators[S: Members](case: Case[S]) -> Case[S]:
    """Return the case, for some seeds with an operator who requests a leadership transfer at any
    member."""
    draw = Stream(case.seed, "operators")
    voters = case.subject.voters
    if not draw.chance(150_000):
        return case
    return with_plan(
        case,
        [
            Fault(
                draw.below(case.chaos_ns),
                K.TRANSFER,
                0,
                node=draw.between(1, voters),
                amount=draw.between(1, voters),
            )
            for _ in range(draw.between(4, 12))
        ],
    )


def with_reconfigurations(case: Case[BareRaft]) -> Case[BareRaft]:
    """Return the case, for half of the seeds with spare nodes, with random membership changes.
    Faults follow some changes at once, because a change takes only a few messages."""
    draw = Stream(case.seed, "reconfigurations")
    if not case.subject.spares or draw.below(2):
        return case
    ops = [
        DrawnOp(
            draw.below(case.chaos_ns), OpKind.RECONFIGURE, draw.choice((0, node)), draw=draw.below(DRAW_MAX)
        )
        for node in draw.between(1, 4) * [*case.nodes]
    ]
    faults = [
        replace(
            draw_fault(draw, case, DURING_CHANGES),
            at_ns=min(case.chaos_ns, op.at_ns + draw.below(4 * case.network.median_ns)),
            for_ns=draw.log_uniform(MS, 2 * case.subject.raft.election_ms * MS),
        )
        for op in draw.sample(ops, draw.below(len(ops)))
    ]
    return without_idle_faults(with_plan(with_ops(case, ops), faults))


def with_low_disks(case: Case[JobsOnCore], share_ppm: int) -> Case[JobsOnCore]:
    """Return the case, for a share of the seeds with several disks that are nearly full at about
    the same time, as disks that hold the same log are. Meanwhile, clients delete jobs."""
    draw = Stream(case.seed, "low disks")
    if not draw.chance(share_ppm):
        return case
    begin_ns = draw.between(case.chaos_ns // 3, 2 * case.chaos_ns // 3)
    length_ns = case.chaos_ns // 3
    faults = [
        Fault(begin_ns + draw.below(length_ns // 4), K.DISK_LOW, draw.between(MS, 2 * length_ns), node=node)
        for node in case.nodes
        if draw.below(4)
    ]
    ops = [
        JobOp(begin_ns + draw.below(length_ns), OpKind.DELETE, client, job=draw.below(1 << 16))
        for client in 2 * [*range(1, case.subject.jobs.clients + 1)]
    ]
    return with_plan(with_ops(case, ops), faults)


def with_restarts(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case, for some seeds with a rolling restart of all members of a job store."""
    draw = Stream(case.seed, "restarts")
    if not draw.chance(250_000):
        return case
    order = list(case.nodes)
    draw.shuffle(order)
    at_ns = draw.below(case.chaos_ns // 2)
    every_ns = case.chaos_ns // (2 * len(order))
    away_ns = draw.log_uniform(MS, every_ns)
    stops = [Fault(at_ns + turn * every_ns, K.STOP, away_ns, node=node) for turn, node in enumerate(order)]
    return with_plan(case, stops)


def with_upgrades(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Let an operator upgrade all members in turn and downgrade some. In some runs, all members
    start with the new version, and some of these runs have crashes during the first start."""
    draw = Stream(case.seed, "upgrades")
    order = list(case.nodes)
    draw.shuffle(order)
    begin_ns = draw.below(case.chaos_ns // 4)
    every_ns = case.chaos_ns // (2 * len(order))
    steps = [(begin_ns + turn * every_ns, K.UPGRADE, node) for turn, node in enumerate(order)]
    if draw.chance(300_000):
        steps.clear()
        if Stream(case.seed, "troubled first start").chance(500_000):
            # These clusters begin at the newest level, whether or not they serve the previous one.
            case = with_jobs(case, serves_from=Stream(case.seed, "lowest level").between(NEWEST - 1, NEWEST))
            return with_crashes_at_first_start(_with_visitors(_with_clocks_wrong_for_good(case)))
    else:
        case = at_level(case, Stream(case.seed, "level before the upgrade").between(FIRST_LEVEL, NEWEST - 1))
    case = _with_visitors(_with_clocks_wrong_for_good(case))
    for _ in range(draw.below(4)):
        at_ns = draw.below(case.chaos_ns)
        node = draw.choice(order)
        steps += [(at_ns, K.DOWNGRADE, node), (draw.between(at_ns, case.chaos_ns), K.UPGRADE, node)]
    return with_plan(case, [Fault(at, kind, 0, node=node, amount=draw.below(2)) for at, kind, node in steps])


def with_troubled_raise(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case, for half of the seeds that begin at an old level with upgraded members that
    raise it at once. Members crash or have a full disk soon after their upgrade, when they may be
    elected, and some crash while they write the raise."""
    draw = Stream(case.seed, "troubled raise")
    if case.subject.jobs.supports == NEWEST or draw.chance(500_000):
        return case
    if not case.disk.files:
        case = on_files(case, 300_000, 0)
    election_ns = case.subject.raft.election_ms * MS
    kinds = [K.CRASH, K.DISK_LOW, K.FILE_FULL] if case.disk.files else [K.CRASH, K.DISK_LOW]
    faults = list[Fault]()
    for upgrade in [fault for fault in case.plan if fault.kind is K.UPGRADE]:
        at_ns = min(upgrade.at_ns + draw.below(2 * election_ns), case.chaos_ns - 1)
        for_ns = draw.log_uniform(MS, 4 * election_ns)
        faults.append(Fault(at_ns, draw.choice(kinds), for_ns, node=upgrade.node))
    points = [(Point.ELECTED, draw.between(2, 4))]
    points += [(Point.RAISE_ISSUED, nth) for nth in (1, 2, 3) if draw.chance(400_000)]
    traps = [Trap(point, nth, draw.log_uniform(MS, election_ns)) for point, nth in points]
    case = replace(with_plan(case, faults), traps=(*case.traps, *traps))
    return with_jobs(case, serves_from=draw.choice((NEWEST - 1, NEWEST, NEWEST)))


def with_crashes_at_first_start[S: OnCore](case: Case[S]) -> Case[S]:
    """Return the case with crashes at some of the first elections, writes and applied entries."""
    draw = Stream(case.seed, "first start")
    traps = [
        Trap(point, draw.log_uniform(1, 3 * case.subject.voters), draw.log_uniform(MS, case.chaos_ns // 4))
        for point in draw.sample(OF_FIRST_STARTS, draw.between(1, 3))
    ]
    return replace(case, traps=(*case.traps, *traps))


def _with_visitors(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """In some runs, let some clients run no jobs. At least one client outside the members'
    processes still runs jobs."""
    draw = Stream(case.seed, "visitors")
    jobs = case.subject.jobs
    visitors_max = jobs.clients - jobs.colocated - 1
    if visitors_max < 1 or not draw.chance(500_000):
        return case
    return case.with_subject(
        replace(case.subject, jobs=replace(jobs, visitors=draw.between(1, visitors_max)))
    )


def _with_clocks_wrong_for_good[S: Members](case: Case[S]) -> Case[S]:
    """Return the case, for some seeds with wall clocks that are wrong by up to a year until they
    are corrected."""
    draw = Stream(case.seed, "clocks wrong for good")
    if not draw.chance(350_000):
        return case
    faults = [draw_fault(draw, case, (K.CLOCK_WRONG_FOR_GOOD,)) for _ in range(draw.between(1, 2))]
    return with_plan(
        case, [replace(each, target=Target.ALL) if draw.chance(500_000) else each for each in faults]
    )


def with_damage[S: OnCore](case: Case[S], damage_max: int) -> Case[S]:
    """Add faults that destroy synced data. All members must then restart for the recovery phase."""
    draw = Stream(case.seed, "damage")
    faults = [
        Fault(
            at_ns=draw.between(0, case.chaos_ns // MS) * MS,
            kind=(kind := draw.choice(DAMAGE_OF_LOGS)),
            for_ns=draw.log_uniform(MS, case.chaos_ns // 2),
            target=draw.choice((Target.LEADER, Target.FOLLOWER, Target.ANY)),
            node=draw.between(1, case.subject.voters),
            amount=draw.log_uniform(1, 40) if kind is K.LOSE_SUFFIX else 0,
        )
        for _ in range(draw.log_uniform(1, damage_max))
    ]
    case = with_plan(case, faults)
    return case.with_subject(replace(case.subject, dead_in_calm=0))


def on_files[S: OnCore](case: Case[S], share_ppm: int, faults_max: int) -> Case[S]:
    """Return the case, for a share of the seeds with the real storage on simulated files. These
    seeds also get file faults, some of which damage durable data."""
    draw = Stream(case.seed, "files")
    if not draw.chance(share_ppm):
        return case
    disk = replace(
        case.disk,
        files=True,
        segment_bytes=draw.choice((1_024, 2_048, 4_096, 16_384)),
        reserve_bytes=draw.choice((0, 0, 4_096)),
    )
    faults = draw_some(draw, case, OF_FILES, faults_max // 2)
    dead = case.subject.dead_in_calm
    if draw.chance(600_000) and not case.subject.spares:
        faults += draw_some(draw, case, DAMAGE_OF_FILES, faults_max // 4)
        dead = 0  # a member that lost its term and vote needs all other members before it may vote again
    case = with_plan(case, faults)
    return replace(case, subject=replace(case.subject, dead_in_calm=dead), disk=disk)


@cache
def kinds_of_faults(*, jobs: bool, files: bool, spares: int, steady: bool = False) -> tuple[FaultKind, ...]:
    """Return the kinds of faults that can affect a case with these features. A case with spare
    nodes can change its membership, so it gets no disk damage."""
    missing = {"clients": not jobs, "wall clocks": not jobs, "files": not files}
    beside = {kind for kind in FaultKind if missing.get(rule_of(kind).of)}
    beside |= DAMAGE if spares else set()
    beside |= {*UNNOTICED} if steady else set()
    return tuple(kind for kind in kinds_on(On.CORE) if kind not in beside)
