"""Keeps the queue entries of jobs with a limit key or a tenant, and decides which entry is next.

An entry with a limit key waits in a limit queue (`limiters.py`). An entry with only a tenant is an
offer in that tenant's lane (`turns.py`). All other entries are in the kernel's priority levels.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.kernel.queue_table import NO_ENTRY, QueueTable
from quorker_core.jobs.records.jobs import Job, QueueEntry
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, segments, without_defaults
from quorker_core.jobs.tenants.commands import RULE_KIND
from quorker_core.jobs.tenants.counts import Tenant, TenantCounts
from quorker_core.jobs.tenants.limiters import FairQueue, LimitedJob, Limiters
from quorker_core.jobs.tenants.ordered_keys import OrderedKeys
from quorker_core.jobs.tenants.rule_table import Rule, RunRules
from quorker_core.jobs.tenants.turns import NO_TENANT, Offer, PartyShare, Place, Rank, rank_of

LIMITER_ROW: Final = 20
LIMIT_QUEUE_ROW: Final = 21
TENANT_ENTRIES_ROW: Final = 133
LANE_ENTRY_BYTES: Final = 60


class FairQueues(QueueTable[FairQueue]):
    """Extends the kernel's queues with limit keys, ordered keys, and tenants that take turns."""

    def __init__(self, rules: RunRules, ordered_keys: OrderedKeys) -> None:
        super().__init__(FairQueue)
        self._rules = rules
        self._ordered_keys = ordered_keys
        self.tenants = TenantCounts(rules)
        self.limiters = Limiters(rules, self.tenants)
        self.taken_in_turn: list[str] = []  # the same list as in the current `ApplyResult`
        self._in_lanes = 0  # the number of queue entries with a tenant and no limit key

    def dispatch_opened(self) -> None:
        """Add to `to_dispatch` the queues in which a limit key has begun to allow a job to
        start."""
        if self.limiters.opened:
            self.to_dispatch.update(self.limiters.opened)
            self.limiters.opened.clear()

    def open_due(self, lt: int, limit: int) -> None:
        """Unblock up to `limit` keys whose rate allows another start."""
        self.limiters.open_due(lt, limit)
        self.dispatch_opened()

    # --- adding entries ---

    def divert_entry(self, entry: QueueEntry, job: Job, options: StartOptions) -> bool:
        if not (options.key or options.tenant):
            return False
        is_behind = bool(options.ordered and self._ordered_keys.first_ahead_of(job))
        limited = LimitedJob(
            job.id, options.limit, options.rate > 0 and not job.is_woken, options.tenant, is_behind
        )
        self._add_limited(self.ensure(entry.queue), options.key, (-entry.priority, entry.position), limited)
        self.dispatch_opened()
        return True

    def _add_limited(self, queue: FairQueue, key: str, row: tuple[int, int], job: LimitedJob) -> None:
        urgency, position = row
        offer = urgency, position, key, job.id
        queue.limited_rows.add(offer)
        queue.limited += 1
        if key:
            self.limiters.join(queue, key, row, job)
        else:
            self.tenants.add_offer(queue.turns, job.tenant, offer)
            self._in_lanes += 1
            self.to_dispatch[queue.name] = None
        self._track(job.id, QueueEntry(queue.name, -urgency, position, key, job.tenant))
        self._count(queue, 1)

    # --- removing entries ---

    def pop_next(self, queue: FairQueue) -> str:
        if not queue.limited:
            return super().pop_next(queue)
        if queue.turns.ranks.head is not None:
            return self._pop_in_turn(queue, queue.turns.ranks.head)
        offer = _next_offer(queue)
        if offer and self._rules.sweeps and self._update_rules_of(offer):
            return NO_ENTRY
        self.taken_in_turn.append(self._pop(queue, offer))
        return self.taken_in_turn[-1]

    def _pop_in_turn(self, queue: FairQueue, first_lane: Rank) -> str:
        turns = queue.turns
        outside = _rank_without_tenant(queue)
        is_outside = outside is not None and outside < first_lane
        offer = _next_offer(queue) if is_outside else turns.first()
        if offer and self._rules.sweeps and self._update_rules_of(offer):
            return NO_ENTRY
        (turns.serve_outside if is_outside else turns.serve_first)()
        if outside is None:
            turns.outside_served = turns.now
        self.taken_in_turn.append(self._pop(queue, offer))
        return self.taken_in_turn[-1]

    def _pop(self, queue: FairQueue, offer: Offer | None) -> str:
        """Remove the queue entry that `offer` names, and return its job id. If `offer` is None,
        remove the first entry that has no limit key and no tenant."""
        if offer is None:
            return super().pop_next(queue)
        _, position, key, job_id = offer
        if key and (turns := self.limiters.by_key[key].queues[queue.name].turns):
            turns.serve_first()
        self._remove_limited(queue, offer)
        self.dispatch_opened()
        self._untrack(job_id, position)
        self._count(queue, -1)
        return job_id

    def _entry_of(self, offer: Offer) -> QueueEntry:
        _, position, _, job_id = offer
        return next(entry for entry in self.tracked[job_id] if entry.position == position)

    def _update_rules_of(self, offer: Offer) -> bool:
        """Apply a pending rule change to the limit key or the tenant of an offered job, and return
        whether there was one. `rule_table.py` explains why changes can be pending."""
        entry = self._entry_of(offer)
        return self.update_rule("limit", entry.key) or self.update_rule("tenant", entry.tenant)

    def is_limited_next(self, queue: FairQueue) -> bool:
        """Return whether the next entry that may start has a limit key, or depends on which tenant
        is served next."""
        return queue.limited > 0 and (queue.turns.ranks.head or _next_offer(queue)) is not None

    def remove_job(self, job: Job) -> int:
        if count := super().remove_job(job):
            self.dispatch_opened()
        return count

    def _remove(self, entry: QueueEntry, job_id: str) -> None:
        if entry.key or entry.tenant:
            self._remove_limited(self[entry.queue], (-entry.priority, entry.position, entry.key, job_id))
        else:
            super()._remove(entry, job_id)

    def _remove_limited(self, queue: FairQueue, offer: Offer) -> None:
        urgency, position, key, _ = offer
        queue.limited_rows.remove(offer)
        queue.limited -= 1
        if key:
            self.limiters.leave(queue, key, (urgency, position))
        else:
            self.tenants.remove_offer(queue.turns, self._entry_of(offer).tenant, offer)
            self._in_lanes -= 1

    # --- following jobs, leases and rules ---

    def admits(self, job: Job, options: StartOptions) -> bool:
        """Return whether a job's tenant, ordered key and limit key allow it to start now."""
        tenant = self.tenants.by_name.get(options.tenant) if options.tenant else None
        if (tenant and tenant.is_blocked) or (options.ordered and self._ordered_keys.first_ahead_of(job)):
            return False
        return not options.key or self.limiters.admits(options, options.rate > 0 and not job.is_woken)

    def follow_job(self, options: StartOptions, old: Job | None, new: Job | None) -> None:
        """Update the tenant and the ordered key of a job that was created, changed or removed."""
        if options.tenant:
            self.tenants.count_job(options.tenant, old, new)
        if not options.ordered or (job := new or old) is None:
            return
        lines = self._ordered_keys
        job_id = job.id
        if lines.follow(options, job_id, old.state if old else None, new.state if new else None):
            self._set_behind(job_id, bool(new and lines.first_ahead_of(new)))
            self._set_behind(lines.first(options.key), False)
            self.dispatch_opened()

    def _set_behind(self, job_id: str, is_behind: bool) -> None:
        for entry in self.tracked.get(job_id, ()):
            if entry.key:
                row = -entry.priority, entry.position
                self.limiters.set_behind(self[entry.queue], entry.key, row, is_behind)

    def follow_lease(self, lease: Lease, change: int) -> None:
        """Count that a lease with a tenant or a limit key has begun (1) or ended (-1)."""
        if lease.tenant:
            self._count_for_tenant(lease, change)
        if lease.limit_key:
            (self.limiters.acquire if change > 0 else self.limiters.release)(lease.limit_key)
            self.dispatch_opened()

    def _count_for_tenant(self, lease: Lease, change: int) -> None:
        tenant = self.tenants.of(lease.tenant)
        places = [(lease.queue, "")]
        if lease.limit_key:
            places.append((lease.queue, lease.limit_key))
            self.limiters.of(lease.limit_key).tenant_holders += change
        for place in places:
            self.tenants.count_running(tenant.name, place, change)
        was_blocked = tenant.is_blocked
        tenant.running += change
        self[lease.queue].tenant_leases += change
        self.tenants.after_change(tenant)
        self._rerank(tenant.name, places if tenant.is_blocked == was_blocked else sorted(tenant.places))
        self.dispatch_opened()

    def _rerank(self, tenant: str, places: Iterable[Place]) -> None:
        for name, key in places:
            limiter = self.limiters.by_key.get(key)
            limit_queue = limiter.queues.get(name) if limiter else None
            if not key:
                self[name].turns.set_share((tenant, ""), self.tenants.share(tenant, (name, key)))
                self.limiters.opened[name] = None
            elif limiter and limit_queue and limit_queue.turns:
                limit_queue.turns.set_share((tenant, ""), self.tenants.share(tenant, (name, key)))
                self.limiters.offer_all(limiter)

    def update_rule(self, kind: RULE_KIND, name: str) -> bool:
        """Give a tenant or limit key its effective rule, and return whether that changed its
        rule."""
        found = (self.tenants.by_name if kind == "tenant" else self.limiters.by_key).get(name)
        rule = self._rules.effective(kind, name)
        if found is None or found.rule == rule:
            return False
        if isinstance(found, Tenant):
            self.set_tenant_rule(found, rule)
        else:
            self.limiters.set_rule(found, rule)
            self.dispatch_opened()
        return True

    def set_tenant_rule(self, tenant: Tenant, rule: Rule) -> None:
        tenant.rule = rule
        self.tenants.after_change(tenant)
        self._rerank(tenant.name, sorted(tenant.places))
        self.dispatch_opened()

    # --- size, snapshots and invariants ---

    def size(self) -> int:
        entries = self.limiters.waiting * self.weights.limited_entry + self._in_lanes * LANE_ENTRY_BYTES
        return super().size() + entries + self.limiters.bytes + self.tenants.bytes

    def freeze(self) -> FrozenRows:
        heads = self._freeze_heads()
        levels = self._freeze_levels()
        limiters = self.limiters.views.take(self.limiters.by_key)
        lanes = {
            (queue.name, tenant): lane.offers.to_tuple()
            for queue in self.values()
            for (tenant, _), lane in queue.turns.lanes.items()
            if tenant
        }

        def rows() -> Iterator[Row]:
            yield from heads
            yield from ((LIMITER_ROW, key, each.tat_us, each.closed, each.due_lt) for key, each in limiters)
            yield from levels()
            for each in chain.from_iterable(limiter.copy().queues.values() for _, limiter in limiters):
                entries = (
                    (*row, *without_defaults(each.entries[row[1]], "tenant")) for row in each.all_rows()
                )
                yield from ((LIMIT_QUEUE_ROW, each.queue.name, each.key, part) for part in segments(entries))
            for lane in sorted(lanes):
                yield from ((TENANT_ENTRIES_ROW, *lane, part) for part in segments(_without_key(lanes[lane])))

        return rows

    def readers(self) -> RowReaders:
        return {
            **super().readers(),
            LIMITER_ROW: self._read_limiter,
            LIMIT_QUEUE_ROW: self._read_limit_queue,
            TENANT_ENTRIES_ROW: self._read_tenant_entries,
        }

    def _read_limiter(self, key: str, tat_us: int, closed: bool, due_lt: int) -> None:
        limiter = self.limiters.of(key)
        limiter.tat_us = tat_us
        limiter.closed = closed
        self.limiters.check_again_at(limiter, due_lt)

    def _read_limit_queue(self, name: str, key: str, entries: Row) -> None:
        for urgency, position, *job in entries:
            self._add_limited(self[name], key, (urgency, position), LimitedJob(*job))

    def _read_tenant_entries(self, name: str, tenant: str, entries: Row) -> None:
        for urgency, position, job_id in entries:
            self._add_limited(self[name], "", (urgency, position), LimitedJob(job_id, 0, False, tenant))

    def finish_restore(self) -> None:
        super().finish_restore()
        self.limiters.opened.clear()

    def problems(self) -> Iterator[str]:
        yield from super().problems()
        for limiter in self.limiters.by_key.values():
            if limiter.closed and not limiter.due_lt:
                yield f"key {limiter.key} is closed, and nothing will open it"
            if not (limiter.holders or limiter.queues or limiter.due_lt):
                yield f"key {limiter.key} is kept for nothing"


