"""Keeps indexes over jobs: by state, task, tag and batch, scheduled ones, expiring ones,
continuations.

They are functions of the job and lease records: rebuilt after a restore and never stored. The lists
that only queries need (states, tasks, tags, batches) are updated when a query asks, or when many
jobs have changed, so that a job which runs at once is listed only where it ends.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable
from heapq import merge
from typing import TypeAlias

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, FAILED, STATES, TAKEABLE
from quorker_core.jobs.records.ordered import OrderedRows, Timeline
from quorker_core.jobs.records.retention import Expiry, Retention

Listed: TypeAlias = dict[int, str]
"""Maps running numbers to job ids. A list of pairs would burden Python's garbage collector."""


class JobIndex:
    """Maintains the indexes over all jobs.

    `states` lists job ids in the order in which they entered each state. `tasks`, `tags` and
    `batches` list them in order of creation. `changed` has the jobs that have changed since these
    lists were updated, as they were then, or None for a new job.

    `schedule` has (due_wt, order, job id) of scheduled jobs, and `retries` has those that have
    failed before. `delays` has (due_lt, order, job id) of jobs that wait for a delay. `children`
    has the awaiting continuations by parent id.

    `retention` has the jobs that expire. It leaves out leased jobs and pinned ones: `fetched`
    counts the storage API calls that hold a job, and `read_later` counts the continuations that may
    read a job or a batch.
    """

    def __init__(self, jobs: JobMap) -> None:
        self._jobs = jobs
        self.changed: dict[str, Job | None] = {}
        self._states: dict[str, Timeline] = {name: Timeline() for name in STATES}
        self._tasks: dict[str, Timeline] = {}
        self._task_names: OrderedRows[tuple[str]] = OrderedRows()
        self._tags: dict[str, Timeline] = {}
        self._batches: dict[str, Timeline] = {}
        self.schedule: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.retries: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.delays: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.retention = Retention()
        self.failed_retention = Retention()  # failed jobs are here instead of in `retention`
        self.failed_by_queue: dict[str, OrderedRows[Expiry]] = {}  # the same rows
        self.deleted_children: dict[str, set[str]] = {}  # continuations deleted with their parent
        self.fetched: dict[str, int] = {}
        self.read_later: dict[str, int] = {}
        self.keeps_parents = False
        self._readers: Counter[str] = Counter()  # becomes `read_later` with `keep_parents`
        self._restored_children: list[tuple[int, str, str]] = []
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
    def task_names(self) -> OrderedRows[tuple[str]]:
        self.update()
        return self._task_names

    @property
    def tags(self) -> dict[str, Timeline]:
        self.update()
        return self._tags

    @property
    def batches(self) -> dict[str, Timeline]:
        self.update()
        return self._batches

    def expiring(self) -> Iterable[Expiry]:
        """Return all jobs that expire, the soonest first."""
        return merge(self.retention, self.failed_retention) if self.failed_by_queue else self.retention

    def count(self, state: str) -> int:
        timeline = self.states.get(state)
        return len(timeline) if timeline else 0

    # --- maintained by `Jobs` ---

    def add(self, jobs: Iterable[Job]) -> None:
        for job in jobs:
            self.changed.setdefault(job.id)  # the id may be that of a job that was just removed
            if job.due_wt or job.spec.parent_id:
                self._wait(job)
                self._count_readers(job.spec.parent_id, _reads_parent(job))

    def change(self, old: Job, new: Job) -> None:
        self.changed.setdefault(new.id, old)
        if (old.due_wt or new.due_wt or new.spec.parent_id) and new.order != old.order:
            self._wait_no_more(old)
            self._wait(new)
            self._count_readers(new.spec.parent_id, _reads_parent(new) - _reads_parent(old))
        if old.expires_lt:
            self._expire_no_more(old)
        if new.expires_lt:
            self._expire(new)

    def remove(self, job: Job) -> None:
        self.changed.setdefault(job.id, job)
        self._expire_no_more(job)
        if job.due_wt or job.spec.parent_id:
            self._wait_no_more(job)
            self._count_readers(job.spec.parent_id, -_reads_parent(job))

    def restore(self, job: Job) -> None:
        """Add a job of a snapshot. Call `finish_restore` after the last one."""
        self.add([job])
        self._expire(job)
        if job.spec.parent_id and _awaits_parent(job):
            self._restored_children.append((job.order, job.spec.parent_id, job.id))

    def finish_restore(self) -> None:
        """Sort continuations by when they began to wait. Snapshots sort jobs by creation."""
        self.children = {}
        for _, parent_id, job_id in sorted(self._restored_children):
            self.children.setdefault(parent_id, {})[job_id] = None
        self._restored_children.clear()

    def keep_parents(self) -> None:
        """From now on, keep jobs and members of batches while a continuation may read them."""
        self.keeps_parents = True
        for parent_id in self._readers.elements():
            self.pin(parent_id, self.read_later)
        self._readers.clear()

    def _count_readers(self, parent_id: str, change: int) -> None:
        if change and self.keeps_parents:
            (self.pin if change > 0 else self.unpin)(parent_id, self.read_later)
        elif change:
            self._readers[parent_id] += change
            if not self._readers[parent_id]:
                del self._readers[parent_id]

    def pin(self, reference: str, counts: dict[str, int]) -> None:
        """Protect a job, or the members of a batch, from eviction until `unpin`. `counts` is
        `fetched` or `read_later`."""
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
        """Return the job of this id, or the members of this batch."""
        if not reference.startswith(BATCH_REFERENCE):
            job = self._jobs.get(reference)
            return [] if job is None else [job]
        members = self.batches.get(reference[len(BATCH_REFERENCE) :], ())
        return [self._jobs[job_id] for _, job_id in members]

    def is_pinned(self, job: Job) -> bool:
        if not self.fetched and not self.read_later:
            return False
        batch_id = job.spec.batch_id
        is_named = job.id in self.fetched or job.id in self.read_later
        return is_named or (batch_id != "" and BATCH_REFERENCE + batch_id in self.read_later)

    def _expire(self, job: Job) -> None:
        if not job.expires_lt or job.token or self.is_pinned(job):
            return
        row = job.expires_lt, job.created, job.id
        if job.current is None or job.current.name != FAILED:
            self.retention.add(row)
            return
        self.failed_retention.add(row)
        self.failed_by_queue.setdefault(job.spec.queue, OrderedRows()).add(row)

    def _expire_no_more(self, job: Job) -> None:
        if not job.expires_lt or job.token or self.is_pinned(job):
            return
        row = job.expires_lt, job.created, job.id
        if job.current is None or job.current.name != FAILED:
            self.retention.remove(row)
            return
        self.failed_retention.remove(row)
        self.failed_by_queue[job.spec.queue].remove(row)
        if not self.failed_by_queue[job.spec.queue]:
            del self.failed_by_queue[job.spec.queue]

    def _wait(self, job: Job) -> None:
        if job.due_wt:
            row = (job.due_wt, job.order, job.id)
            self.schedule.add(row)
            if job.failures:
                self.retries.add(row)
            if job.due_lt:
                self.delays.add((job.due_lt, job.order, job.id))
        elif job.spec.parent_id and _awaits_parent(job):
            self.children.setdefault(job.spec.parent_id, {})[job.id] = None
        elif _is_deleted_with_parent(job):
            self.deleted_children.setdefault(job.spec.parent_id, set()).add(job.id)

    def _wait_no_more(self, job: Job) -> None:
        if job.due_wt:
            row = (job.due_wt, job.order, job.id)
            self.schedule.remove(row)
            if job.failures:
                self.retries.remove(row)
            if job.due_lt:
                self.delays.remove((job.due_lt, job.order, job.id))
        elif job.spec.parent_id and _awaits_parent(job):
            siblings = self.children[job.spec.parent_id]
            del siblings[job.id]
            if not siblings:
                del self.children[job.spec.parent_id]
        elif _is_deleted_with_parent(job):
            self.deleted_children[job.spec.parent_id].remove(job.id)
            if not self.deleted_children[job.spec.parent_id]:
                del self.deleted_children[job.spec.parent_id]

    # --- the lists for readers ---

    def update(self) -> None:
        """Apply the changes to the lists of states, tasks, tags and batches."""
        if not self.changed:
            return
        changed, self.changed = self.changed, {}
        recent = self._jobs.recent  # `Jobs.pack` updates the index first, so it has all of them
        states: defaultdict[str, Listed] = defaultdict(dict)
        left: defaultdict[str, Listed] = defaultdict(dict)
        created: list[Job] = []
        removed: list[Job] = []
        for job_id, old in changed.items():
            new = recent.get(job_id)
            is_same_job = old is not None and new is not None and new.created == old.created
            if old is not None and old.current is not None:
                left[old.current.name][old.order] = job_id
            if old is not None and not is_same_job:
                removed.append(old)
            if new is not None and new.current is not None:
                states[new.current.name][new.order] = new.id
            if new is not None and not is_same_job:
                created.append(new)
        _remove(self._states, left, kept=STATES)
        if removed:
            self._unlist(removed)
        _extend(self._states, states)
        self._list(created)

    def _list(self, jobs: Iterable[Job]) -> None:
        tasks, tags, batches = _by_list(jobs)
        for task in tasks:
            if task not in self._tasks:
                self._task_names.add((task,))
        _extend(self._tasks, tasks)
        _extend(self._tags, tags)
        _extend(self._batches, batches)

    def _unlist(self, jobs: Iterable[Job]) -> None:
        tasks, tags, batches = _by_list(jobs)
        _remove(self._tasks, tasks)
        _remove(self._tags, tags)
        _remove(self._batches, batches)
        for task in tasks:
            if task not in self._tasks:
                self._task_names.remove((task,))


