"""Checks invariants of every job store after every entry.

A restore rebuilds all indexes, queues and counters from the records. The store must have kept the
same ones, so a missed index or leaked lease shows at its entry. The records must also agree with
each other.
"""

from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from functools import cache, lru_cache
from typing import Any, Final

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.queue_table import PriorityLevel
from quorker_core.jobs.listings import Listings
from quorker_core.jobs.locks.table import LockState
from quorker_core.jobs.records.jobs import WOKEN, Job
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED, is_hopeless, is_met
from quorker_core.jobs.records.ordered import OrderedIds, OrderedRows, Timers
from quorker_core.jobs.records.retention import Retention
from quorker_core.jobs.records.sessions import Session, Shares
from quorker_core.jobs.records.table import Table
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.counts import Tenant, TenantCounts
from quorker_core.jobs.tenants.limiters import FairQueue, Limiter, Limiters, LimitQueue
from quorker_core.jobs.tenants.turns import TurnLane, Turns
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation, error_words

WALL_FOLLOWS: Final = 4  # the first format level at which the wall time of a store may go back
INDEXES: Final = (
    "states", "tasks", "tags", "batches", "schedule", "delays", "retries", "retention", "fetched",
    "read_later", "pinned_members", "failed_retention", "failed_by_queue",
)  # fmt: skip
OF_ONE_APPLY: Final = frozenset(
    {
        "outcome",
        "failed_attempts",
        "made_in",
        "taken_in_turn",
        "running_a_suspect",
        "prefetches",
        "takes_left",
        "fitting",
        "served",
        "not_on_disk",
        "session",
        "sequence",
        "ended_counts",
        "left_counts",
        "_token",
        "_token_end",
    }
)
NOT_COMPARED: Final = frozenset(
    {
        *OF_ONE_APPLY,
        "replies",  # The comparison of digests covers the replies.
        "all_tables",  # Each table in this list is also an attribute of the store, and is compared there.
        "expiring_tables",
        "watched",  # This is another name for the store's `steps` table, which is compared there.
        "_computing_size",
        "_counting_size",
        "wanted",  # the configured limits, which are a setting and not replicated state
        "priorities",  # A running store may keep priorities that have no jobs left.
        *("queue", "_rules", "_tenants"),  # back references
        "recent",  # the jobs that are not packed yet; members pack jobs at different times
        "numbers_end",
        # The comparison of digests covers these collections.
        *("sets", "lists", "hashes", "counters", "servers"),
        "_next_due",
        "miscounts",  # For compatibility, format level 5 keeps some wrong counts, which no snapshot contains.
    }
)


def check_store(store: JobStore, restored: JobStore | None = None) -> None:
    """Raise `AssertionError` with the first ten broken invariants of the store, if any. Pass
    `restored` to reuse a store that was already restored from this store's snapshot."""
    restored = restored or JobStore.restore(store.snapshot().chunks())
    kept = _of_object(store)
    made = _contents_once(restored)
    problems = [
        *_differences((), {name: kept[name] for name in made}, made),  # A subclass may have more.
        *[problem for table in store.all_tables for problem in table.problems()],
        *_jobs(store),
        *_queues(store),
        *_recurring(store),
        *_limits(store),
    ]
    assert not problems, "; ".join(problems[:10])


def require_applied(index: int, outcome: ApplyResult) -> None:
    """Raise a `Violation` for the first fault that the store has met in an entry."""
    if outcome.faults:
        fault = outcome.faults[0].removeprefix(f"bug in entry {index}: ")
        problem = f"the store cannot apply entry {index}: {fault}"
        raise Violation("entries make sense", problem, blames=LOG, entry=index)


def require_invariants(name: str, store: JobStore, restored: JobStore | None = None) -> None:
    """Like `check_store`, but raise a `Violation` that begins with the name of the store."""
    try:
        check_store(store, restored)
    except (AssertionError, LookupError) as error:
        problem = str(error) if isinstance(error, AssertionError) else ""
        problem = problem or f"its check stops with {error_words(error)}"
        jobs = [job_id for job_id in store.jobs if job_id in problem]
        raise Violation(
            "store invariant",
            f"{name} has inconsistent records after entry {store.applied_index}: {problem}",
            job=jobs,
            entry=0 if jobs else store.applied_index,
        ) from error


