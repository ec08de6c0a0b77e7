"""Adds operations other than simple jobs and locks to a case: a few kinds in each run, or all kinds
at once."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_core.jobs.levels import NEWEST
from quorker_core.member.upgrade import CHECK_MS
from quorker_sim.cases.case import Case, by_time, with_plan
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.numbered_ops import enqueue_from_number, op_from_number
from quorker_sim.cluster.cases.operations import EnqueueOp, Op, OpKind, PauseQueueOp, RecurOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import changes_versions, with_jobs, with_only_ops, with_ops
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = OpKind
WORD: Final = 1 << 16
OF_LEADERS: Final = (K.ADD_VOTER, K.ADD_LEARNER, K.REMOVE, K.SWAP)
FURTHER: Final = (
    K.CHAIN, K.BRIEF, K.RESCHEDULE, K.PAUSE_QUEUE, K.PULL, K.COLLECT, K.COLLECT, K.LEASED_LOCK, K.READ_LOCAL,
    K.READ_LINEAR, K.READ_LINEAR,
)  # fmt: skip
BY_STORAGE_API: Final = (
    K.CONTRACT, K.CONTRACT, K.OFFER, K.FETCH, K.FETCH, K.OWNED_LOCK, K.READ_JOB,
)  # fmt: skip
IN_BATCHES: Final = (K.BATCH, K.BATCH, K.BATCH, K.JOIN, K.CALL_OFF, K.REQUEUE)
OF_WORKERS: Final = (K.JOURNAL, K.JOURNAL, K.DIVIDE, K.PAUSE_SERVER)
SECOND_THOUGHTS: Final = (K.STRANGE, K.CANCEL_FETCH, K.CANCEL_LOCK, K.CANCEL_LOCK)


def with_more_operations(case: Case[JobsOnCore], ops_max: int) -> Case[JobsOnCore]:
    """Return the case with more kinds of client operations, each of which only some seeds get."""
    few = max(5, ops_max // 3)
    seed = case.seed
    draw = Stream(seed, "asks, further")
    if draw.chance(700_000):
        some = draw.sample(FURTHER, draw.between(2, 5))
        case = with_ops(case, _draw_ops(draw, case, some, draw.between(ops_max // 4, ops_max)))
    case = _by_storage_api(case)
    if (draw := Stream(seed, "room at the leader")).chance(100_000):
        case = with_jobs(case, pending_groups=draw.between(1, 4))
    if (draw := Stream(seed, "lost deliveries")).chance(200_000):
        case = with_jobs(case, max_lost_deliveries=draw.between(1, 2))
    for purpose, share_ppm, kinds, fewest, most in (
        ("recurring", 300_000, (K.RECUR,), 3, 16),
        ("in batches", 250_000, IN_BATCHES, 4, few),
        ("of workers", 250_000, OF_WORKERS, 4, few),
        ("second thoughts", 200_000, SECOND_THOUGHTS, 4, 24),
        ("plain jobs", 400_000, (K.SEND, K.EDIT), 4, 12),
    ):
        if (draw := Stream(seed, f"asks, {purpose}")).chance(share_ppm):
            case = with_ops(case, _draw_ops(draw, case, kinds, draw.between(fewest, most)))
    return _under_limits(case)


def _draw_ops(draw: Stream, case: Case[JobsOnCore], kinds: Sequence[OpKind], count: int) -> list[Op]:
    """Draw `count` operations of these kinds. Recurring jobs are declared early enough to fire."""
    recurs = len(kinds) == 1
    latest_ns = case.chaos_ns * 3 // 4 if recurs else case.chaos_ns
    return [
        op_from_number(
            draw.below(latest_ns),
            kinds[0] if recurs else draw.choice(kinds),
            draw.between(1, case.subject.jobs.clients),
            draw.below(WORD),
        )
        for _ in range(count)
    ]


def _by_storage_api(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case, for some seeds with clients that use the storage API for a share of their
    operations."""
    draw = Stream(case.seed, "asks, by contract")
    if not draw.chance(350_000):
        return case
    share_ppm = draw.between(100_000, 500_000)
    kinds = draw.sample(BY_STORAGE_API, draw.between(2, 5))
    ops = [
        op_from_number(op.at_ns, draw.choice(kinds), op.node, draw.below(WORD))
        if op.kind not in OF_LEADERS and draw.chance(share_ppm)
        else op
        for op in case.subject.ops
    ]
    return with_jobs(
        with_only_ops(case, ops),
        invisibility_ms=draw.choice((300_000, 1_500, 300)),
    )