def _by_list(jobs: Iterable[Job]) -> tuple[dict[str, Listed], dict[str, Listed], dict[str, Listed]]:
    """Group jobs by task, by tag and by batch."""
    tasks: defaultdict[str, Listed] = defaultdict(dict)
    tags: defaultdict[str, Listed] = defaultdict(dict)
    batches: defaultdict[str, Listed] = defaultdict(dict)
    for job in jobs:
        spec = job.spec
        tasks[spec.task][job.created] = job.id
        for tag in spec.tags:
            tags[tag][job.created] = job.id
        if spec.batch_id:
            batches[spec.batch_id][job.created] = job.id
    return tasks, tags, batches


def _awaits_parent(job: Job) -> bool:
    return job.state == AWAITING and not job.is_parked


def _is_deleted_with_parent(job: Job) -> bool:
    """Return whether the job was deleted because its parent was. This relies on the text of the
    reason, which is the same at every level."""
    parent_id, record = job.spec.parent_id, job.current
    if not parent_id or record is None or record.name != DELETED:
        return False
    return record.reason.endswith(f" of {parent_id}, which is {DELETED}")


def _reads_parent(job: Job) -> bool:
    """Return whether a task may still ask for the result of the parent. A callback that awaits the
    success of a batch will ask for those of all members, and some have succeeded."""
    parent_id = job.spec.parent_id
    if not parent_id:
        return False
    return job.state in TAKEABLE or (
        job.state == AWAITING and (parent_id.startswith(BATCH_REFERENCE) or job.is_parked)
    )


def _extend(timelines: dict[str, Timeline], added: dict[str, Listed]) -> None:
    for key, rows in added.items():
        if key not in timelines:
            timelines[key] = Timeline()
        numbers = sorted(rows)
        timelines[key].extend(numbers, [*map(rows.__getitem__, numbers)])


def _remove(timelines: dict[str, Timeline], removed: dict[str, Listed], kept: Container[str] = ()) -> None:
    """Remove rows, and the timelines that become empty unless their key is in `kept`."""
    for key, rows in removed.items():
        timelines[key].remove_all(sorted(rows))
        if not timelines[key].size and key not in kept:
            del timelines[key]