def check_successors(old: Tables, new: Tables) -> None:
    """Raise `AssertionError` if a time or counter that must never decrease is lower in `new` than
    in `old`."""
    assert new.lt >= old.lt, "log time went back"
    assert new.wt >= old.wt or new.level >= WALL_FOLLOWS, "wall time went back"
    assert new.order >= old.order, "the running order went back"
    assert new.applied_index >= old.applied_index, "the applied index went back"


# Derived data -------------------------------------------------------------------------------------


def _contents(value: Any) -> Any:
    """Return the value as lists and dicts, ignoring the order of insertion where that has no
    meaning."""
    form = _of_table if isinstance(value, Table) else FORMS.get(value.__class__)
    return value if form is None else form(value)


@lru_cache(maxsize=1)
def _contents_once(restored: JobStore) -> Any:
    """Return the contents of a restored store, cached because every member is compared with it. A
    store must therefore not be passed again after it has changed."""
    return _of_object(restored)


def _of_dict(table: dict[Any, Any]) -> Any:
    """Return the contents of a dict without its empty values. If all values are None, the order of
    the keys is kept."""
    first = next(iter(table.values()), None)
    if first is None:
        return list(table)
    if first.__class__ not in FORMS:
        return table
    return {key: found for key, each in table.items() if (found := _contents(each)) != []} or []


def _of_table(table: Any) -> dict[str, Any]:
    """Return the size, the public indexes and the records of a table."""
    attributes: dict[str, Any] = table.__dict__
    names = [name for name in attributes if name[0] != "_" and name != "index" and name not in NOT_COMPARED]
    found = {"size": table.size(), **{name: _contents(getattr(table, name)) for name in names}}
    return found | {"records": _of_dict({**table})} if issubclass(table.__class__, dict) else found


def _of_object(record: Any) -> dict[str, Any]:
    names: list[str] = _slots_of(record.__class__) or [*vars(record)]
    return {name: _contents(getattr(record, name)) for name in names if name not in NOT_COMPARED}


@cache
def _slots_of(kind: type[object]) -> list[str]:
    return [name for each in kind.__mro__ for name in vars(each).get("__slots__", ())]


def _with_head(rows: Any) -> list[Any]:
    """Return the rows of a sorted index, preceded by its cached first row, so that the cache is
    compared too."""
    return [*rows] if rows.head is None else [rows.head, *rows]


FORMS: Final[dict[type, Callable[[Any], Any]]] = {
    dict: _of_dict,
    OrderedRows: _with_head,
    Timers: list,
    OrderedIds: list,
    Retention: _with_head,
    PriorityLevel: lambda level: [*level.front.items(), *level.back],
    Listings: lambda index: {name: _contents(getattr(index, name)) for name in INDEXES},
    **dict.fromkeys((Limiters, Limiter, LimitQueue, FairQueue, Session, Shares, LockState), _of_object),
    **dict.fromkeys((TenantCounts, Tenant, Turns, TurnLane), _of_object),
}


def _differences(path: tuple[str, ...], kept: Any, made: Any) -> Iterator[str]:
    if kept == made:
        return
    if kept.__class__ is made.__class__ is dict:
        for key in kept | made:
            yield from _differences((*path, format_record(key)), kept.get(key), made.get(key))
    else:
        yield _difference_words(path, kept, made)


def _difference_words(path: tuple[str, ...], kept: Any, made: Any) -> str:
    """Describe the first part in which two unequal values differ."""
    if kept.__class__ is made.__class__:
        ours = _parts(kept)
        theirs = _parts(made)
        for name in ours | theirs:
            if ours.get(name) != theirs.get(name):
                return _difference_words((*path, name), ours.get(name), theirs.get(name))
    change = f"from {format_record(kept):.200} to {format_record(made):.200}"
    return f'a restore changes "{path[-1]}" {change} (in {" > ".join(path[:-1]) or "the store"})'


