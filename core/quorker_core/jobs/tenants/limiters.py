"""Implements concurrency limits and rates by key, and the queues of the jobs that they limit.

A job with a key waits in a `LimitQueue`, one for each queue and key, instead of with the others of
its priority. Its first job is offered to dispatch while the key allows a start; else it is skipped
and keeps its position. So nothing polls, and no job moves.

When tenants take turns, the offered job counts for its own tenant. A limit queue with jobs of
several tenants takes turns like one more tenant, and its tenants take turns within it. It still
makes only one offer, so a key that opens or closes does not visit its tenants.
"""

from collections.abc import Iterator
from heapq import merge
from typing import Final, Literal, NamedTuple, TypeAlias

from quorker_core import self_checks
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.kernel.queue_table import Queue
from quorker_core.jobs.records.copy_on_write import Views
from quorker_core.jobs.records.ordered import OrderedRows, Timers
from quorker_core.jobs.tenants.counts import TenantCounts
from quorker_core.jobs.tenants.rule_table import Rule, RunRules
from quorker_core.jobs.tenants.turns import NO_TENANT, Offer, Party, PartyShare, Place, Turns

LIMITER_BYTES: Final = 600
LIMIT_QUEUE_BYTES: Final = 700
_US: Final = 1000  # microseconds in a millisecond

KeyRefusal: TypeAlias = Literal["limit_paused", "concurrency", "rate"]


class FairQueue(Queue):
    """A queue that also tracks the next job that each limit key and each tenant could start. Such a
    job is called an offer.

    `open_limits` has the offers of the limit keys whose jobs have no tenant, and `turns` all other
    offers. `tenant_leases` counts the leased jobs that have a tenant. `limited_rows` has all
    `limited` jobs in order, so that reading a page visits no keys and no tenants.
    """

    __slots__ = ("limited_rows", "open_limits", "tenant_leases", "turns")

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.tenant_leases = 0
        self.turns: Turns[Offer] = Turns((name, ""))
        self.open_limits: OrderedRows[Offer] = OrderedRows()
        self.limited_rows: OrderedRows[Offer] = OrderedRows()

    @property
    def has_next(self) -> bool:
        return self.length > self.limited or (self.open_limits.head or self.turns.ranks.head) is not None


class LimitedJob(NamedTuple):
    """Holds what a `LimitQueue` needs to know about a job to decide whether the job may start."""

    id: str
    limit: int
    has_rate: bool
    tenant: str = ""
    is_behind: bool = False  # An earlier job of its ordered key has not ended.


class LimitQueue:
    """Holds the jobs that wait in one queue under one limit key.

    `entries` has the jobs by position. `behind` has (-priority, position) of those that wait for an
    earlier ordered job, and `rows` has the others. `offer` is the next job that could start, or
    None while that job may not start. `party` says in whose turn it starts. `turns` lets tenants
    take turns. It is created when `rows` has jobs of a second tenant, and dropped when `rows` is
    empty.
    """

    __slots__ = ("behind", "entries", "key", "offer", "party", "queue", "rows", "turns")

    def __init__(self, queue: FairQueue, key: str) -> None:
        self.queue = queue
        self.key = key
        self.rows: OrderedRows[tuple[int, int]] = OrderedRows()
        self.behind: OrderedRows[tuple[int, int]] | None = None
        self.entries: dict[int, LimitedJob] = {}
        self.offer: Offer | None = None
        self.party = NO_TENANT
        self.turns: Turns[tuple[int, int]] | None = None

    def all_rows(self) -> Iterator[tuple[int, int]]:
        return iter(merge(self.rows, self.behind) if self.behind else self.rows)

    def copy(self) -> LimitQueue:
        """Return a copy of the waiting jobs for a snapshot."""
        other = LimitQueue(self.queue, self.key)
        other.rows = self.rows.copy()
        other.entries = self.entries.copy()
        other.behind = self.behind and self.behind.copy()
        return other


