"""Refuses new jobs of a tenant that has too many, so that it cannot fill the store for all."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorker_core.jobs.commands.outcome import Reply, rejected
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.tables import Tables

CROWDED_PERCENT: Final = 90


def check_quotas(tables: Tables, new_jobs: Mapping[str, int]) -> Reply | None:
    """Return a refusal if a tenant may not get its number of new jobs."""
    crowd = _unfinished_if_crowded(tables, sum(new_jobs.values())) if new_jobs else 0
    for name, count in new_jobs.items():
        tenant = tables.queues.tenants.by_name.get(name)
        waiting, unfinished = (tenant.waiting, tenant.unfinished) if tenant else (0, 0)
        waiting -= tables.queues.tenants.miscounts.get(name, 0)
        quota = tables.run_rules.effective("tenant", name).waiting_max
        if 0 < quota < waiting + count:
            return rejected(
                "over_quota",
                f"tenant {name} has {waiting} waiting jobs, and {count} more would exceed its quota of "
                f"{quota}: try again later, or raise its waiting_max",
            )
        if not quota and 0 < crowd < 2 * (unfinished + count):
            return rejected(
                "over_quota",
                f"tenant {name} would have {unfinished + count} of the {crowd} unfinished jobs, which fill "
                f"over {CROWDED_PERCENT} % of the store: try again later, or give it a waiting_max",
            )
    return None


def note_wake_up(tables: Tables, job: Job) -> None:
    """Reproduce a fault of level 5, where each wake-up in a job's first delivery widens the quota
    of its tenant. A log of that level holds jobs that were acknowledged only for this reason, so
    a replay with the right count would lose them. No snapshot has these miscounts."""
    if (
        not tables.at_level.has_exact_quotas
        and job.deliveries == 1
        and job.spec.start
        and job.spec.start.tenant
    ):
        tables.queues.tenants.miscounts[job.spec.start.tenant] += 1


def _unfinished_if_crowded(tables: Tables, added: int) -> int:
    """Return the number of unfinished jobs, with the new ones, if they nearly fill the store, and
    otherwise 0. Their bytes are estimated from the average of all jobs."""
    limits, total, size = tables.limits, len(tables.jobs) + added, tables.state_bytes
    capacity = min(limits.max_jobs, total * limits.max_state_bytes // max(size, 1))
    allowed = capacity * CROWDED_PERCENT // 100
    if total <= allowed:
        return 0  # Counting by state would first have to update the index.
    unfinished = total - sum(map(tables.index.count, ENDED))
    return unfinished if unfinished > allowed else 0
