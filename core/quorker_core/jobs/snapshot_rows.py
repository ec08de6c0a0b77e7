"""The rows of a snapshot: records to rows, and rows back into tables.

A row begins with the number of its kind. Kinds come in a fixed order: rows refer only to earlier
ones.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Any, Final, TypeAlias

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.journal import JobProgress, Journal, JournalLine
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd, RetryPolicy, StartRules
from quorker_core.jobs.rules.sessions import add_session
from quorker_core.jobs.tables import job_table
from quorker_core.jobs.tables.collections import Collections
from quorker_core.jobs.tables.job_table import JobRow, in_full, plain_row_of, size_of_plain
from quorker_core.jobs.tables.limiters import Limiter, LimitQueue
from quorker_core.jobs.tables.limits import Limits
from quorker_core.jobs.tables.records import (
    Job,
    JobBatch,
    Lease,
    LeaseKind,
    Lock,
    Queue,
    Recurring,
    ServerPause,
    Session,
    Shares,
    StateRecord,
    UniqueKey,
    Waiter,
    job_id_of,
)
from quorker_core.jobs.tables.tables import EPOCH_MAX, INDEX_MAX, Tables

Row: TypeAlias = tuple[Any, ...]
Head: TypeAlias = tuple[int, int, int, int, int, bytes, tuple[int, ...]]
"""applied_index, lt, wt, order, epoch, chain, limits."""

QUEUE: Final = 1
ENTRIES: Final = 2
JOB: Final = 3
SESSION: Final = 4
LEASE: Final = 5
LOCK: Final = 6
UNIQUE_KEY: Final = 7
COLLECTION: Final = 8
UNRESOLVED: Final = 9
END: Final = 10
RECURRING: Final = 11
BATCH: Final = 13
LIMITER: Final = 20
LIMIT_QUEUE: Final = 21
START_BY: Final = 22
JOURNAL: Final = 23
SERVER_PAUSE: Final = 24
SESSION_TASKS: Final = 25
FIRED_SLOTS: Final = 26
PLAIN_JOB: Final = 27
SEGMENT_ITEMS: Final = 256
LAST_OF_HISTORY: Final = -1
_NEWEST: Final = NewJob._fields.index("start")
_NOTHING_NEW: Final = tuple(NewJob(""))[_NEWEST:]


# --- records to rows ---


def head_of(tables: Tables) -> Head:
    times = tables.lt, tables.wt
    return tables.applied_index, *times, tables.order, tables.epoch, tables.chain, tables.limits.values()


def shortest_job_row(row: JobRow) -> Row:
    """That of a plain job for each job that could be kept as one, however this member keeps it."""
    plain = plain_row_of(row) if type(row) is Job else row
    return job_row(row) if plain is None else (PLAIN_JOB, *plain)


def job_row(row: JobRow) -> Row:
    """The current state is written as its place in the history, or in full if it is not there."""
    job = row if type(row) is Job else in_full(job_id_of(row[0]), row)
    current, history = job.current, job.history
    if current is None:
        where: Any = None
    elif history and history[-1] is current:
        where = LAST_OF_HISTORY
    else:
        where = next((at for at, each in enumerate(history) if each is current), current)
    return (JOB, job.id, _spec_row(job.spec), *job[2:4], where, *job[5:])


def _spec_row(spec: NewJob) -> Row:
    """Without the newest fields where nothing is in them."""
    return spec[:_NEWEST] if spec[_NEWEST:] == _NOTHING_NEW else spec


def lease_row(lease: Lease) -> Row:
    if lease.start_by_wt or lease.had_key:
        return (LEASE, *lease)
    return (LEASE, *lease[:-2]) if lease.limit_key else (LEASE, *lease[:-3])


def limiter_row(limiter: Limiter) -> Row:
    return (LIMITER, limiter.key, limiter.tat_us, limiter.closed, limiter.due_lt)


def limit_queue_rows(line: LimitQueue) -> Iterator[Row]:
    """(-priority, position, job id, limit, does it have a rate), the head first, in segments."""
    entries = ((*row, *line.entries[row[1]]) for row in line.rows)
    while segment := tuple(islice(entries, SEGMENT_ITEMS)):
        yield (LIMIT_QUEUE, line.queue.name, line.key, segment)


def segments(kind: int, items: list[Any]) -> Iterator[Row]:
    for start in range(0, len(items), SEGMENT_ITEMS):
        yield (kind, items[start : start + SEGMENT_ITEMS])


def queue_row(queue: Queue) -> Row:
    return (QUEUE, queue.name, queue.paused, queue.reason, queue.author, queue.paused_wt)


def entry_rows(name: str, priority: int, entries: Iterator[tuple[int, str]]) -> Iterator[Row]:
    """(position, job id) of one priority, in segments; those returned to the head first, oldest
    first."""
    while segment := list(islice(entries, SEGMENT_ITEMS)):
        yield (ENTRIES, name, priority, segment)


_session_fields: Callable[[Session], Row] = attrgetter(
    "id", "name", "nonce", "ttl_ms", "expires_lt", "opened_wt", "acked_below", "queues", "asked", "turn"
)
_lock_fields: Callable[[Lock], Row] = attrgetter(
    "resource", "token", "ticket", "session", "owner", "expires_lt", "granted_wt"
)


def session_rows(session: Session) -> Iterator[Row]:
    shares = session.shares
    divided: Row = ()
    if shares is not None:
        divided = tuple([tuple(each.values()) for each in (shares.weights, shares.slots, shares.credit)])
    yield (SESSION, *_session_fields(session), tuple(session.replies.items()), *divided)
    if session.suspended:
        yield (SESSION_TASKS, session.id, session.tasks, True)
    elif session.tasks:
        yield (SESSION_TASKS, session.id, session.tasks)


def lock_row(lock: Lock) -> Row:
    return (LOCK, *_lock_fields(lock), tuple(lock.waiters.values()))


# --- rows to records ---


class Reader:
    """Puts rows into empty tables. A damaged row raises any exception; the tables are useless
    then."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._collections: list[Row] = []
        self._finished = False
        self._last_plain = 0  # its number
        self._usual: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))  # positions by queue
        self._readers = {
            QUEUE: self._queue,
            ENTRIES: self._entries,
            JOB: self._job,
            PLAIN_JOB: self._plain_job,
            SESSION: self._session,
            LEASE: self._lease,
            LOCK: self._lock,
            UNIQUE_KEY: self._unique_key,
            COLLECTION: self._collections.append,
            UNRESOLVED: self._unresolved,
            RECURRING: self._recurring,
            FIRED_SLOTS: self._fired_slots,
            LIMITER: self._limiter,
            LIMIT_QUEUE: self._limit_queue,
            START_BY: self._start_by,
            END: self._end,
            BATCH: self._batch,
            JOURNAL: self._journal,
            SERVER_PAUSE: self._server_pause,
            SESSION_TASKS: self._session_tasks,
        }

    def head(self, fields: Row) -> None:
        tables = self._tables
        *numbers, digest, limits = fields
        tables.applied_index, tables.lt, tables.wt, tables.order, tables.epoch = numbers
        _require(all(type(number) is int and number >= 0 for number in numbers), "head")
        _require(tables.applied_index <= INDEX_MAX and tables.epoch <= EPOCH_MAX, "head")
        _require(type(digest) is bytes, "chain")
        tables.chain = digest
        tables.limits = Limits.from_values(limits)

    def row(self, row: Row) -> None:
        _require(not self._finished, "a row after the last")
        self._readers[row[0]](row[1:])

    def finish(self) -> None:
        """Rebuild what is not stored."""
        _require(self._finished, "the last row is missing")
        tables = self._tables
        for queue in tables.queues.values():
            self._note_places(queue)
        tables.index.finish_stored(keeps_parents=tables.makes_room)
        for token in tables.fetched:
            tables.index.pin(tables.leases[token].job_id, tables.index.fetched)
        for session in tables.sessions.values():
            session.leases = dict.fromkeys(sorted(session.leases))
            session.locks = dict(sorted(session.locks.items()))
            session.waits = dict(sorted(session.waits.items()))
        for session in sorted(tables.sessions.values(), key=lambda each: each.turn):
            for name in session.queues if session.turn else ():
                if session.shares is None or session.shares.has_capacity(name):
                    tables.queues[name].ready[session.id] = None
        tables.limiters.opened.clear()
        tables.collections = Collections.restore(self._collections)

    def _queue(self, fields: Row) -> None:
        queue = self._tables.queue(fields[0])
        _, queue.paused, queue.reason, queue.author, queue.paused_wt = fields

    def _entries(self, fields: Row) -> None:
        name, priority, entries = fields
        returned = [entry for entry in entries if entry[0] < 0]
        for position, job_id in returned:
            self._tables.place(self._tables.queues[name], priority, position, job_id)
        if len(returned) < len(entries):
            self._tables.fill_lane(
                self._tables.queues[name], priority, *zip(*entries[len(returned) :], strict=True)
            )

    def _note_places(self, queue: Queue) -> None:
        """All but the usual places of plain jobs."""
        usual = iter(self._usual[queue.name])
        next_usual = next(usual, 0)
        for priority, lane in sorted(queue.levels.items()):
            for position, job_id in lane.back:
                if position == next_usual:
                    next_usual = next(usual, 0)
                else:
                    self._tables.jobs.add_place(job_id, (queue.name, priority, position, ""))

    def _job(self, fields: Row) -> None:
        job_id, spec, created, created_wt, where, history, *rest = fields
        records = tuple([new_tuple(StateRecord, record) for record in history])
        current = records[where] if type(where) is int else where and StateRecord(*where)
        job = Job(job_id, _spec(spec), created, created_wt, current, records, *rest)
        plain = plain_row_of(job)
        if plain is None or not self._add_plain(job_id, plain):
            self._add_full(job)

    def _plain_job(self, fields: Row) -> None:
        job_id = job_id_of(fields[0])
        if not self._add_plain(job_id, fields):
            self._add_full(in_full(job_id, fields))

    def _add_full(self, job: Job) -> None:
        tables = self._tables
        _require(job.id not in tables.jobs, "a job twice")
        tables.jobs[job.id] = job
        tables.bytes += job.size
        tables.index.add_stored(job.id, job)

    def _add_plain(self, job_id: str, row: JobRow) -> bool:
        """False if it waits in another place than the usual one, or if a client chose an id that is
        out of turn."""
        tables, number = self._tables, row[0]
        if number <= self._last_plain or not tables.has_come_to(number) or job_id in tables.jobs.full:
            return False
        if len(row) == job_table.IS_WAITING:
            name, position = row[1][job_table.QUEUE], row[2] + 1
            lane = tables.queues[name].levels.get(0) if name in tables.queues else None
            placed = None if lane is None else lane.back.get(position)
            if placed is None or placed != job_id:
                return False
            job_id = placed  # one text in all tables
            self._usual[name].append(position)
        self._last_plain = number
        tables.jobs.plain[job_id] = row
        tables.bytes += size_of_plain(row)
        tables.index.add_stored(job_id, row)
        return True

    def _session(self, fields: Row) -> None:
        (
            number,
            name,
            nonce,
            ttl_ms,
            expires_lt,
            opened_wt,
            acked_below,
            queues,
            asked,
            turn,
            replies,
            *rest,
        ) = fields
        session = Session(number, name, nonce, ttl_ms, expires_lt, opened_wt)
        session.expires_lt, session.acked_below, session.turn = expires_lt, acked_below, turn
        session.queues, session.asked, session.replies = queues, asked, dict(replies)
        session.slots = 0 if name in self._tables.paused_servers else asked
        if rest:
            weights, each, credit = rest
            session.shares = Shares(queues, weights, each)
            session.shares.credit = dict(zip(session.shares.weights, credit, strict=True))
        add_session(self._tables, session)

    def _session_tasks(self, fields: Row) -> None:
        session_id, tasks, *suspended = fields
        session = self._tables.sessions[session_id]
        session.declare(tasks)
        if suspended:
            session.suspended, session.slots = True, 0

    def _lease(self, fields: Row) -> None:
        token, job_id, queue, session, kind, *times = fields
        lease = Lease(token, job_id, queue, session, LeaseKind(kind), *times)
        self._tables.enter_lease(lease)
        jobs = self._tables.jobs
        if lease.kind == LeaseKind.PULLED and job_id in jobs.plain:  # one that runs as plain has a slot
            jobs[job_id] = jobs[job_id]
        if lease.kind == LeaseKind.DISPATCHED:
            holder = self._tables.sessions[session]
            holder.busy += 1
            if holder.shares is not None:
                holder.shares.count(queue, 1)

    def _lock(self, fields: Row) -> None:
        tables = self._tables
        resource, token, ticket, session, owner, expires_lt, granted_wt, waiters = fields
        lock = Lock(resource)
        lock.token, lock.ticket, lock.session, lock.owner = token, ticket, session, owner
        lock.granted_wt = granted_wt
        tables.add_lock(lock)
        tables.set_lock_expiry(lock, expires_lt)
        if session and not expires_lt:
            tables.sessions[session].locks[token] = resource
        for waiter in [Waiter(*each) for each in waiters]:
            lock.waiters[waiter.ticket] = waiter
            tables.sessions[waiter.session].waits[waiter.ticket] = resource

    def _unique_key(self, fields: Row) -> None:
        self._tables.add_unique_key(UniqueKey(*fields))

    def _limiter(self, fields: Row) -> None:
        key, tat_us, closed, due_lt = fields
        limiter = self._tables.limiters.of(key)
        limiter.tat_us, limiter.closed = tat_us, closed
        self._tables.limiters.look_again(limiter, due_lt)

    def _limit_queue(self, fields: Row) -> None:
        name, key, entries = fields
        for negative, position, *entry in entries:
            self._tables.place_limited(self._tables.queues[name], key, (negative, position), tuple(entry))

    def _start_by(self, fields: Row) -> None:
        for job_id, start_by_wt in fields[0]:
            self._tables.set_start_by(job_id, start_by_wt)

    def _unresolved(self, fields: Row) -> None:
        (parent_ids,) = fields
        self._tables.unresolved.update(dict.fromkeys(parent_ids))

    def _recurring(self, fields: Row) -> None:
        recurring_id, job, *rest = fields
        _require(recurring_id not in self._tables.recurring, "a recurring job twice")
        self._tables.put_recurring(Recurring(recurring_id, _spec(job), *rest))

    def _fired_slots(self, fields: Row) -> None:
        recurring_id, *stretches = fields
        self._tables.fired_slots[recurring_id] = tuple(stretches)

    def _batch(self, fields: Row) -> None:
        batch = JobBatch(*fields)
        _require(batch.id not in self._tables.batches, "a batch twice")
        self._tables.add_batch(batch)

    def _journal(self, fields: Row) -> None:
        job_id, progress, lines, dropped, chars = fields
        _require(job_id in self._tables.jobs, "a journal of no job")
        told = None if progress is None else JobProgress(*progress)
        journal = Journal(told, tuple([JournalLine(*line) for line in lines]), dropped, chars)
        self._tables.set_journal(job_id, journal)

    def _server_pause(self, fields: Row) -> None:
        name, *pause = fields
        self._tables.paused_servers[name] = ServerPause(*pause)

    def _end(self, fields: Row) -> None:
        queues_to_dispatch, *ages = fields
        self._tables.queues_to_dispatch = dict.fromkeys(queues_to_dispatch)
        self._tables.ages = [*ages]
        self._finished = True


def _spec(fields: Row) -> NewJob:
    """As it was written: its bounds were checked when it came in, and may have changed since."""
    spec = NewJob(*fields)
    if spec.start is not None:
        spec = spec._replace(start=StartRules(*spec.start))
    if not isinstance(spec.retention_ms, int):
        spec = spec._replace(retention_ms=RetentionByEnd(*spec.retention_ms))
    return spec if spec.retry is None else spec._replace(retry=RetryPolicy(*spec.retry))


def _require(condition: bool, why: str) -> None:
    if not condition:
        raise ValueError(why)
