"""Builds cases for bugs that ordinary runs show too rarely. Each function makes a case from a seed.

Election bugs need colliding elections, and lease bugs need holders that are cut off for about the
length of a lease. Without a mutant, these cases break no guarantee, so `quorker sim verify`
runs them too.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from typing import Final, TypedDict, Unpack

from quorker_sim.cases.case import OF_WORLD, Case, by_time
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_rules import mask_of_all, why_idle
from quorker_sim.cases.fault_table import HOUR_MS, YEAR_MS
from quorker_sim.cases.faults import Fault, FaultKind, Point, Target, Trap
from quorker_sim.cases.fields import DRAW_MAX, FieldValues
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs, RaftKnobs, SizeKnobs
from quorker_sim.cluster.cases.numbered_ops import enqueue_from_number, op_from_number
from quorker_sim.cluster.cases.operations import (
    EnqueueOp,
    LockOp,
    MemberOp,
    Move,
    Op,
    OpKind,
    PlainOp,
    ProposeOp,
    RaftOp,
    RecurOp,
)
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore, OnCore, StoreAlone
from quorker_sim.cluster.cases.variants import at_level, obstacle, with_only_ops, with_ops
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.workloads.profiles import (
    CHURN,
    DAMAGE,
    FILES,
    JOBS,
    JOBS_CHURN,
    LONG_JOBS,
    SHORT,
    STORE,
    expand_plain,
)
from quorker_sim.workloads.store_alone.cases import partner_of, store_case
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS

TRIO: Final = Profile("trio", (3,), (300, 900), 1, 40, 0)
FIVE: Final = replace(TRIO, name="five", sizes=(5,))
TRIO_JOBS: Final = Profile("trio jobs", (3,), (4_000, 6_000), 1, 60, 0, jobs=True, slower=3)
FILES_TRIO: Final = Profile("files trio", (3,), (300, 400), 1, 40, 0, files_ppm=MILLION)
HASTY: Final = {"election_ms": 20, "heartbeat_ms": 4}


class Changes(TypedDict, total=False):
    """Holds fields of a case or of its subject. A dict changes only the knobs that it names."""

    chaos_ns: int
    events_max: int
    network: NetworkKnobs | FieldValues
    disk: DiskKnobs | FieldValues
    clocks: tuple[ClockKnobs, ...]
    plan: tuple[Fault, ...]
    traps: tuple[Trap, ...]
    voters: int
    spares: int
    raft: RaftKnobs | FieldValues
    machine: MachineKnobs
    jobs: JobsKnobs | FieldValues
    ops: tuple[Op, ...]
    dead_in_calm: int
    steady: bool


def _changed[S: OnCore](case: Case[S], **changes: Unpack[Changes]) -> Case[S]:
    """Return the case with these fields replaced. Faults after the chaos are left out, and so is a
    steady phase that the changes rule out."""
    of_world: FieldValues = {}
    of_subject: FieldValues = {}
    for name, value in changes.items():
        record, values = (case, of_world) if name in OF_WORLD else (case.subject, of_subject)
        values[name] = replace(getattr(record, name), **value) if isinstance(value, dict) else value
    case = replace(case, subject=replace(case.subject, **of_subject), **of_world)
    plan = tuple(fault for fault in case.plan if fault.at_ns <= case.chaos_ns)
    subject = replace(case.subject, steady=case.subject.steady and not obstacle(case))
    return replace(case, subject=subject, plan=plan)


def _staged[S: OnCore](case: Case[S], **changes: Unpack[Changes]) -> Case[S]:
    """Return the case without its random faults and traps, and with `changes` applied."""
    usual: Changes = {"dead_in_calm": 0, "plan": (), "traps": ()}
    return _changed(case, **usual | changes)


def _times(case: Case, from_ms: int, every_ms: int) -> range:
    return range(from_ms * MS, case.chaos_ns, every_ms * MS)


def _healthy[S: OnCore](case: Case[S], **changes: Unpack[Changes]) -> Case[S]:
    """Return the case without random faults, with correct clocks, and with the usual network and
    disks."""
    raft = RaftKnobs(election_ms=150, heartbeat_ms=30)
    usual: Changes = {"clocks": (), "network": NetworkKnobs(), "disk": DiskKnobs(), "raft": raft}
    return _staged(case, **usual | changes)


def _draw_ops(draw: Stream, times: range, kinds: Sequence[OpKind], clients: int) -> tuple[Op, ...]:
    return tuple(
        op_from_number(at_ns, draw.choice(kinds), draw.between(1, clients), draw.below(1 << 16))
        for at_ns in times
    )


# ---------------------------------------------------------------------- runs of a campaign


def short(seed: int) -> Case[BareRaft]:
    return expand_plain(seed, SHORT)


def churning(seed: int) -> Case[BareRaft]:
    """Return a case with membership changes in every run."""
    return expand_plain(seed, CHURN)


def churning_at_work(seed: int) -> Case[JobsOnCore]:
    """Return a case with membership changes and a job store."""
    return expand_plain(seed, JOBS_CHURN)


def busy(seed: int) -> Case[JobsOnCore]:
    """Return a case of members with a job store, and clients that work."""
    return expand_plain(seed, LONG_JOBS)


def bursting(seed: int) -> Case[JobsOnCore]:
    """Return a short case with a job store, whose operations come in bursts."""
    return expand_plain(seed, JOBS)


def store_alone(focus: str) -> Callable[[int], Case]:
    """Return a function that makes the cases of the store's fuzzer with this focus."""

    def store(seed: int) -> Case:
        return store_case(seed, STORE.ops_max, focus)

    store.__name__ = f"store with {focus}"
    return store


