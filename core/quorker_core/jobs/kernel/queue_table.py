"""Stores the queues and their waiting jobs, as one table of the store.

A queue holds entries, each a job id at a position. Positions come from the store's running number.
An entry that returns to the head gets the negated number, so ascending order is always the order of
dispatch. A job normally has one entry, but a caller can add more, even for a missing job.

Deleting a job must find its entries. The entry that a job gets when it is created follows from the
job itself (`_first_entry`), so a long backlog needs no index. All other entries are `tracked`.
"""

from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from quorker_core import self_checks
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.records.jobs import Job, QueueEntry
from quorker_core.jobs.records.ordered import OrderedIds, OrderedRows
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, segments

QUEUE_ROW: Final = 1
ENTRIES_ROW: Final = 2
QUEUE_BYTES: Final = 1500
PEEKED_MAX: Final = 512  # kept small, because a caller may use only the first entry and peek again
NO_ENTRY: Final = ""
"""`pop_next` returns this if it had to rearrange the queue instead of removing an entry."""


class PriorityLevel:
    """Holds a queue's jobs of one priority. The jobs in `front` were returned to the head of the
    queue, and start before the appended jobs in `back`."""

    __slots__ = ("back", "front")

    def __init__(self) -> None:
        self.front: dict[int, str] = {}  # by negative position; the job added last starts first
        self.back = OrderedIds()

    def __len__(self) -> int:
        return len(self.front) + len(self.back)

    def head(self, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the first entries."""
        return [*(islice(reversed(self.front.items()), most) if self.front else self.back.head(most))]

    def drop_head(self, count: int) -> None:
        """Remove the first `count` of the entries that `head` has just returned."""
        if not self.front:
            self.back.drop_head(count)
            return
        for _ in range(count):
            self.front.popitem()

    def remove(self, position: int) -> None:
        if position > 0:
            self.back.remove(position)
        else:
            del self.front[position]


class Queue:
    """Holds one queue of job ids.

    `levels` has its entries by priority, and `priorities` lists those priorities, most urgent
    first. `fetched` has its leased jobs by token, and `ready` the sessions with a free slot, in the
    order in which they are served. `length` includes the `limited` entries, which a subclass keeps
    outside `levels`.
    """

    __slots__ = (
        "author", "fetched", "length", "levels", "limited", "name", "paused", "paused_wt", "priorities",
        "ready", "reason",
    )  # fmt: skip

    def __init__(self, name: str) -> None:
        self.name = name
        self.levels: dict[int, PriorityLevel] = {}
        self.priorities: list[int] = []
        self.length = self.limited = 0
        self.fetched: dict[int, str] = {}
        self.ready: dict[int, None] = {}
        self.paused = False
        self.reason = self.author = ""
        self.paused_wt = 0

    @property
    def has_next(self) -> bool:
        """Return whether an entry can be taken from the queue now."""
        return self.length > 0

    def level(self, priority: int) -> PriorityLevel:
        """Return the level of a priority, after creating it if necessary."""
        if priority not in self.levels:
            self.levels[priority] = PriorityLevel()
            self.priorities = sorted(self.levels, reverse=True)
        return self.levels[priority]

    def drop_if_empty(self, priority: int) -> None:
        """Remove the `PriorityLevel` of a priority if it is empty. Priority 0 is kept, because most
        jobs have it."""
        if priority and not self.levels[priority]:
            del self.levels[priority]
            self.priorities = sorted(self.levels, reverse=True)

    def top_priority(self) -> int:
        for priority in self.priorities:
            level = self.levels[priority]
            if level.front or level.back.size:
                return priority
        raise AssertionError("the priority levels are empty")


def _first_entry(job: Job) -> QueueEntry:
    return QueueEntry(job.spec.queue, job.spec.priority, job.created + 1)


class QueueTable[QueueT: Queue](dict[str, QueueT], Table):
    """Holds queues by name. `to_dispatch` names those in which a job may have become able to
    start. `names` keeps all names sorted, so that reading a page needs no sort."""

    def __init__(self, queue_type: type[QueueT]) -> None:
        self._queue_type = queue_type
        self.tracked: dict[str, tuple[QueueEntry, ...]] = {}
        self.to_dispatch: dict[str, None] = {}
        self.names: OrderedRows[tuple[str]] = OrderedRows()
        self.total_length = 0
        self._claimed: defaultdict[tuple[str, int], array[int]] = defaultdict(lambda: array("q"))

    def ensure(self, name: str) -> QueueT:
        """Return the queue of this name, after creating it if necessary."""
        queue = self.get(name)
        if queue is None:
            queue = self[name] = self._queue_type(name)
            self.names.add((name,))
        return queue

    def unused(self, needed: Collection[str] = ()) -> list[str]:
        """Return the queues that have no entries, leases or ready sessions, are not paused, and are
        not in `needed`."""
        return [
            name
            for name, queue in self.items()
            if not (queue.length or queue.fetched or queue.ready or queue.paused) and name not in needed
        ]

    def drop_unused(self) -> int:
        """Remove the unused queues, and return how many there were."""
        names = self.unused()
        for name in names:
            del self[name]
            self.names.remove((name,))
        return len(names)

    def entries_of(self, job: Job) -> tuple[QueueEntry, ...]:
        tracked = self.tracked.get(job.id, ())
        has_first = self._id_at(job.spec.queue, job.spec.priority, job.created + 1) == job.id
        return (_first_entry(job), *tracked) if has_first else tracked

    def _id_at(self, name: str, priority: int, position: int) -> str | None:
        queue = self.get(name)
        level = queue.levels.get(priority) if queue else None
        return None if level is None else level.back.get(position)

    # --- adding entries ---

    def add_new(self, jobs: Sequence[Job]) -> None:
        """Add the first entries of new jobs that have the same queue, priority and start
        options."""
        spec = jobs[0].spec
        if spec.start is not None:
            for job in jobs:
                self.add(_first_entry(job), job.id, job)
            return
        queue = self.ensure(spec.queue)
        queue.level(spec.priority).back.extend([job.created + 1 for job in jobs], [job.id for job in jobs])
        self._count(queue, len(jobs))
        self.to_dispatch[queue.name] = None

    def add(self, entry: QueueEntry, job_id: str, job: Job | None) -> None:
        """Add an entry for a job id. `job` is None if no job has this id."""
        if job is not None and job.spec.start and self.divert_entry(entry, job, job.spec.start):
            return
        queue = self.ensure(entry.queue)
        level = queue.level(entry.priority)
        if entry.position > 0:
            level.back.put(entry.position, job_id)
        else:
            level.front[entry.position] = job_id
        if job is None or entry != _first_entry(job):
            self._track(job_id, entry)
        self._count(queue, 1)
        self.to_dispatch[queue.name] = None

    def divert_entry(self, entry: QueueEntry, job: Job, options: StartOptions) -> bool:
        """Return True if a subclass has stored this entry itself, for example under a limit."""
        return False

    def _track(self, job_id: str, entry: QueueEntry) -> None:
        """Keep a job's entries sorted, because a snapshot loses the order in which they came."""
        entries = self.tracked.get(job_id, ())
        at = bisect_left(entries, entry)
        self.tracked[job_id] = (*entries[:at], entry, *entries[at:])

    def _count(self, queue: Queue, change: int) -> None:
        queue.length += change
        self.total_length += change
        assert not self_checks.ON or 0 <= queue.length <= self.total_length, (
            "the entries of the queues are counted"
        )

    # --- removing entries ---

    def pop_next(self, queue: QueueT) -> str:
        """Remove the next entry that may start, and return its job id. One must exist."""
        head = self.peek(queue, 1)
        self.remove_head(queue, head)
        return head[0][1]

    def peek(self, queue: Queue, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the next entries of the priority levels."""
        return queue.levels[queue.top_priority()].head(min(most, PEEKED_MAX))

    def remove_head(self, queue: Queue, head: Sequence[tuple[int, str]]) -> None:
        """Remove entries that `peek` has just returned, beginning with its first."""
        priority = queue.top_priority()
        queue.levels[priority].drop_head(len(head))
        queue.drop_if_empty(priority)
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
            self._remove(entry, job.id)
            self._count(self[entry.queue], -1)
        self.tracked.pop(job.id, None)
        return len(entries)

    def _remove(self, entry: QueueEntry, job_id: str) -> None:
        self[entry.queue].levels[entry.priority].remove(entry.position)
        self[entry.queue].drop_if_empty(entry.priority)

    # --- size, snapshots and invariants ---

    def size(self) -> int:
        entries = self.total_length * self.weights.queue_entry + len(self.tracked) * self.weights.tracked_job
        return self.names.size * QUEUE_BYTES + entries

    def freeze(self) -> FrozenRows:
        heads = self._freeze_heads()
        levels = self._freeze_levels()
        return lambda: chain(heads, levels())

    def _freeze_heads(self) -> list[Row]:
        return [
            (QUEUE_ROW, each.name, each.paused, each.reason, each.author, each.paused_wt)
            for each in self.values()
        ]

    def _freeze_levels(self) -> FrozenRows:
        levels = [
            (queue.name, priority, level.front.copy(), level.back.copy())
            for queue in self.values()
            for priority, level in sorted(queue.levels.items())
        ]
        return lambda: (
            (ENTRIES_ROW, name, priority, part)
            for name, priority, front, back in levels
            for part in segments(chain(front.items(), back))
        )

    def readers(self) -> RowReaders:
        return {QUEUE_ROW: self._read_queue, ENTRIES_ROW: self._read_entries}

    def _read_queue(self, name: str, paused: bool, reason: str, author: str, paused_wt: int) -> None:
        queue = self.ensure(name)
        queue.paused = paused
        queue.reason = reason
        queue.author = author
        queue.paused_wt = paused_wt

    def _read_entries(self, name: str, priority: int, entries: Row) -> None:
        level = self[name].level(priority)
        level.front.update({position: job_id for position, job_id in entries if position < 0})
        appended = {position: job_id for position, job_id in entries if position > 0}
        level.back.extend([*appended], [*appended.values()])
        self._count(self[name], len(entries))

    def claim_first_entry(self, job_id: str, created: int, name: str, priority: int) -> str:
        """Note during a restore that a job still has the queue entry that it was created with, so
        that this entry need not be in `tracked`. Return the job's id, as the queue's own string
        object if the entry exists, so that all tables share one string."""
        found = self._id_at(name, priority, created + 1)
        if found is None or found != job_id:
            return job_id
        self._claimed[name, priority].append(created + 1)
        return found

    def finish_restore(self) -> None:
        for queue in self.values():
            for priority, level in queue.levels.items():
                self._track_unclaimed(queue.name, priority, level)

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
