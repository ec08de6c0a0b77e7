"""Sends requests about queues, collections, locks, reads and the client's running jobs.

The details of an operation are given, or drawn from a number of the case. Oracles judge the
answers.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol, TypeAlias

from quorker_core.errors import NotApplied, QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.catalogue import Command
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_sim.cases.case import Case
from quorker_sim.client_requests.recorder import CallRecorder, OnRead
from quorker_sim.cluster.cases.numbered_ops import enqueue_from_number
from quorker_sim.cluster.cases.operations import (
    QUEUES,
    CancelFetchOp,
    CancelLockOp,
    CounterOp,
    DrawnOp,
    EnqueueOp,
    IncrementOp,
    LeasedLockOp,
    OpKind,
    PauseQueueOp,
    PullOp,
    SendOp,
)
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.oracles.applied_entries import JobOracles, Order
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

PATIENCE_MS: Final = 600
OUTCOME_MS: Final = 24 * 3600 * 1000  # the timeout of commands whose outcome a client must know
KEYS: Final = ("one", "two")
PRECONDITIONS: Final[tuple[c.Precondition, ...]] = (
    c.SetHolds("one", "a"),
    c.HashFieldIs("one", "a", None),
    c.JobMissing("nobody"),
)
TASKS: Final = (("mail.send", "report"), ("report", "task"), ("task",))
"""Workers declare one of these task lists. Most jobs have the task name "task". A simulated worker
runs any job that it gets, whatever it declared."""

K = OpKind
Made: TypeAlias = tuple[c.NewJob, Order]
Ways: TypeAlias = dict[OpKind, Callable[[Any], object]]
"""Each function takes the record of its kind."""


class Requester(Protocol):
    """Lists what operations need from the client process. `SimClient` documents each part."""

    id: int
    oracles: JobOracles
    recorder: CallRecorder

    store_requests: StoreRequests
    known_jobs: list[str]
    seen: int
    takes_jobs: bool
    declares_tasks: bool

    @property
    def in_hand(self) -> Sequence[c.JobGrant]: ...
    def wall_ms(self) -> int: ...
    def later(self, wait_ms: int, act: Callable[[], object]) -> None: ...
    def submit(self, command: Command, patience_ms: int, resolve: Resolve | None = None) -> None: ...
    def subscribe(self) -> None: ...
    def send_query(self, query: SimQuery) -> bool: ...
    def new_job(self, op: EnqueueOp | SendOp) -> Made: ...
    def on_enqueued(self, orders: Sequence[Order], value: Decoded, error: QuorkerError | None) -> None: ...
    def on_grant(self, grant: c.JobGrant) -> None: ...
    def note(self, what: str) -> None: ...


class Requests:
    """Performs a group of operations for one client."""

    patience_ms = PATIENCE_MS

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        self.client = client
        self.case = case

    def ways(self) -> Ways:
        """Return the method that performs each kind of operation of this group."""
        raise NotImplementedError

    def forget(self) -> None:
        """Forget what the process knew, because it crashed."""

    def submit(self, command: Command, resolve: Resolve | None = None, patience_ms: int = 0) -> None:
        self.client.submit(command, patience_ms or self.patience_ms, resolve)

    def draw(self, op: DrawnOp, *purpose: str) -> Stream:
        """Return the random stream for the details of an operation."""
        return Stream(self.case.seed, *purpose, self.client.id, op.draw)

    def job(self, number: int) -> Made:
        """Return a new job whose options are chosen by the bits of `number`."""
        return self.client.new_job(enqueue_from_number(0, 0, number))

    def enqueue(self, *made: Made) -> None:
        """Enqueue jobs in one command."""
        orders = [order for _, order in made]
        command = c.EnqueueJobs(tuple([job for job, _ in made]))
        self.submit(command, lambda value, error: self.client.on_enqueued(orders, value, error))

    def known_job(self, number: int) -> str | None:
        """Return one of the jobs that this client made."""
        known = self.client.known_jobs
        return known[number % len(known)] if known else None


@dataclass(slots=True)
class PendingLock:
    """Tracks a requested lock. `number` is its token or ticket, or 0 before the reply."""

    resource: str
    number: int = 0
    given_up: bool = False


class StoreRequests(Requests):
    """Performs the operations that create no jobs. `_reported` is the last job for which this
    client wrote log lines. The client may write more of them after another worker has taken the job
    over."""

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        super().__init__(client, case)
        # Each open read, with the oldest log index that its answer may reflect, and its recorder.
        self._reads: dict[int, tuple[SimQuery, int, OnRead]] = {}
        self._numbers = 0
        self._given_up: set[int] = set()  # the tickets of locks that the client no longer waits for
        self._reported: c.JobGrant | None = None

    def ways(self) -> Ways:
        return {
            K.PAUSE_QUEUE: self.pause_queue, K.PULL: self.pull, K.INCREMENT: self.increment,
            K.COLLECT: self.collect, K.LEASED_LOCK: self.leased_lock, K.CANCEL_FETCH: self.cancel_fetch,
            K.CANCEL_LOCK: self.cancel_lock, K.READ_LOCAL: self.read_local, K.READ_LINEAR: self.read_linear,
            K.JOURNAL: self.journal, K.DIVIDE: self.divide, K.PAUSE_SERVER: self.pause_server,
        }  # fmt: skip

    def forget(self) -> None:
        self._reads.clear()
        self._given_up.clear()

    # ------------------------------------------------------------------ queues and collections

    def pause_queue(self, op: PauseQueueOp) -> None:
        self.submit(c.SetQueuePaused(op.queue, op.paused, "maintenance", f"c{self.client.id}"))

    def pull(self, op: PullOp) -> None:
        self.pull_from(QUEUES if op.both_queues else QUEUES[:1], op.count)

    def pull_from(self, queues: tuple[str, ...], count: int) -> None:
        self.submit(c.FetchJobs(queues, count), self._on_fetched, OUTCOME_MS)

    def _on_fetched(self, value: Decoded, error: QuorkerError | None) -> None:
        if error is None:
            for wire in value:
                self.client.on_grant(c.grant_from_wire(wire))

    def increment(self, op: IncrementOp) -> None:
        self.submit(c.IncrementCounter(counter_of(op), 1), None, op.patience_ms)

    def collect(self, op: DrawnOp) -> None:
        """Send a few storage API calls in one transaction, sometimes with a precondition."""
        draw = self.draw(op, "asks")
        ops = tuple(self._operation(draw) for _ in range(draw.between(1, 4)))
        conditions: tuple[c.Precondition, ...] = ()
        if draw.chance(300_000):
            conditions = (draw.choice(PRECONDITIONS),)
        self.submit(ops[0] if draw.chance(200_000) else c.Transaction(conditions, ops))

    def _operation(self, draw: Stream) -> c.StorageCall:
        key = draw.choice(KEYS)
        value = draw.choice(("a", "b", "c"))
        short_ms = draw.between(0, 400)
        options: tuple[c.StorageCall, ...] = (
            c.IncrementCounter(key, draw.between(-2, 3)),
            c.IncrementCounter(key, 1, short_ms),
            c.IncrementCounter(key, 1),
            c.AddToSet(key, value, float(draw.below(3))),
            c.AddRangeToSet(key, (value, "d")),
            c.RemoveFromSet(key, value),
            c.RemoveSet(key),
            c.ExpireSet(key, short_ms),
            c.PersistSet(key),
            c.InsertToList(key, value),
            c.RemoveFromList(key, value),
            c.TrimList(key, 0, draw.below(4)),
            c.ExpireList(key, short_ms),
            c.PersistList(key),
            c.SetRangeInHash(key, ((value, draw.choice((None, "x"))),)),
            c.RemoveHash(key),
            c.ExpireHash(key, short_ms),
            c.PersistHash(key),
            c.AnnounceServer(f"server {key}", 2, QUEUES),
            c.Heartbeat(f"server {key}"),
            c.RemoveTimedOutServers(short_ms),
            c.RemoveServer(f"server {key}"),
        )
        return draw.choice(options)

    # ------------------------------------------------------------------ locks and cancellations

    def leased_lock(self, op: LeasedLockOp) -> None:
        """Acquire a lock that expires unless it is released before."""
        resource = f"leased {op.resource}"

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is None and op.release:
                self.submit(c.ReleaseLock(resource, value[1]))

        self.submit(c.AcquireLock(resource, ttl_ms=op.ttl_ms, wait=op.wait), on_answer)

    def cancel_fetch(self, op: CancelFetchOp) -> None:
        """Request a job, and stop taking jobs before the reply."""
        if self.client.takes_jobs:
            self.submit(c.FetchJobs(("default",), 1), self._on_fetched, OUTCOME_MS)
            self._take_jobs(wanted=False)
            self.client.later(op.for_ms, lambda: self._take_jobs(wanted=True))

    def _take_jobs(self, *, wanted: bool) -> None:
        self.client.takes_jobs = wanted
        self.client.subscribe()

    def cancel_lock(self, op: CancelLockOp) -> None:
        """Wait for a lock, and then give up whatever the reply was."""
        request = PendingLock(f"resource {op.resource}")

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is None:
                state, request.number = value
                if request.given_up:
                    if state == "granted":
                        self.client.note("lock granted to one who had given up")
                    self._leave(request)

        def give_up() -> None:
            request.given_up = True
            if request.number:
                self._leave(request)

        self.submit(c.AcquireLock(request.resource, wait=True), on_answer, OUTCOME_MS)
        self.client.later(op.after_ms, give_up)

    def _leave(self, request: PendingLock) -> None:
        """Release the lock, or stop waiting for it."""
        self._given_up.add(request.number)
        self.submit(c.ReleaseLock(request.resource, request.number), None, OUTCOME_MS)

    def on_locked(self, ticket: int) -> None:
        """Record for coverage if a lock was granted after this client gave up."""
        if ticket in self._given_up:
            self.client.note("lock granted to one who had given up")

    # ------------------------------------------------------------------ reads

    def read_local(self, op: CounterOp) -> None:
        self._read(op, linearizable=False)

    def read_linear(self, op: CounterOp) -> None:
        self._read(op, linearizable=True)

    def _read(self, op: CounterOp, *, linearizable: bool) -> None:
        job_id = self.known_job(op.draw)
        if op.draw & 2 and job_id is not None and not op.counter:
            self.query("state", job_id, linearizable=linearizable)
        else:
            self.query("counter", counter_of(op), linearizable=linearizable)

    def query(self, name: str, about: str, *, linearizable: bool) -> None:
        client = self.client
        record = client.recorder.begin_read(name, about)
        query = SimQuery(self._numbers + 1, name, about, linearizable, client.seen)
        if not client.send_query(query):
            record(None, NotApplied("the client has no connection"), 0)
            return
        self._numbers += 1
        floor = client.oracles.real_time.newest if linearizable else client.seen
        self._reads[query.number] = (query, floor, record)

    def on_answer(self, number: int, index: int, value: Decoded) -> None:
        """Check that a read is recent enough. Its value was checked at the member."""
        if number in self._reads:
            query, floor, record = self._reads.pop(number)
            record(value, None, index)
            try:
                self.client.oracles.real_time.on_read(index, floor, linearizable=query.linearizable)
            except Violation as violation:
                violation.about(read=f"c{self.client.id}")
                raise
            self.client.seen = max(self.client.seen, index)

    # ------------------------------------------------------------------ the client as a worker

    def journal(self, op: DrawnOp) -> None:
        """Write progress and log lines for a job that this client runs or ran."""
        draw = self.draw(op, "asks, of workers")
        running = self.client.in_hand
        grant = draw.choice(running) if running and not draw.chance(200_000) else self._reported
        if grant is None:
            return
        self._reported = grant
        progress = (draw.below(10), draw.choice((None, 10)), "") if draw.chance(700_000) else None
        lines = tuple(["x" * draw.choice((5, 900)) for _ in range(draw.choice((0, 1, 2, 90)))])
        dropped = draw.below(3) if draw.chance(100_000) else 0
        self.submit(c.WriteJournal(grant.job_id, grant.token, progress, lines, dropped))

    def divide(self, op: DrawnOp) -> None:
        """Divide the client's slots among its queues, until its next session."""
        if not self.client.takes_jobs:
            return
        draw = self.draw(op, "asks, divided")
        weights = tuple([draw.between(1, 4) for _ in QUEUES]) if draw.chance(700_000) else ()
        each = tuple([draw.between(1, 2) for _ in QUEUES]) if draw.chance(500_000) else ()
        slots = draw.between(1, 4)
        tasks = draw.choice(TASKS) if draw.chance(500_000) else ()
        self.submit(c.Subscribe(QUEUES, slots, weights, each, tasks))
        self.client.declares_tasks = bool(tasks)

    def pause_server(self, op: DrawnOp) -> None:
        """Pause or resume this client as a worker, or the client with the next number."""
        name = f"c{self.client.id + (op.draw & 1)}"
        self.submit(c.SetServerPaused(name, op.draw % 3 == 0, "maintenance", f"c{self.client.id}"))


def counter_of(op: CounterOp | IncrementOp) -> str:
    return op.counter or KEYS[op.draw & 1]
