"""Detects the findings about tenants and limit keys, whose jobs are refused or do not start."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from quorker_core.jobs.store import JobStore
from quorker_core.member import findings as kinds
from quorker_core.member.findings import Finding


def _rows(store: JobStore, query: str, **args: object) -> list[dict[str, Any]]:
    page: Any = store.query(query, args)
    return list(page["rows"])


def rule_findings(store: JobStore, count: int) -> Iterator[Finding]:
    """Yield at most `count` findings of each kind."""
    for row in _rows(store, "tenants", at_quota=True, count=count):
        name, waiting, quota = row["name"], row["waiting"], row["waiting_max"]
        summary = f"tenant {name!r} has {waiting:,} of {quota:,} waiting jobs, so its new jobs are refused"
        yield kinds.TENANT_OVER_QUOTA.found(summary, name)
    for row in _rows(store, "held_keys", count=count):
        key, job_id = row["key"], row["job_id"]
        summary = f"{row['state'].lower()} job {job_id} holds the ordered key {key!r}, with {row['waiting']:,} waiting"
        remedy = f"fix the cause and run `quorker job requeue {job_id}`, or run `quorker job delete {job_id}`"
        yield kinds.KEY_HELD.found(summary, key, remedy=remedy)
    for row in _rows(store, "rules", kind="limit", paused=True, count=count):
        yield kinds.LIMIT_PAUSED.found(
            f"limit {row['name']!r} is paused, so its jobs do not start", row["name"]
        )
