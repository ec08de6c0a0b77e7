"""Counts the jobs of each tenant, for its turns, its concurrency limit and its quota.

The counts follow from jobs, leases and queue entries, so a restore rebuilds them. A tenant without
unfinished jobs and without a rule is forgotten.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from quorker_core import self_checks
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED, ENQUEUED
from quorker_core.jobs.records.ordered import OrderedIds, OrderedRows
from quorker_core.jobs.tenants.rule_table import Rule, RunRules
from quorker_core.jobs.tenants.turns import Offer, PartyShare, Place, Turns

TENANT_BYTES: Final = 1000
LANE_BYTES: Final = 700


def counts_of(job: Job | None) -> tuple[int, int]:
    """Return how much a job adds (0 or 1) to its tenant's counts `unfinished` and `waiting`."""
    if job is None or job.state in ENDED:
        return 0, 0
    return 1, 0 if job.deliveries else 1


class Tenant:
    """Holds the state of one tenant. `waiting` counts its unfinished jobs that have never started,
    and `places` names the queues and limit keys in which it has a job ready to start."""

    __slots__ = ("enqueued", "is_at_quota", "name", "places", "rule", "running", "unfinished", "waiting")

    def __init__(self, name: str, rule: Rule) -> None:
        self.name = name
        self.rule = rule
        self.waiting = self.unfinished = self.running = 0
        self.is_at_quota = False
        self.enqueued = OrderedIds()
        self.places: set[Place] = set()

    @property
    def is_blocked(self) -> bool:
        return 0 < self.rule.concurrency <= self.running


class TenantCounts:
    """Holds the tenants by name. `running` counts each tenant's leases per `Place` (a queue, or a
    limit key in a queue). These counts decide which tenant is served next, so starting a job
    changes its tenant's rank only in that queue or limit key."""

    def __init__(self, rules: RunRules) -> None:
        self._rules = rules
        self.by_name: dict[str, Tenant] = {}
        self.names: OrderedRows[tuple[str]] = OrderedRows()
        self.at_quota: OrderedRows[tuple[str]] = OrderedRows()
        self.running: dict[tuple[str, Place], int] = {}
        self.bytes = 0
        self.miscounts: Counter[str] = Counter()  # only at format level 5; see `quotas.note_wake_up`

    def of(self, name: str) -> Tenant:
        tenant = self.by_name.get(name)
        if tenant is None:
            tenant = self.by_name[name] = Tenant(name, self._rules.effective("tenant", name))
            self.names.add((name,))
            self.bytes += TENANT_BYTES + len(name)
        return tenant

    def after_change(self, tenant: Tenant) -> None:
        """Note whether a tenant is at its quota, and forget it if it is idle."""
        name = tenant.name
        is_at_quota = 0 < tenant.rule.waiting_max <= tenant.waiting
        self.at_quota.toggle((name,), was=tenant.is_at_quota, now=is_at_quota)
        tenant.is_at_quota = is_at_quota
        if not (tenant.unfinished or tenant.running or tenant.places or ("tenant", name) in self._rules):
            del self.by_name[name]
            self.names.remove((name,))
            self.miscounts.pop(name, None)
            self.bytes -= TENANT_BYTES + len(name)

    def count_job(self, name: str, old: Job | None, new: Job | None) -> None:
        """Count that a job of a tenant was created, changed or removed."""
        tenant = self.of(name)
        was_unfinished, was_waiting = counts_of(old)
        unfinished, waiting = counts_of(new)
        tenant.unfinished += unfinished - was_unfinished
        tenant.waiting += waiting - was_waiting
        assert not self_checks.ON or 0 <= tenant.waiting <= tenant.unfinished, (
            "the jobs of a tenant are counted"
        )
        if old is not None and old.state == ENQUEUED:
            tenant.enqueued.remove(old.order)
        if new is not None and new.state == ENQUEUED:
            tenant.enqueued.put(new.order, new.id)
        self.after_change(tenant)

    def miscounted(self, jobs: Iterable[Job]) -> Iterator[str]:
        """Describe each tenant whose counts differ from a recount of all jobs."""
        unfinished = Counter[str]()
        waiting = Counter[str]()
        for job in jobs:
            if name := job.spec.start and job.spec.start.tenant:
                is_unfinished, is_waiting = counts_of(job)
                unfinished[name] += is_unfinished
                waiting[name] += is_waiting
        for name in sorted({*self.by_name, *unfinished}):
            tenant = self.by_name.get(name)
            kept = (tenant.unfinished, tenant.waiting) if tenant else (0, 0)
            if kept != (recounted := (unfinished[name], waiting[name])):
                yield (
                    f"tenant {name} counts {kept[0]} unfinished and {kept[1]} waiting jobs, "
                    f"but has {recounted[0]} and {recounted[1]}"
                )

    def count_running(self, name: str, place: Place, change: int) -> None:
        if count := self.running.pop((name, place), 0) + change:
            assert not self_checks.ON or count > 0, "only a counted lease ends"
            self.running[name, place] = count

    def share(self, name: str, place: Place) -> PartyShare:
        running = self.running.get((name, place), 0)
        tenant = self.by_name.get(name)
        return (
            PartyShare(running)
            if tenant is None
            else PartyShare(running, tenant.rule.weight or 1, tenant.is_blocked)
        )

    def add_offer[OfferT: Offer | tuple[int, int]](
        self, turns: Turns[OfferT], name: str, offer: OfferT
    ) -> None:
        if name and (name, "") not in turns.lanes:
            self.of(name).places.add(turns.place)
            self.bytes += LANE_BYTES
        turns.add((name, ""), offer, self.share(name, turns.place))

    def remove_offer[OfferT: Offer | tuple[int, int]](
        self, turns: Turns[OfferT], name: str, offer: OfferT
    ) -> None:
        turns.remove((name, ""), offer)
        if name and (name, "") not in turns.lanes:
            self.by_name[name].places.remove(turns.place)
            self.bytes -= LANE_BYTES
            self.after_change(self.by_name[name])
