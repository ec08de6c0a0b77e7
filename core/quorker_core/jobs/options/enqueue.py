"""Admits new jobs, and creates those that have a unique key, a parent, a batch or start options."""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from operator import attrgetter
from typing import Final

from quorker_core.jobs.batches.members import check_members, join_batch
from quorker_core.jobs.capacity import check_capacity, evict_for
from quorker_core.jobs.commands.basic import EnqueueFollowUps, EnqueueUnique
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.kernel.enqueue import check_queue_capacity, create_all, enqueue_jobs, place, start_of
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.options.continuations import check_parents, create_continuation
from quorker_core.jobs.options.deadlines import set_deadlines
from quorker_core.jobs.options.key_scopes import key_name
from quorker_core.jobs.options.unique_keys import clear_key, holder_for
from quorker_core.jobs.records.lifecycle import AWAITING, ENDED, is_hopeless, is_met
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.quotas import check_quotas, origins_of
from quorker_core.packing import Decoded

parent_of: Final[Callable[[NewJob], str]] = attrgetter("parent_id")


def admit(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal for new jobs, or evict ended jobs until the new ones fit."""
    queues = tables.queues
    has_targets = [
        spec
        for spec in jobs
        if spec.parent_id or spec.batch_id or (spec.start and spec.start.tenant) or spec.queue not in queues
    ]
    refusal = (check_targets(tables, jobs) or check_members(tables, jobs)) if has_targets else None
    if refusal is None and evict_for(tables, len(jobs), map(parent_of, jobs)):
        return None
    # A full store takes precedence over other refusals.
    refusal = check_capacity(tables, len(jobs), map(parent_of, jobs)) or refusal
    assert refusal is not None
    return refusal


def check_targets(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal if a new queue would exceed the limit, a parent does not exist, a tenant
    would exceed its quota, or a chain would be torn apart."""
    return (
        check_queue_capacity(tables, dict.fromkeys(spec.queue for spec in jobs))
        or check_parents(tables, jobs)
        or check_quotas(tables, jobs)
        or check_chains(tables, jobs)
    )


def check_chains(tables: Tables, jobs: tuple[NewJob, ...]) -> Reply | None:
    """Return a refusal if a job that should wait for a parent is a duplicate of one that does not.
    That job could run before the parent."""
    later = [(at, spec) for at, spec in enumerate(jobs) if spec.unique_key and spec.parent_id]
    if not later or not tables.at_level.keeps_chains_whole:
        return None
    origins = [*origins_of(tables, jobs)]
    is_torn = _is_torn if tables.at_level.orders_duplicates else _is_torn_at_level_9
    for at, spec in later:
        if is_torn(tables, jobs, origins, at):
            return rejected(
                "key_held",
                f"a job of {spec.task} has the unique key of another job, which would not wait for the same "
                "parent or batch: enqueue it when the key is free again, or give the call another key",
            )
    return None


def _is_torn(tables: Tables, jobs: tuple[NewJob, ...], origins: Sequence[int | None], at: int) -> bool:
    """Return whether the job that answers the call at position `at` could start before the parent
    of that call has ended. `origins` is the result of `origins_of`."""
    spec = jobs[at]
    origin = origins[at]
    parent = _parent_at(tables, jobs, origins, at)
    if isinstance(parent, str) and _has_decided(tables, parent, spec.on):
        return False
    if origin is not None:
        return _parent_at(tables, jobs, origins, origin) != parent
    holder = tables.jobs.get(holder_for(tables, spec) or "")
    if holder is None:
        return isinstance(parent, int)
    is_released = holder.state not in ENDED and (holder.state != AWAITING or holder.is_parked)
    return is_released or holder.spec.parent_id != parent


def _parent_at(tables: Tables, jobs: tuple[NewJob, ...], origins: Sequence[int | None], at: int) -> str | int:
    """Return the id of a call's parent if that exists already, or else the position of the call
    that creates it."""
    parent_id = jobs[at].parent_id
    if not parent_id.startswith("#"):
        return parent_id
    position = int(parent_id[1:])
    origin = origins[position]
    return holder_for(tables, jobs[position]) or "" if origin is None else origin


def _has_decided(tables: Tables, parent_id: str, on: str) -> bool:
    """Return whether a continuation with this condition has nothing left to wait for. A job that
    holds a key may already have been evicted."""
    state = tables.state_of_parent(parent_id)
    return state is None or is_met(on, state) or is_hopeless(on, state)


def _is_torn_at_level_9(
    tables: Tables, jobs: tuple[NewJob, ...], origins: Sequence[int | None], at: int
) -> bool:
    """Overlooks a parent `#k` that is a duplicate, and a job that was released by hand."""
    spec = jobs[at]
    origin = origins[at]
    if spec.parent_id[0] == "#":
        parent = _parent_at(tables, jobs, origins, at)
        return isinstance(parent, int) and (
            origin is None or _parent_at(tables, jobs, origins, origin) != parent
        )
    if _has_decided(tables, spec.parent_id, spec.on):
        return False
    if origin is not None:
        return jobs[origin].parent_id != spec.parent_id
    holder = tables.jobs.get(holder_for(tables, spec) or "")
    return holder is not None and holder.spec.parent_id != spec.parent_id


def make_jobs(tables: Tables, jobs: tuple[NewJob, ...]) -> tuple[str, ...]:
    """Create jobs whose capacity and targets the caller has checked, and return their ids."""
    evict_for(tables, len(jobs), map(parent_of, jobs))
    return create_all(tables, jobs)


def create_with_options(tables: Tables, specs: Sequence[NewJob], ids: list[str]) -> None:
    """Create jobs with the same placement, and append their ids to `ids`."""
    # Jobs with a unique key or a parent are created one by one, because each may share its key with
    # an earlier one or wait for it.
    if specs[0].unique_key or specs[0].parent_id:
        for spec in specs:
            ids.append(make(tables, spec, ids))
    else:
        ids += _create(tables, specs, ids)


def make(tables: Tables, spec: NewJob, made: Sequence[str] = ()) -> str:
    """Create a job and return its id, or the id of the job that already holds its unique key.

    The caller checks the capacity. `made` has the ids of the earlier jobs of the same command,
    which the new job may wait for.
    """
    holder = holder_for(tables, spec) if spec.unique_key else None
    if holder is None:
        clear_key(tables, spec)
        return _create(tables, [spec], made)[0]
    tables.callers.on_duplicate(holder)
    if debounce.is_debounced(spec):
        debounce.merge(tables, tables.jobs[holder], spec, start_of(tables, spec))
    return holder


def _create(tables: Tables, specs: Sequence[NewJob], made: Sequence[str]) -> list[str]:
    """Create jobs with the same placement, and return their ids. A job with a unique key or a
    parent must be the only one in `specs`."""
    spec = specs[0]
    ids = tables.new_job_ids(len(specs))
    if spec.unique_key and (name := key_name(tables.at_level, spec)) not in tables.unique_keys:
        tables.unique_keys.add(name, ids[0], tables.lt + spec.unique_ms if spec.unique_ms > 0 else 0)
    if spec.batch_id:
        join_batch(tables, spec.batch_id, len(specs))
    if spec.parent_id:
        create_continuation(tables, ids[0], spec, made)
    else:
        set_deadlines(tables, place(tables, ids, specs))
    return ids


@handles(EnqueueUnique)
def enqueue_unique(tables: Tables, command: EnqueueUnique) -> Reply:
    """Create jobs. Reply with their ids, and for each id whether it is that of an existing job."""
    known = {holder_for(tables, spec) for spec in command.jobs}
    reply = enqueue_jobs(tables, command)
    if reply[0]:
        return reply
    ids: Decoded = reply[1]
    existed: list[bool] = []
    for job_id in ids:
        existed.append(job_id in known)
        known.add(job_id)  # a later job of this command may have the same key
    return done((ids, tuple(existed)))


@handles(EnqueueFollowUps)
def enqueue_follow_ups(tables: Tables, command: EnqueueFollowUps) -> Reply:
    """Enqueue jobs, and return their ids. They may use the capacity that is reserved for the work
    of running jobs."""
    with reserve(tables):
        return enqueue_jobs(tables, command)


@contextmanager
def reserve(tables: Tables) -> Generator[None]:
    """Let the `with` block use the store capacity that is reserved for the work of running jobs."""
    limits = tables.limits
    jobs, size = (
        -(-each * limits.reserve_percent // 100) for each in (limits.max_jobs, limits.max_state_bytes)
    )
    tables.limits = replace(limits, max_jobs=jobs, max_state_bytes=size)
    try:
        yield
    finally:
        tables.limits = limits
