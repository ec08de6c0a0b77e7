"""Stores the queues and their waiting jobs, as one table of the store.

A queue holds entries, each a job id at a position. Positions come from the store's running number.
An entry that returns to the head gets the negated number, so ascending order is always the order of
dispatch. A job normally has one entry, but the storage API can add more, even for a missing job.

Deleting a job must find its entries. The entry that a job gets when it is created follows from the
job itself (`_first_entry`), so a long backlog needs no index. All other entries are `tracked`.

An entry with a limit key waits in a limit queue (`limiters.py`). An entry with only a tenant is an
offer in that tenant's lane (`turns.py`). All other entries are in the queue's priority levels.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import StartRules
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.queues import PriorityLevel, Queue
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, segments, without_defaults
from quorker_core.jobs.tenants.commands import RULE_KIND
from quorker_core.jobs.tenants.counts import Tenant, Tenants
from quorker_core.jobs.tenants.limiters import LimitedJob, Limiters
from quorker_core.jobs.tenants.ordered_keys import OrderedKeys
from quorker_core.jobs.tenants.rule_table import Rule, RunRules
from quorker_core.jobs.tenants.turns import NO_TENANT, Offer, Place, Rank, Share, rank_of

QUEUE_ROW: Final = 1
ENTRIES_ROW: Final = 2
LIMITER_ROW: Final = 20
LIMIT_QUEUE_ROW: Final = 21
TENANT_ENTRIES_ROW: Final = 133
QUEUE_BYTES: Final = 1500
LANE_ENTRY_BYTES: Final = 60
PEEKED_MAX: Final = 512  # A caller may use only the first entry, and then peek again.
RULE_UPDATED: Final = ""
"""`pop_next` returns this if it updated an outdated rule instead of removing an entry."""


class QueueEntry(NamedTuple):
    """Says where a job id is in a queue. `key` is the limit key under which it waits, if any."""

    queue: str
    priority: int
    position: int
    key: str = ""
    tenant: str = ""


def _first_entry(job: Job) -> QueueEntry:
    return QueueEntry(job.spec.queue, job.spec.priority, job.created + 1)


class Queues(dict[str, Queue], Table):
    """Holds queues by name. `to_dispatch` names those in which a job may have become able to
    start. `names` keeps all names sorted, so that reading a page needs no sort."""

    def __init__(self, rules: RunRules, ordered_keys: OrderedKeys) -> None:
        self._rules = rules
        self._ordered_keys = ordered_keys
        self.tenants = Tenants(rules)
        self.limiters = Limiters(rules, self.tenants)
        self.taken_in_turn: list[str] = []  # of the current `ApplyResult`
        self.tracked: dict[str, tuple[QueueEntry, ...]] = {}
        self.to_dispatch: dict[str, None] = {}
        self.names: OrderedRows[tuple[str]] = OrderedRows()
        self._entries = 0
        self._in_lanes = 0  # entries with a tenant and no limit key
        self._claimed: defaultdict[tuple[str, int], array[int]] = defaultdict(lambda: array("q"))

    def ensure(self, name: str) -> Queue:
        """Return the queue of this name, after creating it if necessary."""
        queue = self.get(name)
        if queue is None:
            queue = self[name] = Queue(name)
            self.names.add((name,))
        return queue

    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        self.names.remove((name,))

    @property
    def total_length(self) -> int:
        """The number of entries in all queues."""
        return self._entries

    def entries_of(self, job: Job) -> tuple[QueueEntry, ...]:
        tracked = self.tracked.get(job.id, ())
        return (_first_entry(job), *tracked) if self._id_at_first_entry(job) else tracked

    def _id_at_first_entry(self, job: Job) -> str | None:
        queue = self.get(job.spec.queue)
        level = queue.levels.get(job.spec.priority) if queue else None
        found = None if level is None else level.back.get(job.created + 1)
        return found if found == job.id else None

    def dispatch_opened(self) -> None:
        """Mark the queues for dispatch in which a limit has begun to allow a start."""
        if self.limiters.opened:
            self.to_dispatch.update(self.limiters.opened)
            self.limiters.opened.clear()

    # --- adding entries ---

    def add_new(self, jobs: Sequence[Job]) -> None:
        """Add the first entries of new jobs that have the same queue, priority and start rules."""
        spec = jobs[0].spec
        queue = self.ensure(spec.queue)
        if spec.start is not None and (spec.start.key or spec.start.tenant):
            for job in jobs:
                row = -spec.priority, job.created + 1
                self._add_limited(queue, spec.start.key, row, self._as_limited(job, spec.start))
            self.dispatch_opened()
            return
        _level(queue, spec.priority).back.extend([job.created + 1 for job in jobs], [job.id for job in jobs])
        self._count(queue, len(jobs))
        self.to_dispatch[queue.name] = None

    def add(self, entry: QueueEntry, job_id: str, job: Job | None) -> None:
        """Add an entry for a job id. `job` is None if no job has this id."""
        queue = self.ensure(entry.queue)
        rules = job.spec.start if job else None
        if job is not None and rules is not None and (rules.key or rules.tenant):
            self._add_limited(
                queue, rules.key, (-entry.priority, entry.position), self._as_limited(job, rules)
            )
            self.dispatch_opened()
            return
        level = _level(queue, entry.priority)
        if entry.position > 0:
            level.back.put(entry.position, job_id)
        else:
            level.front[entry.position] = job_id
        if job is None or entry != _first_entry(job):
            self._track(job_id, entry)
        self._count(queue, 1)
        self.to_dispatch[queue.name] = None

    def _as_limited(self, job: Job, rules: StartRules) -> LimitedJob:
        is_behind = bool(rules.ordered and self._ordered_keys.first_ahead_of(job))
        has_rate = rules.rate > 0 and not job.is_woken
        limited: LimitedJob = new_tuple(LimitedJob, (job.id, rules.limit, has_rate, rules.tenant, is_behind))
        return limited

    def _add_limited(self, queue: Queue, key: str, row: tuple[int, int], job: LimitedJob) -> None:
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
        self._track(job.id, new_tuple(QueueEntry, (queue.name, -urgency, position, key, job.tenant)))
        self._count(queue, 1)

    def _track(self, job_id: str, entry: QueueEntry) -> None:
        self.tracked[job_id] = (*self.tracked.get(job_id, ()), entry)

    def _count(self, queue: Queue, change: int) -> None:
        queue.length += change
        self._entries += change

    # --- removing entries ---

    def pop_next(self, queue: Queue) -> str:
        """Remove the next entry that may start, and return its job id. One must exist."""
        if queue.turns.ranks.head is not None:
            return self._pop_in_turn(queue, queue.turns.ranks.head)
        offer = _next_offer(queue) if queue.limited else None
        if offer and self._rules.sweeps and self._update_rules_of(offer):
            return RULE_UPDATED
        return self._pop(queue, offer)

    def _pop_in_turn(self, queue: Queue, first_lane: Rank) -> str:
        turns, outside = queue.turns, _rank_without_tenant(queue)
        is_outside = outside is not None and outside < first_lane
        offer = _next_offer(queue) if is_outside else turns.first()
        if offer and self._rules.sweeps and self._update_rules_of(offer):
            return RULE_UPDATED
        (turns.serve_outside if is_outside else turns.serve_first)()
        if outside is None:
            turns.outside_served = turns.now
        self.taken_in_turn.append(self._pop(queue, offer))
        return self.taken_in_turn[-1]

    def _pop(self, queue: Queue, offer: Offer | None) -> str:
        """Remove the entry of an offer, or else the first entry of the priority levels."""
        if offer is None:
            head = self.peek(queue, 1)
            self.remove_head(queue, head)
            return head[0][1]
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
        """Update an offer's rule that a sweep has yet to reach, and return whether it had one."""
        entry = self._entry_of(offer)
        return self.update_rule("limit", entry.key) or self.update_rule("tenant", entry.tenant)

    def is_limited_next(self, queue: Queue) -> bool:
        """Return whether the next entry that may start has a limit key, or depends on turns."""
        return queue.limited > 0 and (queue.turns.ranks.head or _next_offer(queue)) is not None

    def peek(self, queue: Queue, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the next entries without a limit key."""
        return queue.levels[_top_priority(queue)].head(min(most, PEEKED_MAX))

    def remove_head(self, queue: Queue, head: Sequence[tuple[int, str]]) -> None:
        """Remove entries that `peek` has just returned, beginning with its first."""
        priority = _top_priority(queue)
        queue.levels[priority].drop_head(len(head))
        _drop_level_if_empty(queue, priority)
        self._count(queue, -len(head))
        for position, job_id in head:
            if job_id in self.tracked:
                self._untrack(job_id, position)

    def _untrack(self, job_id: str, position: int) -> None:
        entries = self.tracked.pop(job_id)
        if len(entries) != 1 or entries[0].position != position:
            self.tracked[job_id] = tuple([entry for entry in entries if entry.position != position])

    def remove_job(self, job: Job) -> int:
        """Remove all entries of a job, and return how many there were."""
        entries = self.entries_of(job)
        for entry in entries:
            queue = self[entry.queue]
            if entry.key or entry.tenant:
                self._remove_limited(queue, (-entry.priority, entry.position, entry.key, job.id))
            else:
                queue.levels[entry.priority].remove(entry.position)
                _drop_level_if_empty(queue, entry.priority)
            self._count(queue, -1)
        if entries:
            self.tracked.pop(job.id, None)
            self.dispatch_opened()
        return len(entries)

    def _remove_limited(self, queue: Queue, offer: Offer) -> None:
        urgency, position, key, _ = offer
        queue.limited_rows.remove(offer)
        queue.limited -= 1
        if key:
            self.limiters.leave(queue, key, (urgency, position))
        else:
            self.tenants.remove_offer(queue.turns, self._entry_of(offer).tenant, offer)
            self._in_lanes -= 1

    # --- following jobs, leases and rules ---

    def admits(self, job: Job, rules: StartRules) -> bool:
        """Return whether a job's tenant, order and limit key allow it to start now."""
        tenant = self.tenants.by_name.get(rules.tenant) if rules.tenant else None
        if (tenant and tenant.is_blocked) or (rules.ordered and self._ordered_keys.first_ahead_of(job)):
            return False
        return not rules.key or self.limiters.admits(rules, rules.rate > 0 and not job.is_woken)

    def follow_job(self, rules: StartRules, job_id: str, old: Job | None, new: Job | None) -> None:
        """Update the tenant and the ordered key of a job that was created, changed or removed."""
        if rules.tenant:
            self.tenants.count_job(rules.tenant, old, new)
        if not rules.ordered:
            return
        lines = self._ordered_keys
        if lines.follow(rules, job_id, old.state if old else None, new.state if new else None):
            self._set_behind(job_id, bool(new and lines.first_ahead_of(new)))
            self._set_behind(lines.first(rules.key), False)
            self.dispatch_opened()

    def _set_behind(self, job_id: str, is_behind: bool) -> None:
        for entry in sorted(self.tracked.get(job_id, ())):
            if entry.key:
                row = -entry.priority, entry.position
                self.limiters.set_behind(self[entry.queue], entry.key, row, is_behind)

    def follow_lease(self, lease: Lease, change: int) -> None:
        """Count that a lease with a tenant has begun (1) or ended (-1)."""
        tenant, places = self.tenants.of(lease.tenant), [(lease.queue, "")]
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
        """Give a tenant or limit key its effective rule, and return whether it had another."""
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
        weights, limiters = self.weights, self.limiters
        entries = (
            self._entries * weights.queue_entry
            + limiters.waiting * weights.limited_entry
            + self._in_lanes * LANE_ENTRY_BYTES
        )
        return (
            len(self) * QUEUE_BYTES
            + entries
            + len(self.tracked) * weights.tracked_job
            + limiters.bytes
            + self.tenants.bytes
        )

    def freeze(self) -> FrozenRows:
        limiters = self.limiters.views.take(self.limiters.by_key)
        heads: list[Row] = [
            (QUEUE_ROW, each.name, each.paused, each.reason, each.author, each.paused_wt)
            for each in self.values()
        ]
        levels = [
            (queue.name, priority, level.front.copy(), level.back.copy())
            for queue in self.values()
            for priority, level in sorted(queue.levels.items())
        ]
        lanes = {
            (queue.name, tenant): lane.offers.to_tuple()
            for queue in self.values()
            for (tenant, _), lane in queue.turns.lanes.items()
            if tenant
        }

        def rows() -> Iterator[Row]:
            yield from heads
            yield from ((LIMITER_ROW, key, each.tat_us, each.closed, each.due_lt) for key, each in limiters)
            for name, priority, front, back in levels:
                yield from (
                    (ENTRIES_ROW, name, priority, part) for part in segments(chain(front.items(), back))
                )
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
            QUEUE_ROW: self._read_queue,
            LIMITER_ROW: self._read_limiter,
            ENTRIES_ROW: self._read_entries,
            LIMIT_QUEUE_ROW: self._read_limit_queue,
            TENANT_ENTRIES_ROW: self._read_tenant_entries,
        }

    def _read_queue(self, name: str, paused: bool, reason: str, author: str, paused_wt: int) -> None:
        queue = self.ensure(name)
        queue.paused, queue.reason, queue.author, queue.paused_wt = paused, reason, author, paused_wt

    def _read_limiter(self, key: str, tat_us: int, closed: bool, due_lt: int) -> None:
        limiter = self.limiters.of(key)
        limiter.tat_us, limiter.closed = tat_us, closed
        self.limiters.check_again_at(limiter, due_lt)

    def _read_entries(self, name: str, priority: int, entries: Row) -> None:
        level = _level(self[name], priority)
        level.front.update({position: job_id for position, job_id in entries if position < 0})
        appended = {position: job_id for position, job_id in entries if position > 0}
        level.back.extend([*appended], [*appended.values()])
        self._count(self[name], len(entries))

    def _read_limit_queue(self, name: str, key: str, entries: Row) -> None:
        for urgency, position, *job in entries:
            self._add_limited(self[name], key, (urgency, position), LimitedJob(*job))

    def _read_tenant_entries(self, name: str, tenant: str, entries: Row) -> None:
        for urgency, position, job_id in entries:
            self._add_limited(self[name], "", (urgency, position), LimitedJob(job_id, 0, False, tenant))

    def claim_first_entry(self, job: Job) -> str:
        """Note during a restore that this job's first entry needs no tracking. Return the job's id,
        as the string that the queue holds if it has one, so that all tables share that string."""
        job_id = self._id_at_first_entry(job)
        if job_id:
            self._claimed[job.spec.queue, job.spec.priority].append(job.created + 1)
        return job_id or job.id

    def finish_restore(self) -> None:
        for queue in self.values():
            for priority, level in queue.levels.items():
                self._track_unclaimed(queue.name, priority, level)
        self.limiters.opened.clear()

    def _track_unclaimed(self, name: str, priority: int, level: PriorityLevel) -> None:
        claimed = iter(self._claimed.pop((name, priority), ()))  # ascending, like the entries
        next_claimed = next(claimed, 0)
        for position, job_id in chain(level.front.items(), level.back):
            if position == next_claimed:
                next_claimed = next(claimed, 0)
            else:
                self._track(job_id, QueueEntry(name, priority, position))

    def problems(self) -> Iterator[str]:
        for queue in self.values():
            if queue.priorities != sorted(queue.levels, reverse=True):
                yield f"queue {queue.name} has other priorities than levels"
        for limiter in self.limiters.by_key.values():
            if limiter.closed and not limiter.due_lt:
                yield f"key {limiter.key} is closed, and nothing will open it"
            if not (limiter.holders or limiter.queues or limiter.due_lt):
                yield f"key {limiter.key} is kept for nothing"


