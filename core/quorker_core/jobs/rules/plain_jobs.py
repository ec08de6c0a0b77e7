"""The usual way of plain jobs, many at a time: enqueued, granted, succeeded.

Each step does what `enqueue.make`, `dispatch.grant` and `leases.complete_job` do with any job, in a
tenth of the time; a test compares them. A plain job that goes another way is a `Job` from there on
(`tables/job_table.py`).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from operator import itemgetter
from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.catalogue import JobGrant, PlainJob
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.tables.job_table import IS_RUNNING, IS_WAITING, STATES_OF_PLAIN, TASK, TOKEN, JobRow
from quorker_core.jobs.tables.lifecycle import SUCCEEDED
from quorker_core.jobs.tables.records import (
    JOB_BYTES,
    STATE_BYTES,
    Lease,
    LeaseKind,
    Queue,
    Session,
    job_id_of,
)
from quorker_core.jobs.tables.retention import Expiry
from quorker_core.jobs.tables.tables import PLACE_BYTES, Tables

_DISPATCHED: Final = LeaseKind.DISPATCHED  # looked up for every lease
_JOB_ID: Final = itemgetter(2)


def enqueue_all(tables: Tables, jobs: list[PlainJob]) -> list[str]:
    """Their ids. Each takes a running number for itself, and one for its place in the queue."""
    if len(jobs) == 1:
        return [_enqueue_one(tables, jobs[0])]
    _, args, queues = zip(*jobs, strict=True)
    if queues.count(queues[0]) < len(jobs):
        return [_enqueue_one(tables, job) for job in jobs]
    count, first = len(jobs), tables.order + 1
    numbers, ids = tables.new_job_ids(count)
    tables.order += 2 * count
    created, positions = range(first, first + 2 * count, 2), range(first + 1, first + 2 * count, 2)
    tables.jobs.plain.update(zip(ids, zip(numbers, jobs, created, repeat(tables.wt)), strict=True))
    tables.index.list_later(ids)
    tables.bytes += (JOB_BYTES + STATE_BYTES) * count + sum(map(len, args))
    tables.made_in += queues
    tables.append_plain(queues[0], positions, ids)
    return ids


def _enqueue_one(tables: Tables, job: PlainJob) -> str:
    number = tables.next_token()
    job_id = job_id_of(number)
    if job_id in tables.jobs.full:
        (number,), (job_id,) = tables.new_job_ids(1)
    tables.order = position = tables.order + 2
    tables.jobs.plain[job_id] = number, job, position - 1, tables.wt
    tables.index.changed.setdefault(job_id)
    tables.bytes += JOB_BYTES + STATE_BYTES + len(job[1])
    tables.made_in.append(job[2])
    tables.append_plain(job[2], (position,), (job_id,))
    return job_id


def grant_some(tables: Tables, session: Session, queue: Queue, most: int) -> int:
    """Grant the next jobs of the queue while they are plain, wait in the usual way, and the session
    has their task. Returns how many. The session takes a turn between two of them."""
    lane = queue.levels.get(0)
    if lane is None or lane.front or queue.limited or len(queue.levels) != 1:
        return 0
    jobs, tasks = tables.jobs, session.task_set
    found: list[tuple[str, JobRow]] = []
    for position, job_id in lane.back.head(min(most, tables.tokens_left)):
        row = jobs.plain.get(job_id) or jobs.unpack(job_id)
        if row is None or len(row) != IS_WAITING or position != row[2] + 1:
            break
        if tasks and row[1][TASK] not in tasks:
            break
        found.append((job_id, row))
    if not found or tables.limits.history_max < STATES_OF_PLAIN:
        return 0
    lane.back.drop_head(len(found))
    queue.length -= len(found)
    _lease_all(tables, session, queue, found)
    return len(found)


def _lease_all(tables: Tables, session: Session, queue: Queue, found: list[tuple[str, JobRow]]) -> None:
    plain, changed, notices = tables.jobs.plain, tables.index.changed, tables.outcome.notices
    leases, of_queue, of_session = tables.leases, queue.fetched, session.leases
    name, holder, worker, lt, wt = queue.name, session.id, session.name, tables.lt, tables.wt
    order = tables.order - 1
    for token, (job_id, row) in zip(tables.next_tokens(len(found)), found, strict=True):
        number, job, created, created_wt = row
        order += 2
        plain[job_id] = number, job, created, created_wt, order, token, worker, wt
        if job_id not in changed:
            changed[job_id] = row
        leases[token] = new_tuple(Lease, (token, job_id, name, holder, _DISPATCHED, lt, wt, 0, "", 0, False))
        of_queue[token] = job_id
        of_session[token] = None
        grant = new_tuple(JobGrant, (job_id, token, name, job[0], job[1], 1, 0, created_wt, 1, (), "", ""))
        notices.append(new_tuple(Notice, (holder, "job", grant)))
    tables.order = order
    tables.bytes += (STATE_BYTES + len(worker) - PLACE_BYTES) * len(found)


def is_running(tables: Tables, lease: Lease) -> bool:
    """Whether this is the lease of a plain job that can succeed in the usual way."""
    row = tables.jobs.plain.get(lease.job_id, ())
    return (
        len(row) == IS_RUNNING and row[TOKEN] == lease.token and tables.limits.history_max >= STATES_OF_PLAIN
    )


def succeed_some(tables: Tables, session: Session, queue: Queue, reports: Iterable[tuple[int, bytes]]) -> int:
    """Take (token, result) while they are for plain jobs that run in this session and come from
    this queue. Returns how many."""
    plain, index, leases, of_queue, of_session = (
        tables.jobs.plain,
        tables.index,
        tables.leases,
        queue.fetched,
        session.leases,
    )
    order, wt, log_index, size = tables.order, tables.wt, tables.applied_index, 0
    expires_lt, changed = tables.lt + tables.limits.succeeded_ttl_ms or 1, index.changed
    ended: list[Expiry] = []
    for token, result in reports:
        job_id = of_queue.get(token, "")
        row = plain.get(job_id, ())
        if len(row) != IS_RUNNING or row[TOKEN] != token or token not in of_session:
            break
        del leases[token], of_queue[token], of_session[token]
        order += 1
        size += len(result)
        number, job, created, at_wt, _, _, worker, since_wt = row
        plain[job_id] = (
            number,
            job,
            created,
            at_wt,
            order,
            token,
            worker,
            since_wt,
            wt,
            log_index,
            expires_lt,
            result,
        )
        if job_id not in changed:
            changed[job_id] = row
        ended.append((expires_lt, created, job_id))
    ids = [*map(_JOB_ID, ended)]
    tables.order = order
    tables.bytes += STATE_BYTES * len(ids) + size
    index.expire(ended)
    tables.ended_counts[SUCCEEDED] = tables.ended_counts.get(SUCCEEDED, 0) + len(ids)
    tables.outcome.finished += ids
    if index.children:
        tables.unresolved.update({job_id: None for job_id in ids if job_id in index.children})
    return len(ids)
