"""Answers the query that says which other jobs and batches a delete or a cancel affects.

The answer is a graph: each row says what happens to `id` when the job `cause_id` is deleted, or
when the batch `cause_id` fails. A client can therefore join the answers for any number of jobs. A
job that has such effects stays in memory, so the answer needs no history.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated, Final

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.queries.form import query
from quorker_core.jobs.queries.jobs import JobIds
from quorker_core.jobs.queries.rows import EffectRow
from quorker_core.jobs.records.job_map import as_outline
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    DELETED,
    ENDED,
    FAILED,
    FINISHED,
    QUARANTINED,
    SUCCEEDED,
    is_met,
)
from quorker_core.jobs.steps.children import ending_children
from quorker_core.jobs.steps.lifecycle import is_past_cancel
from quorker_core.jobs.tables import Tables

EFFECTS_MAX: Final = 10_000


def delete_effects(
    tables: Tables,
    job_ids: JobIds,
    cancels: bounds.Flag = False,
    count: Annotated[int, bounds.whole("count", 1, EFFECTS_MAX)] = EFFECTS_MAX,
) -> list[EffectRow]:
    """Return up to `count` effects of deleting or cancelling these jobs, the nearest first."""
    return [*islice(_effects(tables, job_ids, cancels), count)]


def _effects(tables: Tables, job_ids: Iterable[str], cancels: bool) -> Iterator[EffectRow]:
    pending = deque(dict.fromkeys(job_ids))
    selected = frozenset(pending)
    seen = set(pending)
    while pending:
        cause_id = pending.popleft()
        # Only a selected job can refuse a cancel. The others end with their cause.
        for row in _effects_of(tables, cause_id, cancels and cause_id in selected):
            yield row
            if row["effect"] in ("deleted", "cancelled", "batch") and row["id"] not in seen:
                seen.add(row["id"])
                pending.append(row["id"])


def _effects_of(tables: Tables, cause_id: str, cancels: bool) -> Iterator[EffectRow]:
    if cause_id.startswith(BATCH_REFERENCE):
        return _on_waiting_jobs(tables, cause_id, FAILED)
    if cause_id not in tables.jobs:
        return iter(())
    job = as_outline(tables.jobs.stored(cause_id))
    state = job.state
    if state == DELETED or (cancels and state in FINISHED):
        return iter(())
    is_spared = state in ENDED and not tables.steps.has_started(cause_id)
    if cancels and (is_spared or is_past_cancel(tables, cause_id)):
        return iter([EffectRow(id=cause_id, cause_id=cause_id, effect="refused")])
    return _of_succeeded_job(tables, job) if state == SUCCEEDED else _of_job(tables, job)


def _of_job(tables: Tables, job: Job) -> Iterator[EffectRow]:
    yield from _on_waiting_jobs(tables, job.id, DELETED)
    if job.id in tables.steps:
        for child in ending_children(tables, job):
            yield EffectRow(id=child.id, cause_id=job.id, effect="cancelled")
    if job.token:
        yield EffectRow(id="", cause_id=job.id, effect="slot")
    if job.spec.start and tables.ordered_keys.first(job.spec.start.key) == job.id:
        yield EffectRow(id=job.spec.start.key, cause_id=job.id, effect="key")
    batch = tables.batches.get(job.spec.batch_id)
    if batch is not None and job.state not in ENDED:
        yield EffectRow(id=batch.reference, cause_id=job.id, effect="batch", pending=batch.pending)
    elif batch is not None and job.state == QUARANTINED:
        yield from _woken(tables, batch.reference, job.id)


def _of_succeeded_job(tables: Tables, job: Job) -> Iterator[EffectRow]:
    batch_reference = BATCH_REFERENCE + job.spec.batch_id
    read_later = tables.index.read_later
    if job.id in read_later or batch_reference in read_later or job.id in tables.unresolved:
        yield EffectRow(id=job.id, cause_id=job.id, effect="result")
    if not tables.at_level.keeps_successes and batch_reference in read_later:
        yield EffectRow(id=batch_reference, cause_id=job.id, effect="batch")


def _on_waiting_jobs(tables: Tables, cause_id: str, state: str) -> Iterator[EffectRow]:
    """Yield the effects on the jobs that wait for a job or batch which ends in `state`."""
    for child_id in tables.continuations.children.get(cause_id, ()):
        if is_met(as_outline(tables.jobs.stored(child_id)).spec.on, state):
            yield EffectRow(id=child_id, cause_id=cause_id, effect="started")
        elif state == DELETED:
            yield EffectRow(id=child_id, cause_id=cause_id, effect="deleted")
    if cause_id in tables.steps.kept:
        yield from _woken(tables, cause_id, cause_id)


def _woken(tables: Tables, reference: str, cause_id: str) -> Iterator[EffectRow]:
    for job_id, _ in tables.steps.waits_for(reference):
        if tables.jobs.state_of(job_id) == AWAITING:
            yield EffectRow(id=job_id, cause_id=cause_id, effect="woken")


QUERIES: Final = {delete_effects.__name__: query(delete_effects)}
