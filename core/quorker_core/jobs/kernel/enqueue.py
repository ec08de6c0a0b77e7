"""Enqueues jobs and batches, and resolves continuations. A command creates all its jobs or none.

A continuation waits for a job or a batch to end. It is released when that end meets its condition,
and deleted when that has become impossible. One entry resolves a bounded number of continuations.
`unresolved` has the parents of the others, so no crash loses one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby, islice
from operator import attrgetter
from typing import Any, Final

from quorker_core.jobs.batches.commands import EnqueueBatch
from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.capacity import (
    check_batch_capacity,
    check_capacity,
    check_queue_capacity,
    evict_for,
    evict_for_batch,
)
from quorker_core.jobs.commands.basic import EnqueueFollowUps, EnqueueJobs, EnqueueUnique
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.debounce.table import Kind, kind_of
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.transitions import create, enter, join_batch, set_latest_start, settle_batch
from quorker_core.jobs.operators.control import cancel_children
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, ENQUEUED, SCHEDULED, is_hopeless, is_met
from quorker_core.jobs.steps.waits import resolve_waits
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.quotas import check_quotas

_PARENT: Final[Callable[[NewJob], str]] = attrgetter("parent_id")
_PLACEMENT: Final = attrgetter(
    "queue", "priority", "delay_ms", "at_wt", "start", "batch_id", "unique_key", "parent_id"
)
"""Consecutive jobs that agree in these fields go to the same place, and are created together."""


@handles(EnqueueJobs)
def enqueue_jobs(tables: Tables, command: EnqueueJobs) -> Reply:
    """Create jobs and reply with their ids. If a unique key is taken, the id is that of its
    holder."""
    jobs, queues = command.jobs, tables.queues
    has_targets = [
        spec
        for spec in jobs
        if spec.parent_id or spec.batch_id or (spec.start and spec.start.tenant) or spec.queue not in queues
    ]
    refusal = (check_targets(tables, jobs) or _check_batches(tables, jobs)) if has_targets else None
    if refusal is None and evict_for(tables, len(jobs), _parents(jobs)):
        return done(_make_all(tables, jobs))
    refusal = check_capacity(tables, len(jobs), _parents(jobs)) or refusal  # a full store comes first
    assert refusal is not None
    return refusal


@handles(EnqueueFollowUps)
def enqueue_follow_ups(tables: Tables, command: EnqueueFollowUps) -> Reply:
    """Enqueue jobs under limits that include the reserve, and return their ids."""
    with reserve(tables):
        return enqueue_jobs(tables, command)


@contextmanager
def reserve(tables: Tables) -> Generator[None]:
    """Let the block use the capacity that is reserved for the work of running jobs."""
    limits = tables.limits
    jobs, size = (
        -(-each * limits.reserve_percent // 100) for each in (limits.max_jobs, limits.max_state_bytes)
    )
    tables.limits = replace(limits, max_jobs=jobs, max_state_bytes=size)
    try:
        yield
    finally:
        tables.limits = limits


@handles(EnqueueUnique)
def enqueue_unique(tables: Tables, command: EnqueueUnique) -> Reply:
    """Create jobs. Reply with their ids, and for each id whether it is that of an existing job."""
    known = {_holder(tables, spec) for spec in command.jobs}
    reply = enqueue_jobs(tables, command)
    if reply[0]:
        return reply
    ids: Any = reply[1]
    existed: list[bool] = []
    for job_id in ids:
        existed.append(job_id in known)
        known.add(job_id)  # a later job of this command may have the same key
    return done((ids, tuple(existed)))


def make_jobs(tables: Tables, jobs: tuple[NewJob, ...]) -> tuple[str, ...]:
    """Create jobs whose capacity and targets the caller has checked, and return their ids."""
    evict_for(tables, len(jobs), _parents(jobs))
    return _make_all(tables, jobs)


def _make_all(tables: Tables, jobs: tuple[NewJob, ...]) -> tuple[str, ...]:
    made: list[str] = []
    for _, alike in groupby(jobs, _PLACEMENT):
        specs = [*alike]
        if specs[0].unique_key or specs[0].parent_id:  # each depends on the jobs before it
            for spec in specs:
                made.append(make(tables, spec, made))
        else:
            made += _create(tables, specs, made)
    return tuple(made)


def check_targets(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal if a new queue would exceed the limit, a parent does not exist, or a tenant
    would exceed its quota."""
    return (
        check_queue_capacity(tables, dict.fromkeys(spec.queue for spec in jobs))
        or _check_parents(tables, jobs)
        or check_quotas(tables, _new_by_tenant(tables, jobs))
    )