class Limiter:
    """Holds the state of one limit key.

    `holders` counts the leases of its jobs, and `queues` has its waiting jobs. `tat_us` is the
    theoretical arrival time of the generic cell rate algorithm (GCRA): when all starts so far would
    have been due, one interval apart. While the key is `closed`, no job with a rate may start.
    `due_lt` is when to check that again, or 0. `rule` overrides the limits and rates that the jobs
    carry. `tenant_holders` counts the holders that have a tenant.
    """

    __slots__ = ("closed", "due_lt", "holders", "key", "queues", "rule", "tat_us", "tenant_holders")

    def __init__(self, key: str, rule: Rule) -> None:
        self.key = key
        self.rule = rule
        self.holders = self.tenant_holders = self.tat_us = self.due_lt = 0
        self.closed = False
        self.queues: dict[str, LimitQueue] = {}

    def copy(self) -> Limiter:
        """Return a copy of the rule, the rate and the waiting jobs for a snapshot."""
        other = Limiter(self.key, self.rule)
        other.tat_us = self.tat_us
        other.closed = self.closed
        other.due_lt = self.due_lt
        other.queues = {name: each.copy() for name, each in self.queues.items()}
        return other

    @property
    def waiting(self) -> int:
        return sum(len(limit_queue.entries) for limit_queue in self.queues.values())

    def refusal(self, limit: int, rated: bool) -> KeyRefusal | None:
        """Return why a job with this limit may not start now, or None if it may. Other jobs' limits
        do not matter."""
        rule = self.rule
        if rule.paused:
            return "limit_paused"
        if 0 < (rule.concurrency or limit) <= self.holders:
            return "concurrency"
        return "rate" if self.closed and (rated or rule.rate) else None


