"""Changes the cases of quorker's cluster, and answers questions about their plans."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.faults import FaultKind, Target
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, Op, OpKind
from quorker_sim.cluster.cases.subjects import Members, OfQuorker, OnCore, WithClients

OF_VERSIONS: Final = (FaultKind.UPGRADE, FaultKind.DOWNGRADE)
VOTERS_MIN: Final = 3
UNNOTICED: Final = (FaultKind.FILE_ROT, FaultKind.FILE_STALE, FaultKind.FILE_MISDIRECTED)


def turned_into[S: OfQuorker](case: Case[OfQuorker], kind: type[S]) -> Case[S]:
    """Return this world with a subject of another kind, and with the settings that both have. Only
    the core engine has traps."""
    turned = case.with_subject(kind.like(case.subject))
    return turned if issubclass(kind, OnCore) else replace(turned, traps=())


def with_jobs[S: WithClients](case: Case[S], **knobs: Any) -> Case[S]:
    """Return the case with these settings of its job store."""
    return case.with_subject(replace(case.subject, jobs=replace(case.subject.jobs, **knobs)))


def with_ops[S: Members](case: Case[S], more: Iterable[Op]) -> Case[S]:
    """Return the case with more operations, and all of them sorted by time."""
    return with_only_ops(case, by_time((*case.subject.ops, *more)))


def with_only_ops[S: Members](case: Case[S], ops: Iterable[Op]) -> Case[S]:
    """Return the case with these operations, in this order, instead of its own."""
    return case.with_subject(replace(case.subject, ops=tuple(ops)))


def at_level[S: WithClients](case: Case[S], level: int) -> Case[S]:
    """Return the case with members that support no format level above `level` at the start."""
    return with_jobs(case, supports=level)


def changes_versions(case: Case) -> bool:
    """Return whether an operator upgrades or downgrades a member during the run."""
    return any(fault.kind in OF_VERSIONS for fault in case.plan)


def rates_ppm(case: Case[WithClients]) -> tuple[int, ...]:
    """Return the rate errors that the members' monotonic clocks have during the run, including 0. A
    positive error means too fast."""
    members = (clock.rate_ppm for clock in case.clocks[: len(case.nodes)])
    colocated = case.subject.jobs.colocated
    changes = (
        fault.amount
        for fault in case.plan
        if fault.kind is FaultKind.CLOCK_RATE
        or (fault.kind is FaultKind.CLIENT_CLOCK_RATE and 0 < fault.client <= colocated)
        or (fault.kind is FaultKind.CLIENT_CLOCK_RATE and fault.target is Target.HOLDER and colocated)
    )
    return (0, *members, *changes)


def obstacle(case: Case[OnCore]) -> str:
    """Return why the case cannot have a steady phase, which checks leader stability and failover.
    Return "" if it can."""
    subject = case.subject
    has_changes = any(op.kind in OF_MEMBERSHIP or op.kind is OpKind.RECONFIGURE for op in subject.ops)
    if subject.voters < VOTERS_MIN or subject.spares or has_changes:
        return f"needs {VOTERS_MIN} voters or more that stay the same"
    if subject.dead_in_calm:
        return "needs all members; leave dead_in_calm out"
    if any(fault.kind in UNNOTICED for fault in case.plan):
        return "needs disks without hidden damage: the leader crashes here, and all others must start"
    if not (subject.raft.pre_vote and subject.raft.check_quorum):
        return "needs raft.pre_vote and raft.check_quorum: without them one member may unseat a leader (§9.6)"
    return ""
