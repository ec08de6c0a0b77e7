"""Room for new jobs and queues, and what makes it.

From level 4 on, a full store evicts ended jobs before it refuses a new one: first the one whose
retention would end first. Each job stays for the least retention, unless it was deleted, and as
long as a continuation or a callback may read it (`JobIndex.read_later`). Names of unused queues do
not count.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import Final

from quorker_core.jobs.commands.outcome import Reply, rejected
from quorker_core.jobs.rules.transitions import forget_member
from quorker_core.jobs.tables.job_table import JobRow, size_of_plain, state_and_order
from quorker_core.jobs.tables.lifecycle import DELETED, ENDED
from quorker_core.jobs.tables.records import Job, JobBatch
from quorker_core.jobs.tables.tables import Tables

SETTINGS_KEY: Final = "quorker:store"
"""A hash for operators. Every version can apply commands that change it."""
LEAST_RETENTION: Final = "least_retention_ms"
DIGITS: Final = re.compile("[0-9]{1,15}")
AGES: Final = 16  # marks of log time in one least retention
PASSED_OVER_MAX: Final = 1000  # jobs that may not go, at the head of the line
SURPLUS_MAX: Final = 1000  # jobs that one entry evicts on top of those that it makes


def has_capacity(tables: Tables, jobs: int) -> bool:
    """Without evicting any."""
    limits = tables.limits
    return len(tables.jobs) + jobs <= limits.max_jobs and tables.state_bytes < limits.max_state_bytes


def no_room(tables: Tables, jobs: int, needed: Iterable[str] = ()) -> Reply | None:
    """A full store refuses new jobs first; work that finishes jobs continues. `needed`: ids of jobs
    that the command names."""
    if has_capacity(tables, jobs) or _enough(tables, jobs, needed):
        return None
    limits, count, size = tables.limits, len(tables.jobs), tables.state_bytes
    if count + jobs > limits.max_jobs:
        return rejected("store_full", f"the store holds {count} jobs of {limits.max_jobs}")
    return rejected("store_full", f"the store holds {size} of {limits.max_state_bytes} bytes")


def make_room(tables: Tables, jobs: int, needed: Iterable[str] = ()) -> bool:
    """Evict what `no_room` counts on, right before the jobs are made. False, without effect, if
    that refuses them."""
    if has_capacity(tables, jobs):
        return True
    found = _enough(tables, jobs, needed)
    for job_id, row in found.items():
        evict(tables, job_id, row)
    tables.outcome.evicted += found
    return bool(found)


def _enough(tables: Tables, jobs: int, needed: Iterable[str]) -> dict[str, JobRow]:
    """Ended jobs that make enough room together; empty if there are not enough.

    If the limits were lowered, one entry cannot evict the whole surplus. Then new jobs are taken
    meanwhile, as the store shrinks with each entry.
    """
    if not tables.makes_room:
        return {}
    limits = tables.limits
    too_many = len(tables.jobs) + jobs - limits.max_jobs
    too_large = tables.state_bytes - limits.max_state_bytes + 1
    most = jobs + max(0, SURPLUS_MAX - len(tables.outcome.evicted))
    found: dict[str, JobRow] = {}
    for job_id, row in _ended(tables, most, set(needed)):
        found[job_id] = row
        if too_large > 0:
            too_large -= row.size if type(row) is Job else size_of_plain(row)
        if (len(found) >= too_many and too_large <= 0) or len(found) >= most:
            return found
    return {}


def _ended(tables: Tables, most: int, needed: Collection[str]) -> Iterator[tuple[str, JobRow]]:
    """Jobs that may go, the soonest to expire first."""
    index, places, unresolved = tables.index, tables.jobs.places, tables.unresolved
    for _, _, job_id in islice(index.retention, most + PASSED_OVER_MAX):
        row = tables.jobs.row_of(job_id) or ()
        state, order = state_and_order(row)
        is_waited_for = job_id in index.children or job_id in unresolved or job_id in places
        if state in ENDED and not is_waited_for and job_id not in needed and _is_old(tables, state, order):
            yield job_id, row


def _is_old(tables: Tables, state: str, order: int) -> bool:
    """Whether the least retention of a job is over."""
    return not tables.ages or order <= tables.ages[0][1] or state == DELETED


def least_retention_ms(tables: Tables) -> int:
    """How long ended jobs are kept at least. 0, the default, also for a senseless setting."""
    setting = tables.collections.hashes.field(SETTINGS_KEY, LEAST_RETENTION)
    return int(setting) if setting and DIGITS.fullmatch(setting) else 0


def note_age(tables: Tables, lt: int) -> None:
    """Log time is about to move to `lt`. `ages` has the running number of earlier instants, the
    first of which is a least retention ago: so it tells the age of a change of state."""
    least_ms, ages = least_retention_ms(tables), tables.ages
    if not least_ms:
        ages.clear()
        return
    if not ages or lt - ages[-1][0] > least_ms // AGES:
        ages.append((tables.lt, tables.order))
    while len(ages) > 1 and ages[1][0] + least_ms <= lt:
        del ages[0]


def begin_ages(tables: Tables) -> None:
    """Ended jobs make room from now on. Nobody noted when they ended, so all count as young."""
    if least_retention_ms(tables):
        tables.ages.append((tables.lt, 0))


def evict(tables: Tables, job_id: str, row: JobRow) -> int:
    """Remove a job and its queue entries; returns how many of these there were. The row of a plain
    job is one from `JobIndex.retention`."""
    orphans = tables.take_from_queues(job_id) if type(row) is Job or job_id in tables.jobs.places else 0
    if type(row) is not Job:
        tables.remove_succeeded(job_id, row)
        return orphans
    key = row.spec.unique_key
    unique = tables.unique_keys.get(key) if key else None
    if unique is not None and unique.job_id == job_id and not unique.expires_lt:
        tables.remove_unique_key(unique)
    tables.remove_job(row)
    if row.spec.batch_id:
        forget_member(tables, row.spec.batch_id, row.state)
    return orphans


# --- batches and queues ---


def no_batch_room(tables: Tables, needed: Iterable[str]) -> Reply | None:
    """May another batch come into being. An ended one that nothing waits for makes room."""
    count, limit = len(tables.batches), tables.limits.max_batches
    if count < limit or _ended_batch(tables, needed):
        return None
    return rejected("store_full", f"there are {count} batches of {limit}")


def make_batch_room(tables: Tables, needed: Iterable[str]) -> None:
    batch = _ended_batch(tables, needed) if len(tables.batches) >= tables.limits.max_batches else None
    if batch is not None:
        tables.remove_batch(batch)


def _ended_batch(tables: Tables, needed: Iterable[str]) -> JobBatch | None:
    if not tables.makes_room:
        return None
    batches = (tables.batches[batch_id] for _, batch_id in islice(tables.batch_expiry, PASSED_OVER_MAX))
    is_needed = {*needed, *tables.index.read_later, *tables.unresolved}
    return next((batch for batch in batches if batch.reference not in is_needed), None)


def no_queue_room(tables: Tables, names: dict[str, None]) -> Reply | None:
    """May these queues come into being."""
    limit, count = tables.limits.max_queues, len(tables.queues)
    fresh = sum(name not in tables.queues for name in names)
    if not fresh or count + fresh <= limit:
        return None
    if tables.makes_room and count + fresh - len(unused_queues(tables, names)) <= limit:
        return None
    return rejected("store_full", f"there are {count} queues of {limit}")


def unused_queues(tables: Tables, needed: Collection[str] = ()) -> list[str]:
    """Queues without entries, leases, ready sessions and pause."""
    return [
        name
        for name, queue in tables.queues.items()
        if not (queue.length or queue.fetched or queue.ready or queue.paused) and name not in needed
    ]


def drop_unused_queues(tables: Tables) -> int:
    """Returns how many there were."""
    names = unused_queues(tables)
    for name in names:
        tables.drop_queue(name)
    return len(names)