def _parts(value: Any) -> dict[str, Any]:
    """Return the fields of a record or the items of a list by name. Other values have no parts."""
    if value.__class__ is list:
        return {f"item {number}": each for number, each in enumerate(value, 1)}
    names = [each.name for each in fields(value)] if is_dataclass(value) else getattr(value, "_fields", ())
    return {name: getattr(value, name) for name in names}


# Records ------------------------------------------------------------------------------------------


def _jobs(store: Tables) -> Iterator[str]:
    for job in store.jobs.values():
        if job.token and job.token not in store.leases:
            yield f"{job.id} is {job.state} with token {job.token}, but that token has no lease"
        entries = [1, *[record.log_index for record in job.states], store.applied_index]
        # A restored cluster begins a new log, so the order of indexes is checked only before a
        # restore.
        if not store.epoch and job.states and entries != sorted(entries):
            yield f"{job.id} came to its states at the entries {format_record(entries[1:-1])} of {store.applied_index}"
        parent_id = job.spec.parent_id
        parent_state = store.outcome_of_parent(parent_id) if parent_id else None
        if parent_state is not None and _overdue(store, job, parent_state):
            yield f"{job.id} still waits for {parent_id}, which is {parent_state}"


def _overdue(store: Tables, job: Job, parent_state: str) -> bool:
    """Return whether this continuation is stuck: its parent's end should have released or deleted
    it, and no pending work will do so."""
    parent_id = job.spec.parent_id
    on = job.spec.on
    if job.id not in store.continuations.children.get(parent_id, ()) or parent_id in store.unresolved:
        return False
    return parent_state in ENDED and (is_met(on, parent_state) or is_hopeless(on, parent_state))


def _recurring(store: Tables) -> Iterator[str]:
    for recurring_id, entry in store.recurring.items():
        has_fired = max(entry.last_slot_wt, entry.last_fired_wt)
        if has_fired > store.wt and store.level < WALL_FOLLOWS:
            yield f"recurring job {recurring_id} has fired in the future"


def _queues(store: Tables) -> Iterator[str]:
    entries = store.queues.tracked | {job.id: store.queues.entries_of(job) for job in store.jobs.values()}
    found = sum(map(len, entries.values()))
    queued = sum(queue.length for queue in store.queues.values())
    if found != queued:
        yield f"the queues have {queued} entries, but {found} are found by job id"
    for queue in store.queues.values():
        is_cut_short = queue.name in store.queues.to_dispatch and not (store.tokens_left and store.takes_left)
        if queue.has_next and queue.ready and not queue.paused and not is_cut_short:
            yield f"queue {queue.name} has both jobs and ready sessions"


def _has_only_its_own_entry(store: Tables, job: Job) -> bool:
    """Return whether the job's queue entry is certain to agree with its state on being woken. An
    entry keeps that from when it was added, also if the storage API changes the state."""
    was_woken = any(each.data == WOKEN for each in job.states if each is not job.current)
    was_woken |= job.id in store.steps and len(job.states) >= store.limits.history_max  # may be forgotten
    return job.state == ENQUEUED and len(store.queues.entries_of(job)) == 1 and not was_woken


def _limits(store: Tables) -> Iterator[str]:
    lines = [line for limiter in store.queues.limiters.by_key.values() for line in limiter.queues.values()]
    for line, entry in [(each, entry) for each in lines for entry in each.entries.values()]:
        job = store.jobs[entry.id]
        rules = job.spec.start
        is_behind = bool(store.ordered_keys.first_ahead_of(job))
        is_woken = job.is_woken if _has_only_its_own_entry(store, job) else not entry.has_rate
        expected = rules and (
            rules.key,
            job.id,
            rules.limit,
            rules.rate > 0 and not is_woken,
            rules.tenant,
            is_behind,
        )
        if (line.key, *entry) != expected:
            yield (
                f"the ordered queue of {line.key} in {line.queue.name} has {format_record(entry)}, "
                f"but the job has {format_record(rules)}"
            )
