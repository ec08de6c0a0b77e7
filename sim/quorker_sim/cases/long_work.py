"""Gives a run the time and the events that long jobs and long leases need.

When all faults end, a worker may have just begun a job, and a dead worker may still have its
lease. The cluster can only wait for both, so that wait must not count as a failure to recover.
Cases with short jobs and short leases keep their limits, and so do their saved failures.
"""

from __future__ import annotations

from typing import Final

from quorker_sim.cases.case import EVENTS_LIMIT, HOUR_NS, Case, OpKind
from quorker_sim.world.units import MS, SECOND

SHORT_WORK_MS: Final = 5_000
LONGEST_WORK_NS: Final = 2 * HOUR_NS  # A deployment is followed for this long after its last line.
USUAL: Final = Case()
CUT_SHORT: Final = "reliable job cut short"
# The event budget of a scenario has these shares for each member and client.
EVENTS_PER_SECOND: Final = 1_000
EVENTS_PER_HEARTBEAT: Final = 10
EVENTS_PER_REQUEST: Final = 100


def waiting_ns(case: Case) -> int:
    """Return how much longer than `calm` the recovery may take."""
    jobs = case.jobs
    if jobs is None or case.simulation:
        return 0
    if case.deployment:
        return LONGEST_WORK_NS
    # A new leader renews all sessions, so that of a dead client may last twice its time to live.
    longest_ns = (jobs.work_ms * (1 if jobs.reliable else 4) + 2 * jobs.ttl_ms) * MS
    outlasts_default = longest_ns >= case.calm_ns == USUAL.calm_ns
    script_ms = max(
        (op.wait_for_ms + max(op.work_ms, op.hold_ms * (1 + op.wait)) for op in case.ops), default=0
    )
    if script_ms > SHORT_WORK_MS:
        return longest_ns + script_ms * MS
    return longest_ns if outlasts_default or jobs.work_ms > SHORT_WORK_MS else 0


def fitting_budget(case: Case) -> int:
    """Return an `events_max` that suits the length and the operations of a scenario."""
    if case.simulation:  # Its budget is renewed as time passes.
        return case.events_max
    length_ns = case.chaos_ns + waiting_ns(case)
    requests = sum(
        case.chaos_ns // (op.interval_ms * MS) if op.kind is OpKind.RECUR else op.count for op in case.ops
    )
    each = (
        EVENTS_PER_SECOND * length_ns // SECOND
        + EVENTS_PER_HEARTBEAT * length_ns // (case.raft.heartbeat_ms * MS)
        + EVENTS_PER_REQUEST * requests
    )
    processes = len(case.nodes) + (case.jobs.clients if case.jobs else 0)
    return min(max(case.events_max, each * processes), EVENTS_LIMIT)


def event_budget(case: Case, length_ns: int) -> int:
    """Return how many events a phase may have. Heartbeats alone would use up the default."""
    if not waiting_ns(case) or case.events_max < USUAL.events_max:
        return case.events_max
    return max(case.events_max, USUAL.events_max * length_ns // USUAL.calm_ns)
