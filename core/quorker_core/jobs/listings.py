"""Lists jobs by state, task, tag and batch, and protects the jobs that something still reads.

The lists follow from the jobs, so snapshots leave them out. They are updated when somebody reads
them, or when many jobs have changed, so a job that finishes quickly is usually listed only once,
under its final state.
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterable
from typing import TypeAlias

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.kernel.job_table import JobIndex
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, FAILED, PROCESSING, STATES
from quorker_core.jobs.records.ordered import OrderedIds, OrderedRows
from quorker_core.jobs.records.retention import Expiry, Retention

Listed: TypeAlias = dict[int, str]
"""Maps values of the store's counter `order` to job ids. It is a dict because a list of pairs would
burden Python's garbage collector."""


class Listings(JobIndex):
    """Extends `JobIndex` with lists of jobs for queries, and with pins that keep jobs from
    expiring.

    `states` lists job ids in the order in which they entered each state. `tasks`, `tags` and
    `batches` list them in order of creation. `due_retries` lists the enqueued and running jobs that
    have failed before.

    A pinned job does not expire. `fetched` counts the storage API calls that hold a job, and
    `read_later` counts the continuations and durable jobs that may read a job or a batch.

    `pinned_members` has the expiry rows of the jobs in each pinned batch, so that unpinning a large
    batch decodes no job. The rows of failed jobs are stored under their queue's name, and the
    others under "".
    """

    def __init__(self, jobs: JobMap) -> None:
        super().__init__(jobs)
        self._states: dict[str, OrderedIds] = {name: OrderedIds() for name in STATES}
        self._tasks: dict[str, OrderedIds] = {}
        self._task_names: OrderedRows[tuple[str]] = OrderedRows()
        self._tags: dict[str, OrderedIds] = {}
        self._batches: dict[str, OrderedIds] = {}
        self._due_retries = OrderedIds()
        self.fetched: dict[str, int] = {}
        self.read_later: dict[str, int] = {}
        self.pinned_members: dict[str, dict[str, Retention]] = {}

    # --- lists ---

    @property
    def states(self) -> dict[str, OrderedIds]:
        self.update()
        return self._states

    @property
    def tasks(self) -> dict[str, OrderedIds]:
        self.update()
        return self._tasks

    @property
    def task_names(self) -> OrderedRows[tuple[str]]:
        self.update()
        return self._task_names

    @property
    def tags(self) -> dict[str, OrderedIds]:
        self.update()
        return self._tags

    @property
    def batches(self) -> dict[str, OrderedIds]:
        self.update()
        return self._batches

    @property
    def due_retries(self) -> OrderedIds:
        self.update()
        return self._due_retries

    def count(self, state: str) -> int:
        listing = self.states.get(state)
        return len(listing) if listing else 0

    def update(self) -> None:
        """Bring the lists up to date with the jobs that have changed."""
        if not self.changed:
            return
        changed, self.changed = self.changed, {}
        # `recent` has every changed job, because `Jobs` updates this index before it removes jobs
        # from `recent`.
        recent = self._jobs.recent
        states: defaultdict[str, Listed] = defaultdict(dict)
        left: defaultdict[str, Listed] = defaultdict(dict)
        created: list[Job] = []
        removed: list[Job] = []
        for job_id, old in changed.items():
            new = recent.get(job_id)
            is_same_job = old is not None and new is not None and new.created == old.created
            if old is not None and old.current is not None:
                left[old.current.name][old.order] = job_id
                if old.failures and old.current.name in (ENQUEUED, PROCESSING):
                    self._due_retries.remove(old.order)
            if old is not None and not is_same_job:
                removed.append(old)
            if new is not None and new.current is not None:
                states[new.current.name][new.order] = new.id
                if new.failures and new.current.name in (ENQUEUED, PROCESSING):
                    self._due_retries.put(new.order, new.id)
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

    # --- pins ---

    def pin(self, reference: str, counts: dict[str, int]) -> None:
        """Protect a job, or the members of a batch, from eviction until `unpin`. `counts` is
        `fetched` or `read_later`."""
        jobs = [] if reference in counts else self._named(reference)
        self._expire_no_more(jobs)
        counts[reference] = counts.get(reference, 0) + 1
        for job in jobs:
            self._expire(job)

    def unpin(self, reference: str, counts: dict[str, int]) -> None:
        count = counts.pop(reference)
        if count > 1:
            counts[reference] = count - 1
        elif reference.startswith(BATCH_REFERENCE):
            self._release_members(self.pinned_members.pop(reference, {}))
        elif (job := self._jobs.get(reference)) is not None:
            self._expire(job)

    def _release_members(self, by_queue: dict[str, Retention]) -> None:
        self.retention.add_all(by_queue.pop("", ()))
        for queue, rows in by_queue.items():
            for row in rows:
                self._expire_failed(queue, row)

    def _change_pinned(self, job: Job, change: Callable[[Retention, Expiry], None], row: Expiry) -> None:
        if job.id in self.fetched or job.id in self.read_later:
            return  # The job itself is pinned, so it must not expire when its batch is unpinned.
        by_queue = self.pinned_members.setdefault(BATCH_REFERENCE + job.spec.batch_id, {})
        queue = job.spec.queue if job.state == FAILED else ""
        if queue not in by_queue:
            by_queue[queue] = Retention()
        change(by_queue[queue], row)

    def _named(self, reference: str) -> list[Job]:
        """Return the job that `reference` names, or all jobs of the batch that it names."""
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


def _extend(listings: dict[str, OrderedIds], added: dict[str, Listed]) -> None:
    for key, rows in added.items():
        if key not in listings:
            listings[key] = OrderedIds()
        numbers = sorted(rows)
        listings[key].extend(numbers, [*map(rows.__getitem__, numbers)])


def _remove(listings: dict[str, OrderedIds], removed: dict[str, Listed], kept: Container[str] = ()) -> None:
    """Remove rows, and the listings that become empty unless their key is in `kept`."""
    for key, rows in removed.items():
        listings[key].remove_all(sorted(rows))
        if not listings[key].size and key not in kept:
            del listings[key]
