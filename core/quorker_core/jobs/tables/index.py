"""Indexes over jobs: by state, task, tag and batch, scheduled ones, expiring ones, continuations.

They are functions of the job and lease records: rebuilt after a restore and never stored. The lists
that only queries need (states, tasks, tags, batches) are updated when a query asks, or when many
jobs have changed, so that a job which runs at once is listed only where it ends.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.ordered import OrderedRows, Timeline
from quorker_core.jobs.tables.job_table import (
    BATCH,
    EXPIRES,
    HAS_SUCCEEDED,
    TAGS,
    TASK,
    JobRow,
    JobTable,
    state_and_order,
)
from quorker_core.jobs.tables.lifecycle import AWAITING, STATES, TAKEABLE
from quorker_core.jobs.tables.records import Job

CHANGED_MAX: Final = 1024  # changed jobs that a reader may have to wait for


class JobIndex:
    """`states`: job ids by name of the current state, in the order they entered it. `tasks`,
    `tags`, `batches`: in order of creation. `schedule`: (due_wt, order, job id); `retries`: those
    of them that have failed before; `delays`: (due_lt, order, job id) of those that have one.
    `retention`: (expires_lt, created, job id) of jobs without a lease. What is not
    evicted, and how often: `fetched`, jobs that storage API calls hold; with `keeps_parents`,
    `read_later`, jobs and batches that unfinished continuations may read. `children`: awaiting
    continuations by parent id, in order.

    `_changed`: each job that has changed since the lists were updated, as it was then; None if it
    is new. `_ending`: rows that are not in `_retention` yet.
    """

    __slots__ = (
        "_batches",
        "_changed",
        "_ending",
        "_jobs",
        "_retention",
        "_states",
        "_tags",
        "_tasks",
        "children",
        "delays",
        "fetched",
        "keeps_parents",
        "read_later",
        "retries",
        "schedule",
    )  # fmt: skip

    def __init__(self, jobs: JobTable) -> None:
        self._jobs = jobs
        self._changed: dict[str, JobRow | None] = {}
        self._states: dict[str, Timeline] = {name: Timeline() for name in STATES}
        self._tasks: dict[str, Timeline] = {}
        self._tags: dict[str, Timeline] = {}
        self._batches: dict[str, Timeline] = {}
        self.schedule: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.retries: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.delays: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self._retention: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self._ending: list[tuple[int, int, str]] = []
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

    @property
    def retention(self) -> OrderedRows[tuple[int, int, str]]:
        self._sort_in()
        return self._retention

    def count(self, state: str) -> int:
        timeline = self.states.get(state)
        return len(timeline) if timeline else 0

    # --- kept by Tables ---

    def rebuild(self, *, keeps_parents: bool) -> None:
        """Fill an empty index from all jobs."""
        rows = self._jobs.rows
        self._changed = dict.fromkeys(rows)
        self.update()
        plain = ((job_id, row) for job_id, row in rows.items() if len(row) == HAS_SUCCEEDED)
        self._ending = [(row[EXPIRES], row[2], job_id) for job_id, row in plain if row[EXPIRES]]
        others = self._not_plain()
        ending = (job for job in others if job.expires_lt and not job.token)
        self._ending += [(job.expires_lt, job.created, job.id) for job in ending]
        self._sort_in()
        waiting = [job for job in others if job.due_wt or job.state == AWAITING]
        for job in sorted(waiting, key=_ORDER):
            self._wait(job)
        if keeps_parents:
            self.keep_parents()

    def keep_parents(self) -> None:
        """From now on, jobs and members of batches stay while a continuation may read them."""
        self.keeps_parents = True
        for job in self._not_plain():
            if _reads_parent(job):
                self.pin(job.spec.parent_id, self.read_later)

    def _not_plain(self) -> list[Job]:
        return [row for row in self._jobs.rows.values() if type(row) is Job]

    def add(self, job: Job) -> None:
        """A job with the highest `created` and `order` so far."""
        self.list_later((job.id,))
        if job.due_wt or job.spec.parent_id:
            self._wait(job)
            if self.keeps_parents and _reads_parent(job):
                self.pin(job.spec.parent_id, self.read_later)

    def list_later(self, ids: Iterable[str]) -> None:
        """Jobs that have just been made."""
        for job_id in ids:
            if job_id not in self._changed:
                self._changed[job_id] = None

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
        if job_id not in self._changed:
            self._changed[job_id] = old

    def expire(self, expires_lt: int, created: int, job_id: str) -> None:
        """A job without a lease has ended."""
        if job_id not in self.fetched and job_id not in self.read_later:
            self._ending.append((expires_lt, created, job_id))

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
            self._ending.append((job.expires_lt, job.created, job.id))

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

    def _sort_in(self) -> None:
        if self._ending:
            self._retention.extend(self._ending)
            self._ending = []

    def update(self) -> None:
        """Bring the lists to where the jobs are."""
        if not self._changed:
            return
        unlisted, self._changed = self._changed, {}
        rows = self._jobs.rows
        created: list[tuple[int, str, JobRow]] = []
        entered: dict[str, list[tuple[int, str]]] = {}
        for job_id, old in unlisted.items():
            new = rows.get(job_id)
            if old is not None:
                self._leave(*state_and_order(old))
            if new is not None:
                name, order = state_and_order(new)
                if name:
                    entered.setdefault(name, []).append((order, job_id))
            if old is None or new is None or new[2] != old[2]:
                if old is not None:
                    self._unlist(old[1], old[2])
                if new is not None:
                    created.append((new[2], job_id, new[1]))
        for name, added in entered.items():
            _extend(self._states, name, added)
        created.sort()
        self._list(created)

    def catch_up(self) -> None:
        """After every apply, so that no query has to process more than a bounded number of
        changes."""
        if len(self._changed) > CHANGED_MAX:
            self.update()
        if len(self._ending) > CHANGED_MAX:
            self._sort_in()

    def _list(self, created: list[tuple[int, str, JobRow]]) -> None:
        tasks: dict[str, list[tuple[int, str]]] = {}
        for number, job_id, spec in created:
            tasks.setdefault(spec[TASK], []).append((number, job_id))
            if spec[TAGS]:
                for tag in dict.fromkeys(spec[TAGS]):
                    _extend(self._tags, tag, [(number, job_id)])
            if spec[BATCH]:
                _extend(self._batches, spec[BATCH], [(number, job_id)])
        for task, rows in tasks.items():
            _extend(self._tasks, task, rows)

    def _unlist(self, spec: JobRow, created: int) -> None:
        _remove(self._tasks, spec[TASK], created)
        for tag in dict.fromkeys(spec[TAGS]):
            _remove(self._tags, tag, created)
        if spec[BATCH]:
            _remove(self._batches, spec[BATCH], created)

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


def _extend(timelines: dict[str, Timeline], key: str, rows: list[tuple[int, str]]) -> None:
    timeline = timelines.get(key)
    if timeline is None:
        timeline = timelines[key] = Timeline()
    rows.sort()
    timeline.extend(rows)


def _remove(timelines: dict[str, Timeline], key: str, number: int) -> None:
    timeline = timelines[key]
    timeline.remove(number)
    if not timeline:
        del timelines[key]