def _new_by_tenant(tables: Tables, jobs: tuple[NewJob, ...]) -> Counter[str]:
    """Count the jobs of each tenant, except those for which the holder of a unique key stands."""
    if not any(spec.start and spec.start.tenant for spec in jobs):
        return Counter()
    new = (
        _new_jobs(tables, jobs) if tables.at_level.separates_debounces else _new_jobs_at_level_5(tables, jobs)
    )
    return Counter(spec.start.tenant for spec in new if spec.start and spec.start.tenant)


def _new_jobs(tables: Tables, jobs: tuple[NewJob, ...]) -> Iterator[NewJob]:
    """Yield the jobs that a command would create, without creating them."""
    made: set[Kind | str] = set()  # the kinds of its debounced jobs, and the keys of its other ones
    last_in_line: dict[str, Kind | None] = {}
    for spec in jobs:
        kind, line = kind_of(spec), debounce.line_of(spec)
        identity = kind if debounce.is_debounced(spec) else spec.unique_key
        if kind and line in last_in_line:
            is_new = last_in_line[line] != kind
        else:
            is_new = not identity or (identity not in made and _holder(tables, spec) is None)
        if not is_new:
            continue
        made.add(identity or "")
        if line:
            last_in_line[line] = kind
        yield spec


def _new_jobs_at_level_5(tables: Tables, jobs: tuple[NewJob, ...]) -> Iterator[NewJob]:
    holders: dict[str, NewJob] = {}  # that this command creates
    for spec in jobs:
        key = spec.unique_key
        if key in holders:
            is_new = debounce.is_debounced(spec) and not debounce.are_mergeable(holders[key], spec)
        else:
            is_new = not key or _holder(tables, spec) is None
        if is_new and key:
            holders[key] = spec
        if is_new:
            yield spec


def check_batch_keys(
    tables: Tables, members: tuple[NewJob, ...], callbacks: tuple[NewJob, ...]
) -> Reply | None:
    """Return a refusal if a job outside a new batch holds the unique key of a member. Members may
    share a key, but a callback needs its own."""
    taken = dict.fromkeys(spec.unique_key for spec in members if spec.unique_key)
    for key in taken:
        if is_taken(tables, key):
            return rejected("key_held", f"the unique key {key} of a member of a batch stands for another job")
    for spec in callbacks:
        key = spec.unique_key
        if not key:
            continue
        if key in taken or is_taken(tables, key):
            return rejected(
                "key_held", f"the unique key {key} of a callback of a batch stands for another job"
            )
        taken[key] = None
    return None


def _parents(jobs: tuple[NewJob, ...]) -> Iterator[str]:
    return map(_PARENT, jobs)