def _without_key(offers: Iterable[Offer]) -> Iterator[tuple[int, int, str]]:
    """Yield (-priority, position, job id) of the entries that wait in a lane itself."""
    return ((urgency, position, job_id) for urgency, position, key, job_id in offers if not key)


def _next_offer(queue: Queue) -> Offer | None:
    """Return the offer that is next among the jobs without a tenant, or None if it is no offer."""
    offer = queue.open_limits.head
    return offer if offer and (queue.length == queue.limited or offer < _head_rank(queue)) else None


def _rank_without_tenant(queue: Queue) -> Rank | None:
    """Return the rank of the jobs without a tenant, or None if none of them may start."""
    offer = _next_offer(queue)
    if offer is None and queue.length == queue.limited:
        return None
    urgency, position = offer[:2] if offer else _head_rank(queue)
    share = Share(len(queue.fetched) - queue.tenant_leases)
    return rank_of(NO_TENANT, urgency, position, queue.turns.outside_served, share)


def _level(queue: Queue, priority: int) -> PriorityLevel:
    level = queue.levels.get(priority)
    if level is None:
        level = queue.levels[priority] = PriorityLevel()
        queue.priorities = sorted(queue.levels, reverse=True)
    return level


def _drop_level_if_empty(queue: Queue, priority: int) -> None:
    """Drop an empty level, except that of priority 0, which would come and go with every job."""
    if priority and not queue.levels[priority]:
        del queue.levels[priority]
        queue.priorities = sorted(queue.levels, reverse=True)


def _top_priority(queue: Queue) -> int:
    for priority in queue.priorities:
        level = queue.levels[priority]
        if level.front or level.back.size:
            return priority
    raise AssertionError("the queue has no entry without a limit key")


def _head_rank(queue: Queue) -> tuple[int, int]:
    """Return (-priority, position) of the next entry without a limit key."""
    priority = _top_priority(queue)
    ((position, _),) = queue.levels[priority].head(1)
    return -priority, position
