"""Jobs, sessions and locks as plain lists that are scanned and sorted.

The model shares only the command records with `quorker_core.jobs`, and takes ids and tokens from
the store.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final

from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.commands.catalogue import FailJob
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd, RetryPolicy

DAY_MS: Final = 24 * 3600 * 1000
LOST_MAX: Final = 10
ENDED: Final = ("Succeeded", "Deleted", "Failed", "Quarantined")
WAITING: Final = ("Awaiting", "Scheduled", "Enqueued")
RUNNABLE: Final = ("Enqueued", "Scheduled", "Processing")  # dispatch skips other queued jobs
RELEASES: Final = {
    "success": ("Succeeded",),
    "failure": ("Failed", "Quarantined"),
    "deleted": ("Deleted",),
    "any": ENDED,
}


@dataclass
class ModelJob:
    id: str
    spec: NewJob
    parent: str
    created: int
    term: int = 0  # of the leader that made it
    by_slot: bool = False  # a recurring job made it
    state: str = ""
    entered: int = 0
    entered_lt: int = 0
    failures: int = 0
    deliveries: int = 0
    lost: int = 0
    due_wt: int = 0
    due_lt: int = 0  # the end of its delay, from level 4 on
    expires: int = 0
    token: int = 0  # of the lease, while Processing
    reported: int = 0  # the token that reported the current state
    start_by: int = 0  # latest wall time of its first start
    waited: bool = False  # its key was full when it was made
    gave_up: tuple[int, bool] = (0, False)  # by its last start: `start_by`, whether it had its unique key
    taken_from: str = ""  # the queue that it was last granted from
    aside: tuple[int, int] = (0, 0)  # log index and time since when no server has its task
    history: list[tuple[str, int]] = field(default_factory=list[tuple[str, int]])  # (state, log index)
    parameters: dict[str, str | None] = field(default_factory=dict[str, str | None])
    progress: tuple[int | float | str | None, ...] | None = None
    said: list[tuple[int, str | None]] = field(default_factory=list[tuple[int, str | None]])


@dataclass
class ModelSession:
    id: int
    ttl: int
    expires: int
    name: str = ""
    queues: tuple[str, ...] = ()
    slots: int = 0
    asked: int = 0  # its own number of slots, while a pause sets it to 0
    suspended: bool = False  # its connection is gone
    weights: tuple[int, ...] = ()  # by queue; without them, the first queue with jobs
    slots_by_queue: tuple[int, ...] = ()
    tasks: tuple[str, ...] = ()
    owed: dict[str, int] = field(default_factory=dict[str, int])  # by queue, of those with weights
    dispatched: list[str] = field(default_factory=list[str])  # job ids that take a slot
    held: list[str | int] = field(default_factory=list[str | int])
    """Granted job ids and fetched tokens, in order."""
    had_leases: bool = False  # when it ended


@dataclass
class ModelLock:
    session: int
    token: int
    ticket: int
    expires: int
    granted: int
    waiters: list[tuple[int, int, int]] = field(default_factory=list[tuple[int, int, int]])
    """(ticket, session, time to live) of each."""
    owner: str = ""  # of a storage API lock


class Model:
    """`unresolved`: ended jobs and batches with undecided continuations.

    `piece`: records that one maintenance command may touch. `grace_ms`: how late a report may come.
    """

    def __init__(self, note: Callable[[str], None]) -> None:
        self.note = note  # reports situations, for coverage
        self.lt = self.wt = self.index = self.term = 0  # of the current entry
        self.level = 3
        self.follows_clock = False  # the leader's, also backwards
        self.lost_max = LOST_MAX
        self.history_max = 50
        self.piece, self.grace_ms = 500, 30_000
        self.untaken_ms = 0  # without it, servers also get jobs whose task they lack
        self.changes = 0
        self.jobs: dict[str, ModelJob] = {}
        self.queues: dict[str, list[tuple[int, int, str]]] = defaultdict(list)  # -priority, place, job
        self.paused: set[str] = set()
        self.paused_servers: set[str] = set()
        self.sessions: dict[int, ModelSession] = {}
        self.turns: list[int] = []  # sessions with a free slot, the next first
        self.unique: dict[str, tuple[str, int]] = {}
        self.locks: dict[str, ModelLock] = {}
        self.deadlines: dict[str, int] = {}
        self.unresolved: list[str] = []
        self.stats = {"succeeded": 0, "failed": 0, "deleted": 0}
        self.kept = {"Succeeded": DAY_MS, "Deleted": DAY_MS, "Failed": 7 * DAY_MS}  # by default
        self.begin_entry()

    def begin_entry(self) -> None:
        """Clears what belongs to one entry: notices and changed jobs."""
        self.cancelled: list[tuple[int, str]] = []
        self.lock_granted: list[tuple[int, str]] = []
        self.closed: dict[int, ModelSession] = {}
        self.touched: dict[str, None] = {}

    def change(self) -> int:
        self.changes += 1
        return self.changes

    # ------------------------------------------------------------------ states

    def wait(self, job: ModelJob, delay: int) -> None:
        """Until both clocks are later by `delay`, or one of them if the other is wrong."""
        self.enter(job, "Scheduled", due=max(1, self.wt + delay))
        job.due_lt = max(1, self.lt + delay) if self.follows_clock else 0

    def enter(self, job: ModelJob, state: str, *, due: int = 0) -> None:
        """A state change by the store's lifecycle: counted, and with an expiry."""
        if job.state in ("Succeeded", "Deleted"):
            self.stats[job.state.lower()] -= 1
        job.token = job.expires = 0
        self.move(job, state, due=due)
        if state in self.kept:
            job.expires = self.lt + self.retention(job)
            self.stats[state.lower()] += 1

    def move(self, job: ModelJob, state: str, *, due: int = 0) -> None:
        """Any state change, also by a storage API call."""
        was = job.state
        if was in ENDED and job.id in self.unresolved:
            self.unresolved.remove(job.id)
        job.state, job.entered, job.due_wt, job.due_lt, job.reported = state, self.change(), due, 0, 0
        job.entered_lt = self.lt
        self.remember(job, state)
        self.touched[job.id] = None
        if was in ENDED and job.spec.unique_key and not job.spec.unique_ms:
            self.unique.setdefault(job.spec.unique_key, (job.id, 0))
        has_started = state == "Processing" and job.spec.unique_ms < 0
        if (state in ENDED or has_started) and self.unique.get(job.spec.unique_key) == (job.id, 0):
            del self.unique[job.spec.unique_key]
        if state in ENDED and self.children(job.id):
            self.leave_unresolved(job.id)
        self.follow(job, was)

    def follow(self, job: ModelJob, was: str) -> None:
        """Tells the job's batch."""

    def remember(self, job: ModelJob, state: str) -> None:
        job.history = [*job.history, (state, self.index)][-self.history_max :]

    def retention(self, job: ModelJob) -> int:
        """Milliseconds, by how the job ended. A single number is not for failures."""
        asked = job.spec.retention_ms
        by_end = RetentionByEnd(asked, asked) if isinstance(asked, int) else asked
        own = dict(zip(self.kept, by_end, strict=True))
        key_ms = job.spec.unique_ms if job.spec.unique_key and self.level >= 5 else 0
        return own[job.state] or max(self.kept[job.state], key_ms)

    def start(self, job: ModelJob) -> None:
        if job.spec.at_wt is None and job.spec.delay_ms:
            self.wait(job, job.spec.delay_ms)
        elif (job.spec.at_wt or 0) > self.wt:
            self.enter(job, "Scheduled", due=job.spec.at_wt or 0)
        else:
            self.enqueue(job)

    def enqueue(self, job: ModelJob, *, head: bool = False, queue: str = "") -> None:
        self.enter(job, "Enqueued")
        self.put(job, head=head, queue=queue)

    # ------------------------------------------------------------------ queues

    def put(self, job: ModelJob, *, head: bool = False, queue: str = "") -> None:
        self.place(queue or job.spec.queue, job.spec.priority, job.id, head=head)

    def place(self, queue: str, priority: int, job_id: str, *, head: bool = False) -> None:
        rank = -self.change() if head else self.change()
        self.queues[queue].append((-priority, rank, job_id))
        self.queues[queue].sort()

    def unput(self, job_id: str) -> int:
        """Removes the job from all queues. Returns how many places it had."""
        before = sum(map(len, self.queues.values()))
        for name, entries in self.queues.items():
            self.queues[name] = [entry for entry in entries if entry[2] != job_id]
        return before - sum(map(len, self.queues.values()))

    def is_queued(self, job_id: str) -> bool:
        return any(entry[2] == job_id for entries in self.queues.values() for entry in entries)

    def take(self, queue: str) -> ModelJob | None:
        """The first job that can run. Places of other jobs are dropped on the way."""
        while (place := self.first(queue)) is not None:
            self.queues[queue].remove(place)
            job = self.jobs.get(place[2])
            if job is None or job.state not in RUNNABLE or self.holder(job.id) is not None:
                continue
            if not self.is_late(job):
                job.taken_from = queue
                return job
        return None

    def first(self, queue: str) -> tuple[int, int, str] | None:
        """The first place that no limit blocks."""
        return next(iter(self.queues[queue]), None)

    def is_late(self, job: ModelJob) -> bool:
        """Ends the job if its latest start has passed."""
        return False

    # ------------------------------------------------------------------ dispatch

    def dispatch(self) -> Iterator[tuple[ModelSession, ModelJob]]:
        """The grants at the end of an entry. The caller handles each before the next."""
        self.resolve(self.piece)
        while (offer := self.next_offer()) is not None:
            session, queue = offer
            job = self.take(queue)
            if job is None:
                continue
            able = self.one_with_task(session, queue, job.spec.task)
            if able is None:
                self.put_aside(job)
                continue
            session = able
            yield session, job
            self.turns.remove(session.id)
            session.dispatched.append(job.id)
            self.grant(session, job)
            self.offer_slot(session)

    def one_with_task(self, session: ModelSession, queue: str, task: str) -> ModelSession | None:
        """Another free session, if this one lacks the task and the other has it. None if even no
        busy one can have it."""
        if session.tasks == () or task in session.tasks:
            return session
        free = [self.sessions[session_id] for session_id in self.turns]
        takers = [each for each in free if queue in each.queues and self.has_slot_for(each, queue)]
        able = next((each for each in takers if task in each.tasks), None)
        serving = [each for each in self.sessions.values() if each.asked and queue in each.queues]
        may_be_had = any(each.tasks == () or task in each.tasks for each in serving)
        return able or (session if may_be_had or not self.untaken_ms else None)

    def put_aside(self, job: ModelJob) -> None:
        """No server has its task. Offers in between leave no trace in its history."""
        index, since = job.aside
        if index and job.history[-2:-1] == [("Scheduled", index)]:
            job.history = job.history[:-2]
        else:
            since = self.lt
        self.unput(job.id)
        waited = self.lt - since
        if waited >= self.untaken_ms:
            self.enter(job, "Quarantined")
            return
        self.wait(job, min(max(waited, 1000), 30_000))
        job.aside = self.index, since

    def next_offer(self) -> tuple[ModelSession, str] | None:
        for session in [self.sessions[session_id] for session_id in self.turns]:
            queues = [
                queue
                for queue in session.queues
                if queue not in self.paused
                and self.first(queue) is not None
                and self.has_slot_for(session, queue)
            ]
            if queues:
                return session, self.choose(session, queues)
        return None

    def has_slot_for(self, session: ModelSession, queue: str) -> bool:
        if not session.slots_by_queue:
            return True
        running = [job_id for job_id in session.dispatched if self.jobs[job_id].taken_from == queue]
        return len(running) < session.slots_by_queue[session.queues.index(queue)]

    def choose(self, session: ModelSession, queues: list[str]) -> str:
        """Weighted queues: each with a job earns its weight, and the richest pays for all."""
        if not session.weights:
            return queues[0]
        weight = dict(zip(session.queues, session.weights, strict=True))
        for queue in queues:
            session.owed[queue] = session.owed.get(queue, 0) + weight[queue]
        chosen = max(queues, key=lambda queue: session.owed[queue])
        session.owed[chosen] -= sum(weight[queue] for queue in queues)
        return chosen

    def offer_slot(self, session: ModelSession) -> None:
        if session.slots_by_queue and session.id in self.turns and len(session.dispatched) < session.slots:
            self.turns.remove(session.id)  # it may have room for another queue
        if session.id not in self.turns and len(session.dispatched) < session.slots:
            self.turns.append(session.id)

    def give_slots(self, session: ModelSession) -> None:
        """As many as it asked for, if it takes jobs at all."""
        is_idle = session.suspended or session.name in self.paused_servers
        session.slots = 0 if is_idle else session.asked
        if session.id in self.turns:
            self.turns.remove(session.id)
        self.offer_slot(session)

    def grant(self, session: ModelSession, job: ModelJob) -> None:
        has_key = job.spec.unique_ms < 0 and self.unique.get(job.spec.unique_key) == (job.id, 0)
        job.gave_up = (job.start_by, has_key)
        self.enter(job, "Processing")
        job.deliveries += 1
        session.held.append(job.id)
        if job.spec.timeout_ms:
            self.deadlines[job.id] = self.lt + job.spec.timeout_ms + self.grace_ms

    # ------------------------------------------------------------------ continuations

    def state_of(self, parent_id: str) -> str | None:
        job = self.jobs.get(parent_id)
        return None if job is None else job.state

    def children(self, parent_id: str) -> list[ModelJob]:
        waiting = [job for job in self.jobs.values() if job.state == "Awaiting" and job.parent == parent_id]
        return sorted(waiting, key=lambda job: job.entered)

    def leave_unresolved(self, parent_id: str) -> None:
        if parent_id not in self.unresolved:
            self.unresolved.append(parent_id)

    def decide(self, child: ModelJob, parent_state: str) -> None:
        if parent_state in RELEASES[child.spec.on]:
            self.start(child)
        elif parent_state in ("Succeeded", "Deleted"):
            self.enter(child, "Deleted")

    def resolve(self, budget: int) -> int:
        """Decides up to `budget` continuations, those of the oldest end first."""
        spent = 0
        while self.unresolved and spent < budget:
            parent_id = self.unresolved[0]
            state = self.state_of(parent_id) or ""
            decided = [child for child in self.children(parent_id) if is_decided(child, state)]
            for child in decided[: budget - spent]:
                self.decide(child, state)
            spent += min(len(decided), budget - spent)
            if spent < budget:
                self.unresolved.remove(parent_id)
        return spent

    # ------------------------------------------------------------------ leases

    def holder(self, job_id: str) -> ModelSession | None:
        return next((session for session in self.sessions.values() if job_id in session.held), None)

    def token_of(self, held: str | int) -> int:
        return self.jobs[held].token if isinstance(held, str) else held

    def let_go(self, job_id: str) -> None:
        session = self.holder(job_id)
        assert session is not None
        session.held.remove(job_id)
        self.deadlines.pop(job_id, None)
        if job_id in session.dispatched:
            session.dispatched.remove(job_id)
            self.offer_slot(session)

    def withdraw(self, job: ModelJob) -> None:
        self.revoke(job)
        self.unput(job.id)

    def revoke(self, job: ModelJob) -> None:
        """Takes the job from the session that runs it."""
        session = self.holder(job.id)
        if session is not None:
            self.cancelled.append((session.id, job.id))
            self.let_go(job.id)

    def revive(self, job: ModelJob) -> None:
        if job.state in ENDED:
            job.failures = job.lost = 0
        self.withdraw(job)

    def lose(self, job: ModelJob) -> None:
        self.let_go(job.id)
        self.note("job lost with its worker")
        job.lost += 1
        if job.lost >= self.lost_max:
            self.unput(job.id)
            self.enter(job, "Quarantined")
        else:
            self.enqueue(job, head=job.lost == 1, queue=job.taken_from)

    def give_back(self, job: ModelJob) -> None:
        self.let_go(job.id)
        self.enqueue(job, head=True, queue=job.taken_from)

    def end_session(self, session: ModelSession, *, lost: bool) -> None:
        own = [(lock.granted, name) for name, lock in self.locks.items() if lock.session == session.id]
        bound = [name for _, name in sorted(own) if not self.locks[name].expires]
        session.had_leases = bool(session.held or bound)
        session.slots = 0
        if session.id in self.turns:
            self.turns.remove(session.id)
        for held in reversed(list(session.held)):
            if held in session.held:  # a quarantined job is taken from all
                self.part_with(held, lost=lost)
        for lock in self.locks.values():
            lock.waiters = [waiter for waiter in lock.waiters if waiter[1] != session.id]
        for name in bound:
            self.pass_on(name)
        self.closed[session.id] = self.sessions.pop(session.id)

    def part_with(self, held: str | int, *, lost: bool) -> None:
        (self.lose if lost else self.give_back)(self.jobs[str(held)])

    # ------------------------------------------------------------------ reports

    def refusal(self, job_id: str, token: int) -> str | None:
        job = self.jobs.get(job_id)
        if job is None:
            return "not_found"
        if token and job.token == token:
            return None
        return "wrong_state" if token and job.reported == token else "lease_lost"

    def complete(self, job: ModelJob, token: int) -> None:
        self.let_go(job.id)
        self.enter(job, "Succeeded")
        job.reported = token

    def fail(self, job: ModelJob, command: FailJob) -> str:
        self.let_go(job.id)
        return self.spend_attempt(job, command.token, command.final, command.delay_ms)

    def spend_attempt(self, job: ModelJob, token: int, final: bool, told: int | None = None) -> str:
        """`told`: the delay until the retry, if the worker names one."""
        job.failures += 1
        policy = job.spec.retry or RetryPolicy()
        is_over = final or job.failures > policy.attempts
        if is_over and policy.on_exceed == "fail":
            self.enter(job, "Failed")
            job.reported = token
            return job.state
        self.remember(job, "Failed")
        if is_over:
            self.enter(job, "Deleted")
        elif delay := retry_delay(policy, job) if told is None else told:
            self.wait(job, delay)
        else:
            self.enqueue(job)
        return job.state

    def put_off(self, job: ModelJob, delay_ms: int) -> None:
        self.let_go(job.id)
        self.wait(job, delay_ms)
        job.start_by, had_key = job.gave_up
        if had_key:
            self.unique.setdefault(job.spec.unique_key, (job.id, 0))

    # ------------------------------------------------------------------ locks

    def pass_on(self, name: str) -> None:
        lock = self.locks.pop(name)
        if lock.waiters:
            ticket, session, ttl = lock.waiters[0]
            expires = self.lt + ttl if ttl else 0
            self.locks[name] = ModelLock(session, 0, ticket, expires, self.change(), lock.waiters[1:])
            self.lock_granted.append((session, name))

    def expire_lock(self, name: str) -> None:
        if name in self.locks and 0 < self.locks[name].expires <= self.lt:
            self.pass_on(name)


def retry_delay(policy: RetryPolicy, job: ModelJob) -> int:
    """Milliseconds. The default is Hangfire's curve. Jitter depends on the id and the failure."""
    nth = job.failures
    drawn = int.from_bytes(blake2b(f"{job.id}:{nth}".encode(), digest_size=8).digest(), "big")
    if policy.delays_ms:
        delay = [*policy.delays_ms, *[policy.delays_ms[-1]] * nth][nth - 1]
    elif policy.base_ms:
        delay = min(policy.base_ms * 2 ** (nth - 1), policy.cap_ms or DURATION_MAX)
    else:
        return ((nth - 1) ** 4 + 15 + drawn % 30 * nth) * 1000
    return delay - drawn % (delay // 2 + 1) if policy.jitter else delay


def is_decided(child: ModelJob, parent_state: str) -> bool:
    """Whether the parent's end releases the child or rules that out."""
    return parent_state in RELEASES[child.spec.on] or parent_state in ("Succeeded", "Deleted")
