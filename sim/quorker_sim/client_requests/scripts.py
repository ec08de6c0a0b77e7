"""Defines what `offer`, `fetch` and `lock` do with `jobs.reliable`, for every kind of client."""

from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cluster.cases.operations import LockOp, NamedLockOp, OpKind
from quorker_sim.cluster.cases.subjects import Members

OFFERED: Final = "offered"  # No worker serves this queue, so its jobs wait for a fetch.
CREATE: Final = c.CreateJob("", "task", b"contract", OFFERED, (), 24 * HOUR_MS)
POLL_MS: Final = 50  # the pause before a waiting fetch tries again


def enqueueing(job_id: str, queue: str = OFFERED) -> c.Transaction:
    """Return the command that keeps a created job, and puts it into a queue."""
    steps = (c.SetJobState(job_id, "Enqueued", "", ()), c.PersistJob(job_id), c.AddToQueue(queue, job_id))
    return c.Transaction((c.JobInState(job_id, ("",)),), steps)


def settlement(then: str, job_id: str, token: int) -> c.Command | None:
    """Return the command that ends a fetch as the key `then` says."""
    if then == "acknowledge":
        done = (c.SetJobState(job_id, "Succeeded", "", ()), c.AckFetched(token))
        return c.Transaction((c.LeaseHeld(token),), done)
    return c.RequeueFetched(token) if then == "requeue" else None


def resource_of(op: LockOp) -> str:
    name = op.lock_name if isinstance(op, NamedLockOp) else ""
    return name or f"resource {op.resource}"


def lock_wait_ms(op: LockOp) -> int:
    """Return how long a real client waits for the lock of this operation."""
    return op.wait_for_ms or (op.hold_ms if op.wait else 0)


def disturbs_fetches(case: Case[Members]) -> bool:
    """Return whether random commands can requeue the fetches of others. Guarantee T3 leaves such a
    fetch out, like one that is not renewed."""
    return any(op.kind in (OpKind.COMMAND, OpKind.AIM) for op in case.subject.ops)
