"""Gives the leases and the disks of real processes their times."""

from quorker_core.timing import TIMINGS
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import Members, OnStack
from quorker_sim.world.units import MS


def member_lease_ms_of(case: Case[OnStack], member: int) -> int:
    """Return the lease of a member. Only a member with a worker inside has that of the workers. The
    others renew theirs more often than a worker with a long lease, which keeps log time moving."""
    subject = case.subject
    return (
        subject.member_lease_ms
        if member <= subject.jobs.colocated
        else TIMINGS[subject.profile].session_ttl_ms
    )


def lease_ms_of(case: Case[OnStack], client: int) -> int:
    """Return the lease of a remote client. A deployment sets only that of its workers."""
    is_worker = client <= case.subject.last_worker
    return case.subject.jobs.ttl_ms if is_worker else TIMINGS["default"].session_ttl_ms


def blocking_sync_ns(case: Case[Members]) -> int:
    """Return the median duration from which a sync blocks a real member. Faster syncs take no time,
    which makes runs cheaper."""
    return MS if case.subject.timing else 3 * MS