class Limiters:
    """Holds each limit key that has waiting or running jobs, or whose rate delays a later start.

    `due` has the log time at which each key must be checked again. `opened` tells dispatch the
    queues in which a job has become able to start. `shared` names the limit queues in which several
    tenants take turns. Call `views.before_change` before a limiter changes in anything that
    `Limiter.copy` copies.
    """

    def __init__(self, rules: RunRules, tenants: TenantCounts) -> None:
        self._rules = rules
        self._tenants = tenants
        self.by_key: dict[str, Limiter] = {}
        self.sorted_keys: OrderedRows[tuple[str]] = OrderedRows()
        self.views: Views[Limiter] = Views()
        self.shared: set[Place] = set()
        self.due = Timers()
        self.opened: dict[str, None] = {}
        self.bytes = self.waiting = 0

    def of(self, key: str) -> Limiter:
        limiter = self.by_key.get(key)
        if limiter is None:
            limiter = self.by_key[key] = Limiter(key, self._rules.effective("limit", key))
            self.sorted_keys.add((key,))
            self.bytes += LIMITER_BYTES + len(key)
        return limiter

    def page(self, start: int, stop: int) -> list[Limiter]:
        """Return a slice of the limiters, in the order of their keys."""
        return [self.by_key[key] for (key,) in self.sorted_keys.page(start, stop)]

    def admits(self, options: StartOptions, has_rate: bool) -> bool:
        limiter = self.by_key.get(options.key)
        if limiter is None:
            return not self._rules.effective("limit", options.key).paused
        return not limiter.refusal(options.limit, has_rate)

    def set_rule(self, limiter: Limiter, rule: Rule) -> None:
        """Give a key another rule. If the rate changes, earlier starts do not count against the new
        rate."""
        self.views.before_change(limiter.key, limiter)
        if rule.pace != limiter.rule.pace:
            limiter.tat_us = 0
            limiter.closed = False
            self.check_again_at(limiter, 0)
        limiter.rule = rule
        self.offer_all(limiter)
        self._drop_idle(limiter)

    # --- limit queues ---

    def join(self, queue: FairQueue, key: str, row: tuple[int, int], entry: LimitedJob) -> None:
        limiter = self.of(key)
        if self.views.in_use:
            self.views.before_change(key, limiter)
        limit_queue = limiter.queues.get(queue.name)
        if limit_queue is None:
            limit_queue = limiter.queues[queue.name] = LimitQueue(queue, key)
            self.bytes += LIMIT_QUEUE_BYTES
        self._insert(limit_queue, row, entry)
        self.waiting += 1
        # The job that is offered to dispatch can change only if several tenants take turns under
        # this key, or if the new job is first.
        if limit_queue.turns or limit_queue.rows.head == row:
            self._offer(limiter, limit_queue)

    def leave(self, queue: FairQueue, key: str, row: tuple[int, int]) -> None:
        """Remove a waiting job's entry from the `LimitQueue` of this queue and limit key."""
        limiter = self.by_key[key]
        if self.views.in_use:
            self.views.before_change(key, limiter)
        limit_queue = limiter.queues[queue.name]
        self._extract(limit_queue, row)
        self.waiting -= 1
        self._offer(limiter, limit_queue)
        if not limit_queue.entries:
            del limiter.queues[queue.name]
            self.bytes -= LIMIT_QUEUE_BYTES
            self._drop_idle(limiter)

    def set_behind(self, queue: FairQueue, key: str, row: tuple[int, int], is_behind: bool) -> None:
        """Set whether an entry waits for an earlier job of its ordered key."""
        limit_queue = self.by_key[key].queues[queue.name]
        if limit_queue.entries[row[1]].is_behind != is_behind:
            self.views.before_change(key, self.by_key[key])
            self._insert(limit_queue, row, self._extract(limit_queue, row)._replace(is_behind=is_behind))
            self._offer(self.by_key[key], limit_queue)

    def _insert(self, limit_queue: LimitQueue, row: tuple[int, int], job: LimitedJob) -> None:
        limit_queue.entries[row[1]] = job
        if job.is_behind:
            limit_queue.behind = limit_queue.behind or OrderedRows()
            limit_queue.behind.add(row)
            return
        head = limit_queue.rows.head
        if limit_queue.turns or (head and limit_queue.entries[head[1]].tenant != job.tenant):
            self._tenants.add_offer(self.turns_within(limit_queue), job.tenant, row)
        limit_queue.rows.add(row)

    def _extract(self, limit_queue: LimitQueue, row: tuple[int, int]) -> LimitedJob:
        job = limit_queue.entries[row[1]]
        if job.is_behind and limit_queue.behind:
            limit_queue.behind.remove(row)
            limit_queue.behind = limit_queue.behind or None
        else:
            limit_queue.rows.remove(row)
            if limit_queue.turns:
                self._tenants.remove_offer(limit_queue.turns, job.tenant, row)
            if limit_queue.turns and not limit_queue.rows:
                self.shared.remove(limit_queue.turns.place)
                limit_queue.turns = None
        return limit_queue.entries.pop(row[1])

    def turns_within(self, limit_queue: LimitQueue) -> Turns[tuple[int, int]]:
        """Return the object that lets tenants take turns in a limit queue. If it does not exist
        yet, create it with a `TurnLane` for the one tenant that has jobs there."""
        if limit_queue.turns is None:
            limit_queue.turns = Turns((limit_queue.queue.name, limit_queue.key))
            self.shared.add(limit_queue.turns.place)
            first = next(iter(limit_queue.rows))
            tenant = limit_queue.entries[first[1]].tenant
            self._tenants.add_offer(limit_queue.turns, tenant, first)
            lane = limit_queue.turns.lanes[tenant, ""]
            lane.offers = limit_queue.rows.copy()  # much faster than adding the rows one by one
        return limit_queue.turns

    def _offer(self, limiter: Limiter, limit_queue: LimitQueue) -> None:
        """Offer the next job of a limit queue to dispatch, if its key allows a start."""
        queue = limit_queue.queue
        turns = limit_queue.turns
        if turns:
            turns.set_share(NO_TENANT, PartyShare(limiter.holders - limiter.tenant_holders))
            queue.turns.set_share(("", limiter.key), PartyShare(limiter.holders))
        row = turns.first() if turns else limit_queue.rows.head
        offer = None
        party = NO_TENANT
        job = limit_queue.entries[row[1]] if row else None
        if row and job and not limiter.refusal(job.limit, job.has_rate):
            offer = row[0], row[1], limiter.key, job.id
            if turns:
                party = ("", limiter.key)
            elif job.tenant:
                party = (job.tenant, "")
        if offer == limit_queue.offer and party == limit_queue.party:
            return
        # Add the new offer before removing the old one. A tenant or key without any offer would be
        # dropped from the rotation, and lose its position in it.
        if offer is not None:
            self._add_offer(queue, party, offer)
        if limit_queue.offer is not None:
            self._remove_offer(queue, limit_queue.party, limit_queue.offer)
        limit_queue.offer = offer
        limit_queue.party = party

    def _add_offer(self, queue: FairQueue, party: Party, offer: Offer) -> None:
        tenant, shared_key = party
        if tenant:
            self._tenants.add_offer(queue.turns, tenant, offer)
        elif shared_key:
            queue.turns.add(party, offer, PartyShare(self.by_key[shared_key].holders))
        else:
            queue.open_limits.add(offer)
        self.opened[queue.name] = None

    def _remove_offer(self, queue: FairQueue, party: Party, offer: Offer) -> None:
        tenant, shared_key = party
        if tenant:
            self._tenants.remove_offer(queue.turns, tenant, offer)
        elif shared_key:
            queue.turns.remove(party, offer)
        else:
            queue.open_limits.remove(offer)

    def offer_all(self, limiter: Limiter) -> None:
        for limit_queue in limiter.queues.values():
            self._offer(limiter, limit_queue)

    # --- holders and starts ---

    def acquire(self, key: str) -> None:
        """Count a new lease under a key."""
        limiter = self.of(key)
        limiter.holders += 1
        for limit_queue in limiter.queues.values():
            # A new lease can block the key's next job but cannot unblock it, so skip the queues
            # that offer no job to dispatch.
            if limit_queue.offer or limit_queue.turns:
                self._offer(limiter, limit_queue)

    def release(self, key: str) -> None:
        limiter = self.by_key[key]
        limiter.holders -= 1
        assert not self_checks.ON or limiter.holders >= 0, "only a counted lease ends"
        for limit_queue in limiter.queues.values():
            # An ended lease can unblock the key's next job but cannot block it, so skip the queues
            # that already offer a job to dispatch.
            if not limit_queue.offer or limit_queue.turns:
                self._offer(limiter, limit_queue)
        self._drop_idle(limiter)

    def spend(self, options: StartOptions, lt: int) -> None:
        """Count a start against a rate, and block the key until its rate and burst allow the next
        start."""
        limiter = self.of(options.key)
        if self.views.in_use:
            self.views.before_change(options.key, limiter)
        now_us = lt * _US
        interval_us = options.interval_us
        limiter.tat_us = max(limiter.tat_us, now_us) + interval_us
        opens_us = limiter.tat_us - (options.burst - 1) * interval_us
        was_closed, limiter.closed = limiter.closed, opens_us > now_us
        self.check_again_at(limiter, _whole_ms(opens_us if limiter.closed else limiter.tat_us))
        if limiter.closed != was_closed:
            self.offer_all(limiter)

    def check_again_at(self, limiter: Limiter, lt: int) -> None:
        """Set the log time at which a key is checked again, or 0 for never."""
        self.due.move(limiter.key, limiter.due_lt, lt)
        limiter.due_lt = lt

    def open_due(self, lt: int, limit: int) -> None:
        """Unblock up to `limit` keys whose rate allows a start at `lt`, the earliest first. Remove
        the keys among them that are no longer in use."""
        for key in self.due.due(lt, limit):
            limiter = self.by_key[key]
            self.views.before_change(key, limiter)
            limiter.closed = False
            self.check_again_at(limiter, _whole_ms(limiter.tat_us) if limiter.tat_us > lt * _US else 0)
            self.offer_all(limiter)
            self._drop_idle(limiter)

    def _drop_idle(self, limiter: Limiter) -> None:
        if not (limiter.holders or limiter.queues or limiter.due_lt):
            del self.by_key[limiter.key]
            self.sorted_keys.remove((limiter.key,))
            self.bytes -= LIMITER_BYTES + len(limiter.key)


def _whole_ms(us: int) -> int:
    return -(-us // _US)
