"""Plans short runs of the stack engine, each of which repeats one situation of a client many times.

The trials of `trials/leases.py` keep a few leases through one long disruption. So their locks
seldom change hands, their calls seldom time out, and the checks that need a healthy cluster are
off.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_core.timing import TIMINGS
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.lease_situations import FETCH_EVENTS
from quorker_sim.cluster.cases.operations import (
    CounterOp,
    EnqueueOp,
    IncrementOp,
    JobOp,
    LockOp,
    Op,
    OpKind,
    PlainOp,
    SendOp,
    UseOp,
)
from quorker_sim.cluster.cases.subjects import BuiltInApp, JobsOnStack
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.cluster.generators.on_stack import CALM_NS
from quorker_sim.world.randomness import MILLION, Stream
from quorker_sim.world.units import MS

F = FaultKind
K = OpKind
START_MS: Final = 1_000  # By then, the cluster works. The times below count from here.


def lock_lines(seed: int) -> Case[JobsOnStack]:
    """Return a run without faults, in which locks pass between all kinds of holders."""
    draw = Stream(seed, "lock lines")
    actions = ("lock-line", "lock", "eventful-lock", "storage-lock", "brief-locks")
    return _case(seed, 1_000, [*_uses(draw, 1, actions), *_uses(draw, 2, actions)])


def healthy_fetches(seed: int) -> Case[JobsOnStack]:
    """Return a run without faults, in which renewed fetches are in all their states."""
    draw = Stream(seed, "healthy fetches")
    events = [UseOp(_at(0), 1, action="eventful-fetch", draw=number) for number in range(len(FETCH_EVENTS))]
    others = _uses(draw, 1, ("renewed-fetch", "brief-fetches", "fetch", "fetch-line"))
    return _case(seed, 1_000, [*events, *others], clients=1, invisibility_ms=draw.between(500, 700))


def ended_sessions(seed: int) -> Case[JobsOnStack]:
    """Return a run in which sessions end long before the local deadlines of their holders."""
    return _case(
        seed, 500, [UseOp(_at(0), 1, action="end-session", draw=draw) for draw in range(4)], clients=1
    )


def short_outage(seed: int) -> Case[JobsOnStack]:
    """Return a run in which renewals time out, while there is still time to repeat them."""
    draw = Stream(seed, "short outage")
    lease_ms = draw.between(3_000, 3_600)
    ops = [UseOp(_at(200), 1, action="shorten-timeouts"), *_uses(draw, 1, ("renewed-fetch", "session-lock"))]
    cut = _fault(lease_ms // 3 - 100, F.CLIENT_ISOLATE, draw.between(450, 600))
    leases = {"ttl_ms": lease_ms, "invisibility_ms": lease_ms, "endless_ppm": MILLION}
    return _case(seed, lease_ms, ops, [cut], clients=1, **leases)


def lapsed_leases(seed: int) -> Case[JobsOnStack]:
    """Return a run in which holders pass their local deadlines, but their session survives."""
    draw = Stream(seed, "lapsed leases")
    actions = ("session-lock", "session-lock", "storage-lock", "renewed-fetch", "eventful-fetch", "work")
    plan = [_fault(150, F.CRASH, draw.between(850, 1_000))]
    return _case(seed, 2_200, _uses(draw, 1, actions), plan, clients=1, endless_ppm=MILLION)


def healthy_worker(seed: int) -> Case[JobsOnStack]:
    """Return a run without faults, in which a worker prefetches jobs, loses some and shuts down."""
    draw = Stream(seed, "healthy worker")
    ops = _uses(draw, 1, ("prefetch", "prefetch"))
    ops += [
        UseOp(_at(draw.between(650, 700)), 1, action="revoke"),
        PlainOp(_at(draw.between(1_100, 1_200)), K.CLOSE, 1),
    ]
    return _case(seed, 1_800, ops, clients=1, slots=1, grace_ms=300)


def late_messages(seed: int) -> Case[JobsOnStack]:
    """Return a run in which workers give up their connections, whose last messages may arrive after
    those of the next ones. Meanwhile, jobs are granted to these workers."""
    draw = Stream(seed, "late messages")
    # TCP repeats every 100 ms. The old connections next do so at 800, the new ones at about 720.
    ttl_ms = draw.between(2_030, 2_080)
    healed = 710
    ops: list[Op] = [IncrementOp(_at(0), 4), *(SendOp(_at(at), 4) for at in range(797, 803))]
    plan = [_fault(0, F.CLIENT_ISOLATE, healed, client=client) for client in (1, 2, 3)]
    ops += [IncrementOp(_at(at), client) for at in (-30, 1) for client in (1, 2, 3)]
    plan.append(_fault(795, F.PAUSE, 15))  # The member reads the old messages together with new jobs.
    case = _case(seed, 1_500, ops, plan, clients=4, visitors=1, ttl_ms=ttl_ms)
    # With another address, a client gives up its connection at once.
    return case.with_subject(replace(case.subject, spares=1))


def prefetch_runs(seed: int) -> Case[JobsOnStack]:
    """Return a run in which a worker takes short jobs in runs, and may be disturbed in one."""
    draw = Stream(seed, "prefetch runs")
    at = draw.between(220, 320)
    ops: list[Op] = [SendOp(_at(0), 2, count=72)]
    ops += [JobOp(_at(draw.between(170, at)), K.DELETE, 2, job=draw.between(20, 60)) for _ in range(6)]
    ops += [PlainOp(_at(at), K.CLOSE, 1)] * draw.below(2)
    plan = [_fault(at, draw.choice((F.CLIENT_PAUSE, F.CLIENT_ISOLATE)), draw.choice((200, 1_100)))]
    return _case(seed, 1_500, ops, plan * draw.below(2), visitors=1, slots=1, work_ms=3)


def calls_in_doubt(seed: int) -> Case[JobsOnStack]:
    """Return a run in which enqueues time out or lose their session, before and after they were
    sent. Some are alone, and others share a command."""
    draw = Stream(seed, "calls in doubt")
    plan = [
        _fault(0, F.CLIENT_ISOLATE, 200),
        _fault(400, draw.choice((F.CRASH, F.PAUSE, F.FILE_FULL)), 200),
        _fault(1_200, F.CLIENT_ISOLATE, 1_200),
    ]
    times = [start + offset for start in (0, 400, 1_200) for offset in (-2, -1, -1, 1, 80)]
    ops = [EnqueueOp(_at(at), 1, patience_ms=draw.choice((60, 60, 2_000))) for at in times]
    return _case(seed, 2_600, ops, plan, clients=1, work_ms=0)


def roaming_readers(seed: int) -> Case[JobsOnStack]:
    """Return a run in which readers move from member to member, one of which is behind. Client 1
    writes all the time, client 2 now and then, and the others never."""
    draw = Stream(seed, "roaming readers")
    plan = [_fault(-200, F.TRANSFER, 1, node=1), _fault(0, F.DEAF, 900, node=draw.between(2, 3))]
    plan += [_fault(at, F.LINE_RESET, 1, node=node) for at in range(150, 900, 150) for node in (1, 2, 3)]
    ops: list[Op] = [SendOp(_at(at + 130), 2) for at in range(0, 900, 300)]
    # Later reads wait for what their client has seen, which would hide a missing confirmation.
    ops += [SendOp(_at(5), 1), *(CounterOp(_at(25), K.READ_LINEAR, client) for client in (2, 3, 4))]
    for at in range(0, 900, 50):
        ops.append(IncrementOp(_at(at + 30), 1))
        kinds = (K.READ_LOCAL, K.READ_LOCAL, K.READ_LINEAR)
        ops += [CounterOp(_at(at + draw.between(28, 36)), draw.choice(kinds), client) for client in (2, 3, 4)]
    case = _case(seed, 900, ops, plan, clients=4, colocated=1, visitors=3, work_ms=0)
    return case.with_subject(replace(case.subject, voters=3))


def all_members_dropped(seed: int) -> Case[JobsOnStack]:
    """Return a run in which a firewall forgets the connections between all members."""
    return _dropped(seed, Target.ANY, (1, 2, 3))


def one_member_dropped(seed: int) -> Case[JobsOnStack]:
    """Return a run in which a firewall forgets the connections of a follower that holds a lock."""
    return _dropped(seed, Target.FOLLOWER, (1,))


def _dropped(seed: int, target: Target, nodes: Iterable[int]) -> Case[JobsOnStack]:
    """Return a run in which these members lose their connections to the others. Two members and
    a remote client each hold a lock, and the drop comes anywhere between two of their renewals."""
    draw = Stream(seed, "dropped connections")
    timing = draw.choice(("default", "fast"))
    ttl_ms = next(each.session_ttl_ms for name, each in TIMINGS.items() if name == timing)
    at = 3_000 + draw.below(ttl_ms // 3)
    plan = [replace(_fault(at, F.CONNECTION_DROP, 1, node=node), target=target) for node in nodes]
    ops = [LockOp(_at(2_500), client, resource=client, hold_ms=2 * ttl_ms) for client in (1, 2, 3)]
    case = _case(seed, at + ttl_ms, ops, plan, clients=3, colocated=2, timing=timing, ttl_ms=ttl_ms)
    return case.with_subject(replace(case.subject, voters=3))


def _case(
    seed: int, length_ms: int, ops: Sequence[Op], plan: Iterable[Fault] = (), **knobs: Any
) -> Case[JobsOnStack]:
    case = Case(
        JobsOnStack(
            voters=1, ops=by_time(ops), jobs=replace(JobsKnobs(clients=2, colocated=0, audit=False), **knobs)
        ),
        seed,
        chaos_ns=(START_MS + length_ms) * MS,
        calm_ns=CALM_NS,
        network=NetworkKnobs("normal", MS),
        disk=DiskKnobs("normal", MS, files=True, segment_bytes=1 << 16),
        plan=by_time(plan),
    )
    return turned_into(case, BuiltInApp) if ops[0].kind is K.USE else case


def _at(ms: int) -> int:
    return (START_MS + ms) * MS


def _uses(draw: Stream, client: int, actions: Iterable[str]) -> list[Op]:
    return [UseOp(_at(draw.below(30)), client, action=each, draw=draw.below(DRAW_MAX)) for each in actions]


def _fault(at: int, kind: FaultKind, length: int, *, client: int = 1, node: int = 1) -> Fault:
    struck = client if kind in OF_CLIENTS else 0
    return Fault(_at(at), kind, length * MS, node=node, client=struck)
