"""Plans runs of the stack engine in which large jobs cross a narrow link (decision 166).

Each transfer outlasts the timeouts that could interrupt it: a client's patience, the default
lease, and the time for which a member's write may stall. `stack_engine/oracles/narrow_links.py`
judges the runs.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, JobOp, Op, OpKind
from quorker_sim.cluster.cases.promised_times import NARROWEST
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.cluster.generators.on_stack import CALM_NS
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

F = FaultKind
K = OpKind
RATES: Final = (NARROWEST, NARROWEST, 37_500, 60_000)
USUAL_BYTES: Final = 60_000  # near the default limit of a job's arguments
START_MS: Final = 5_000  # By then, clients have moved to the leader. The times below count from here.
NARROW: Final = 1  # the client on the narrow link
CALLER: Final = 2


def jobs_on_a_narrow_link(seed: int) -> Case[JobsOnStack]:
    """Return a run in which many jobs are granted together, beside one that already runs."""
    draw = Stream(seed, "jobs on a narrow link")
    rate = draw.choice(RATES)
    size = draw.choice((USUAL_BYTES, USUAL_BYTES, draw.between(10_000, USUAL_BYTES)))
    return _granted(seed, draw, rate, (1 + draw.between(11, 14) * rate // size) * [size])


def huge_job_on_a_narrow_link(seed: int) -> Case[JobsOnStack]:
    """Return a run in which the arguments of one job take longer than the default lease."""
    draw = Stream(seed, "huge job on a narrow link")
    rate = draw.choice(RATES)
    return _granted(seed, draw, rate, [draw.between(11, 14) * rate, 0])


def _granted(seed: int, draw: Stream, rate: int, sizes: list[int]) -> Case[JobsOnStack]:
    """Some runs cancel a job on its way, or break the connection in the middle of a job."""
    length = 1_300 * sum(sizes) // rate + 5_000
    ops: list[Op] = [
        EnqueueOp(_at(-500), CALLER),
        *(EnqueueOp(_at(10), CALLER, padding=size) for size in sizes),
    ]
    ops += [
        JobOp(_at(draw.between(500, 5_000)), K.DELETE, CALLER, job=draw.below(len(ops)))
        for _ in range(draw.below(3))
    ]
    plan = [_fault(0, F.CLIENT_THROTTLE, length, amount=rate, client=NARROW)]
    if not draw.below(3):
        plan.append(_fault(draw.between(500, 3_000), F.LINE_RESET, 1, target=Target.LEADER))
    return _case(seed, (1, 3)[seed % 2], length, ops, plan, slots=len(sizes) + 1, work_ms=length)


def upload_on_a_narrow_link(seed: int) -> Case[JobsOnStack]:
    """Return a run in which a client with three addresses needs longer for a command than it would
    wait for a silent member."""
    draw = Stream(seed, "upload on a narrow link")
    rate = draw.choice(RATES)
    upload = EnqueueOp(_at(10), CALLER, padding=draw.between(4_000, 6_000) * rate // 1_000)
    plan = [_fault(0, F.CLIENT_THROTTLE, 7_000, amount=rate, client=CALLER)]
    return _case(seed, 3, 7_000, [EnqueueOp(_at(-200), CALLER), upload], plan)


def follower_on_a_narrow_link(seed: int) -> Case[JobsOnStack]:
    """Return a run in which a follower gets a backlog of large entries. In some runs, its
    connection breaks half-way, and it needs a snapshot."""
    draw = Stream(seed, "follower on a narrow link")
    count = draw.between(7, 9)
    reset = draw.between(12_000, 14_000) if seed % 2 else 0
    length = reset + 1_300 * count * USUAL_BYTES // NARROWEST + 5_000
    ops = count * [EnqueueOp(_at(10), CALLER, padding=USUAL_BYTES, delay_ms=length)]
    plan = [_fault(-2_500, F.TRANSFER, 1), _fault(0, F.THROTTLE, length, amount=NARROWEST, node=3)]
    if reset:
        plan += [_fault(reset - 500, F.SNAPSHOT, 1), _fault(reset, F.CONNECTION_RESET, 1, node=3)]
    return _case(seed, 3, length, ops, plan)


def _case(
    seed: int, members: int, length_ms: int, ops: Sequence[Op], plan: Iterable[Fault], **knobs: Any
) -> Case[JobsOnStack]:
    usual = JobsKnobs(clients=2, colocated=0, visitors=1, ttl_ms=10_000, reliable=True, timing="default")
    return Case(
        JobsOnStack(voters=members, ops=by_time(ops), jobs=replace(usual, **knobs)),
        seed,
        chaos_ns=(START_MS + length_ms) * MS,
        calm_ns=CALM_NS,
        network=NetworkKnobs("normal", MS),
        disk=DiskKnobs("normal", MS, files=True, segment_bytes=1 << 20),
        plan=by_time(plan),
    )


def _at(ms: int) -> int:
    return (START_MS + ms) * MS


def _fault(at: int, kind: FaultKind, length: int, **fields: Any) -> Fault:
    return Fault(_at(at), kind, length * MS, **fields)