def _under_limits(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case, for some seeds with limits on a share of the jobs."""
    draw = Stream(case.seed, "asks, under limits")
    if not draw.chance(350_000):
        return case
    share_ppm = draw.between(300_000, 900_000)
    ops = [
        op_from_number(op.at_ns, K.LIMITED, op.node, draw.below(WORD))
        if op.kind is K.ENQUEUE and draw.chance(share_ppm)
        else op
        for op in case.subject.ops
    ]
    return with_only_ops(case, ops)


# ---------------------------------------------------------------------- everything at once

DECK: Final = {
    K.MEDLEY: 7, K.RECUR: 6, K.LIMITED: 4, K.CHAIN: 4, K.LOCK: 4, K.ENQUEUE: 3, K.REQUEUE: 3, K.BRIEF: 2, K.BATCH: 2,
    K.JOIN: 2, K.DELETE: 2, K.JOURNAL: 3, K.DIVIDE: 2, K.PAUSE_SERVER: 2, K.RESCHEDULE: 2, K.PULL: 2, K.COLLECT: 2,
    K.OFFER: 2, K.FETCH: 2, K.CONTRACT: 1, K.CALL_OFF: 1, K.LEASED_LOCK: 1, K.OWNED_LOCK: 1, K.CLOSE: 1,
    K.READ_LOCAL: 1, K.READ_LINEAR: 1, K.READ_JOB: 1, K.CANCEL_FETCH: 2, K.CANCEL_LOCK: 2, K.STRANGE: 2, K.EDIT: 2,
    K.SEND: 2, K.MIX_UP: 2,
}  # fmt: skip
"""Says how often each kind of operation occurs in a run. Queues are also paused and resumed."""
STRIKES: Final = (
    FaultKind.CRASH, FaultKind.ISOLATE, FaultKind.WALL_JUMP, FaultKind.CLIENT_CRASH, FaultKind.CLIENT_PAUSE,
    FaultKind.LINE_RESET,
)  # fmt: skip
"""Each of these faults occurs at least once in every run."""
SAME_KEY: Final = 4  # how many pairs of jobs are enqueued with the same unique key


def with_every_operation(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Replace the clients' operations by all of `DECK`, and add one fault of each kind in
    `STRIKES`.

    Runs with few features find the bugs of those features sooner. But a bug that involves two
    features shows only in a run that uses both.
    """
    draw = Stream(case.seed, "everything")
    clients = case.subject.jobs.clients
    chaos_ns = case.chaos_ns
    ops = [op for op in case.subject.ops if op.kind in OF_LEADERS]
    ops += [
        op_from_number(draw.below(chaos_ns), kind, draw.between(1, clients), draw.below(2 * WORD))
        for kind, count in DECK.items()
        for _ in range(count)
    ]
    for name in ("tick", "tock"):
        number = draw.below(2 * WORD)
        declared = op_from_number(draw.below(chaos_ns // 8), K.RECUR, draw.between(1, clients), number)
        ops.append(replace(declared.of(RecurOp), name=name, act="every"))
    for _ in range(SAME_KEY):
        at_ns = draw.below(chaos_ns)
        number = draw.below(2 * WORD)
        for later_ns in (0, draw.below(50 * MS)):
            enqueue = enqueue_from_number(at_ns + later_ns, draw.between(1, clients), number)
            ops.append(replace(enqueue, unique=True))
    killer = enqueue_from_number(draw.below(chaos_ns), draw.between(1, clients))
    paused_ns = draw.below(chaos_ns // 2)
    queue = ("default", "other")[draw.below(2)]
    resumed_ns = paused_ns + draw.below(chaos_ns // 2)
    ops += [
        replace(killer, poison=True),
        PauseQueueOp(paused_ns, draw.between(1, clients), queue=queue),
        PauseQueueOp(resumed_ns, draw.between(1, clients), queue=queue, paused=False),
    ]
    strikes = [_strike(draw, case, kind) for kind in STRIKES]
    knobs = {"invisibility_ms": draw.choice((1_500, 300)), "max_lost_deliveries": draw.between(2, 4)}
    return with_jobs(with_plan(with_only_ops(case, by_time(ops)), strikes), **knobs)


def _strike(draw: Stream, case: Case[JobsOnCore], kind: FaultKind) -> Fault:
    return Fault(
        draw.between(case.chaos_ns // 8, case.chaos_ns),
        kind,
        draw.log_uniform(5 * MS, case.chaos_ns // 2),
        draw.choice((Target.LEADER, Target.FOLLOWER)),
        draw.between(1, case.subject.voters),
        draw.between(*rule_of(kind).bounds),
    )


def using_level_5(case: Case[JobsOnCore], *, always_administers: bool) -> Case[JobsOnCore]:
    """Return the case with features of format level 5: some schedules get dates, and some enqueues
    ask whether their job existed. A cluster at an older level refuses both."""
    if case.subject.jobs.supports < 5 and not changes_versions(case):
        return case
    draw = Stream(case.seed, "level 5")

    def changed(op: Op) -> Op:
        if isinstance(op, EnqueueOp) and op.unique:
            return replace(op, asks_existed=draw.chance(500_000))
        if isinstance(op, RecurOp) and draw.chance(300_000):
            return replace(op, start_ms=draw.choice((0, 1, 150, 600)), end_ms=draw.choice((0, 400, 1_500)))
        return op

    case = with_only_ops(case, map(changed, case.subject.ops))
    operator = Stream(case.seed, "operator")
    if not (operator.chance(250_000) or always_administers):
        return case
    return with_ops(case, _draw_ops(operator, case, (K.ADMINISTER,), operator.between(4, 16)))


def with_durable_jobs(case: Case[JobsOnCore], count: int) -> Case[JobsOnCore]:
    """Return the case with durable jobs. The reference model does not support durable jobs, so the
    run does not use it."""
    case = replace(
        case, subject=replace(case.subject, dead_in_calm=0), events_max=case.events_max + 10_000 * count
    )
    return with_jobs(case, durable_jobs=count, work_ms=20)


def with_drawn_operations(case: Case[JobsOnCore], most: int, durable_ppm: int) -> Case[JobsOnCore]:
    """Return the case with jobs that have random options, and with random commands. Some seeds also
    get durable jobs, if all members always have the newest format level. Earlier levels count the
    woken jobs of a tenant differently after a restart."""
    draw = Stream(case.seed, "drawn")
    may_be_durable = case.subject.jobs.supports == NEWEST and not changes_versions(case)
    if draw.chance(durable_ppm) and may_be_durable:
        case = with_durable_jobs(case, draw.between(1, 3))
    ops = [
        op
        for kind, share in ((K.JOBS, 2), (K.COMMAND, draw.choice((2, 4))), (K.SET_RULE, 6))
        for op in _draw_ops(draw, case, (kind,), draw.between(1 + most // share // 3, 1 + most // share))
    ]
    rules = _draw_ops(draw, replace(case, chaos_ns=case.chaos_ns // 4), (K.SET_RULE,), draw.below(5))
    case = replace(case, events_max=case.events_max + 2_000 * len(ops))
    if draw.chance(400_000):  # Some drawn jobs then kill their workers, and are soon quarantined.
        case = with_jobs(case, max_lost_deliveries=draw.between(1, 2))
    return _with_backlog(with_ops(case, [*ops, *rules]))


def after_warm_up(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case with its faults and operations delayed, for most seeds. A new cluster takes
    no commands until it has a leader and has raised its format level, which a check may delay."""
    if changes_versions(case) or Stream(case.seed, "warm-up").chance(150_000):
        return case
    wait_ns = (3 * case.subject.raft.election_ms + (CHECK_MS if case.subject.voters > 1 else 0)) * MS
    plan = tuple(replace(fault, at_ns=fault.at_ns + wait_ns) for fault in case.plan)
    ops = tuple(replace(op, at_ns=op.at_ns + wait_ns) for op in case.subject.ops)
    events_max = case.events_max + 20 * len(case.nodes) * wait_ns // MS
    return replace(
        case,
        subject=replace(case.subject, ops=ops),
        plan=plan,
        chaos_ns=case.chaos_ns + wait_ns,
        events_max=events_max,
    )


def _with_backlog(case: Case[JobsOnCore]) -> Case[JobsOnCore]:
    """Return the case, for some seeds with so few workers that jobs wait for their turn."""
    draw = Stream(case.seed, "backlog")
    if not draw.chance(400_000):
        return case
    visitors = case.subject.jobs.clients - draw.between(1, 2)
    work_ms = draw.log_uniform(5, 40)
    return with_jobs(case, slots=1, visitors=visitors, work_ms=work_ms)


def with_tenants(case: Case[JobsOnCore], each_max: int) -> Case[JobsOnCore]:
    """Return the case with jobs of tenants, ordered and debounced jobs, and changes of rules."""
    draw = Stream(case.seed, "tenants")
    for kind in (K.TENANT, K.ORDERED, K.DEBOUNCE, K.SET_RULE):
        case = with_ops(case, _draw_ops(draw, case, (kind,), draw.between(1, each_max)))
    return _with_backlog(case)


def with_aimed_operations(case: Case[JobsOnCore], each_max: int) -> Case[JobsOnCore]:
    """Return the case with added operations, among them `bulk`, `blend`, `aim` and `survey` (see
    `OpKind`). Some seeds get a store that fills up halfway through the run."""
    draw = Stream(case.seed, "aimed")
    for kind, most in (
        (K.BULK, 2),
        (K.BLEND, each_max),
        (K.AIM, 2 * each_max),
        (K.SURVEY, each_max // 2 + 1),
        (K.COLLECT, 2 * each_max),
        (K.CONTRACT, each_max // 2),
    ):
        case = with_ops(case, _draw_ops(draw, case, (kind, kind), draw.between(most // 2, most)))
    return with_jobs(case, max_jobs=draw.between(40, 100)) if draw.chance(250_000) else case
