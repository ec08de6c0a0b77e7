"""Answers reads of tenants, of rules that were set at run time, and of held ordered keys."""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Annotated, Final

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Flag, Key, Name, Token
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.queries.form import AnyJobId, Count, Start, page_end, query
from quorker_core.jobs.queries.hidden_keys import hidden_words, hides_limit_key
from quorker_core.jobs.queries.jobs import fetched_entry, summary
from quorker_core.jobs.queries.rows import (
    BorrowerRow,
    CountedPage,
    HeldKeyRow,
    LimitJobsRow,
    LimitRuleRow,
    RuleRow,
    RuleUseRow,
    TenantRow,
)
from quorker_core.jobs.records.jobs import could_start_wt
from quorker_core.jobs.records.sessions import LeaseKind
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.commands import LendPlace, RuleKind
from quorker_core.jobs.tenants.counts import Tenant
from quorker_core.jobs.tenants.lending import find_borrower, is_lent
from quorker_core.jobs.tenants.limiters import Limiter, LimitQueue
from quorker_core.jobs.tenants.rule_table import GROUP_END


def tenants(tables: Tables, start: Start = 0, count: Count = 20, at_quota: Flag = False) -> CountedPage:
    """Return a page of the tenants with unfinished jobs or a rule, by name. After a change of the
    rule for all tenants, the list of those `at_quota` is complete only when its sweep has ended."""
    names = tables.queues.tenants.at_quota if at_quota else tables.queues.tenants.names
    page = names.page(start, page_end(start, count))
    return CountedPage(rows=[tenant(tables, name) for (name,) in page], total=len(names))


def tenant(tables: Tables, name: Name) -> TenantRow:
    """Return the counts and the settings of a tenant, even of one that the store does not know."""
    rule = tables.run_rules.effective("tenant", name)
    own = tables.run_rules.get(("tenant", name))
    found = tables.queues.tenants.by_name.get(name) or Tenant(name, rule)
    oldest = found.enqueued.first()
    return TenantRow(
        name=found.name,
        waiting=found.waiting,
        unfinished=found.unfinished,
        running=found.running,
        concurrency=rule.concurrency,
        waiting_max=rule.waiting_max,
        weight=rule.weight or 1,
        waiting_since_wt=could_start_wt(tables.jobs[oldest[1]]) if oldest else 0,
        rule=RuleRow(**own._asdict()) if own else None,
    )


def rules(
    tables: Tables, kind: RuleKind, start: Start = 0, count: Count = 20, paused: Flag = False
) -> CountedPage:
    """Return a page of the tenant rules or the limit rules, sorted by name. If `paused` is true,
    return only the paused ones."""
    if paused and kind == "tenant":
        return CountedPage(rows=[], total=0)
    names = tables.run_rules.paused if paused else tables.run_rules.names[kind]
    page = names.page(start, page_end(start, count))
    rows = [RuleRow(name=name, **tables.run_rules[kind, name]._asdict()) for (name,) in page]
    return CountedPage(rows=rows, total=len(names))


def rule(tables: Tables, kind: RuleKind, name: Key) -> RuleUseRow:
    """Return the rule of this tenant or limit key, and whether any job uses the tenant or key."""
    own = tables.run_rules.get((kind, name))
    queues = tables.queues
    if kind == "tenant":
        is_used = name in queues.tenants.by_name and queues.tenants.by_name[name].unfinished > 0
    else:
        (following,) = next(queues.limiters.sorted_keys.since((name + GROUP_END,)), ("",))
        is_used = name in queues.limiters.by_key or following.partition(GROUP_END)[0] == name
    return RuleUseRow(rule=RuleRow(**own._asdict()) if own else None, is_used=is_used)


def held_keys(tables: Tables, start: Start = 0, count: Count = 20) -> CountedPage:
    """Return a page of the ordered keys that a failed job holds, by key."""
    held = tables.ordered_keys.held
    page = held.page(start, page_end(start, count))
    return CountedPage(rows=[_held_key(tables, key, job_id) for key, job_id in page], total=len(held))


def _held_key(tables: Tables, key: str, job_id: str) -> HeldKeyRow:
    failure = tables.jobs[job_id].current
    waiting = len(tables.ordered_keys[key]) - 1
    assert failure is not None
    return HeldKeyRow(
        key=key,
        job_id=job_id,
        state=failure.name,
        since_wt=failure.at_wt,
        waiting=waiting,
        is_hidden=hides_limit_key(key, hidden_words(tables.jobs[job_id].spec.headers)),
    )


def limit_rules(tables: Tables, start: Start = 0, count: Count = 20) -> list[LimitRuleRow]:
    """Return what each of a page of limit keys allows, sorted by key.

    The numbers come from the key's rule, its next waiting job, or a running job. 0 means no limit.
    The numbers are also 0 if the key has no jobs and is only kept to enforce its rate.
    """
    page = tables.queues.limiters.page(start, page_end(start, count))
    running = {lease.limit_key: lease.job_id for lease in tables.leases.values()}
    return [_limit_rule(tables, each, running.get(each.key)) for each in page]


def _limit_rule(tables: Tables, of: Limiter, running: str | None) -> LimitRuleRow:
    job = tables.jobs.get(next(_waiting(of), running) or "")
    options = of.rule.applied_to((job and job.spec.start) or StartOptions())
    return LimitRuleRow(
        key=of.key, paused=of.rule.paused, limit=options.limit, rate=options.rate, rate_ms=options.rate_ms
    )


def _waiting(of: Limiter) -> Iterator[str]:
    """Yield the ids of the jobs that wait under a limit key, the most urgent first."""
    return (job_id for _, _, job_id in merge(*map(_in_limit_queue, of.queues.values())))


def _in_limit_queue(limited: LimitQueue) -> Iterator[tuple[int, int, str]]:
    return ((urgency, position, limited.entries[position].id) for urgency, position in limited.all_rows())


def limit_jobs(
    tables: Tables, key: Key, count: Annotated[int, bounds.whole("count", 1, 1000)] = 100
) -> LimitJobsRow:
    """Return the first `count` running and waiting jobs of a limit key."""
    leases = (lease for lease in tables.leases.values() if lease.limit_key == key)
    running = [fetched_entry(tables, lease)[1] for lease in islice(leases, count)]
    of = tables.queues.limiters.by_key.get(key)
    waiting = [tables.jobs.get(job_id) for job_id in islice(_waiting(of), count)] if of else []
    return LimitJobsRow(
        running=[row for row in running if row is not None],
        waiting=[summary(job) for job in waiting if job is not None],
    )


def borrower(tables: Tables, job_id: AnyJobId, token: Token, awaited_id: AnyJobId) -> BorrowerRow:
    """Return the job that could start if the running job `job_id`, which waits for `awaited_id`,
    lent it its share of a concurrency limit."""
    lease = tables.leases.get(token)
    can_lend = LendPlace.OP in tables.at_level.commands
    if lease is None or lease.job_id != job_id:  # This member may not have applied the grant yet.
        return BorrowerRow(can_lend=can_lend and not tables.has_come_to(token), job_id=None)
    can_lend = can_lend and bool(lease.tenant or lease.limit_key) and lease.kind is not LeaseKind.FETCHED
    if is_lent(tables, lease):
        return BorrowerRow(can_lend=can_lend, job_id=None, is_lent=True)
    return BorrowerRow(
        can_lend=can_lend, job_id=find_borrower(tables, lease, awaited_id) if can_lend else None
    )


QUERIES: Final = {
    each.__name__: query(each)
    for each in (tenants, tenant, rules, rule, held_keys, limit_rules, limit_jobs, borrower)
}
