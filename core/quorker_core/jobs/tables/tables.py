"""All tables of the store, and the functions that change them and keep every index right.

`JobStore` is a `Tables`. It also has the context of the entry being applied: its times, its
outcome, and the calling session.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands.journal import Journal
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.ordered import OrderedRows, Timeline
from quorker_core.jobs.tables.collections import Collections
from quorker_core.jobs.tables.index import JobIndex
from quorker_core.jobs.tables.job_table import EXPIRES, JobRow, JobTable, size_of_plain
from quorker_core.jobs.tables.limiters import Limiters
from quorker_core.jobs.tables.limits import Limits
from quorker_core.jobs.tables.records import (
    Job,
    JobBatch,
    Lease,
    LeaseKind,
    Lock,
    Place,
    PriorityLevel,
    Queue,
    Recurring,
    ServerPause,
    Session,
    StateRecord,
    Stretches,
    UniqueKey,
    job_id_of,
    job_ids_of,
    number_of,
)

ORDINALS_MAX: Final = 2**16 - 1
ORDINALS_FOR_COMMANDS: Final = 60_000  # for commands; the rest is for grants
INDEX_MAX: Final = 2**39 - 1
EPOCH_MAX: Final = 255
FIRST_LEVEL: Final = 3  # that of 0.1.0
LOCK_BYTES: Final = 500
UNIQUE_KEY_BYTES: Final = 300
QUEUE_BYTES: Final = 1500
PLACE_BYTES: Final = 300
BATCH_BYTES: Final = 1500
START_BY_BYTES: Final = 250
_FETCHED: Final = LeaseKind.FETCHED  # looked up for every lease


class Tables:
    """`jobs` in order of creation, `queues`, `leases` (by token, in order of their last renewal),
    `locks` by resource, `sessions` by id, `unique_keys` by key, `collections`, and `index` over the
    jobs.

    `fetched`: leases that must be renewed, the oldest renewal first. `deadlines`: (deadline_lt,
    token) of dispatched jobs with a timeout.
    `lock_expiry`: (expires_lt, resource). `unique_expiry`: (expires_lt, key). `recurring` by id,
    `recurring_ids` in order; `recurring_plan`: (next_wt, id) of the live ones, those without a plan
    first. `fired_slots`: those of cron expressions that have fired, by recurring id; none below
    level 4. `limiters` by key. `start_by`: the latest first start of a job, `late`: (that, job id).
    `unresolved`: ended parents with unresolved continuations. `chain`: the digest of all that was
    applied. `batches` by id, in order of creation, as in `batch_order`; `batch_expiry`:
    (expires_lt, batch id). `journals` by job id. `paused_servers` by session name. `ages`: (lt,
    order) of earlier instants, while ended jobs have a least retention. `follows_clock`,
    `makes_room`, `knows_waits` and `keeps_unique_jobs`: the level's rules.
    """

    follows_clock = makes_room = knows_waits = keeps_unique_jobs = False

    def __init__(self, limits: Limits, epoch: int) -> None:
        self.limits = limits
        self.epoch = epoch
        self.level = FIRST_LEVEL
        self.applied_index = 0
        self.chain = b""
        self.lt = self.wt = 0
        self.order = 0
        self.jobs = JobTable()
        self.queues: dict[str, Queue] = {}
        self.leases: dict[int, Lease] = {}
        self.locks: dict[str, Lock] = {}
        self.sessions: dict[int, Session] = {}
        self.unique_keys: dict[str, UniqueKey] = {}
        self.recurring: dict[str, Recurring] = {}
        self.recurring_ids: OrderedRows[tuple[str]] = OrderedRows()
        self.recurring_plan: OrderedRows[tuple[int, str]] = OrderedRows()
        self.fired_slots: dict[str, Stretches] = {}
        self.collections = Collections()
        self.index = JobIndex(self.jobs)
        self.fetched: dict[int, None] = {}
        self.deadlines: OrderedRows[tuple[int, int]] = OrderedRows()
        self.lock_expiry: OrderedRows[tuple[int, str]] = OrderedRows()
        self.unique_expiry: OrderedRows[tuple[int, str]] = OrderedRows()
        self.session_expiry: list[tuple[int, int]] = []  # a heap of (expires_lt or earlier, id)
        self.by_nonce: dict[int, int] = {}
        self.by_name: dict[str, dict[int, None]] = {}
        self.limiters = Limiters()
        self.start_by: dict[str, int] = {}
        self.late: OrderedRows[tuple[int, str]] = OrderedRows()
        self.unresolved: dict[str, None] = {}
        self.queues_to_dispatch: dict[str, None] = {}  # before this apply ends
        self.ended_counts: dict[str, int] = {}  # what this apply adds to the statistics, by state
        self.left_counts: dict[str, int] = {}
        self.bytes = 0
        self.outcome = ApplyResult()
        self.failed_attempts: list[tuple[Job, str]] = []  # by this apply, with the type of the error
        self.made_in: list[str] = []  # the queue of each job that this apply has made
        self.session: Session | None = None  # that sent the command
        self.sequence = 0
        self.first_history: tuple[StateRecord, ...] = ()  # of the last plain job, for one entry
        self.batches: dict[str, JobBatch] = {}
        self.batch_order = Timeline()
        self.batch_expiry: OrderedRows[tuple[int, str]] = OrderedRows()
        self.journals: dict[str, Journal] = {}
        self.paused_servers: dict[str, ServerPause] = {}
        self.ages: list[tuple[int, int]] = []
        self._token = 0
        self._token_end = 0

    # --- one apply ---

    def begin(self, index: int, outcome: ApplyResult) -> None:
        """Tokens made from now on belong to the log entry at `index`."""
        self.outcome = outcome
        self.failed_attempts = []
        self.made_in = []
        self._token = self.epoch << 55 | index << 16
        self._token_end = self._token | ORDINALS_MAX

    @property
    def tokens_left(self) -> int:
        return self._token_end - self._token

    @property
    def tokens_used(self) -> int:
        """By this entry."""
        return self._token & ORDINALS_MAX

    def next_token(self) -> int:
        """Strictly larger than every token before; 0 when this entry can make no more."""
        if self._token == self._token_end:
            return 0
        self._token += 1
        return self._token

    def next_tokens(self, count: int) -> range:
        """`next_token` for many. This entry has enough left."""
        self._token += count
        return range(self._token - count + 1, self._token + 1)

    def has_come_to(self, token: int) -> bool:
        """Whether the log entry that made this token, or would have, has been applied."""
        return token < self.epoch << 55 | (self.applied_index + 1) << 16

    def next_order(self) -> int:
        self.order += 1
        return self.order

    def new_job_id(self) -> str:
        """An id that no job has (storage API calls bring their own ids, which may look like
        ours)."""
        while True:
            job_id = job_id_of(self.next_token())
            if job_id not in self.jobs:
                return job_id

    def new_job_ids(self, count: int) -> tuple[Sequence[int], list[str]]:
        """`new_job_id` for many, and their tokens. This entry has enough tokens left."""
        ids = job_ids_of(range(self._token + 1, self._token + 1 + count))
        if self.jobs.full.keys().isdisjoint(ids):
            return self.next_tokens(count), ids
        ids = [self.new_job_id() for _ in range(count)]
        return [*map(number_of, ids)], ids

    @property
    def state_bytes(self) -> int:
        """An estimate of the memory in use; the same on every member."""
        return self.bytes + self.collections.state_bytes + self.limiters.bytes

    # --- jobs ---

    def add_job(self, job: Job) -> None:
        self.jobs[job.id] = job
        self.bytes += job.size
        self.index.add(job)
        self.made_in.append(job.spec.queue)

    def change_job(self, old: Job, new: Job) -> None:
        self.jobs[new.id] = new
        self.bytes += new.size - old.size
        self.index.change(old, new)

    def move_job(self, job_id: str, old: Job, new: Job, bytes_more: int, expires_lt: int) -> None:
        """`change_job` in less time, if the job is not scheduled, awaiting or expiring before."""
        self.jobs[job_id] = new
        self.bytes += bytes_more
        self.index.move(job_id, old)
        if expires_lt:
            self.index.expire([(expires_lt, new.created, job_id)])

    def remove_job(self, job: Job) -> None:
        del self.jobs[job.id]
        self.bytes -= job.size
        self.index.remove(job)
        if self.start_by:
            self.set_start_by(job.id, 0)
        if self.journals:
            self.set_journal(job.id, None)

    def remove_succeeded(self, job_id: str, row: JobRow) -> None:
        """`remove_job` without making a `Job`, for a plain job that is in `index.retention`."""
        self.jobs.drop_succeeded(job_id, row)
        self.bytes -= size_of_plain(row)
        self.index.move(job_id, row)
        self.index.retention.remove((row[EXPIRES], row[2], job_id))
        if self.journals:
            self.set_journal(job_id, None)

    def set_journal(self, job_id: str, journal: Journal | None) -> None:
        old = self.journals.get(job_id)
        if old is not None:
            self.bytes -= old.size
        if journal is not None:
            self.journals[job_id] = journal
            self.bytes += journal.size
        elif old is not None:
            del self.journals[job_id]

    def set_start_by(self, job_id: str, start_by_wt: int) -> None:
        """0: it may start at any time."""
        old = self.start_by.pop(job_id, 0)
        if start_by_wt:
            self.start_by[job_id] = start_by_wt
        _move(self.late, job_id, old, start_by_wt)
        self.bytes += START_BY_BYTES * (bool(start_by_wt) - bool(old))

    # --- queues ---

    def queue(self, name: str) -> Queue:
        """The queue of that name, made when it does not exist."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Queue(name)
            self.bytes += QUEUE_BYTES
        return queue

    def drop_queue(self, name: str) -> None:
        del self.queues[name]
        self.bytes -= QUEUE_BYTES

    def append_plain(self, name: str, positions: Sequence[int], ids: Sequence[str]) -> None:
        """Append plain jobs, whose rows say where they are."""
        self.fill_lane(self.queue(name), 0, positions, ids)
        self.queues_to_dispatch[name] = None

    def fill_lane(self, queue: Queue, priority: int, positions: Sequence[int], ids: Sequence[str]) -> None:
        """Append job ids without noting their places."""
        self._level(queue, priority).back.extend(positions, ids)
        queue.length += len(ids)
        self.bytes += PLACE_BYTES * len(ids)

    def append_to_queue(self, name: str, priority: int, job_id: str) -> None:
        self._put(name, priority, self.next_order(), job_id)

    def return_to_queue(self, name: str, priority: int, job_id: str) -> None:
        """Put at the head of its priority."""
        self._put(name, priority, -self.next_order(), job_id)

    def _put(self, name: str, priority: int, position: int, job_id: str) -> None:
        job = self.jobs.get(job_id)
        rules = job.spec.start if job is not None else None
        if rules is not None and rules.key:
            entry = (job_id, rules.limit, rules.rate > 0)
            self.place_limited(self.queue(name), rules.key, (-priority, position), entry)
            self.dispatch_opened()
        else:
            self.place(self.queue(name), priority, position, job_id)
            self.queues_to_dispatch[name] = None

    def place_limited(
        self, queue: Queue, key: str, row: tuple[int, int], entry: tuple[str, int, bool]
    ) -> None:
        """Insert an entry (job id, limit, does it have a rate) in the limit queue of a key."""
        self.limiters.join(queue, key, row, entry)
        self._remember(queue, entry[0], (queue.name, -row[0], row[1], key))

    def place(self, queue: Queue, priority: int, position: int, job_id: str) -> None:
        """Insert a job id: positions ascend, but a negative one is always the new head."""
        lane = self._level(queue, priority)
        if position > 0:
            lane.back.put(position, job_id)
        else:
            lane.front[position] = job_id
        self._remember(queue, job_id, (queue.name, priority, position, ""))

    @staticmethod
    def _level(queue: Queue, priority: int) -> PriorityLevel:
        lane = queue.levels.get(priority)
        if lane is None:
            lane = queue.levels[priority] = PriorityLevel()
            queue.priorities = sorted(queue.levels, reverse=True)
        return lane

    def _remember(self, queue: Queue, job_id: str, place: Place) -> None:
        queue.length += 1
        self.bytes += PLACE_BYTES
        self.jobs.add_place(job_id, place)

    def pop_from_queue(self, queue: Queue) -> str:
        """Take out the most urgent job that may start; there is one."""
        offer = queue.open_limits.head if queue.limited else None
        if offer is not None and (queue.length == queue.limited or offer[:2] < self._head(queue)):
            priority, position, job_id = 0, offer[1], self.limiters.leave(queue, offer[2], offer[:2])
            self.dispatch_opened()
        else:
            priority, position, job_id = self._pop_from_lane(queue)
        queue.length -= 1
        self.bytes -= PLACE_BYTES
        if priority:
            self._drop_empty_lane(queue, priority)
        self.jobs.spell_out(job_id)
        places = self.jobs.places.pop(job_id)
        if len(places) > 1:
            self.jobs.places[job_id] = tuple([place for place in places if place[2] != position])
        return job_id

    @staticmethod
    def _head(queue: Queue) -> tuple[int, int]:
        """(-priority, position) of the head of the most urgent lane; there is one."""
        for priority in queue.priorities:
            lane = queue.levels[priority]
            if lane.front:
                return -priority, next(reversed(lane.front))
            first = lane.back.first()
            if first is not None:
                return -priority, first[0]
        raise AssertionError("no lane of the queue has an entry")

    @staticmethod
    def _pop_from_lane(queue: Queue) -> tuple[int, int, str]:
        """(priority, position, job id)."""
        for priority in queue.priorities:
            lane = queue.levels[priority]
            if lane.front or lane.back.size:
                position, job_id = lane.front.popitem() if lane.front else lane.back.pop_first()
                return priority, position, job_id
        return 0, 0, ""

    def take_from_queues(self, job_id: str) -> int:
        """Take out every entry of a job id; returns how many there were."""
        self.jobs.spell_out(job_id)
        places = self.jobs.places.pop(job_id, ())
        for name, priority, position, key in places:
            queue = self.queues[name]
            if key:
                self.limiters.leave(queue, key, (-priority, position))
            else:
                self._take_from_lane(queue, priority, position)
            queue.length -= 1
            self.bytes -= PLACE_BYTES
        if places:
            self.dispatch_opened()
        return len(places)

    def _take_from_lane(self, queue: Queue, priority: int, position: int) -> None:
        lane = queue.levels[priority]
        if position > 0:
            lane.back.remove(position)
        else:
            del lane.front[position]
        self._drop_empty_lane(queue, priority)

    def dispatch_opened(self) -> None:
        """Dispatch checks the queues in which a limited job may start now."""
        if self.limiters.opened:
            self.queues_to_dispatch.update(self.limiters.opened)
            self.limiters.opened.clear()

    @staticmethod
    def _drop_empty_lane(queue: Queue, priority: int) -> None:
        """The lane of priority 0 stays: it comes and goes with every job."""
        if priority and not queue.levels[priority]:
            del queue.levels[priority]
            queue.priorities = sorted(queue.levels, reverse=True)

    # --- leases ---

    def add_lease(self, lease: Lease) -> None:
        self.enter_lease(lease)
        if lease.kind is _FETCHED:
            self.index.pin(lease.job_id, self.index.fetched)

    def enter_lease(self, lease: Lease) -> None:
        """All of `add_lease` but the index over jobs."""
        token, job_id, queue, session, kind, _, _, deadline_lt, limit_key, _, _ = lease
        self.leases[token] = lease
        (self.queues.get(queue) or self.queue(queue)).fetched[token] = job_id
        if kind is _FETCHED:
            self.fetched[token] = None
        if deadline_lt:
            self.deadlines.add((deadline_lt, token))
        if session:
            self.sessions[session].leases[token] = None
        if limit_key:
            self.limiters.acquire(limit_key)

    def renew_lease(self, lease: Lease, lt: int) -> None:
        """Moves it behind all others; its time never goes back."""
        token, fetched = lease.token, self.queues[lease.queue].fetched
        del self.leases[token], self.fetched[token], fetched[token]
        self.leases[token] = lease._replace(since_lt=max(lease.since_lt, lt))
        self.fetched[token] = None
        fetched[token] = lease.job_id

    def remove_lease(self, lease: Lease) -> None:
        token, job_id, queue, session, kind, _, _, deadline_lt, limit_key, _, _ = lease
        del self.leases[token]
        del self.queues[queue].fetched[token]
        if kind is _FETCHED:
            del self.fetched[token]
            self.index.unpin(job_id, self.index.fetched)
        if deadline_lt:
            self.deadlines.remove((deadline_lt, token))
        if session:
            del self.sessions[session].leases[token]
        if limit_key:
            self.limiters.release(limit_key)
            self.dispatch_opened()

    # --- locks and unique keys ---

    def add_lock(self, lock: Lock) -> None:
        self.locks[lock.resource] = lock
        self.bytes += LOCK_BYTES + len(lock.resource)

    def drop_lock(self, lock: Lock) -> None:
        del self.locks[lock.resource]
        self.bytes -= LOCK_BYTES + len(lock.resource)

    def set_lock_expiry(self, lock: Lock, expires_lt: int) -> None:
        """0: none."""
        _move(self.lock_expiry, lock.resource, lock.expires_lt, expires_lt)
        lock.expires_lt = expires_lt

    def add_unique_key(self, unique: UniqueKey) -> None:
        self.unique_keys[unique.key] = unique
        self.bytes += UNIQUE_KEY_BYTES + len(unique.key)
        _move(self.unique_expiry, unique.key, 0, unique.expires_lt)

    def remove_unique_key(self, unique: UniqueKey) -> None:
        del self.unique_keys[unique.key]
        self.bytes -= UNIQUE_KEY_BYTES + len(unique.key)
        _move(self.unique_expiry, unique.key, unique.expires_lt, 0)

    # --- recurring jobs ---

    def put_recurring(self, entry: Recurring) -> None:
        """Add an entry or replace the one of that id."""
        old = self.recurring.get(entry.id)
        if old is None:
            self.recurring_ids.add((entry.id,))
        else:
            self._forget_plan(old)
        self.recurring[entry.id] = entry
        self.bytes += entry.size
        if entry.is_live():
            self.recurring_plan.add((entry.next_wt, entry.id))

    def remove_recurring(self, entry: Recurring) -> None:
        del self.recurring[entry.id]
        self.fired_slots.pop(entry.id, None)
        self.recurring_ids.remove((entry.id,))
        self._forget_plan(entry)

    def _forget_plan(self, entry: Recurring) -> None:
        self.bytes -= entry.size
        if entry.is_live():
            self.recurring_plan.remove((entry.next_wt, entry.id))

    # --- batches of jobs ---

    def add_batch(self, batch: JobBatch) -> None:
        self.batches[batch.id] = batch
        self.batch_order.put(batch.created, batch.id)
        self.bytes += BATCH_BYTES + len(batch.name)
        _move(self.batch_expiry, batch.id, 0, batch.expires_lt)

    def change_batch(self, old: JobBatch, new: JobBatch) -> None:
        self.batches[new.id] = new
        _move(self.batch_expiry, new.id, old.expires_lt, new.expires_lt)

    def remove_batch(self, batch: JobBatch) -> None:
        del self.batches[batch.id]
        self.batch_order.remove(batch.created)
        self.bytes -= BATCH_BYTES + len(batch.name)
        _move(self.batch_expiry, batch.id, batch.expires_lt, 0)

    def state_of_parent(self, parent_id: str) -> str | None:
        """The state of the job or batch that a continuation waits for; None if it does not
        exist."""
        if parent_id.startswith(BATCH_REFERENCE):
            batch = self.batches.get(parent_id[len(BATCH_REFERENCE) :])
            return None if batch is None else batch.state
        return self.jobs.state_of(parent_id)


def _move(rows: OrderedRows[tuple[int, str]], key: str, old: int, new: int) -> None:
    """Move a key from one instant to another; 0 stands for none."""
    if old:
        rows.remove((old, key))
    if new:
        rows.add((new, key))