def reads_with_a_history(seed: int) -> Case:
    """Return a case of the store's fuzzer in which related jobs end, and which often compares the
    queries with and without a history. Random commands come late, because they may turn it off."""
    draw = Stream(seed, "reads with a history")
    names = (*4 * ("end-relatives", "read"), "work", "follow", "EnqueueBatch", "DeleteJob", "read")
    return Case(StoreAlone(moves=tuple(Move(name, draw.below(DRAW_MAX)) for name in names)), seed)


def steps_with_tenants(seed: int) -> Case:
    """Return a case of the store's fuzzer that combines durable jobs with tenants."""
    paired = (each for each in count(1000 * seed) if partner_of(each, "steps") == "tenants")
    return store_case(next(paired), STORE.ops_max, "steps")


def on_files(seed: int) -> Case[BareRaft]:
    """Return a case whose disks are files."""
    return expand_plain(seed, FILES)


# ---------------------------------------------------------------------- elections and replication


def _collide(case: Case[BareRaft]) -> Case[BareRaft]:
    return _staged(
        case,
        traps=tuple([Trap(Point.VOTED, nth, (1 + nth % 5) * MS) for nth in range(1, 30, 3)]),
        raft={"election_ms": 18, "heartbeat_ms": 4, "pre_vote": False},
        network={"latency": "heavy", "median_ns": 3 * MS, "late_ppm": 200_000, "late_max_ns": 80 * MS},
        disk={"median_ns": MS // 10},
    )


def colliding(seed: int) -> Case[BareRaft]:
    """Return a case with several candidates in every term: short elections, a slow network, and
    voters that crash after voting."""
    return _collide(expand_plain(seed, TRIO))


def colliding_five(seed: int) -> Case[BareRaft]:
    """Return a case like `colliding`, with five members and many duplicated messages."""
    return _changed(_collide(expand_plain(seed, FIVE)), network={"duplicate_ppm": 500_000})


def colliding_politely(seed: int) -> Case[BareRaft]:
    """Return a case like `colliding`, with pre-votes."""
    return _changed(colliding(seed), raft={"pre_vote": True})


def steady(seed: int) -> Case[BareRaft]:
    """Return a case of three healthy members, with the steady phase that checks leader stability
    and failover."""
    return _staged(
        expand_plain(seed, TRIO),
        steady=True,
        clocks=(),
        raft={"pre_vote": True, "check_quorum": True},
        network=NetworkKnobs(),
        disk=DiskKnobs(),
    )


def diverging(seed: int) -> Case[BareRaft]:
    """Return a case in which leaders are cut off in turn while all members propose, with one entry
    per append."""
    draw = Stream(seed, "diverging")
    case = expand_plain(seed, FIVE if seed % 2 else TRIO)
    ops = [
        op_from_number(at_ns, OpKind.PROPOSE, draw.between(1, case.subject.voters), draw.choice((1, 1, 4)))
        for at_ns in _times(case, 20, 2)
    ]
    ways = (FaultKind.ISOLATE, FaultKind.MUTE)
    plan = [
        Fault(at_ns, draw.choice(ways), draw.between(20, 120) * MS, Target.LEADER)
        for at_ns in _times(case, 60, 50)
    ]
    return _staged(
        case,
        events_max=4 * case.events_max,
        plan=tuple(plan),
        ops=tuple(ops),
        raft=HASTY | {"check_quorum": False, "max_append_bytes": 0},
        network={"median_ns": MS, "late_ppm": 100_000, "late_max_ns": 100 * MS, "loss_ppm": 50_000},
    )


def installing(seed: int) -> Case[BareRaft]:
    """Return a case like `diverging` with frequent snapshots and no log kept behind them, so that
    members that were cut off must install a snapshot."""
    return _changed(
        diverging(seed),
        machine=MachineKnobs(snapshot_every=3, apply_ns=MS),
        raft={"max_append_bytes": 200},
        network={"duplicate_ppm": 200_000},
        disk={"median_ns": 2 * MS},
    )


def swapping(seed: int) -> Case[BareRaft]:
    """Return a case in which voters are constantly swapped while leaders are isolated and members
    are slow to apply entries."""
    draw = Stream(seed, "swapping")
    case = expand_plain(seed, CHURN)
    nodes = case.subject.voters + case.subject.spares
    kinds = (OpKind.SWAP, OpKind.SWAP, OpKind.ADD_VOTER, OpKind.REMOVE, OpKind.PROPOSE)
    ops = [
        op_from_number(at_ns, draw.choice(kinds), draw.between(1, nodes), draw.between(1, nodes))
        for at_ns in _times(case, 40, 8)
    ]
    plan: list[Fault] = []
    for at_ns in _times(case, 60, 60):
        kind = draw.choice((FaultKind.ISOLATE, FaultKind.CRASH, FaultKind.SPLIT, FaultKind.SLOW_APPLIER))
        amount = 20 * MS if kind is FaultKind.SLOW_APPLIER else draw.below(1 << 16)
        target = draw.choice((Target.LEADER, Target.ANY))
        plan.append(Fault(at_ns, kind, draw.between(10, 100) * MS, target, draw.between(1, nodes), amount))
    everybody = mask_of_all(case)
    plan = [
        replace(each, amount=each.amount & everybody) if each.kind is FaultKind.SPLIT else each
        for each in plan
    ]
    plan = [each for each in plan if not any(why_idle(each, case))]
    return _changed(case, plan=tuple(plan), traps=(), ops=tuple(ops), raft=HASTY, network={"median_ns": MS})


def breaking(seed: int) -> Case[BareRaft]:
    """Return a case that sends real bytes over connections that reset constantly, with snapshots
    and swapped voters."""
    draw = Stream(seed, "breaking")
    case = swapping(seed)
    resets = [
        Fault(at_ns, FaultKind.CONNECTION_RESET, MS, node=draw.between(1, len(case.nodes)))
        for at_ns in _times(case, 20, 15)
    ]
    machine = MachineKnobs(snapshot_every=6)
    return _changed(case, plan=by_time((*case.plan, *resets)), machine=machine, network={"wire_bytes": True})


# ---------------------------------------------------------------------- reads


def reading(seed: int) -> Case[BareRaft]:
    """Return a case in which leaders are cut off repeatedly, while all members serve reads."""
    draw = Stream(seed, "reading")
    case = expand_plain(seed, TRIO)
    ops = [
        op_from_number(
            at_ns, draw.choice((OpKind.READ, OpKind.READ, OpKind.PROPOSE)), draw.choice((0, 1, 2, 3))
        )
        for at_ns in _times(case, 20, 3)
    ]
    plan = [
        Fault(at_ns, FaultKind.ISOLATE, draw.between(20, 80) * MS, Target.LEADER)
        for at_ns in _times(case, 60, 90)
    ]
    return _staged(case, plan=tuple(plan), ops=tuple(ops), raft=HASTY, network={"median_ns": MS})


def forwarded_reads(seed: int) -> Case[BareRaft]:
    """Return a case in which followers read and restart within milliseconds, while old answers are
    in flight."""
    draw = Stream(seed, "forwarded reads")
    ops: list[RaftOp] = []
    at_ms = 150
    while at_ms < 900:
        is_read = draw.chance(600_000)
        node = draw.between(1, 3)
        ops.append(PlainOp(at_ms * MS, OpKind.READ, node) if is_read else ProposeOp(at_ms * MS, node))
        at_ms += draw.between(1, 6)
    plan = [
        Fault(draw.between(150, 900) * MS, FaultKind.CRASH, draw.log_uniform(MS, 8 * MS), Target.FOLLOWER, draw.between(1, 3))
        for _ in range(25)
    ]  # fmt: skip
    return Case(
        BareRaft(ops=tuple(ops), raft=RaftKnobs(election_ms=80, heartbeat_ms=8)),
        seed=seed,
        chaos_ns=900 * MS,
        plan=by_time(plan),
        network=NetworkKnobs(late_ppm=200_000, late_max_ns=60 * MS),
        disk=DiskKnobs(median_ns=MS // 10),
    )


def asking(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients of isolated, frozen or slow members read those members' local
    state while other clients write."""
    draw = Stream(seed, "asking")
    case = expand_plain(seed, LONG_JOBS)
    kinds = (OpKind.READ_LOCAL, OpKind.READ_LOCAL, OpKind.READ_LINEAR, OpKind.ENQUEUE)
    ops = _draw_ops(draw, range(200 * MS, 1_500 * MS, 7 * MS), kinds, 5)
    ways = (FaultKind.ISOLATE, FaultKind.PAUSE, FaultKind.DEAF)
    plan = [
        Fault(draw.between(300, 1_200) * MS, draw.choice(ways), draw.between(100, 600) * MS, Target.LEADER)
        for _ in range(3)
    ]
    jobs = {"clients": 5, "colocated": 3, "stuck_ms": 10_000}
    return _staged(
        case, voters=3, spares=0, chaos_ns=1_500 * MS, jobs=jobs, ops=ops, plan=by_time(plan), clocks=()
    )


def roaming(seed: int) -> Case[JobsOnCore]:
    """Return a case like `asking`, whose clients switch to another member after a short silence."""
    return _changed(asking(seed), jobs={"colocated": 0, "stuck_ms": 60})


# ---------------------------------------------------------------------- features of the job store


def limited(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients mostly enqueue limited jobs, and move, pull and delete
    them."""
    case = busy(seed)
    kinds = (*[OpKind.LIMITED] * 4, OpKind.PULL, OpKind.DELETE, OpKind.FETCH)
    ops = _draw_ops(Stream(seed, "limited"), _times(case, 200, 40), kinds, case.subject.clients)
    return with_only_ops(case, ops)


def busy_at_level_3(seed: int) -> Case[JobsOnCore]:
    """Return a case like `busy` at format level 3, where wall time never goes back and each
    completion is sent alone. At later levels, some of the mutants that use this case are
    harmless, and others are reported by a different oracle."""
    return at_level(busy(seed), 3)


def working(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients write job logs, change their slot allocation and pause each
    other."""
    case = busy(seed)
    kinds = (*[OpKind.JOURNAL] * 2, OpKind.DIVIDE, OpKind.PAUSE_SERVER, *[OpKind.ENQUEUE] * 2)
    ops = _draw_ops(Stream(seed, "working"), _times(case, 200, 25), kinds, case.subject.clients)
    return with_only_ops(case, ops)


def by_contract(seed: int) -> Case[JobsOnCore]:
    """Return a case without faults, in which clients use the storage API beside ordinary jobs."""
    case = busy(seed)
    kinds = (
        OpKind.CONTRACT, OpKind.CONTRACT, OpKind.OFFER, OpKind.FETCH, OpKind.FETCH, OpKind.OWNED_LOCK, OpKind.ENQUEUE,
        OpKind.COLLECT,
    )  # fmt: skip
    ops = _draw_ops(Stream(seed, "by contract"), _times(case, 200, 40), kinds, case.subject.clients)
    return _staged(case, ops=ops, jobs={"invisibility_ms": 300})


def in_batches(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients make batches, and start, delete and cancel members, without
    faults."""
    case = busy(seed)
    kinds = (*[OpKind.BATCH] * 3, OpKind.JOIN, OpKind.CALL_OFF, OpKind.REQUEUE, OpKind.DELETE)
    ops = _draw_ops(Stream(seed, "in batches"), _times(case, 200, 40), kinds, case.subject.clients)
    return _staged(case, ops=ops, jobs={"work_ms": 40})


def keeping_time(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients edit, pause, trigger and remove recurring jobs, while leaders
    are cut off."""
    draw = Stream(seed, "keeping time")
    case = expand_plain(seed, replace(TRIO_JOBS, chaos_ms=(2_000, 3_000)))
    ops = [
        op_from_number(at_ns, OpKind.RECUR, draw.between(1, 3), draw.below(1 << 16))
        for at_ns in _times(case, 200, 60)
    ]
    plan = [
        Fault(at_ns, FaultKind.ISOLATE, draw.between(100, 300) * MS, Target.LEADER)
        for at_ns in _times(case, 500, 700)
    ]
    jobs = JobsKnobs(clients=3, colocated=1, slots=4, work_ms=5, rounds=8)
    network = NetworkKnobs(median_ns=4 * MS)
    return _staged(case, plan=tuple(plan), ops=tuple(ops), clocks=(), network=network, jobs=jobs)


def keeping_dates(seed: int) -> Case[JobsOnCore]:
    """Return a case like `keeping_time`, with a start date and an end date on every schedule."""
    case = keeping_time(seed)
    ops = [replace(op, start_ms=50, end_ms=300) if isinstance(op, RecurOp) else op for op in case.subject.ops]
    return with_only_ops(case, ops)


def wrong_for_good(seed: int) -> Case[JobsOnCore]:
    """Return a case in which all wall clocks jump ahead and stay there, while schedules fire."""
    draw = Stream(seed, "wrong for good")
    case = keeping_time(seed)
    declared = [
        replace(op_from_number(at_ms * MS, OpKind.RECUR, 1, 0).of(RecurOp), name=name, act=act)
        for at_ms, name, act in ((300, "tick", "cron"), (310, "tock", "every"))
    ]
    work = [
        op_from_number(at_ns, OpKind.ENQUEUE, draw.between(1, 3), draw.below(1 << 16))
        for at_ns in _times(case, 400, 50)
    ]
    ahead_ms = draw.between(HOUR_MS, YEAR_MS)
    fault = Fault(600 * MS, FaultKind.CLOCK_WRONG_FOR_GOOD, case.chaos_ns, Target.ALL, amount=ahead_ms)
    return _changed(case, plan=(fault,), ops=(*declared, *work))


def timed_delays(seed: int) -> Case[JobsOnCore]:
    """Return a healthy case with two delays, which end when the clocks are right again. One was
    planned before the clocks jumped ahead or back, and the other one meanwhile."""
    draw = Stream(seed, "timed delays")
    by_ms = draw.between(2_000, HOUR_MS) * (-1 if seed % 2 else 1)
    fault = Fault(400 * MS, FaultKind.CLOCK_WRONG_FOR_GOOD, 400 * MS, Target.ALL, amount=by_ms)
    ops = [EnqueueOp(at_ms * MS, 1, delay_ms=draw.between(1_000, 4_000)) for at_ms in (300, 600)]
    jobs = JobsKnobs(clients=1, colocated=0, ttl_ms=5_000, reliable=True)
    return Case(
        JobsOnCore(voters=draw.choice((1, 3)), ops=tuple(ops), jobs=jobs),
        seed,
        chaos_ns=800 * MS,
        plan=(fault,),
    )


# ---------------------------------------------------------------------- leases


def cut_off(seed: int) -> Case[JobsOnCore]:
    """Return a case in which workers are cut off repeatedly for about the length of a lease."""
    draw = Stream(seed, "cut off")
    case = expand_plain(seed, TRIO_JOBS)
    stall = FaultKind.LINE_STALL
    ways = (FaultKind.ISOLATE, FaultKind.DEAF, stall, stall, FaultKind.CLIENT_PAUSE)
    plan = [
        Fault(at_ns, draw.choice(ways), draw.between(300, 2_000) * MS, Target.ANY, draw.between(1, 3))
        for at_ns in _times(case, 300, 350)
    ]
    return _staged(
        case,
        plan=tuple(plan),
        ops=tuple(replace(op, node=min(op.node, 4)) for op in case.subject.ops),
        raft={"election_ms": 150, "heartbeat_ms": 30, "pre_vote": True, "check_quorum": True},
        network=NetworkKnobs(),
        disk=DiskKnobs(),
        jobs=JobsKnobs(clients=4, colocated=2, slots=2, work_ms=600, stuck_ms=300),
    )


def overloaded(seed: int) -> Case[JobsOnCore]:
    """Return a case like `cut_off`, with a slow disk, only one batch of commands in flight, small
    queues and too many requests."""
    case = cut_off(seed)
    return _changed(
        case,
        ops=tuple(_enqueued(Stream(seed, "overloaded"), _times(case, 100, 5))),
        disk=DiskKnobs(median_ns=8 * MS),
        events_max=4 * case.events_max,
        jobs={"rounds": 1, "work_ms": 5, "pending_groups": 3},
    )


def small_entries(seed: int) -> Case[JobsOnCore]:
    """Return a case like `overloaded`, in which few commands fill a log entry."""
    case = overloaded(seed)
    return case.with_subject(replace(case.subject, sizes=SizeKnobs(entry_work=6), prompt=True))


def repeating(seed: int) -> Case[JobsOnCore]:
    """Return a case like `overloaded`, with impatient clients, so that members refuse the
    second copy of a request whose first copy they have accepted."""
    case = overloaded(seed)
    case = replace(case, subject=replace(case.subject, ops=()), chaos_ns=1_200 * MS, plan=())
    draw = Stream(seed, "repeating")
    ops = [replace(op, patience_ms=draw.between(20, 90)) for op in _enqueued(draw, _times(case, 600, 15))]
    return _changed(case, ops=tuple(ops), disk=DiskKnobs(median_ns=30 * MS), jobs={"retransmit_ms": 15})


def unanswered(seed: int) -> Case[JobsOnCore]:
    """Return a case in which all connections stall for about the length of a lease, while slow
    disks delay both the clients' last requests and the expiry of their sessions."""
    draw = Stream(seed, "unanswered")
    case = cut_off(seed)
    plan: list[Fault] = []
    ops: list[Op] = []
    for at_ns in _times(case, 1_000, 2_400):
        for_ns = draw.between(900, 1_300) * MS
        last_requests = _enqueued(draw, range(at_ns - 200 * MS, at_ns, 20 * MS))
        ops += [replace(op, patience_ms=5_000) for op in last_requests]
        plan += [Fault(at_ns, FaultKind.LINE_STALL, for_ns, node=node) for node in (1, 2, 3)]
        plan.append(Fault(at_ns + for_ns - MS, FaultKind.LINE_RESET, MS, Target.FOLLOWER))
    return _changed(
        case,
        plan=tuple(plan),
        ops=tuple(ops),
        disk=DiskKnobs(median_ns=25 * MS),
        jobs={"colocated": 0, "stuck_ms": 2_000},
    )


def _enqueued(draw: Stream, times: range) -> list[EnqueueOp]:
    return [enqueue_from_number(at_ns, draw.between(1, 4), draw.below(1 << 16)) for at_ns in times]


def handing_over(seed: int) -> Case[JobsOnCore]:
    """Return a case in which workers crash, and leaders are asked to transfer to a member that
    cannot take over."""
    case = cut_off(seed)
    plan = [
        *(Fault(at, FaultKind.CLIENT_CRASH, 3_000 * MS) for at in _times(case, 300, 700)),
        *(Fault(at, FaultKind.DEAF, 280 * MS, node=3) for at in _times(case, 300, 400)),
        *(Fault(at, FaultKind.TRANSFER, MS, node=3) for at in _times(case, 320, 400)),
    ]
    return replace(case, plan=by_time(plan))


def cut_off_from_leaders(seed: int) -> Case[JobsOnCore]:
    """Return a case in which followers lose the leader repeatedly, while their clients wait only
    briefly."""
    draw = Stream(seed, "cut off from leaders")
    case = expand_plain(seed, replace(TRIO_JOBS, chaos_ms=(1_500, 2_000)))
    plan = [
        Fault(at_ns, FaultKind.ISOLATE, 250 * MS, Target.FOLLOWER, draw.between(1, 3))
        for at_ns in _times(case, 300, 350)
    ]
    ops = [EnqueueOp(at_ns, draw.between(1, 3), patience_ms=40) for at_ns in _times(case, 250, 3)]
    return _healthy(
        case,
        plan=tuple(plan),
        ops=tuple(ops),
        jobs=JobsKnobs(clients=3, colocated=3, work_ms=0),
    )


def crowded(seed: int) -> Case[JobsOnCore]:
    """Return a case with a small store, which evicts finished jobs to accept new ones."""
    draw = Stream(seed, "crowded")
    kinds = (OpKind.ENQUEUE, OpKind.ENQUEUE, OpKind.CHAIN, OpKind.BATCH, OpKind.DELETE)
    case = _healthy(
        expand_plain(seed, TRIO_JOBS),
        machine=MachineKnobs(snapshot_every=50),
        jobs=JobsKnobs(
            clients=3,
            colocated=3,
            work_ms=10,
            max_jobs=30,
            least_retention_ms=draw.choice((0, 300)),
        ),
    )
    return with_only_ops(case, _draw_ops(draw, _times(case, 300, 30), kinds, 3))


def editing(seed: int) -> Case[JobsOnCore]:
    """Return a case like `crowded`, whose jobs have no options and get their arguments edited."""
    case = crowded(seed)
    draw = Stream(seed, "editing")
    edits = _draw_ops(draw, _times(case, 310, 30), (OpKind.SEND, OpKind.EDIT), case.subject.clients)
    return with_ops(case, edits)


def contending(seed: int) -> Case[JobsOnCore]:
    """Return a case in which all clients request the same two locks and are cut off meanwhile. Some
    hold a lock, or wait for it, for longer than a session lasts."""
    draw = Stream(seed, "contending")
    case = cut_off(seed)
    ops = [
        op_from_number(at_ns, OpKind.LOCK, draw.between(1, 4), draw.below(1 << 10) | 2)
        for at_ns in _times(case, 200, 30)
    ]
    return with_only_ops(case, (replace(op.of(LockOp), hold_ms=draw.log_uniform(10, 4_000)) for op in ops))


def lagging(seed: int) -> Case[JobsOnCore]:
    """Return a case in which members with slow disks are cut off and catch up by snapshots."""
    draw = Stream(seed, "lagging")
    case = cut_off(seed)
    plan = [
        Fault(at_ns, FaultKind.ISOLATE, draw.between(100, 400) * MS, Target.FOLLOWER, draw.between(1, 3))
        for at_ns in _times(case, 300, 400)
    ]
    machine = MachineKnobs(snapshot_every=8)
    disk = DiskKnobs(median_ns=8 * MS)
    return replace(case, subject=replace(case.subject, machine=machine), plan=tuple(plan), disk=disk)


def trimming(seed: int) -> Case[JobsOnCore]:
    """Return a case like `lagging`, with almost no log in memory, and snapshots only for members
    that need one."""
    case = lagging(seed)
    return case.with_subject(replace(case.subject, machine=MachineKnobs(keep_bytes=1)))


def visiting(seed: int) -> Case[JobsOnCore]:
    """Return a case in which clients that take no jobs hold locks for longer than idle sessions
    stay open."""
    draw = Stream(seed, "visiting")
    case = expand_plain(seed, TRIO_JOBS)
    ops = [
        replace(op.of(LockOp), hold_ms=draw.between(500, 2_000))
        for op in _draw_ops(draw, _times(case, 100, 300), (OpKind.LOCK,), 4)
    ]
    jobs = JobsKnobs(clients=4, visitors=3)
    return _staged(case, ops=tuple(ops), clocks=(), network=NetworkKnobs(), disk=DiskKnobs(), jobs=jobs)


def stalling(seed: int) -> Case[JobsOnCore]:
    """Return a case in which followers' disks stall for so long that the followers need a snapshot.
    They then skip log entries that grant jobs to their workers. The workers also pull jobs."""
    draw = Stream(seed, "stalling")
    case = cut_off(seed)
    plan = [
        Fault(at_ns, FaultKind.DISK_STALL, draw.between(100, 300) * MS, Target.FOLLOWER)
        for at_ns in _times(case, 300, 400)
    ]
    return replace(
        case,
        subject=replace(
            case.subject,
            ops=_draw_ops(draw, _times(case, 100, 10), (OpKind.ENQUEUE, OpKind.PULL), 3),
            machine=MachineKnobs(snapshot_every=8),
            jobs=JobsKnobs(clients=3, colocated=3, slots=4, work_ms=100),
        ),
        plan=tuple(plan),
    )


def late_grants(seed: int) -> Case[JobsOnCore]:
    """Return a case in which a worker's grants are held up until another worker runs the jobs."""
    draw = Stream(seed, "late grants")
    case = expand_plain(seed, replace(TRIO_JOBS, chaos_ms=(3_000, 3_500)))
    at_ns = draw.between(700, 900) * MS
    stall = Fault(at_ns, FaultKind.LINE_STALL, draw.between(1_200, 1_800) * MS, node=draw.between(1, 3))
    ops = tuple(EnqueueOp(at_ns + place * MS, 1) for place in range(4))
    jobs = JobsKnobs(clients=2, colocated=0, slots=2, work_ms=1_000, reliable=True, stuck_ms=2_500)
    return _healthy(case, plan=(stall,), ops=ops, jobs=jobs)


def napping(seed: int) -> Case[JobsOnCore]:
    """Return a case in which workers freeze after a request, wake to the answer and are then cut
    off."""
    draw = Stream(seed, "napping")
    case = expand_plain(seed, TRIO_JOBS)
    plan: list[Fault] = []
    ops = _enqueued(draw, _times(case, 200, 150))
    for at_ns in _times(case, 800, 2_400):
        worker = draw.between(2, 3)
        ops.append(enqueue_from_number(at_ns - 2 * MS, worker + 1, draw.below(1 << 16)))
        plan.append(Fault(at_ns, FaultKind.CLIENT_PAUSE, draw.between(250, 700) * MS, node=worker))
        plan += [Fault(at_ns + 60 * MS, FaultKind.LINE_STALL, 1_800 * MS, node=node) for node in (1, 2, 3)]
    return _healthy(
        case,
        plan=tuple(plan),
        ops=by_time(ops),
        network=NetworkKnobs(median_ns=2 * MS),
        disk=DiskKnobs(median_ns=4 * MS),
        jobs=JobsKnobs(clients=4, colocated=2, slots=4, work_ms=600, stuck_ms=1_500),
    )


# ---------------------------------------------------------------------- changes of the members


def retiring(seed: int) -> Case[JobsOnCore]:
    """Return a case of three healthy members with a job store, until the leader is stopped."""
    return _healthy(
        expand_plain(seed, replace(TRIO_JOBS, chaos_ms=(300, 600))),
        steady=True,
    )


def joining(seed: int) -> Case[JobsOnCore]:
    """Return a case in which an operator adds a fourth member."""
    case = retiring(seed)
    at_ns = Stream(seed, "joining").below(case.chaos_ns)
    return with_ops(
        case.with_subject(replace(case.subject, spares=1, steady=False)),
        [MemberOp(at_ns, OpKind.ADD_MEMBER, 4)],
    )


# ---------------------------------------------------------------------- disks


def damaged(seed: int) -> Case[BareRaft]:
    """Return a case in which members repeatedly crash or lose data. Elections are frequent, so a
    member that has forgotten a vote or an entry soon takes part in one."""
    case = expand_plain(seed, replace(DAMAGE, sizes=(3,)))
    kinds = (FaultKind.LOSE_SUFFIX, FaultKind.CRASH, FaultKind.WIPE, FaultKind.ISOLATE)
    targets = (Target.FOLLOWER, Target.LEADER)
    plan = [
        Fault(at_ns, kinds[position % 4], 30 * MS, targets[position % 2], 1 + position % 3, 40)
        for position, at_ns in enumerate(_times(case, 80, 45))
    ]
    return _changed(case, plan=tuple(plan), traps=(), raft={"election_ms": 24, "heartbeat_ms": 5})


def dying(seed: int) -> Case[BareRaft]:
    """Return a case in which members with slow disks crash in turn and restart at once, while all
    propose."""
    case = expand_plain(seed, FILES_TRIO)
    plan = [Fault(at_ns, FaultKind.CRASH, MS, node=1 + at_ns // MS % 3) for at_ns in _times(case, 30, 20)]
    return _staged(
        case,
        plan=tuple(plan),
        ops=tuple([ProposeOp(at_ns, 1 + at_ns // MS % 3) for at_ns in _times(case, 20, 2)]),
        raft=HASTY | {"pre_vote": True},
        network=NetworkKnobs(median_ns=MS // 4),
        disk={"segment_bytes": 1_024, "median_ns": 2 * MS, "latency": "uniform"},
    )


def saving(seed: int) -> Case[BareRaft]:
    """Return a case like `dying`, with a snapshot every few entries."""
    case = dying(seed)
    return case.with_subject(replace(case.subject, machine=MachineKnobs(snapshot_every=4)))


def damaging(seed: int) -> Case[BareRaft]:
    """Return a case in which each run damages a disk and crashes its member."""
    draw = Stream(seed, "damaging")
    case = expand_plain(seed, FILES_TRIO)
    at_ns = draw.between(case.chaos_ns // 4, case.chaos_ns)
    ways = (FaultKind.FILE_ROT, FaultKind.FILE_ROT, FaultKind.FILE_STALE, FaultKind.FILE_MISDIRECTED)
    blow = Fault(at_ns, draw.choice(ways), MS, node=draw.between(1, 3), amount=draw.below(1 << 31) * 2 + 1)
    return _staged(case, plan=(blow,))


def wiped(seed: int) -> Case[BareRaft]:
    """Return a case in which a disk is wiped, and its member crashes repeatedly while it
    rejoins."""
    draw = Stream(seed, "wiped")
    case = expand_plain(seed, FILES_TRIO)
    node = draw.between(1, 3)
    at_ns = draw.between(60, 150) * MS
    deaths = [Fault(at_ns + after * MS, FaultKind.CRASH, MS, node=node) for after in range(4, 60, 6)]
    return _staged(case, plan=(Fault(at_ns, FaultKind.WIPE, MS, node=node), *deaths))
