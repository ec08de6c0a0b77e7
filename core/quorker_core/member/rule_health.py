"""Detects the findings about tenants and limit keys, whose jobs are refused or do not start."""

from collections.abc import Iterator

from quorker_core.jobs.queries.hidden_keys import shown_limit_key
from quorker_core.jobs.queries.rows import Fields
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants import queries
from quorker_core.member import findings as kinds
from quorker_core.member.findings import Finding, first_findings


def rule_findings(store: JobStore, count: int) -> Iterator[Finding]:
    """Yield the health findings about tenants, ordered keys and paused limits, at most `count` of
    each kind."""
    for finding_of, page in (
        (_tenant_over_quota, queries.tenants(store, count=count, at_quota=True)),
        (_key_held, queries.held_keys(store, count=count)),
        (_limit_paused, queries.rules(store, "limit", count=count, paused=True)),
    ):
        yield from first_findings([*map(finding_of, page.rows)], count, page.total)


def _tenant_over_quota(row: Fields) -> Finding:
    name = row["name"]
    waiting = row["waiting"]
    quota = row["waiting_max"]
    summary = f"tenant {name!r} has {waiting:,} of {quota:,} waiting jobs, so its new jobs are refused"
    return kinds.TENANT_OVER_QUOTA.found(summary, name)


def _key_held(row: Fields) -> Finding:
    key = shown_limit_key(row["key"], row["is_hidden"])
    job_id = row["job_id"]
    summary = (
        f"{row['state'].lower()} job {job_id} holds the ordered key {key!r}, with {row['waiting']:,} waiting"
    )
    remedy = (
        f"fix the cause and run `quorker job requeue {job_id}`, or skip the job with "
        f"`quorker job delete {job_id}`, which also deletes the jobs that wait for its success"
    )
    subject = f"{key} {job_id}" if row["is_hidden"] else key  # Each finding needs its own subject.
    return kinds.KEY_HELD.found(summary, subject, remedy=remedy)


def _limit_paused(row: Fields) -> Finding:
    return kinds.LIMIT_PAUSED.found(f"limit {row['name']!r} is paused, so its jobs do not start", row["name"])
