"""The usual way of a plain job, in a third of the time: enqueued, granted, succeeded.

Each step does what `enqueue.make`, `dispatch.grant` and `transitions.enter` do with any job; a test
compares them. A plain job that goes another way is a `Job` from there on (`tables/job_table.py`).
"""

from __future__ import annotations

from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.tables.job_table import IS_WAITING, QUEUE, STATES_OF_PLAIN, TASK, JobRow
from quorker_core.jobs.tables.lifecycle import SUCCEEDED
from quorker_core.jobs.tables.records import JOB_BYTES, STATE_BYTES, Lease, LeaseKind, Queue, Session
from quorker_core.jobs.tables.tables import PLACE_BYTES, Tables

_DISPATCHED: Final = LeaseKind.DISPATCHED  # looked up for every lease
PLAIN_BYTES: Final = JOB_BYTES + STATE_BYTES + PLACE_BYTES  # without the arguments


def enqueue_all(tables: Tables, specs: tuple[NewJob, ...]) -> list[str]:
    """Their ids. Each takes a running number for itself, and one for its place in the queue."""
    ids = tables.new_job_ids(len(specs))
    wt, log_index, order, template_of = tables.wt, tables.applied_index, tables.order, tables.jobs.template_of
    rows: list[JobRow] = []
    lines: dict[str, list[tuple[int, str]]] = {}
    template: JobRow = ()
    line: list[tuple[int, str]] = []
    size = (JOB_BYTES + STATE_BYTES) * len(specs)
    for job_id, spec in zip(ids, specs, strict=True):
        args = spec.args
        size += len(args)
        if not template or spec.task != template[TASK] or spec.queue != template[QUEUE]:
            template, line = template_of(spec.task, spec.queue), lines.setdefault(spec.queue, [])
        rows.append((args, template, order + 1, wt, log_index))
        order += 2
        line.append((order, job_id))
    tables.order = order
    tables.add_plain(ids, rows, size)
    for name, line in lines.items():
        tables.append_plain(name, line)
    return ids


def grant_next(tables: Tables, session: Session, queue: Queue) -> JobGrant | None:
    """The next job of the queue, if it is a plain one that waits in the usual way, and the session
    has its task. None, and nothing has happened, for any other."""
    levels = queue.levels
    if queue.limited or len(levels) != 1 or tables.limits.history_max < STATES_OF_PLAIN:
        return None
    lane = levels.get(0)
    first = None if lane is None or lane.front else lane.back.first()
    row = tables.jobs.rows.get(first[1]) if first is not None else None
    if lane is None or first is None or row is None or len(row) != IS_WAITING:
        return None
    args, template, _, created_wt, _ = row
    if first[0] != row[2] + 1 or not session.may_have(template[TASK]):
        return None
    token, wt = tables.next_token(), tables.wt
    if not token:
        return None
    lane.back.pop_first()
    job_id, name = first[1], queue.name
    tables.order = order = tables.order + 1
    tables.jobs.rows[job_id] = (*row, order, token, session.name, wt, tables.applied_index)
    tables.bytes += STATE_BYTES + len(session.name) - PLACE_BYTES
    queue.length -= 1
    tables.index.move(job_id, row)
    lease = (token, job_id, name, session.id, _DISPATCHED, tables.lt, wt, 0, "", 0, False)
    tables.enter_lease(new_tuple(Lease, lease))
    granted: JobGrant = new_tuple(
        JobGrant, (job_id, token, name, template[TASK], args, 1, 0, created_wt, 1, (), "", "")
    )
    return granted


def succeed(tables: Tables, job_id: str, row: JobRow, result: bytes | None) -> None:
    """Its lease has ended."""
    tables.order = order = tables.order + 1
    expires_lt = tables.lt + tables.limits.succeeded_ttl_ms or 1
    tables.jobs.rows[job_id] = (*row, order, tables.wt, tables.applied_index, expires_lt, result)
    tables.bytes += STATE_BYTES + len(result or b"")
    tables.index.move(job_id, row)
    tables.index.expire(expires_lt, row[2], job_id)
    tables.ended_counts[SUCCEEDED] = tables.ended_counts.get(SUCCEEDED, 0) + 1
    tables.outcome.finished.append(job_id)
    if job_id in tables.index.children:
        tables.unresolved[job_id] = None
