"""Indexes over jobs: by state, task, tag and batch, scheduled ones, expiring ones, continuations.

They are functions of the job and lease records: rebuilt after a restore and never stored. The lists
that only queries need (states, tasks, tags, batches) are updated when a query asks, or when many
jobs have changed, so that a job which runs at once is listed only where it ends.
"""

from __future__ import annotations

from collections import defaultdict
from operator import attrgetter
from typing import Any, Final, TypeAlias

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.ordered import OrderedRows, Timeline
from quorker_core.jobs.tables.job_table import (
    EXPIRES,
    HAS_SUCCEEDED,
    IS_WAITING,
    TASK,
    JobRow,
    JobTable,
    state_and_order,
)
from quorker_core.jobs.tables.lifecycle import AWAITING, ENQUEUED, STATES, SUCCEEDED, TAKEABLE
from quorker_core.jobs.tables.records import Job
from quorker_core.jobs.tables.retention import Expiry, Retention

CHANGED_MAX: Final = 1024  # changed jobs that a reader may have to wait for
Listed: TypeAlias = dict[int, str]
"""Job ids by running number. Pairs would keep Python's collector busy."""


class JobIndex:
    """`states`: job ids by name of the current state, in the order they entered it. `tasks`,
    `tags`, `batches`: in order of creation. `schedule`: (due_wt, order, job id); `retries`: those
    of them that have failed before; `delays`: (due_lt, order, job id) of those that have one.
    `retention`: (expires_lt, created, job id) of jobs without a lease. What is not
    evicted, and how often: `fetched`, jobs that storage API calls hold; with `keeps_parents`,
    `read_later`, jobs and batches that unfinished continuations may read. `children`: awaiting
    continuations by parent id, in order.

    `changed`: each job that has changed since the lists were updated, as it was then; None if it
    is new.
    """

    __slots__ = (
        "_batches",
        "_jobs",
        "_states",
        "_tags",
        "_tasks",
        "changed",
        "children",
        "delays",
        "fetched",
        "keeps_parents",
        "read_later",
        "retention",
        "retries",
        "schedule",
    )  # fmt: skip

    def __init__(self, jobs: JobTable) -> None:
        self._jobs = jobs
        self.changed: dict[str, JobRow | None] = {}
        self._states: dict[str, Timeline] = {name: Timeline() for name in STATES}
        self._tasks: dict[str, Timeline] = {}
        self._tags: dict[str, Timeline] = {}
        self._batches: dict[str, Timeline] = {}
        self.schedule: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.retries: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.delays: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.retention = Retention()
        self.fetched: dict[str, int] = {}
        self.read_later: dict[str, int] = {}
        self.keeps_parents = False
        self.children: dict[str, dict[str, None]] = {}

    # --- read ---

    @property
    def states(self) -> dict[str, Timeline]:
        self.update()
        return self._states

    @property
    def tasks(self) -> dict[str, Timeline]:
        self.update()
        return self._tasks

    @property
    def tags(self) -> dict[str, Timeline]:
        self.update()
        return self._tags

    @property
    def batches(self) -> dict[str, Timeline]:
        self.update()
        return self._batches

    def count(self, state: str) -> int:
        timeline = self.states.get(state)
        return len(timeline) if timeline else 0

    # --- kept by Tables ---

    def add_stored(self, job_id: str, row: JobRow) -> None:
        """A job out of a snapshot. Call `finish_stored` after the last one."""
        self.changed[job_id] = None
        if type(row) is Job:
            self._expire(row)
        elif len(row) == HAS_SUCCEEDED:
            self.retention.extend([(row[EXPIRES], row[2], job_id)])
        if len(self.changed) > CHANGED_MAX:
            self.update()

    def finish_stored(self, *, keeps_parents: bool) -> None:
        waiting = [job for job in self._jobs.full.values() if job.due_wt or job.state == AWAITING]
        for job in sorted(waiting, key=_ORDER):
            self._wait(job)
        if keeps_parents:
            self.keep_parents()

    def keep_parents(self) -> None:
        """From now on, jobs and members of batches stay while a continuation may read them."""
        self.keeps_parents = True
        for job in self._jobs.full.values():
            if _reads_parent(job):
                self.pin(job.spec.parent_id, self.read_later)

    def add(self, job: Job) -> None:
        """A job with the highest `created` and `order` so far."""
        self.changed.setdefault(job.id)
        if job.due_wt or job.spec.parent_id:
            self._wait(job)
            if self.keeps_parents and _reads_parent(job):
                self.pin(job.spec.parent_id, self.read_later)

    def list_later(self, ids: list[str]) -> None:
        """Plain jobs that have just been made. An id may be that of a job that was just removed."""
        removed = {job_id: self.changed[job_id] for job_id in self.changed.keys() & ids}
        self.changed |= dict.fromkeys(ids)
        self.changed |= removed

    def change(self, old: Job, new: Job) -> None:
        if new.order != old.order:
            self.move(new.id, old)
            self._wait_no_more(old)
            self._wait(new)
            if self.keeps_parents and _reads_parent(old) != _reads_parent(new):
                (self.pin if _reads_parent(new) else self.unpin)(new.spec.parent_id, self.read_later)
        if (new.expires_lt, new.token) != (old.expires_lt, old.token):
            self._expire_no_more(old)
            self._expire(new)

    def move(self, job_id: str, old: JobRow) -> None:
        """It enters another state."""
        self.changed.setdefault(job_id, old)

    def expire(self, ended: list[Expiry]) -> None:
        """Jobs without a lease have ended."""
        if self.fetched or self.read_later:
            ended = [row for row in ended if row[2] not in self.fetched and row[2] not in self.read_later]
        self.retention.extend(ended)

    def remove(self, job: Job) -> None:
        self.move(job.id, job)
        self._wait_no_more(job)
        self._expire_no_more(job)
        if self.keeps_parents and _reads_parent(job):
            self.unpin(job.spec.parent_id, self.read_later)

    def pin(self, reference: str, counts: dict[str, int]) -> None:
        """A job, or the members of a batch, are not evicted until `unpin`. `counts`: `fetched` or
        `read_later`."""
        if reference not in counts:
            for job in self._named(reference):
                self._expire_no_more(job)
        counts[reference] = counts.get(reference, 0) + 1

    def unpin(self, reference: str, counts: dict[str, int]) -> None:
        count = counts.pop(reference)
        if count > 1:
            counts[reference] = count - 1
            return
        for job in self._named(reference):
            self._expire(job)

    def _named(self, reference: str) -> list[Job]:
        """The job of this id, or the members of this batch."""
        if not reference.startswith(BATCH_REFERENCE):
            job = self._jobs.get(reference)
            return [] if job is None else [job]
        members = self.batches.get(reference[len(BATCH_REFERENCE) :], ())
        return [self._jobs[job_id] for _, job_id in members]

    def _is_pinned(self, job: Job) -> bool:
        batch_id = job.spec.batch_id
        is_named = job.id in self.fetched or job.id in self.read_later
        return is_named or (batch_id != "" and BATCH_REFERENCE + batch_id in self.read_later)

    def _expire(self, job: Job) -> None:
        if job.expires_lt and not job.token and not self._is_pinned(job):
            self.retention.extend([(job.expires_lt, job.created, job.id)])

    def _expire_no_more(self, job: Job) -> None:
        if job.expires_lt and not job.token and not self._is_pinned(job):
            self.retention.remove((job.expires_lt, job.created, job.id))

    def _wait(self, job: Job) -> None:
        if job.due_wt:
            row = (job.due_wt, job.order, job.id)
            self.schedule.add(row)
            if job.failures:
                self.retries.add(row)
            if job.due_lt:
                self.delays.add((job.due_lt, job.order, job.id))
        elif job.spec.parent_id and job.state == AWAITING:
            self.children.setdefault(job.spec.parent_id, {})[job.id] = None

    def _wait_no_more(self, job: Job) -> None:
        if job.due_wt:
            row = (job.due_wt, job.order, job.id)
            self.schedule.remove(row)
            if job.failures:
                self.retries.remove(row)
            if job.due_lt:
                self.delays.remove((job.due_lt, job.order, job.id))
        elif job.spec.parent_id and job.state == AWAITING:
            siblings = self.children[job.spec.parent_id]
            del siblings[job.id]
            if not siblings:
                del self.children[job.spec.parent_id]

    # --- the lists for readers ---

    def update(self) -> None:
        """Bring the lists to where the jobs are. Then plain jobs can be packed."""
        if not self.changed:
            return
        unlisted, self.changed = self.changed, {}
        plain, full = self._jobs.plain, self._jobs.full
        entered: defaultdict[str, Listed] = defaultdict(dict)
        tasks: defaultdict[str, Listed] = defaultdict(dict)
        waiting, succeeded = entered[ENQUEUED], entered[SUCCEEDED]
        for job_id, old in unlisted.items():
            new: Any = plain.get(job_id) or full.get(job_id, ())
            if old is None and len(new) == HAS_SUCCEEDED:  # nearly all
                succeeded[new[IS_WAITING]] = tasks[new[1][TASK]][new[2]] = job_id
                continue
            if old is None and len(new) == IS_WAITING:
                waiting[new[2]] = tasks[new[1][TASK]][new[2]] = job_id
                continue
            if old is not None:
                self._leave(*state_and_order(old))
                if not new or new[2] != old[2]:
                    self._unlist(old)
            if not new:
                continue
            name, order = state_and_order(new)
            entered[name][order] = job_id
            if old is None or new[2] != old[2]:
                tasks[new[1][TASK]][new[2]] = job_id
                if type(new) is Job:
                    self._list_groups(new)
        _extend(self._states, {name: rows for name, rows in entered.items() if name and rows})
        _extend(self._tasks, tasks)
        self._jobs.pack()

    def catch_up(self) -> None:
        """With every apply, so that no query has to process more than a bounded number of
        changes."""
        if len(self.changed) > CHANGED_MAX:
            self.update()

    def _list_groups(self, job: Job) -> None:
        listed = {job.created: job.id}
        if job.spec.tags:
            _extend(self._tags, dict.fromkeys(job.spec.tags, listed))
        if job.spec.batch_id:
            _extend(self._batches, {job.spec.batch_id: listed})

    def _unlist(self, row: JobRow) -> None:
        _remove(self._tasks, row[1][TASK], row[2])
        if type(row) is Job:
            for tag in dict.fromkeys(row.spec.tags):
                _remove(self._tags, tag, row.created)
            if row.spec.batch_id:
                _remove(self._batches, row.spec.batch_id, row.created)

    def _leave(self, name: str, order: int) -> None:
        if not name:
            return
        timeline = self._states[name]
        timeline.remove(order)
        if not timeline.size and name not in STATES:
            del self._states[name]


def _reads_parent(job: Job) -> bool:
    """Whether a task may still ask for the result of the parent. A callback that awaits the success
    of a batch will ask for those of all members, and some have succeeded."""
    parent_id = job.spec.parent_id
    if not parent_id:
        return False
    return job.state in TAKEABLE or (job.state == AWAITING and parent_id.startswith(BATCH_REFERENCE))


_ORDER: Final = attrgetter("order")


def _extend(timelines: dict[str, Timeline], added: dict[str, Listed]) -> None:
    for key, rows in added.items():
        if key not in timelines:
            timelines[key] = Timeline()
        numbers = sorted(rows)
        timelines[key].extend(numbers, [*map(rows.__getitem__, numbers)])


def _remove(timelines: dict[str, Timeline], key: str, number: int) -> None:
    timeline = timelines[key]
    timeline.remove(number)
    if not timeline:
        del timelines[key]
