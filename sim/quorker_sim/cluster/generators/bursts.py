"""Makes runs in which clients send their operations in bursts, which reach situations that evenly
spread operations rarely do.

Operations of one burst share log entries, so such a run also costs less.
"""

from dataclasses import replace
from typing import Final

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case, by_time, with_plan
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.message_keys import FILTERED
from quorker_sim.cluster.cases.numbered_ops import op_from_number
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, EnqueueOp, LockOp, Op, OpKind
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import at_level, with_only_ops
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, US

K = OpKind
WORD: Final = 1 << 16
WORK_MS_MAX: Final = 400  # Jobs take at most this long, so that most of them end while faults still strike.
APPENDS: Final = [*FILTERED.values()].index("AppendEntries")  # makes a filter fault drop appends


def in_bursts(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case with the clients' operations gathered into a few bursts. Some seeds also get
    difficulties such as a small store or a lagging member."""
    for purpose, share_ppm, change in (
        ("tokens of other calls", 200_000, _mixing_up),
        ("small store", 200_000, _in_small_store),
        ("many queues", 30_000, _spreading),
        ("bursts", 1_000_000, _gathered),
        ("one lock and one key", 300_000, _contending),
        ("lagging member", 250_000, _reading_behind),
        ("dying successor", 200_000, _handing_over),
        ("older level", 200_000, _at_older_level),
        ("small chunks", 500_000, _in_small_chunks),
    ):
        if (draw := Stream(case.seed, "in bursts", purpose)).chance(share_ppm):
            case = change(draw, case, case.subject.jobs)
    return with_only_ops(case, by_time(case.subject.ops))


def _first_leader_ns(case: Case[JobsOnCore]) -> int:
    """Return the time by which most runs have elected a leader."""
    return min(2 * case.subject.raft.election_ms * MS, case.chaos_ns // 2)


def _gathered(draw: Stream, case: Case[JobsOnCore], jobs: JobsKnobs) -> Case[JobsOnCore]:
    """Move the operations into bursts. Some bursts begin right before a fault, which then strikes
    commands in flight."""
    first_ns = _first_leader_ns(case)
    width_ns = draw.log_uniform(100 * US, 10 * MS)
    begins = [draw.between(first_ns, case.chaos_ns - width_ns) for _ in range(draw.between(2, 5))]
    struck = [fault.at_ns for fault in case.plan if first_ns < fault.at_ns <= case.chaos_ns - width_ns]
    begins += [at_ns - draw.below(3 * case.network.median_ns) for at_ns in draw.sample(struck, 2)]
    ops = [
        op if op.kind in OF_MEMBERSHIP else replace(op, at_ns=draw.choice(begins) + draw.below(width_ns))
        for op in case.subject.ops
    ]
    return case.with_subject(
        replace(case.subject, ops=tuple(ops), jobs=replace(jobs, work_ms=min(jobs.work_ms, WORK_MS_MAX)))
    )


def _draw_ops(draw: Stream, case: Case[JobsOnCore], kinds: tuple[OpKind, ...], count: int) -> list[Op]:
    clients = case.subject.jobs.clients
    return [
        op_from_number(0, draw.choice(kinds), draw.between(1, clients), draw.below(WORD))
        for _ in range(count)
    ]


def _contending(draw: Stream, case: Case[JobsOnCore], jobs: JobsKnobs) -> Case[JobsOnCore]:
    """Let all clients request one lock at once, and let many enqueue with the same unique key."""
    at_ns = draw.between(_first_leader_ns(case), case.chaos_ns)
    clients = range(1, jobs.clients + 1)
    locks = [LockOp(at_ns, client, wait=True, hold_ms=draw.between(1, 256)) for client in clients]
    unique = [
        replace(op.of(EnqueueOp), at_ns=at_ns, unique=True, key=0)
        for op in _draw_ops(draw, case, (K.ENQUEUE,), 6)
    ]
    return with_only_ops(case, (*case.subject.ops, *locks, *unique))


def _mixing_up(draw: Stream, case: Case[JobsOnCore], _: JobsKnobs) -> Case[JobsOnCore]:
    return with_only_ops(case, (*case.subject.ops, *_draw_ops(draw, case, (K.MIX_UP, K.MIX_UP, K.OFFER), 10)))


def _spreading(draw: Stream, case: Case[JobsOnCore], _: JobsKnobs) -> Case[JobsOnCore]:
    return with_only_ops(case, (*case.subject.ops, *_draw_ops(draw, case, (K.SPREAD,), 1)))


def _reading_behind(draw: Stream, case: Case[JobsOnCore], jobs: JobsKnobs) -> Case[JobsOnCore]:
    """Let member 1 receive heartbeats but no entries, while its own client reads and another client
    writes."""
    at_ns = draw.between(_first_leader_ns(case), case.chaos_ns * 3 // 4)
    for_ns = draw.between(case.chaos_ns // 16, case.chaos_ns // 4)
    write = op_from_number(at_ns + MS, K.COLLECT, 2, draw.below(WORD))
    reads = [
        op_from_number(
            at_ns + draw.below(for_ns), draw.choice((K.READ_LINEAR, K.READ_LOCAL)), 1, draw.below(WORD)
        )
        for _ in range(6)
    ]
    case = case.with_subject(
        replace(
            case.subject,
            ops=(*case.subject.ops, write, *reads),
            jobs=replace(jobs, colocated=max(1, jobs.colocated)),
        )
    )
    return with_plan(case, [Fault(at_ns, FaultKind.FILTER, for_ns, node=1, amount=APPENDS)])


def _handing_over(draw: Stream, case: Case[JobsOnCore], _: JobsKnobs) -> Case[JobsOnCore]:
    """Add a leadership transfer whose target crashes or freezes before the request, while it
    campaigns, or after it has won. In half of the runs the target crashes at the end of the chaos
    phase and stays down."""
    at_ns = draw.between(_first_leader_ns(case), case.chaos_ns * 7 // 8)
    node = draw.between(1, case.subject.voters)
    later_ns = draw.log_uniform(10 * US, 4 * (case.network.median_ns + case.disk.median_ns))
    kind = draw.choice((FaultKind.CRASH, FaultKind.CRASH, FaultKind.PAUSE))
    end = Fault(min(at_ns + later_ns, case.chaos_ns), kind, draw.log_uniform(MS, case.chaos_ns), node=node)
    if case.subject.voters > 2 and not case.subject.spares and draw.chance(500_000):
        case = case.with_subject(replace(case.subject, dead_in_calm=1))
        (node,) = Stream(case.seed, "calm").sample(case.nodes, 1)  # the node that `Phases` keeps down
        at_ns = case.chaos_ns - draw.between(MS, 10 * MS)
        end = Fault(at_ns + 10 * US, FaultKind.CRASH, case.chaos_ns, node=node)
    return with_plan(case, [Fault(at_ns, FaultKind.TRANSFER, 0, Target.ANY, node), end])


def _at_older_level(draw: Stream, case: Case[JobsOnCore], _: JobsKnobs) -> Case[JobsOnCore]:
    """Keep the cluster at an older format level, as if its last member had not been upgraded."""
    return at_level(case, draw.between(FIRST_LEVEL, NEWEST - 1))


def _in_small_store(draw: Stream, case: Case[JobsOnCore], jobs: JobsKnobs) -> Case[JobsOnCore]:
    max_jobs = draw.log_uniform(3, 30)
    max_locks = draw.between(1, 2)
    jobs = replace(jobs, least_retention_ms=draw.choice((0, 0, 200)), max_jobs=max_jobs, max_locks=max_locks)
    return case.with_subject(
        replace(
            case.subject,
            jobs=jobs,
            ops=(*case.subject.ops, *_draw_ops(draw, case, (K.SEND, K.LOCK, K.LEASED_LOCK), 8)),
        )
    )


def _in_small_chunks(draw: Stream, case: Case[JobsOnCore], _: JobsKnobs) -> Case[JobsOnCore]:
    return case.with_subject(
        replace(case.subject, machine=replace(case.subject.machine, chunk_bytes=draw.log_uniform(32, 1_024)))
    )
