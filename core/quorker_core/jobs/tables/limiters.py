"""Implements concurrency limits and rates by key, and the queues of the jobs that they limit.

A job with a key waits in a `LimitQueue`, one for each queue and key, instead of with the others of
its priority. Its first job is offered to dispatch while the key allows a start; else it is skipped
and keeps its position. So nothing polls, and no job moves.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from quorker_core.jobs.commands.new_job import StartRules
from quorker_core.jobs.ordered import OrderedRows, Timers
from quorker_core.jobs.tables.records import Queue

LIMITER_BYTES: Final = 600
LIMIT_QUEUE_BYTES: Final = 700
_US: Final = 1000  # in a millisecond


class LimitedJob(NamedTuple):
    """Holds what a limit queue needs to know of a job to decide whether the job may start."""

    id: str
    limit: int
    has_rate: bool


class LimitQueue:
    """Holds the jobs that wait in one queue under one limit key.

    `rows` has their (-priority, position) in sorted order, and `entries` has the jobs by position.
    `head` is the first job's row in the queue's `limit_heads`. `offer` is the same row in its
    `open_limits`, or None while that job may not start.
    """

    __slots__ = ("entries", "head", "key", "offer", "queue", "rows")

    def __init__(self, queue: Queue, key: str) -> None:
        self.queue = queue
        self.key = key
        self.rows: OrderedRows[tuple[int, int]] = OrderedRows()
        self.entries: dict[int, LimitedJob] = {}
        self.head: tuple[int, int, str] | None = None
        self.offer: tuple[int, int, str] | None = None

    def update_head(self) -> None:
        """Update `head` and the queue's `limit_heads` after a change of `rows`."""
        head = None if self.rows.head is None else (*self.rows.head, self.key)
        if head == self.head:
            return
        if self.head is not None:
            self.queue.limit_heads.remove(self.head)
        if head is not None:
            self.queue.limit_heads.add(head)
        self.head = head

    def copy(self) -> LimitQueue:
        """Return a copy of the waiting jobs for a snapshot."""
        other = LimitQueue(self.queue, self.key)
        other.rows, other.entries = self.rows.copy(), self.entries.copy()
        return other


class Limiter:
    """Holds the state of one limit key.

    `holders` counts the leases of its jobs, and `queues` has its waiting jobs. `tat_us` is the
    theoretical arrival time of the GCRA: when all starts so far would have been due, one interval
    apart. While the key is `closed`, no job with a rate may start. `due_lt` is when to check that
    again, or 0.
    """

    __slots__ = ("closed", "due_lt", "holders", "key", "queues", "tat_us")

    def __init__(self, key: str) -> None:
        self.key = key
        self.holders = self.tat_us = self.due_lt = 0
        self.closed = False
        self.queues: dict[str, LimitQueue] = {}

    @property
    def waiting(self) -> int:
        return sum(len(limit_queue.entries) for limit_queue in self.queues.values())

    def admits(self, limit: int, rated: bool) -> bool:
        """Return whether a job with this limit may start now. Other jobs' limits do not matter."""
        return (not limit or self.holders < limit) and not (rated and self.closed)