def _without_key(offers: Iterable[Offer]) -> Iterator[tuple[int, int, str]]:
    """Yield (-priority, position, job id) of a tenant's entries that have no limit key."""
    return ((urgency, position, job_id) for urgency, position, key, job_id in offers if not key)


def _next_offer(queue: FairQueue) -> Offer | None:
    """Return the job that starts next among the jobs without a tenant, as an `Offer`, if it has a
    limit key. Otherwise return None."""
    offer = queue.open_limits.head
    return offer if offer and (queue.length == queue.limited or offer < _head_rank(queue)) else None


def _rank_without_tenant(queue: FairQueue) -> Rank | None:
    """Return the `Rank` with which the jobs without a tenant compete against the tenants, or None
    if none of these jobs may start."""
    offer = _next_offer(queue)
    if offer is None and queue.length == queue.limited:
        return None
    urgency, position = offer[:2] if offer else _head_rank(queue)
    share = PartyShare(len(queue.fetched) - queue.tenant_leases)
    return rank_of(NO_TENANT, urgency, position, queue.turns.outside_served, share)


def _head_rank(queue: FairQueue) -> tuple[int, int]:
    """Return (-priority, position) of the next entry without a limit key."""
    priority = queue.top_priority()
    ((position, _),) = queue.levels[priority].head(1)
    return -priority, position
