"""Tells the leader which commands to propose as time passes, and when to look again.

Nothing here changes the store. The handlers in `expiry.py` do that, and they check again what is
due. An idle store has nothing due, so an idle cluster writes nothing.
"""

from quorker_core.jobs.commands.basic import ExpireRecords, ExpireSessions, Maintain, ReleaseDue
from quorker_core.jobs.commands.wire_form import Wire, to_wire
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS
from quorker_core.jobs.kernel.state import Kernel


def due_commands(kernel: Kernel, lt: int, wt: int, *, must_release: bool = False) -> list[Wire]:
    """Return the commands that are due at the leader's log time and wall time. Each does a bounded
    amount of work. `must_release` asks for a `ReleaseDue` even if no job is due."""
    lt = max(lt, kernel.lt)
    found: list[Wire] = []
    if sessions := kernel.sessions.timed_out(lt, kernel.limits.piece):
        found.append(to_wire(ExpireSessions(tuple(sessions))))
    is_due = _has_come(next_start(kernel), wt) or _has_come(next_delay(kernel), lt)
    if is_due or must_release or has_work_left(kernel):
        found.append(to_wire(ReleaseDue()))
    if _has_come(next_retention(kernel), lt):
        found.append(to_wire(ExpireRecords()))
    if _has_come(next_time_out(kernel), lt):
        found.append(to_wire(Maintain(kernel.limits.invisibility_ms)))
    return found


def next_due(kernel: Kernel) -> tuple[int | None, int | None]:
    """Return the earliest (log time, wall time) at which a command is due. A time is None if
    nothing waits for that clock."""
    if has_work_left(kernel):
        return kernel.lt, next_start(kernel)
    session_lt = kernel.sessions.next_timeout()
    due_lt = earliest(session_lt, next_delay(kernel), next_retention(kernel), next_time_out(kernel))
    return due_lt, next_start(kernel)


def has_work_left(kernel: Kernel) -> bool:
    """Return whether the last entry reached a bound of its work, so that another must continue."""
    return bool(kernel.queues.to_dispatch) or kernel.must_continue()


def next_start(kernel: Kernel) -> int | None:
    """Return the earliest wall time at which a scheduled job is due."""
    first = kernel.index.schedule.head
    return earliest(first and first[0], *kernel.release_wts())


def next_delay(kernel: Kernel) -> int | None:
    """Return the earliest log time at which a delay has passed, whatever the wall clock says."""
    first = kernel.index.delays.head
    return earliest(first and first[0] + CLOCK_ERROR_MS, *kernel.release_lts())


def next_retention(kernel: Kernel) -> int | None:
    """Return the earliest log time at which a record of any table expires."""
    return earliest(*[table.next_expiry() for table in kernel.expiring_tables])


def next_time_out(kernel: Kernel) -> int | None:
    """Return the earliest log time at which a running job is past its timeout."""
    first = kernel.leases.deadlines.head
    return earliest(first and first[0], kernel.reclaim_lt())


def earliest(*instants: int | None) -> int | None:
    """Return the earliest of the instants that are not None, or None."""
    found = None
    for each in instants:
        if each is not None and (found is None or each < found):
            found = each
    return found


def _has_come(instant: int | None, now: int) -> bool:
    return instant is not None and instant <= now
