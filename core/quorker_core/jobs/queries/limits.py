"""Answers reads of limit keys: their rules, and the jobs that run or wait under one."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Annotated, Final

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Key, Token
from quorker_core.jobs.commands.new_job import StartRules
from quorker_core.jobs.commands.run_rules import LendPlace
from quorker_core.jobs.levels import RULES
from quorker_core.jobs.queries.form import AnyJobId, Count, Fields, Start, fields_of, page_end, query
from quorker_core.jobs.queries.jobs import fetched_entry, summary
from quorker_core.jobs.rules.lending import find_borrower
from quorker_core.jobs.tables.limiters import Limiter, LimitQueue
from quorker_core.jobs.tables.records import LeaseKind
from quorker_core.jobs.tables.tables import Tables


def limit_rules(tables: Tables, start: Start = 0, count: Count = 20) -> list[Fields]:
    """Return {key, paused, limit, rate, rate_ms} for a page of limit keys, sorted by key.

    The numbers come from the key's rule, its next waiting job, or a running job. 0 means no limit.
    The numbers are also 0 if the key has no jobs and is only kept to enforce its rate.
    """
    page = tables.queues.limiters.page(start, page_end(start, count))
    running = {lease.limit_key: lease.job_id for lease in tables.leases.values()}
    return [
        {"key": each.key, "paused": each.rule.paused}
        | fields_of(_rules(tables, each, running.get(each.key)), "limit", "rate", "rate_ms")
        for each in page
    ]


def _rules(tables: Tables, of: Limiter, running: str | None) -> StartRules:
    job = tables.jobs.get(next(_waiting(of), running) or "")
    return of.rule.applied_to((job and job.spec.start) or StartRules())


def _waiting(of: Limiter) -> Iterator[str]:
    """Yield the ids of the jobs that wait under a limit key, the most urgent first."""
    return (job_id for _, _, job_id in merge(*map(_in_limit_queue, of.queues.values())))


def _in_limit_queue(limited: LimitQueue) -> Iterator[tuple[int, int, str]]:
    return ((urgency, position, limited.entries[position].id) for urgency, position in limited.all_rows())


def limit_jobs(
    tables: Tables, key: Key, count: Annotated[int, bounds.whole("count", 1, 1000)] = 100
) -> Fields:
    """Return {running, waiting} with the first `count` running and waiting jobs of a limit key.
    Each running job includes its `lease`."""
    leases = (lease for lease in tables.leases.values() if lease.limit_key == key)
    running = [fetched_entry(tables, lease)[1] for lease in islice(leases, count)]
    of = tables.queues.limiters.by_key.get(key)
    waiting = [tables.jobs.get(job_id) for job_id in islice(_waiting(of), count)] if of else []
    return {
        "running": [row for row in running if row is not None],
        "waiting": [summary(job) for job in waiting if job is not None],
    }


def borrower(tables: Tables, job_id: AnyJobId, token: Token, awaited_id: AnyJobId) -> Fields:
    """Return {can_lend, job_id} for a running job that waits for another job. `job_id` is the job
    to name in `LendPlace` now, or None. If `can_lend` is false, there will be no such job."""
    lease = tables.leases.get(token)
    can_lend = LendPlace.OP in RULES[tables.level].commands
    if lease is None or lease.job_id != job_id:  # This member may not have applied the grant yet.
        return {"can_lend": can_lend and not tables.has_come_to(token), "job_id": None}
    can_lend = can_lend and bool(lease.tenant or lease.limit_key) and lease.kind is not LeaseKind.FETCHED
    return {"can_lend": can_lend, "job_id": find_borrower(tables, lease, awaited_id) if can_lend else None}


QUERIES: Final = {each.__name__: query(each) for each in (limit_rules, limit_jobs, borrower)}
