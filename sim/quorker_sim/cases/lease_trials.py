"""Turns most seeds of the real stack into small runs with one focus.

A large run draws few faults for its CPU time, and they seldom hit a short path of the code. A
*trial* has one situation in which leases are at risk, and nothing else. With an App, many other
seeds keep only a few actions of two kinds.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.application import DISTURBING
from quorker_sim.cases.case import DRAW_MAX, Case, Fault, FaultKind, Op, OpKind, Target, by_time, with_jobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.real_stack import AROUND_CLIENTS, OF_MEMBERSHIP, draw_fault, moment
from quorker_sim.world.kernel import MS, SECOND
from quorker_sim.world.randomness import MILLION, Stream

F, K = FaultKind, OpKind
OF_ONE_MEMBER: Final = (
    *3 * (F.SILENT_CRASH, F.PAUSE), F.CRASH, F.STOP, F.ISOLATE, F.DEAF, F.MUTE, F.LINE_STALL, F.DISK_STALL,
)  # fmt: skip
OF_HOLDERS: Final = (
    *4 * (F.CLIENT_ISOLATE,),
    F.CLIENT_PAUSE,
    F.LINE_STALL,
    F.SILENT_CRASH,
    F.CLIENT_CLOCK_RATE,
)
SLOW_NS: Final = 10 * MS  # On slower networks and disks, an election can outlast a lease.
TIMINGS: Final = (*3 * (("default", 10_000),), ("fast", 5_000))  # each with its usual lease
SETTLED_NS: Final = 5 * SECOND  # By then, clients with the default timing have moved to the leader.
MOMENTS: Final = (1, 16)  # the first and the last moment at which a call is cancelled


def has_one_failure_at_most(case: Case) -> bool:
    """Return whether all members of at least three stay healthy and connected, except for one."""
    failures = [fault.kind for fault in case.plan if fault.kind is not F.CLIENT_CANCEL]
    is_disturbed = any(op.kind in OF_MEMBERSHIP or op.action in DISTURBING for op in case.ops)
    is_slow = max(case.network.median_ns, case.disk.median_ns) > SLOW_NS or case.machine.snapshot_failure_ppm
    is_single = len(failures) <= 1 and {*failures} <= {*OF_ONE_MEMBER}
    return case.voters >= 3 and is_single and not is_disturbed and not is_slow


def trial(draw: Stream, like: Case) -> Case:
    """Return a trial with the network, the disks and the clocks of the case `like`."""
    case = replace(like, spares=0, plan=(), ops=(), restores=False)
    case = replace(case, machine=replace(case.machine, snapshot_failure_ppm=0))
    case = with_jobs(case, slots=2, work_ms=20, supports=NEWEST)
    kinds = (_failing_member, _failing_member, _cut_off, _cut_off, _cancelling, _cancelling, _fetching)
    case = draw.choice(kinds[:-1] if case.application else kinds)(draw, case)
    clocks = like.clocks and (*like.clocks, *like.clocks, *like.clocks)
    return without_idle_faults(replace(case, clocks=clocks, plan=by_time(case.plan), ops=by_time(case.ops)))


def _failing_member(draw: Stream, case: Case) -> Case:
    """One member of three fails for longer than a lease, while all workers are busy."""
    at_ns = draw.between(SETTLED_NS // MS, 9_000) * MS
    target = draw.choice((Target.LEADER, Target.LEADER, Target.FOLLOWER))
    timing, ttl_ms = draw.choice(TIMINGS)
    fault = Fault(at_ns, draw.choice(OF_ONE_MEMBER), ttl_ms * MS, target, draw.between(1, 3))
    case = replace(case, voters=3, chaos_ns=at_ns + fault.for_ns, plan=(fault,))
    case = with_jobs(case, timing=timing, ttl_ms=ttl_ms, endless_ppm=MILLION)
    case = with_jobs(case, clients=4, colocated=draw.below(2), slots=1)
    return replace(case, ops=tuple(_job(draw, case, draw.below(SECOND) + 3 * SECOND) for _ in range(4)))


def _cut_off(draw: Stream, case: Case) -> Case:
    """Holders that never end by themselves lose their leases, some of them during a shutdown."""
    case = replace(case, voters=draw.choice((1, 1, 3)), chaos_ns=4 * SECOND)
    case = with_jobs(case, clients=2, colocated=0, endless_ppm=700_000, grace_ms=draw.choice((100, 3_000)))
    early = replace(case, chaos_ns=2 * SECOND)
    plan = [
        replace(draw_fault(draw, early, OF_HOLDERS), for_ns=draw.between(700, 2_000) * MS)
        for _ in range(draw.between(1, 3))
    ]
    plan = [replace(each, client=draw.between(1, 2)) if each.kind in OF_CLIENTS else each for each in plan]
    ops = [_job(draw, case, moment(draw, early) // 2) for _ in range(3)]
    ops += [_lock(draw, case, moment(draw, early), (100, 2_000)) for _ in range(4)]
    ops += [
        Op(each.at_ns + draw.below(SECOND) // 2, K.CLOSE, each.client or 1) for each in plan[: draw.below(2)]
    ]
    return replace(case, plan=tuple(plan), ops=tuple(ops))


def _cancelling(draw: Stream, case: Case) -> Case:
    """Callers compete for locks, and are cancelled at one moment after another."""
    case = with_jobs(replace(case, voters=1, chaos_ns=1_900 * MS), clients=2, colocated=draw.below(2))
    starts = range(700 * MS, case.chaos_ns, 200 * MS)
    plan = [
        Fault(at_ns, F.CLIENT_CANCEL, 200 * MS, client=draw.between(1, 2), amount=draw.log_uniform(*MOMENTS))
        for at_ns in starts
    ]
    plan += [draw_fault(draw, case, (F.LINE_STALL, F.LINE_RESET, F.PAUSE)) for _ in range(draw.below(2))]
    ops = [_lock(draw, case, moment(draw, case), (1, 20, 100)) for _ in range(16)]
    ops += [_job(draw, case, moment(draw, case)) for _ in range(3)]
    return replace(case, plan=tuple(plan), ops=tuple(ops))


def _fetching(draw: Stream, case: Case) -> Case:
    """Callers of the storage API fetch jobs, and renew or forget them."""
    case = replace(case, voters=draw.choice((1, 1, 3)), chaos_ns=3 * SECOND)
    case = with_jobs(case, clients=2, colocated=0, invisibility_ms=draw.choice((150, 400)))
    kinds = (*4 * (K.OFFER,), *10 * (K.FETCH,), K.OWNED_LOCK, K.LEASED_LOCK)
    ops = [Op(moment(draw, case), kind, draw.between(1, 2)) for kind in kinds]
    ops = [op if op.kind is K.LEASED_LOCK else replace(op, draw=draw.below(1 << 16)) for op in ops]
    return replace(case, plan=(draw_fault(draw, case, (*OF_HOLDERS, F.PAUSE)),), ops=tuple(ops))


def _job(draw: Stream, case: Case, at_ns: int) -> Op:
    if case.application:
        return Op(at_ns, K.USE, 1, action="enqueue", draw=draw.below(DRAW_MAX))
    return Op(at_ns, K.ENQUEUE, 1)


def _lock(draw: Stream, case: Case, at_ns: int, holds_ms: Sequence[int]) -> Op:
    client = draw.between(1, 2)
    if case.application:
        return Op(at_ns, K.USE, client, action="lock", draw=draw.below(DRAW_MAX))
    return Op(at_ns, K.LOCK, client, wait=bool(draw.below(4)), hold_ms=draw.choice(holds_ms))


def with_two_actions(draw: Stream, case: Case) -> Case:
    """Return the case, in which the App performs only two of its kinds of actions."""
    kinds = [op.action for op in draw.sample([op for op in case.ops if op.kind is K.USE], 2)]
    ops = (replace(op, action=draw.choice(kinds)) if op.kind is K.USE else op for op in case.ops)
    return replace(case, ops=tuple(ops))


def with_troubled_clients(draw: Stream, case: Case) -> Case:
    """Return the case, if it has faults, with some that cut clients off or cancel their calls."""
    if not case.plan or draw.below(2):
        return case
    more = [draw_fault(draw, case, AROUND_CLIENTS) for _ in range(draw.between(1, 2))]
    case = replace(case, plan=by_time((*case.plan, *more)))
    return with_jobs(case, endless_ppm=draw.choice((0, 100_000)), grace_ms=draw.choice((100, 2_000)))
