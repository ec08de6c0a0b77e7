"""Answers reads of tenants, of rules that were set at run time, and of held ordered keys."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.commands.bounds import Flag, Key, Name
from quorker_core.jobs.commands.run_rules import RuleKind
from quorker_core.jobs.queries.form import Count, Fields, Start, fields_of, page_end, query
from quorker_core.jobs.tables.run_rules import GROUP_END
from quorker_core.jobs.tables.tables import Tables
from quorker_core.jobs.tables.tenants import Tenant
from quorker_core.jobs.tables.waits import could_start_wt


def tenants(tables: Tables, start: Start = 0, count: Count = 20, at_quota: Flag = False) -> Fields:
    """Return a page {rows, total} of the tenants with unfinished jobs or a rule, by name."""
    names = tables.queues.tenants.at_quota if at_quota else tables.queues.tenants.names
    page = names.page(start, page_end(start, count))
    return {"rows": [tenant(tables, name) for (name,) in page], "total": len(names)}


def tenant(tables: Tables, name: Name) -> Fields:
    """Return the counts and the effective settings of a tenant, and its own `rule` or None.
    `waiting_since_wt` is when its oldest Enqueued job became ready, or 0."""
    rule, own = tables.run_rules.effective("tenant", name), tables.run_rules.get(("tenant", name))
    found = tables.queues.tenants.by_name.get(name) or Tenant(name, rule)
    oldest = found.enqueued.first()
    return {
        **fields_of(found, "name", "waiting", "unfinished", "running"),
        **fields_of(rule, "concurrency", "waiting_max"),
        "weight": rule.weight or 1,
        "waiting_since_wt": could_start_wt(tables.jobs[oldest[1]]) if oldest else 0,
        "rule": own._asdict() if own else None,
    }


def rules(
    tables: Tables, kind: RuleKind, start: Start = 0, count: Count = 20, paused: Flag = False
) -> Fields:
    """Return a page {rows, total} of the rules of one kind, or only of the paused ones, by name."""
    if paused and kind == "tenant":
        return {"rows": [], "total": 0}
    names = tables.run_rules.paused if paused else tables.run_rules.names[kind]
    page = names.page(start, page_end(start, count))
    rows = [{"name": name, **tables.run_rules[kind, name]._asdict()} for (name,) in page]
    return {"rows": rows, "total": len(names)}


def rule(tables: Tables, kind: RuleKind, name: Key) -> Fields:
    """Return {rule, is_used}: the settings under this name or None, and whether jobs use it."""
    own, queues = tables.run_rules.get((kind, name)), tables.queues
    if kind == "tenant":
        is_used = name in queues.tenants.by_name and queues.tenants.by_name[name].unfinished > 0
    else:
        (following,) = next(queues.limiters.sorted_keys.since((name + GROUP_END,)), ("",))
        is_used = name in queues.limiters.by_key or following.partition(GROUP_END)[0] == name
    return {"rule": own._asdict() if own else None, "is_used": is_used}


def held_keys(tables: Tables, start: Start = 0, count: Count = 20) -> Fields:
    """Return a page {rows, total} of the ordered keys that a failed job holds, by key."""
    held = tables.ordered_keys.held
    page = held.page(start, page_end(start, count))
    return {"rows": [_held_key(tables, key, job_id) for key, job_id in page], "total": len(held)}


def _held_key(tables: Tables, key: str, job_id: str) -> Fields:
    failure, waiting = tables.jobs[job_id].current, len(tables.ordered_keys[key]) - 1
    assert failure is not None
    return {
        "key": key,
        "job_id": job_id,
        "state": failure.name,
        "since_wt": failure.at_wt,
        "waiting": waiting,
    }


QUERIES: Final = {each.__name__: query(each) for each in (tenants, tenant, rules, rule, held_keys)}
