"""Says which cases the real stack can run, draws such cases, and converts others."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import (
    QUEUES,
    Case,
    DiskKnobs,
    Fault,
    FaultKind,
    JobsKnobs,
    MachineKnobs,
    NetworkKnobs,
    Op,
    OpKind,
    Target,
    by_time,
)
from quorker_sim.cases.fault_rules import rule_of, without_idle_faults
from quorker_sim.world.kernel import MS, SECOND
from quorker_sim.world.randomness import Stream

K = FaultKind
FAULTS: Final = (
    K.CRASH, K.STOP, K.POWER_CUT, K.CLIENT_CRASH, K.ISOLATE, K.CLOG, K.DEAF, K.MUTE, K.LINK, K.SPLIT, K.BRIDGE,
    K.CONNECTION_RESET, K.LINE_RESET, K.LINE_STALL, K.DISK_SLOW, K.FILE_FULL, K.WALL_JUMP, K.WALL_STEP,
)  # fmt: skip
LIKELY: Final = (K.CRASH, K.POWER_CUT, K.ISOLATE, K.LINE_RESET, K.LINE_STALL, K.FILE_FULL)
READS: Final = (OpKind.READ_LOCAL, OpKind.READ_LINEAR)
ELECTION_MS: Final = 400  # of real members with the profile "fast"
CALM_NS: Final = 30 * SECOND


def problems(case: Case) -> Iterator[str]:
    """Yield what the real stack cannot do in this case, each with its key and a remedy."""
    if case.jobs is None:
        yield "real: real members have a job store; add [jobs]"
    for name in ("spares", "traps", "dead_in_calm"):
        if getattr(case, name):
            yield f"{name}: the real stack does not support this; leave it or `real` out"
    for number, fault in enumerate(case.plan):
        if fault.kind not in FAULTS:
            yield f"plan[{number}].kind: the real stack has no {fault.kind}; use one of {', '.join(FAULTS)}"
    for number, op in enumerate(case.ops):
        if op != _plain(op) or op.at_ns > case.chaos_ns:
            yield (
                f"ops[{number}]: the real stack cannot do this {op.kind}; use read-local, read-linear, "
                "or enqueue with queue, priority and patience, during the chaos"
            )


def _plain(op: Op) -> Op:
    """Return the most similar operation that the real stack has."""
    if op.kind in READS:
        return op
    if op.kind is OpKind.READ:
        return Op(op.at_ns, OpKind.READ_LINEAR, op.node)
    return Op(
        op.at_ns, OpKind.ENQUEUE, op.node, queue=op.queue, priority=op.priority, patience_ms=op.patience_ms
    )


def converted(case: Case) -> Case:
    """Return the most similar case for the real stack. Times grow with the election timeout,
    unsupported faults are left out, and unsupported operations become plain enqueues."""
    if case.real:
        return case
    jobs, factor = case.jobs or JobsKnobs(), max(1, ELECTION_MS // case.raft.election_ms)
    plan = tuple(
        replace(fault, at_ns=fault.at_ns * factor, for_ns=fault.for_ns * factor)
        for fault in case.plan
        if fault.kind in FAULTS and max(fault.node, fault.peer) <= case.voters
    )
    ops = tuple(
        replace(_plain(op), at_ns=op.at_ns * factor, node=(op.node - 1) % jobs.clients + 1)
        for op in case.ops
        if op.at_ns < case.chaos_ns
    )
    real = Case(
        case.seed, case.voters, chaos_ns=case.chaos_ns * factor, calm_ns=max(CALM_NS, case.calm_ns),
        network=case.network, disk=case.disk, machine=case.machine, clocks=case.clocks, plan=plan, ops=ops, jobs=jobs, real=True,
    )  # fmt: skip
    return without_idle_faults(real)


def drawn(case: Case, faults_max: int, ops_max: int) -> Case:
    """Return a case for the real stack with the seed, the size and the duration of `case`."""
    draw = Stream(case.seed, "real stack")
    jobs = JobsKnobs(
        clients=draw.between(2, 3),
        colocated=draw.between(0, 1),
        slots=draw.choice((8, 64)),
        work_ms=draw.choice((0, 60, 600)),
    )
    ops: list[Op] = []
    while len(ops) < ops_max:
        op = Op(draw.between(0, case.chaos_ns), draw.choice(READS), draw.between(1, jobs.clients))
        if draw.below(3):
            op = replace(
                op, kind=OpKind.ENQUEUE, queue=draw.choice(QUEUES), patience_ms=draw.choice((30, 300, 10_000))
            )
        ops += [op] * (1 if op.kind in READS else draw.choice((1, 1, 4)))
    real = Case(
        case.seed,
        case.voters,
        chaos_ns=case.chaos_ns,
        calm_ns=CALM_NS,
        network=NetworkKnobs(latency=case.network.latency, median_ns=case.network.median_ns),
        disk=DiskKnobs(case.disk.latency, case.disk.median_ns, files=True),
        machine=MachineKnobs(
            case.machine.snapshot_every and max(20, case.machine.snapshot_every), case.machine.keep_entries
        ),
        clocks=tuple(replace(clock, rate_ppm=clock.rate_ppm // 4) for clock in case.clocks),
        plan=by_time(_fault(draw, case) for _ in range(draw.between(2, faults_max))),
        ops=by_time(ops),
        jobs=jobs,
        real=True,
    )
    return without_idle_faults(real)


def _fault(draw: Stream, case: Case) -> Fault:
    kind = draw.choice(FAULTS + 2 * LIKELY)
    at_ns, for_ns = draw.between(case.chaos_ns // 6, case.chaos_ns - 1), draw.log_uniform(150, 2_400) * MS
    target = draw.choice((Target.LEADER, Target.FOLLOWER, Target.ANY))
    return Fault(at_ns, kind, for_ns, target, draw.choice(case.nodes), draw.between(*rule_of(kind).bounds))
