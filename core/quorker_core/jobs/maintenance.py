"""Adds the commands of features to those that the kernel has due (`kernel/due.py`), and handles
the digests that the leader publishes."""

from dataclasses import replace

from quorker_core.jobs.commands.catalogue import AdvanceRecurring, ClaimDigest, SetLimits, Wire, encode
from quorker_core.jobs.commands.outcome import OK, DigestClaim, Reply, rejected
from quorker_core.jobs.kernel import due
from quorker_core.jobs.kernel.clocks import set_back_ms
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.plan import due_steps, next_slot_due
from quorker_core.jobs.tables import Tables


def due_commands(
    tables: Tables, wanted: StoreLimits | None, lt: int, wt: int, *, has_space: bool = True
) -> list[Wire]:
    """Return the commands that the leader should propose now. Each does a bounded amount of
    work."""
    limits = _limits_to_set(tables, wanted)
    found = [] if limits is None else [encode(SetLimits(limits.values()))]
    must_replan = tables.recurring.plan.head is not None and set_back_ms(tables, lt, wt) > 0
    found += due.due_commands(tables, lt, wt, must_release=must_replan)
    steps = due_steps(tables, wt) if has_space else ()
    if steps:
        found.append(encode(AdvanceRecurring(steps)))
    return found


def next_due(
    tables: Tables, wanted: StoreLimits | None, *, has_space: bool = True
) -> tuple[int | None, int | None]:
    """Return the earliest (log time, wall time) at which `due_commands` returns a command."""
    due_lt, due_wt = due.next_due(tables)
    if _limits_to_set(tables, wanted) is not None:
        due_lt = tables.lt
    return due_lt, due.earliest(due_wt, next_slot_due(tables) if has_space else None)


def _limits_to_set(tables: Tables, wanted: StoreLimits | None) -> StoreLimits | None:
    """Return the limits that this leader should propose, or None if they already apply.
    `untaken_ms` stays 0 at a format level that does not support it."""
    if wanted is None:
        return None
    now = tables.limits
    limits = replace(wanted, untaken_ms=now.untaken_ms and (wanted.untaken_ms or now.untaken_ms))
    return None if limits == now else limits


@handles(ClaimDigest)
def claim_digest(tables: Tables, command: ClaimDigest) -> Reply:
    """Pass another member's digest on to this member, which compares it with its own."""
    if tables.session is not None:
        return rejected("bad_command", "only members make claims about digests")
    tables.outcome.claims.append(DigestClaim(command.index, command.node, command.digest))
    return OK
