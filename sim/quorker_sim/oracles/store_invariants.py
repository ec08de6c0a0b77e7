"""Invariants of every job store after every entry.

A restore rebuilds all indexes, queues and counters from the records. The store must have kept the
same ones, so a missed index or leaked lease shows at its entry. The records must also agree with
each other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, cast

from quorker_core.jobs.commands.journal import CHARS_MAX, LINES_MAX
from quorker_core.jobs.ordered import OrderedRows, Timeline
from quorker_core.jobs.rules.leases import PUT_OFF
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables.index import JobIndex
from quorker_core.jobs.tables.lifecycle import (
    AWAITING,
    DELETED,
    ENDED,
    ENQUEUED,
    FAILED,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    SUCCEEDED,
    is_hopeless,
    is_met,
)
from quorker_core.jobs.tables.limiters import Limiter, Limiters, LimitQueue
from quorker_core.jobs.tables.records import (
    Job,
    LeaseKind,
    Lock,
    Place,
    PriorityLevel,
    Queue,
    Session,
    Shares,
)
from quorker_core.jobs.tables.retention import Retention
from quorker_core.jobs.tables.tables import Tables

WALL_FOLLOWS: Final = 4  # the first level at which the wall time of a store may go back
HISTORY_MAX: Final = 50  # a lower limit applies to new entries only
INDEXES: Final = (
    "states", "tasks", "tags", "batches", "schedule", "retries", "retention", "children", "fetched",
    "read_later",
)  # fmt: skip
RECORDS: Final = frozenset(
    {"jobs", "unique_keys", "recurring", "batches", "journals", "collections", "replies"}
)
OF_ONE_APPLY: Final = frozenset(
    {
        "outcome",
        "failed_attempts",
        "made_in",
        "session",
        "sequence",
        "first_history",
        "ended_counts",
        "left_counts",
        "_token",
        "_token_end",
    }
)
NOT_COMPARED: Final = frozenset(
    {
        *(*RECORDS, *OF_ONE_APPLY),
        "wanted",  # a setting
        "session_expiry",  # a heap that is cleaned late
        "priorities",  # may have empty levels
        "queue",  # a back reference
        "_packed_jobs",
        "_next_due",
    }
)


def check_store(store: JobStore, restored: JobStore | None = None) -> None:
    """Raises AssertionError with the first ten problems. `restored`: from a snapshot of this
    store."""
    restored = restored or JobStore.restore(store.snapshot().chunks())
    problems = [
        *_differences("store", _contents(store), _contents_once(restored)),
        *_differences("places", *map(_places, (store, restored))),
        *_jobs(store),
        *_queues(store),
        *_leases(store),
        *_sessions(store),
        *_recurring(store),
        *_batches(store),
        *_journals(store),
        *_limits(store),
    ]
    assert not problems, "; ".join(problems[:10])


def _places(store: JobStore) -> dict[str, set[Place]]:
    """Return the index positions of each job, regardless of the order in which they were added."""
    ids = {*store.jobs, *store.jobs.places}
    return {job_id: {*places} for job_id in ids if (places := store.jobs.places_of(job_id))}


def check_successors(old: Tables, new: Tables) -> None:
    """Raises AssertionError if a value went back between two states."""
    assert new.lt >= old.lt, "log time went back"
    assert new.wt >= old.wt or new.level >= WALL_FOLLOWS, "wall time went back"
    assert new.order >= old.order, "the running order went back"
    assert new.applied_index >= old.applied_index, "the applied index went back"


# Derived data -------------------------------------------------------------------------------------


def _contents(value: Any) -> Any:
    """Return the value as lists and dicts, ignoring the order of insertion where that has no
    meaning."""
    form = FORMS.get(value.__class__)
    return value if form is None else form(value)


@lru_cache(maxsize=1)
def _contents_once(restored: JobStore) -> Any:
    """Return the contents of a restored store, cached because it never changes and every member is
    compared with it."""
    return _contents(restored)


def _of_dict(table: dict[Any, Any]) -> Any:
    """Return the contents of a dict without its empty values. If all values are None, the order of
    the keys is kept."""
    first = next(iter(table.values()), None)
    if first is None:
        return list(table)
    if first.__class__ not in FORMS:
        return table
    return {key: found for key, each in table.items() if (found := _contents(each)) != []} or []


def _of_object(record: Any) -> dict[str, Any]:
    names = cast("Iterable[str]", getattr(record, "__slots__", ()) or vars(record))
    return {name: _contents(getattr(record, name)) for name in names if name not in NOT_COMPARED}


FORMS: Final[dict[type[Any], Callable[[Any], Any]]] = {
    dict: _of_dict,
    OrderedRows: list,
    Timeline: list,
    Retention: list,
    PriorityLevel: lambda level: [*level.front.items(), *level.back],
    JobIndex: lambda index: {name: _contents(getattr(index, name)) for name in INDEXES},
    **dict.fromkeys((JobStore, Limiters, Limiter, LimitQueue, Queue, Session, Shares, Lock), _of_object),
}


def _differences(where: str, kept: Any, made: Any) -> Iterator[str]:
    if kept == made:
        return
    if kept.__class__ is made.__class__ is dict:
        for key in kept | made:
            yield from _differences(f"{where}.{key}", kept.get(key), made.get(key))
    else:
        yield f"{where} is {kept!r:.200}, and {made!r:.200} after a restore"


# Records ------------------------------------------------------------------------------------------


def _jobs(store: Tables) -> Iterator[str]:
    for job in store.jobs.values():
        state = job.state
        if bool(job.token) and (state != PROCESSING or job.token not in store.leases):
            yield f"{job.id} has token {job.token}, is {state}, and the lease is not there"
        if bool(job.due_wt) and state != SCHEDULED:
            yield f"{job.id} is due but {state}"
        if len(job.history) > HISTORY_MAX:
            yield f"{job.id} has too long a history"
        entries = [1, *[record.log_index for record in job.history], store.applied_index]
        if job.history and entries != sorted(entries):
            yield f"{job.id} came to its states at the entries {entries[1:-1]} of {store.applied_index}"
        parent_id = job.spec.parent_id
        parent_state = store.state_of_parent(parent_id) if parent_id else None
        if parent_state is not None and _overdue(store, job, parent_state):
            yield f"{job.id} still waits for {parent_id}, which is {parent_state}"


def _overdue(store: Tables, job: Job, parent_state: str) -> bool:
    """Return whether an ended parent has decided this continuation, and nothing will release it."""
    parent_id, on = job.spec.parent_id, job.spec.on
    if job.id not in store.index.children.get(parent_id, ()) or parent_id in store.unresolved:
        return False
    return parent_state in ENDED and (is_met(on, parent_state) or is_hopeless(on, parent_state))


def _batches(store: Tables) -> Iterator[str]:
    """Yield a problem for each batch whose counts do not match its members. An evicted member may
    have ended in any way, but is not pending."""
    members: dict[str, list[str]] = {}
    for job in store.jobs.values():
        members.setdefault(job.spec.batch_id, []).append(job.state)
    for batch in store.batches.values():
        states = members.get(batch.id, [])
        pending = sum(state not in ENDED for state in states)
        if batch.pending != pending:
            yield f"batch {batch.id} says that {batch.pending} are pending, {pending} are"
        kept = (batch.succeeded, batch.failed, batch.deleted, batch.quarantined)
        for state, count in zip((SUCCEEDED, FAILED, DELETED, QUARANTINED), kept, strict=True):
            if count < states.count(state):
                yield f"batch {batch.id} says that {count} are {state}, {states.count(state)} are"
        if bool(batch.pending) == bool(batch.completed_wt and batch.expires_lt):
            yield f"batch {batch.id} with {batch.pending} pending says that it ended at {batch.completed_wt}"


def _journals(store: Tables) -> Iterator[str]:
    for job_id, journal in store.journals.items():
        if job_id not in store.jobs:
            yield f"{job_id} is gone, but not its journal"
        if journal.chars != sum(len(line.text) for line in journal.lines):
            yield f"the journal of {job_id} says it has {journal.chars} characters"
        if len(journal.lines) > LINES_MAX or journal.chars > CHARS_MAX:
            yield f"the journal of {job_id} is too long"


def _recurring(store: Tables) -> Iterator[str]:
    for recurring_id, entry in store.recurring.items():
        if entry.id != recurring_id or bool(entry.cron) == bool(entry.every_ms):
            yield f"recurring job {recurring_id} has another id, or not one schedule"
        if entry.next_wt and (entry.paused or entry.error or entry.next_wt <= entry.plan_wt):
            yield f"recurring job {recurring_id} has a plan that cannot be"
        has_fired = max(entry.last_slot_wt, entry.last_fired_wt)
        if has_fired > store.wt and store.level < WALL_FOLLOWS:
            yield f"recurring job {recurring_id} has fired in the future"
        if (entry.reason or entry.author or entry.paused_wt) and not entry.paused:
            yield f"recurring job {recurring_id} is not paused, but says who paused it"


def _queues(store: Tables) -> Iterator[str]:
    for queue in store.queues.values():
        if queue.priorities != sorted(queue.levels, reverse=True):
            yield f"queue {queue.name} has other priorities than levels"
        if queue.has_next and queue.ready and not queue.paused and store.tokens_left:
            yield f"queue {queue.name} has both jobs and ready sessions"
        turns = [store.sessions[session_id].turn for session_id in queue.ready]
        if turns != sorted(turns) or 0 in turns:
            yield f"queue {queue.name} has its sessions out of turn"


def _leases(store: Tables) -> Iterator[str]:
    for token, lease in store.leases.items():
        job = store.jobs.get(lease.job_id)
        if lease.kind != LeaseKind.FETCHED and (job is None or job.token != token):
            yield f"lease {token} of {lease.job_id}, which knows nothing of it"
    since = [store.leases[token].since_lt for token in store.fetched]
    if since != sorted(since):
        yield "fetched leases are out of order"


def _sessions(store: Tables) -> Iterator[str]:
    for session in store.sessions.values():
        if bool(session.turn) != (session.busy < session.slots and bool(session.queues)):
            yield f"session {session.id} should{' not' if session.turn else ''} wait for jobs"
        if session.shares is not None and sum(session.shares.credit.values()) != 0:
            yield f"session {session.id} counts its shares wrong"
        if any(seq < session.acked_below for seq in session.replies):
            yield f"session {session.id} keeps replies that were acknowledged"


def _limits(store: Tables) -> Iterator[str]:
    for limiter in store.limiters.by_key.values():
        if limiter.closed and not limiter.due_lt:
            yield f"key {limiter.key} is closed, and nothing will open it"
        if not (limiter.holders or limiter.queues or limiter.due_lt):
            yield f"key {limiter.key} is kept for nothing"
    lines = [line for limiter in store.limiters.by_key.values() for line in limiter.queues.values()]
    for line, (job_id, limit, rated) in [(each, entry) for each in lines for entry in each.entries.values()]:
        rules = store.jobs[job_id].spec.start
        if rules is None or (rules.key, rules.limit, rules.rate > 0) != (line.key, limit, rated):
            yield f"line of {line.key} in {line.queue.name} has {job_id}, which has {rules}"
    for job_id in store.start_by:
        job = store.jobs[job_id]
        has_run = job.deliveries and all(record.reason != PUT_OFF for record in job.history)
        if job.state not in (ENQUEUED, SCHEDULED, AWAITING) or has_run:
            yield f"{job_id} can become too late, and is {job.state} after {job.deliveries} starts"