def _check_parents(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    for position, spec in enumerate(jobs):
        parent_id = spec.parent_id
        if not parent_id or parent_id in tables.jobs or _is_earlier(parent_id, position):
            continue
        if tables.state_of_parent(parent_id) is None:
            return rejected("not_found", f"there is no job {parent_id} to wait for")
        if spec.on == "deleted":
            return rejected("wrong_condition", f"{parent_id} ends as success or failure, it is never deleted")
    return None


def _check_member_keys(tables: Tables, members: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal if a job outside a new member's batch holds its unique key. Another member
    may hold it, so that a retry adds nothing twice."""
    taken: dict[str, str] = {}
    for spec in members:
        key = spec.unique_key
        if not key:
            continue
        holder = tables.jobs.get(tables.unique_keys[key].job_id) if is_taken(tables, key) else None
        held_by = taken.setdefault(key, holder.spec.batch_id if holder is not None else spec.batch_id)
        if held_by != spec.batch_id:
            return rejected("key_held", f"the unique key {key} of a member of a batch stands for another job")
    return None


def _check_batches(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal if a job cannot join its batch, for example because the batch has ended."""
    members = tuple([spec for spec in jobs if spec.batch_id])
    for spec in members:
        batch = tables.batches.get(spec.batch_id)
        if batch is None:
            return rejected("not_found", f"there is no batch {spec.batch_id}")
        if not batch.pending:
            return rejected("batch_ended", f"batch {spec.batch_id} is {batch.state}")
        if spec.parent_id == batch.reference:
            return rejected("waits_for_itself", f"a member of batch {spec.batch_id} cannot wait for its end")
    return _check_member_keys(tables, members)


def _is_earlier(parent_id: str, position: int) -> bool:
    """Return whether a parent id is `#k` and names an earlier job of the same command."""
    digits = parent_id[1:]
    return parent_id[0] == "#" and digits.isdigit() and digits.isascii() and int(digits) < position


def is_taken(tables: Tables, key: str) -> bool:
    """Return whether a job holds a unique key now."""
    unique = tables.unique_keys.get(key)
    return unique is not None and not 0 < unique.expires_lt <= tables.lt


def _holder(tables: Tables, spec: NewJob) -> str | None:
    """Return the existing job that stands for a new job with a unique key, or None."""
    if not tables.at_level.separates_debounces:
        job_id = tables.unique_keys[spec.unique_key].job_id if is_taken(tables, spec.unique_key) else None
        is_apart = job_id and debounce.is_debounced(spec) and not debounce.can_merge(tables, job_id, spec)
        return None if is_apart else job_id
    if debounce.is_debounced(spec):
        return debounce.merge_target(tables, spec)
    return _firm_holder(tables, spec.unique_key)


def _firm_holder(tables: Tables, key: str) -> str | None:
    """Return the holder of a key unless it is debounced. A debounced job yields its key to any new
    job."""
    job_id = tables.unique_keys[key].job_id if is_taken(tables, key) else None
    return None if job_id is None or debounce.is_debounced_job(tables, job_id) else job_id


def make(tables: Tables, spec: NewJob, made: Sequence[str] = ()) -> str:
    """Create a job and return its id, or the id of the job that already holds its unique key.

    The caller checks the capacity. `made` has the ids of the earlier jobs of the same command,
    which the new job may wait for.
    """
    holder = _holder(tables, spec) if spec.unique_key else None
    if holder is None:
        former = tables.unique_keys.get(spec.unique_key)
        if former and not (tables.at_level.separates_debounces and _firm_holder(tables, former.key)):
            tables.unique_keys.remove(former)
        return _create(tables, [spec], made)[0]
    if debounce.is_debounced(spec):
        debounce.merge(tables, tables.jobs[holder], spec, start_of(tables, spec))
    return holder


def _create(tables: Tables, specs: Sequence[NewJob], made: Sequence[str]) -> list[str]:
    """Create jobs with the same `_PLACEMENT`, and return their ids. A job with a unique key or a
    parent comes alone."""
    spec, ids = specs[0], tables.new_job_ids(len(specs))
    if spec.unique_key and spec.unique_key not in tables.unique_keys:
        tables.unique_keys.add(
            spec.unique_key, ids[0], tables.lt + spec.unique_ms if spec.unique_ms > 0 else 0
        )
    if spec.batch_id:
        join_batch(tables, spec.batch_id, len(specs))
    if spec.parent_id:
        _follow(tables, ids[0], spec, made)
    elif due_wt := start_of(tables, spec):
        create(tables, ids, specs, SCHEDULED, _due_data(tables, spec, due_wt), due_wt)
    else:
        create(tables, ids, specs, ENQUEUED)
    return ids


def _follow(tables: Tables, job_id: str, spec: NewJob, made: Sequence[str]) -> None:
    """Create a continuation, and release or delete it at once if its parent has already ended."""
    parent_id, on = spec.parent_id, spec.on
    if parent_id[0] == "#":
        parent_id = made[int(parent_id[1:])]
        spec = spec._replace(parent_id=parent_id)
    state = tables.state_of_parent(parent_id)
    (job,) = create(tables, [job_id], [spec], AWAITING, (("parent_id", parent_id), ("on", on)))
    if state is None:  # a unique key named a job that has been evicted
        enter(tables, job, DELETED, f"waits for {parent_id}, which was evicted")
    elif is_met(on, state):
        make_available(tables, job, f"{parent_id} is {state}")
    elif is_hopeless(on, state):
        enter(tables, job, DELETED, f"waits for {on} of {parent_id}, which is {state}")


def resolve(tables: Tables, budget: int) -> int:
    """Resolve up to `budget` continuations of ended parents, the earliest end first. Returns how
    many."""
    spent = 0
    while tables.unresolved and spent < budget:
        parent_id = next(iter(tables.unresolved))
        state = tables.state_of_parent(parent_id) or ""
        decided = _decided(tables, parent_id, state, budget - spent)
        for child in decided:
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
    """Return up to `limit` continuations that this state of their parent releases or rules out."""
    children = (tables.jobs[child_id] for child_id in tables.index.children.get(parent_id, ()))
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
    waiting = list(islice(tables.index.children.get(parent_id, ()), budget))
    for child_id in waiting:
        enter(tables, tables.jobs[child_id], DELETED, f"{parent_id} was evicted")
    return len(waiting)


def make_available(tables: Tables, job: Job, reason: str) -> Job:
    """Enqueue a released job now, or schedule it if it was asked to start later."""
    spec = job.spec
    due_wt = start_of(tables, spec)
    set_latest_start(tables, job, due_wt or tables.wt)
    if due_wt:
        return enter(tables, job, SCHEDULED, reason, _due_data(tables, spec, due_wt), due_wt=due_wt)
    job = enter(tables, job, ENQUEUED, reason)
    tables.append_to_queue(spec.queue, spec.priority, job.id)
    return job


def start_of(tables: Tables, spec: NewJob) -> int:
    """Return the wall time (ms) that a job was asked to wait for, or 0 when it may start now."""
    due_wt = tables.wt + spec.delay_ms if spec.at_wt is None else spec.at_wt
    return due_wt if due_wt > tables.wt else 0


def _due_data(tables: Tables, spec: NewJob, due_wt: int) -> StateData:
    return due_data(tables, due_wt, spec.delay_ms if spec.at_wt is None else None)


@handles(EnqueueBatch)
def enqueue_batch(tables: Tables, command: EnqueueBatch) -> Reply:
    """Create a whole batch or nothing. Reply with its id and the ids of its members and
    callbacks."""
    refusal = _check_new_batch(tables, command)
    if refusal is not None:
        return refusal
    evict_for_batch(tables, _parents(command.jobs))
    batch_id = tables.new_job_id()
    # It counts itself as pending until all jobs are made, so that it ends only then, also if it is
    # empty.
    batch = JobBatch(
        batch_id, command.name, tables.next_order(), tables.wt, pending=1, retention_ms=command.retention_ms
    )
    tables.batches.add(batch)
    members = make_jobs(tables, tuple([spec._replace(batch_id=batch_id) for spec in command.jobs]))
    callbacks = make_jobs(tables, tuple([_waiting(spec, batch) for spec in command.callbacks]))
    batch = tables.batches[batch_id]
    settle_batch(tables, batch, batch._replace(pending=batch.pending - 1, callbacks=callbacks))
    return done((batch_id, members, callbacks))


def _waiting(spec: NewJob, batch: JobBatch) -> NewJob:
    return spec._replace(parent_id=batch.reference)


def _check_new_batch(tables: Tables, command: EnqueueBatch) -> Reply | None:
    jobs = (*command.jobs, *command.callbacks)
    refusal = check_batch_capacity(tables, _parents(jobs)) or check_capacity(
        tables, len(jobs), _parents(jobs)
    )
    return refusal or check_targets(tables, jobs) or check_batch_keys(tables, command.jobs, command.callbacks)
