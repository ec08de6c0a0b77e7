"""Draws the cases in which an App and an operator use a real cluster."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from quorker_core.jobs.levels import NEWEST
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.lease_situations import DISTURBING
from quorker_sim.cluster.cases.operations import ACTIONS, AppOp, OpKind, PlainOp, UseOp
from quorker_sim.cluster.cases.subjects import BareRaft, BuiltInApp
from quorker_sim.cluster.cases.variants import turned_into, with_only_ops
from quorker_sim.cluster.generators.on_stack import (
    APP_FAULTS,
    READY_NS,
    draw_fault,
    moment,
    with_changes_of_members,
)
from quorker_sim.cluster.generators.on_stack import drawn as drawn_for_commands
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

F = FaultKind
K = OpKind
OF_TRIALS: Final = ACTIONS[ACTIONS.index("lock") :]
EVERYTHING: Final = (
    *(action for action in ACTIONS if action not in ("fill", *OF_TRIALS)),
    *3 * ("enqueue", "workflow"),
    *2 * ("revise", "change"),
    "chain",
    "read",
    "limit",
    "hand-over",
    "storage-api",
    "retain",
    *3 * ("api",),
)
API: Final = (
    *8 * ("api",),
    *2 * ("enqueue", "batch", "schedule"),
    "workflow",
    "chain",
    "limit",
    "bulk",
    "search",
    "change",
    "restart-worker",
)
WORKFLOWS: Final = (
    *8 * ("workflow",),
    "recipe",
    "recipe",
    "change",
    "change",
    "limit",
    "read",
    "retain",
    "back-up",
    "restore",
    "api",
    "restart-worker",
)
STEPS: Final = (*8 * ("workflow",), "recipe", "change", "change")
HISTORY: Final = (
    *2 * ("burst", "batch", "recall", "back-up", "read", "search", "damage-history", "copy-member"),
    "enqueue", "chain", "workflow", "change", "bulk", "retain", "restore", "api",
)  # fmt: skip
AIMED_KINDS: Final = (*4 * (F.LINE_STALL,), F.LINE_RESET, F.CLIENT_PAUSE, F.CRASH)
"""These faults also strike between a call and its answer, which a random time rarely does."""
EVENTS_MAX: Final = 60_000
FILL_EVERY: Final = 16  # One in this many seeds keeps the default sizes, and fills whole chunks.


def drawn(draft: Case[BareRaft], actions: Sequence[str], faults_max: int, ops_max: int) -> Case[BuiltInApp]:
    """Return a random case whose clients run an App, with the seed, the size and the duration of
    `draft`. Each seed leaves some of the `actions` out, and at least one seed in four has no
    faults, which allows stricter checks."""
    draw = Stream(draft.seed, "application")
    case = turned_into(drawn_for_commands(draft, 2, 0), BuiltInApp)
    is_quiet = not draw.below(2 if actions == API else 4)
    changes_members = not draw.below(3)
    jobs = JobsKnobs(
        clients=2,
        colocated=0 if changes_members else draw.below(2),
        slots=draw.choice((2, 2, 4)),
        supports=NEWEST if is_quiet or draw.below(5) else NEWEST - 1,
    )
    if jobs.supports < NEWEST and Stream(case.seed, "raised at once").chance(500_000):
        jobs = replace(jobs, serves_from=NEWEST)
    every = draw.choice((0, 25, 25, 80))
    machine = replace(
        case.subject.machine, snapshot_every=every, snapshot_failure_ppm=draw.choice((0, 300_000))
    )
    case = replace(case, subject=replace(case.subject, jobs=jobs, machine=machine), events_max=EVENTS_MAX)
    ops = [*_uses(draw, case, actions, ops_max)]
    if actions in (API, HISTORY) and not Stream(case.seed, "fill").below(FILL_EVERY):
        return _filled(draw, case, ops[:4])
    if is_quiet:
        case = _without_faults(case, ops)
        return with_changes_of_members(draw, case) if changes_members else case
    plan = [draw_fault(draw, case, APP_FAULTS) for _ in range(draw.between(1, faults_max))]
    plan += [replace(draw_fault(draw, case, AIMED_KINDS), at_ns=op.at_ns) for op in draw.sample(ops, 2)]
    # Half of the seeds get a late crash, when members already have snapshots and histories.
    if draw.below(2):
        late = draw_fault(draw, case, (F.CRASH, F.POWER_CUT))
        plan.append(replace(late, at_ns=draw.between(2 * case.chaos_ns // 3, case.chaos_ns - 1)))
    if jobs.supports < NEWEST:
        plan += [
            Fault(moment(draw, case) // 2, F.UPGRADE, MS, node=node, amount=draw.below(2))
            for node in case.nodes
        ]
    if case.subject.voters >= 3 and not changes_members and draw.below(2):
        plan.append(draw_fault(draw, case, (F.WIPE,)))
    case = replace(case, subject=replace(case.subject, ops=by_time(ops)), plan=by_time(plan))
    return without_idle_faults(with_changes_of_members(draw, case) if changes_members else case)


def with_two_actions(draw: Stream, case: Case[BuiltInApp]) -> Case[BuiltInApp]:
    """Return the case, in which the App performs only two of its kinds of actions."""
    kinds = [op.action for op in draw.sample(case.subject.ops_of(UseOp), 2)]
    ops = (replace(op, action=draw.choice(kinds)) if isinstance(op, UseOp) else op for op in case.subject.ops)
    return with_only_ops(case, ops)


def _filled(draw: Stream, case: Case[BuiltInApp], ops: list[AppOp]) -> Case[BuiltInApp]:
    """Return a case with the default sizes, in which more jobs are enqueued and deleted than any
    chunk holds. Then a backup is taken, and a member may lose its disk and copy everything."""
    late_ns = 3 * case.chaos_ns // 4
    ops += [
        UseOp(READY_NS + 400 * MS, 1, action="fill", draw=draw.below(DRAW_MAX)),
        UseOp(late_ns, 1, action="back-up"),
    ]
    jobs = JobsKnobs(clients=2, colocated=draw.below(2))
    machine = MachineKnobs(snapshot_every=0, keep_entries=0)
    case = _without_faults(case.with_subject(replace(case.subject, jobs=jobs, machine=machine)), ops)
    plan = [Fault(late_ns, F.SNAPSHOT, MS, node=node) for node in case.nodes]
    plan.append(Fault(late_ns + 200 * MS, F.WIPE if case.subject.voters >= 3 else F.CRASH, 100 * MS, node=1))
    return replace(case, plan=by_time(plan)) if draw.below(3) else case


def with_failed_jobs(seed: int) -> Case[BuiltInApp]:
    """Return a case in which failed jobs gather in the history, while disks fill up for a while:
    that of one member for seconds, and all others briefly. In some cases, a member also misses a
    part of the log."""
    draw = Stream(seed, "failed jobs")
    voters = draw.choice((3, 3, 3, 3, 3, 1))
    times_ms = (1_100, 1_500, 2_000, 2_600, 6_400)
    ops = tuple(UseOp(at * MS, 1, action="fail-jobs", draw=draw.below(DRAW_MAX)) for at in times_ms)
    jobs = JobsKnobs(clients=1, colocated=0, slots=4)
    machine = MachineKnobs(snapshot_every=draw.choice((0, 25)), keep_entries=0)
    subject = BuiltInApp(voters=voters, ops=ops, jobs=jobs, machine=machine)
    case = Case(subject, seed, chaos_ns=7_000 * MS, calm_ns=30_000 * MS, events_max=EVENTS_MAX)
    smallest = draw.choice(case.nodes)
    plan = list[Fault]()
    for node in case.nodes:
        for_ms = draw.between(3_400, 4_000) if node == smallest else draw.between(400, 900)
        at_ms = draw.between(1_900, 2_100)
        plan.append(Fault(at_ms * MS, F.FILE_FULL, for_ms * MS, node=node, amount=draw.below(2_000)))
    if voters > 1 and not draw.below(3):
        kind = draw.choice((F.CRASH, F.ISOLATE))
        plan.append(Fault(draw.between(1_700, 3_000) * MS, kind, 2_000 * MS, Target.FOLLOWER))
    return replace(case, plan=by_time(plan), disk=replace(case.disk, files=True))


def _without_faults(case: Case[BuiltInApp], ops: list[AppOp]) -> Case[BuiltInApp]:
    """Return the case without faults and with fast networks and disks, so that delays can be
    checked. Each disturbing action is replaced by a burst of jobs, because prefetching is
    checked only in runs without faults."""
    ops = [
        replace(op, action="burst") if isinstance(op, UseOp) and op.action in DISTURBING else op for op in ops
    ]
    return replace(
        case,
        subject=replace(
            case.subject, ops=by_time(ops), machine=replace(case.subject.machine, snapshot_failure_ppm=0)
        ),
        plan=(),
        network=replace(case.network, latency="normal", median_ns=min(case.network.median_ns, MS)),
        disk=replace(case.disk, latency="normal", median_ns=min(case.disk.median_ns, MS)),
    )


def _uses(draw: Stream, case: Case[BuiltInApp], actions: Sequence[str], count: int) -> Iterator[AppOp]:
    left_out = draw.sample(ACTIONS[2 : ACTIONS.index("api")], draw.below(8))
    # Half of the seeds never damage the history. After damage the oracles accept gaps in the
    # history, so they would miss gaps that a bug causes.
    left_out += draw.below(2) * ["damage-history"]
    kinds = [action for action in actions if action not in left_out]
    for _ in range(count):
        yield UseOp(
            moment(draw, case),
            draw.between(1, 2),
            action=draw.choice(kinds),
            draw=draw.below(DRAW_MAX),
        )
    for _ in range(draw.below(3)):
        yield PlainOp(moment(draw, case), K.CLOSE, 2)
