"""Describes the findings about one member's history: a gap, and failed jobs that it has removed."""

from typing import Final

from quorker_core.member.findings import FAILED_JOBS_REMOVED, HISTORY_GAP, Finding

_MAKE_ROOM: Final = "free space on that disk, and remove no other member until this one has copied them"


def removal_finding(node: int, removed: int) -> Finding:
    jobs = "failed job" if removed == 1 else "failed jobs"
    return FAILED_JOBS_REMOVED.found(
        f"the full history of member {node} has removed {removed:,} {jobs}", node
    )


def gap_finding(node: int, missing: int, trouble: str, *, has_room: bool) -> Finding:
    """Return the finding for `missing` records. `trouble` is the history's last failure, or ""."""
    summary = f"the history of member {node} lacks up to {missing:,} finished jobs"
    if not has_room:
        return HISTORY_GAP.found(f"{summary} (its disk has no room for more)", node, remedy=_MAKE_ROOM)
    return HISTORY_GAP.found(f"{summary} ({trouble})" if trouble else summary, node)
