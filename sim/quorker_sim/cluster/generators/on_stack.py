"""Says which cases the stack engine can run, and draws such cases."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import MemberOp, Op, OpKind, SendOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnStack, OnStack
from quorker_sim.cluster.cases.variants import with_jobs, with_only_ops
from quorker_sim.cluster.files.stack_limits import FURTHER_OPS, LIKELY_OPS
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

F = FaultKind
K = OpKind
FAULTS: Final = (
    F.CRASH, F.STOP, F.POWER_CUT, F.PAUSE, F.TRANSFER, F.CAMPAIGN, F.SNAPSHOT, F.ISOLATE, F.CLOG, F.DEAF, F.MUTE,
    F.LINK, F.SPLIT, F.BRIDGE, F.RING, F.FLAPPING, F.SWIZZLE, F.THROTTLE, F.SLOW_PAIR, F.CONNECTION_RESET,
    F.LINE_RESET, F.LINE_STALL, F.DISK_SLOW, F.FILE_FULL, F.FILE_ERROR, F.FSYNC_ERROR, F.CLOCK_RATE, F.WALL_JUMP,
    F.WALL_STEP, F.WALL_STROBE, F.WALL_SLEW, F.WALL_FREEZE, F.CLOCK_WRONG_FOR_GOOD, F.CLIENT_CRASH, F.CLIENT_PAUSE,
    F.CLIENT_CLOCK_RATE, F.CLIENT_WALL_JUMP,
)  # fmt: skip
"""The profile `real` draws these faults. Their order decides the case of each seed."""
LIKELY_FAULTS: Final = (F.CRASH, F.POWER_CUT, F.ISOLATE, F.LINE_RESET, F.LINE_STALL, F.FILE_FULL)
AROUND_CLIENTS: Final = (F.SILENT_CRASH, F.CLIENT_ISOLATE, F.CLIENT_CANCEL)
CALM_NS: Final = 30 * SECOND
READY_NS: Final = 700 * MS  # by then, most clusters have a leader
APP_FAULTS: Final = (*FAULTS, *3 * (*LIKELY_FAULTS, F.DISK_STALL, F.CLIENT_CRASH, F.CLIENT_PAUSE, F.STOP))


def drawn(case: Case[BareRaft], faults_max: int, ops_max: int) -> Case[JobsOnStack]:
    """Return a case for the stack engine with the seed, the size and the duration of `case`."""
    draw = Stream(case.seed, "real stack")
    machine = case.subject.machine
    slots, work_ms = draw.choice(((2, 2), (2, 20), (8, 60), (16, 400)))
    jobs = JobsKnobs(
        clients=draw.choice((2, 2, 3)), colocated=draw.between(0, 1), slots=slots, work_ms=work_ms
    )
    kinds = (*LIKELY_OPS, *draw.sample(FURTHER_OPS, 3))

    def op_of(kind: OpKind) -> Op:
        at_ns = draw.between(case.chaos_ns // 8, case.chaos_ns)
        return op_from_number(at_ns, kind, draw.between(1, jobs.clients), draw.below(1 << 16))

    ops = [op_of(draw.choice(kinds)) for _ in range(ops_max)]
    if slots == 2 and draw.below(2):  # a backlog of short jobs makes workers prefetch
        ops.append(replace(op_of(K.SEND).of(SendOp), at_ns=case.chaos_ns // 3, count=48))
    plan = by_time(draw_fault(draw, case) for _ in range(draw.between(2, faults_max)))
    real = Case(
        JobsOnStack(
            voters=case.subject.voters,
            machine=MachineKnobs(
                machine.snapshot_every and max(20, machine.snapshot_every), machine.keep_entries
            ),
            ops=by_time(ops),
            jobs=jobs,
            restores=not draw.below(3),
        ),
        case.seed,
        chaos_ns=case.chaos_ns,
        calm_ns=CALM_NS,
        network=NetworkKnobs(latency=case.network.latency, median_ns=case.network.median_ns),
        disk=DiskKnobs(case.disk.latency, case.disk.median_ns, files=True),
        clocks=tuple(replace(clock, rate_ppm=clock.rate_ppm // 4) for clock in case.clocks),
        plan=plan,
    )
    return without_idle_faults(real)


def moment(draw: Stream, case: Case) -> int:
    return draw.between(READY_NS, case.chaos_ns)


def with_changes_of_members[S: OnStack](draw: Stream, case: Case[S]) -> Case[S]:
    """Return the case with two spare computers, and with an operator who changes the members. No
    client shares a member's process, because it would end when that member is removed."""

    jobs = replace(case.subject.jobs, colocated=0)
    ops = [*case.subject.ops]
    case = replace(
        case, subject=replace(case.subject, spares=2, jobs=jobs), clocks=(*case.clocks, *case.clocks[:2])
    )
    for spare in case.nodes[case.subject.voters :][: draw.between(1, 2)]:
        at_ns = moment(draw, case)
        old = draw.between(1, case.subject.voters)
        kind = draw.choice((K.SWAP, K.SWAP, K.ADD_MEMBER, K.ADD_LEARNER, K.REMOVE))
        ops.append(op_from_number(at_ns, kind, old if kind is K.REMOVE else spare, old))
        if kind is K.ADD_LEARNER and draw.below(2):
            ops.append(MemberOp(draw.between(at_ns, case.chaos_ns), K.ADD_VOTER, spare))
    return with_only_ops(case, by_time(ops))


def with_troubled_clients[S: OnStack](draw: Stream, case: Case[S]) -> Case[S]:
    """Return the case, if it has faults, with some that cut clients off or cancel their calls."""
    if not case.plan or draw.below(2):
        return case
    more = [draw_fault(draw, case, AROUND_CLIENTS) for _ in range(draw.between(1, 2))]
    case = replace(case, plan=by_time((*case.plan, *more)))
    return with_jobs(case, endless_ppm=draw.choice((0, 100_000)), grace_ms=draw.choice((100, 2_000)))


def disturbs_clients(case: Case) -> bool:
    """Return whether a default seed of a user's simulation may draw `AROUND_CLIENTS`. These faults
    keep calls from completing, which hides other bugs, so half of the seeds have none. The other
    half has both even and odd seeds, whose clients differ in whether they follow the leader."""
    return case.seed % 4 >= 2


def draw_fault(draw: Stream, case: Case, kinds: Sequence[FaultKind] = FAULTS + 4 * LIKELY_FAULTS) -> Fault:
    kind = draw.choice(kinds)
    at_ns = draw.between(case.chaos_ns // 6, case.chaos_ns - 1)
    for_ns = draw.log_uniform(150, 2_400) * MS
    target = draw.choice((Target.LEADER, Target.FOLLOWER, Target.ANY))
    return Fault(at_ns, kind, for_ns, target, draw.choice(case.nodes), draw.between(*rule_of(kind).bounds))
