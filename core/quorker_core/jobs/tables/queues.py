"""Stores the queues and their waiting jobs, as one table of the store.

A queue holds entries, each a job id at a position. Positions come from the store's running number.
An entry that returns to the head gets the negated number, so ascending order is always the order of
dispatch. A job normally has one entry, but the storage API can add more, even for a missing job.

Deleting a job must find its entries. The entry that a job gets when it is created follows from the
job itself (`_first_entry`), so a long backlog needs no index. All other entries are `tracked`.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from quorker_core.jobs.ordered import OrderedRows
from quorker_core.jobs.tables.limiters import LimitedJob, Limiters
from quorker_core.jobs.tables.records import Job, PriorityLevel, Queue
from quorker_core.jobs.tables.table import FrozenRows, Row, RowReaders, Table, segments

QUEUE_ROW: Final = 1
ENTRIES_ROW: Final = 2
LIMITER_ROW: Final = 20
LIMIT_QUEUE_ROW: Final = 21
QUEUE_BYTES: Final = 1500


class QueueEntry(NamedTuple):
    """Says where a job id is in a queue. `key` is the limit key under which it waits, if any."""

    queue: str
    priority: int
    position: int
    key: str = ""


def _first_entry(job: Job) -> QueueEntry:
    return QueueEntry(job.spec.queue, job.spec.priority, job.created + 1)


class Queues(dict[str, Queue], Table):
    """Holds queues by name. `to_dispatch` names those in which a job may have become able to
    start. `names` keeps all names sorted, so that reading a page needs no sort."""

    def __init__(self) -> None:
        self.limiters = Limiters()
        self.tracked: dict[str, tuple[QueueEntry, ...]] = {}
        self.to_dispatch: dict[str, None] = {}
        self.names: OrderedRows[tuple[str]] = OrderedRows()
        self._entries = 0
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
        if spec.start is not None and spec.start.key:
            for job in jobs:
                self.add(_first_entry(job), job.id, job)
            return
        queue = self.ensure(spec.queue)
        _level(queue, spec.priority).back.extend([job.created + 1 for job in jobs], [job.id for job in jobs])
        self._count(queue, len(jobs))
        self.to_dispatch[queue.name] = None

    def add(self, entry: QueueEntry, job_id: str, job: Job | None) -> None:
        """Add an entry for a job id. `job` is None if no job has this id."""
        queue = self.ensure(entry.queue)
        rules = job.spec.start if job else None
        if rules is not None and rules.key:
            limited = LimitedJob(job_id, rules.limit, rules.rate > 0)
            self._add_limited(QueueEntry(queue.name, entry.priority, entry.position, rules.key), limited)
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

    def _add_limited(self, entry: QueueEntry, job: LimitedJob) -> None:
        queue = self[entry.queue]
        self.limiters.join(queue, entry.key, (-entry.priority, entry.position), job)
        self._track(job.id, entry)
        self._count(queue, 1)

    def _track(self, job_id: str, entry: QueueEntry) -> None:
        self.tracked[job_id] = (*self.tracked.get(job_id, ()), entry)

    def _count(self, queue: Queue, change: int) -> None:
        queue.length += change
        self._entries += change

    # --- removing entries ---

    def pop_next(self, queue: Queue) -> str:
        """Remove the most urgent entry that may start, and return its job id. One must exist."""
        offer = queue.open_limits.head
        if offer is not None and self.is_limited_next(queue):
            urgency, position, key = offer
            job_id = self.limiters.leave(queue, key, (urgency, position))
            self.dispatch_opened()
            self._untrack(job_id, position)
            self._count(queue, -1)
            return job_id
        head = self.peek(queue, 1)
        self.remove_head(queue, head)
        return head[0][1]

    def is_limited_next(self, queue: Queue) -> bool:
        """Return whether the most urgent entry that may start has a limit key."""
        offer = queue.open_limits.head
        return offer is not None and (queue.length == queue.limited or offer < _head_rank(queue))

    def peek(self, queue: Queue, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the next entries without a limit key."""
        return queue.levels[_top_priority(queue)].head(most)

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
        others = [entry for entry in self.tracked.pop(job_id) if entry.position != position]
        if others:
            self.tracked[job_id] = tuple(others)

    def remove_job(self, job: Job) -> int:
        """Remove all entries of a job, and return how many there were."""
        entries = self.entries_of(job)
        for entry in entries:
            queue = self[entry.queue]
            if entry.key:
                self.limiters.leave(queue, entry.key, (-entry.priority, entry.position))
            else:
                queue.levels[entry.priority].remove(entry.position)
                _drop_level_if_empty(queue, entry.priority)
            self._count(queue, -1)
        if entries:
            self.tracked.pop(job.id, None)
            self.dispatch_opened()
        return len(entries)

    # --- size, snapshots and invariants ---

    def size(self) -> int:
        weights, limiters = self.weights, self.limiters
        entries = self._entries * weights.queue_entry + limiters.waiting * weights.limited_entry
        return len(self) * QUEUE_BYTES + entries + len(self.tracked) * weights.tracked_job + limiters.bytes

    def freeze(self) -> FrozenRows:
        limiters = self.limiters.by_key.values()
        heads: list[Row] = [
            (QUEUE_ROW, each.name, each.paused, each.reason, each.author, each.paused_wt)
            for each in self.values()
        ]
        heads += [(LIMITER_ROW, each.key, each.tat_us, each.closed, each.due_lt) for each in limiters]
        levels = [
            (queue.name, priority, level.front.copy(), level.back.copy())
            for queue in self.values()
            for priority, level in sorted(queue.levels.items())
        ]
        limit_queues = [each.copy() for limiter in limiters for each in limiter.queues.values()]

        def rows() -> Iterator[Row]:
            yield from heads
            for name, priority, front, back in levels:
                yield from (
                    (ENTRIES_ROW, name, priority, part) for part in segments(chain(front.items(), back))
                )
            for each in limit_queues:
                entries = ((urgency, position, *each.entries[position]) for urgency, position in each.rows)
                yield from ((LIMIT_QUEUE_ROW, each.queue.name, each.key, part) for part in segments(entries))

        return rows

    def readers(self) -> RowReaders:
        return {
            QUEUE_ROW: self._read_queue,
            LIMITER_ROW: self._read_limiter,
            ENTRIES_ROW: self._read_entries,
            LIMIT_QUEUE_ROW: self._read_limit_queue,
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
            self._add_limited(QueueEntry(name, -urgency, position, key), LimitedJob(*job))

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