class Limiters:
    """Holds each limit key that has waiting or running jobs, or whose rate delays a later start.

    `due` has the log time at which each key must be checked again. `opened` tells dispatch the
    queues in which a job has become able to start.
    """

    def __init__(self) -> None:
        self.by_key: dict[str, Limiter] = {}
        self.sorted_keys: OrderedRows[tuple[str]] = OrderedRows()
        self.due = Timers()
        self.opened: dict[str, None] = {}
        self.bytes = self.waiting = 0

    def of(self, key: str) -> Limiter:
        limiter = self.by_key.get(key)
        if limiter is None:
            limiter = self.by_key[key] = Limiter(key)
            self.sorted_keys.add((key,))
            self.bytes += LIMITER_BYTES + len(key)
        return limiter

    def page(self, start: int, stop: int) -> list[Limiter]:
        """Return a slice of the limiters, in the order of their keys."""
        return [self.by_key[key] for (key,) in self.sorted_keys.page(start, stop)]

    def admits(self, rules: StartRules) -> bool:
        limiter = self.by_key.get(rules.key)
        return limiter is None or limiter.admits(rules.limit, rules.rate > 0)

    # --- limit queues ---

    def join(self, queue: Queue, key: str, row: tuple[int, int], entry: LimitedJob) -> None:
        limiter = self.of(key)
        limit_queue = limiter.queues.get(queue.name)
        if limit_queue is None:
            limit_queue = limiter.queues[queue.name] = LimitQueue(queue, key)
            self.bytes += LIMIT_QUEUE_BYTES
        limit_queue.rows.add(row)
        limit_queue.update_head()
        limit_queue.entries[row[1]] = entry
        queue.limited += 1
        self.waiting += 1
        self._offer(limiter, limit_queue)

    def leave(self, queue: Queue, key: str, row: tuple[int, int]) -> str:
        """Remove an entry from a limit queue, and return its job id."""
        limiter = self.by_key[key]
        limit_queue = limiter.queues[queue.name]
        limit_queue.rows.remove(row)
        limit_queue.update_head()
        job_id = limit_queue.entries.pop(row[1]).id
        queue.limited -= 1
        self.waiting -= 1
        self._offer(limiter, limit_queue)
        if not limit_queue.entries:
            del limiter.queues[queue.name]
            self.bytes -= LIMIT_QUEUE_BYTES
            self._drop_idle(limiter)
        return job_id

    def _offer(self, limiter: Limiter, limit_queue: LimitQueue) -> None:
        """Offer the head of a limit queue to dispatch, if its key allows a start."""
        head = limit_queue.head
        offer = None
        if head is not None:
            _, position, _ = head
            job = limit_queue.entries[position]
            offer = head if limiter.admits(job.limit, job.has_rate) else None
        if offer == limit_queue.offer:
            return
        open_limits = limit_queue.queue.open_limits
        if limit_queue.offer is not None:
            open_limits.remove(limit_queue.offer)
        limit_queue.offer = offer
        if offer is not None:
            open_limits.add(offer)
            self.opened[limit_queue.queue.name] = None

    def _offer_all(self, limiter: Limiter) -> None:
        for limit_queue in limiter.queues.values():
            self._offer(limiter, limit_queue)

    # --- holders and starts ---

    def acquire(self, key: str) -> None:
        """Count a new lease under a key."""
        limiter = self.of(key)
        limiter.holders += 1
        self._offer_all(limiter)

    def release(self, key: str) -> None:
        limiter = self.by_key[key]
        limiter.holders -= 1
        self._offer_all(limiter)
        self._drop_idle(limiter)

    def spend(self, rules: StartRules, lt: int) -> None:
        """Count a start against a rate, and close the key until rate and burst allow the next
        start."""
        limiter = self.of(rules.key)
        now_us, interval_us = lt * _US, rules.interval_us
        limiter.tat_us = max(limiter.tat_us, now_us) + interval_us
        opens_us = limiter.tat_us - (rules.burst - 1) * interval_us
        limiter.closed = opens_us > now_us
        self.check_again_at(limiter, _whole_ms(opens_us if limiter.closed else limiter.tat_us))
        self._offer_all(limiter)

    def check_again_at(self, limiter: Limiter, lt: int) -> None:
        """Set the log time at which a key is checked again, or 0 for never."""
        self.due.move(limiter.key, limiter.due_lt, lt)
        limiter.due_lt = lt

    def open_due(self, lt: int, limit: int) -> None:
        """Unblock up to `limit` keys whose rate allows a start at `lt`, the earliest first. Remove
        the keys among them that are no longer in use."""
        for key in self.due.due(lt, limit):
            limiter = self.by_key[key]
            limiter.closed = False
            self.check_again_at(limiter, _whole_ms(limiter.tat_us) if limiter.tat_us > lt * _US else 0)
            self._offer_all(limiter)
            self._drop_idle(limiter)

    def _drop_idle(self, limiter: Limiter) -> None:
        if not (limiter.holders or limiter.queues or limiter.due_lt):
            del self.by_key[limiter.key]
            self.sorted_keys.remove((limiter.key,))
            self.bytes -= LIMITER_BYTES + len(limiter.key)


def _whole_ms(us: int) -> int:
    return -(-us // _US)
