"""Lets a job wait for the end of another job or of a batch.

A continuation is released when that end meets its condition, and deleted when that has become
impossible. One entry resolves a bounded number of continuations. The parents of the remaining ones
stay in the replicated table `unresolved`, so later entries continue the work, even after a crash.
"""

from collections.abc import Sequence
from itertools import islice

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply, rejected
from quorker_core.jobs.kernel.enqueue import start_data, start_of
from quorker_core.jobs.kernel.transitions import create, enter, requeue
from quorker_core.jobs.operators.control import cancel_children
from quorker_core.jobs.options.deadlines import set_latest_start
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, SCHEDULED, WITH_BATCH, is_hopeless, is_met
from quorker_core.jobs.steps.waits import resolve_waits
from quorker_core.jobs.tables import Tables


def check_parents(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    for position, spec in enumerate(jobs):
        parent_id = spec.parent_id
        if not parent_id or parent_id in tables.jobs or _is_earlier(parent_id, position):
            continue
        if tables.state_of_parent(parent_id) is None:
            return rejected("not_found", f"there is no job {parent_id} to wait for")
        if spec.on == "deleted":
            return rejected("wrong_condition", f"{parent_id} ends as success or failure, it is never deleted")
    return None


def _is_earlier(parent_id: str, position: int) -> bool:
    """Return whether a parent id is `#k` and names an earlier job of the same command."""
    digits = parent_id[1:]
    return parent_id[0] == "#" and digits.isdigit() and int(digits) < position


def create_continuation(tables: Tables, job_id: str, spec: NewJob, made: Sequence[str]) -> None:
    """Create a continuation, and release or delete it at once if its parent has already ended."""
    parent_id = spec.parent_id
    on = spec.on
    if parent_id[0] == "#":
        parent_id = made[int(parent_id[1:])]
        spec = spec._replace(parent_id=parent_id)
    state = tables.outcome_of_parent(parent_id)
    (job,) = create(tables, [job_id], [spec], AWAITING, (("parent_id", parent_id), ("on", on)))
    tables.start_by.put(job.id, spec.start.by_wt if spec.start else 0)
    if state is None:  # The parent was a duplicate of a unique job that has since been evicted.
        enter(tables, job, DELETED, f"waits for {parent_id}, which was evicted")
    elif is_met(on, state):
        make_available(tables, job, f"{parent_id} is {state}")
    elif is_hopeless(on, state):
        enter(tables, job, DELETED, f"waits for {on} of {parent_id}, which is {state}")


def resolve(tables: Tables, budget: int) -> int:
    """Release or delete up to `budget` continuations whose parents have ended, beginning with the
    parent that ended first. Return how many were handled."""
    spent = 0
    while tables.unresolved and spent < budget:
        parent_id = next(iter(tables.unresolved))
        state = tables.outcome_of_parent(parent_id) or ""
        decided = _decided(tables, parent_id, state, budget - spent)
        for child in decided:
            if tables.batches.is_cancelling(child):
                enter(tables, child, DELETED, WITH_BATCH)
            else:
                _decide(tables, child, parent_id, state)
        spent += len(decided)
        if parent_id in tables.steps.kept:
            spent += resolve_waits(tables, parent_id, budget - spent)
        if parent_id in tables.steps:
            spent += cancel_children(tables, parent_id, budget - spent)
        if spent < budget:
            tables.unresolved.pop(parent_id, None)
    return spent


def _decided(tables: Tables, parent_id: str, parent_state: str, limit: int) -> list[Job]:
    """Return up to `limit` continuations whose condition is met by `parent_state`, or can no longer
    be met."""
    children = (tables.jobs[child_id] for child_id in tables.continuations.children.get(parent_id, ()))
    decided = (
        child
        for child in children
        if is_met(child.spec.on, parent_state) or is_hopeless(child.spec.on, parent_state)
    )
    return list(islice(decided, limit))


def _decide(tables: Tables, child: Job, parent_id: str, parent_state: str) -> None:
    if is_met(child.spec.on, parent_state):
        make_available(tables, child, f"{parent_id} is {parent_state}")
    else:
        enter(tables, child, DELETED, f"waited for {child.spec.on} of {parent_id}, which is {parent_state}")


def delete_waiting(tables: Tables, parent_id: str, budget: int) -> int:
    """Delete up to `budget` continuations of a parent that is about to be evicted, and return how
    many."""
    waiting = list(islice(tables.continuations.children.get(parent_id, ()), budget))
    for child_id in waiting:
        enter(tables, tables.jobs[child_id], DELETED, f"{parent_id} was evicted")
    return len(waiting)


def make_available(tables: Tables, job: Job, reason: str) -> Job:
    """Enqueue a released job now, or schedule it if it was asked to start later."""
    spec = job.spec
    due_wt = start_of(tables, spec)
    set_latest_start(tables, job, due_wt or tables.wt)
    if due_wt:
        return enter(tables, job, SCHEDULED, reason, start_data(tables, spec, due_wt), due_wt=due_wt)
    return requeue(tables, job, reason)
