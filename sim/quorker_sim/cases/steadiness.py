"""Says which cases can end with the steady phase of `quorker_sim.runs.steady`."""

from __future__ import annotations

from typing import Final

from quorker_sim.cases.case import Case, FaultKind
from quorker_sim.cases.real_stack import OF_MEMBERSHIP

VOTERS_MIN: Final = 3
UNNOTICED: Final = (FaultKind.FILE_ROT, FaultKind.FILE_STALE, FaultKind.FILE_MISDIRECTED)


def obstacle(case: Case) -> str:
    """Return why the case cannot have a steady phase, or "". For example, two voters need each
    other."""
    if case.real:
        return "needs the simulated drivers; leave real out"
    if case.voters < VOTERS_MIN or case.spares or any(op.kind in OF_MEMBERSHIP for op in case.ops):
        return f"needs {VOTERS_MIN} voters or more that stay the same"
    if case.dead_in_calm:
        return "needs all members; leave dead_in_calm out"
    if any(fault.kind in UNNOTICED for fault in case.plan):
        return "needs disks without hidden damage: the leader crashes here, and all others must start"
    if not (case.raft.pre_vote and case.raft.check_quorum):
        return "needs raft.pre_vote and raft.check_quorum: without them one member may unseat a leader (§9.6)"
    return ""
