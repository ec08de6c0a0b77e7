"""Runs clients that perform a scenario's operations on real members.

Proposals of bare Raft members become jobs and register writes in turn. Reads are linearizable reads
of these registers.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final

import trio

from quorker.demo.ledger import Execution
from quorker_core.errors import NotApplied, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import (
    AcquireLock,
    DeleteJob,
    EnqueueJobs,
    EnqueueUnique,
    ReleaseLock,
    RequeueJob,
    SetRangeInHash,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_jepsen_like.enqueues import CallOutcomes
from quorker_jepsen_like.links import Proxies
from quorker_jepsen_like.real.knobs import jobs_of
from quorker_jepsen_like.real.pace import Stopwatch, TimeScale
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_sim.cases.case import Case
from quorker_sim.client_requests.enqueues import RETRIES
from quorker_sim.cluster.cases.operations import (
    OF_MEMBERSHIP,
    EnqueueOp,
    JobOp,
    LockOp,
    Op,
    OpKind,
    ProposeOp,
    RecurOp,
    TaskOp,
)
from quorker_sim.cluster.cases.subjects import Members
from quorker_sim.oracles.linearizability.histories import HistoryLine, LineKind
from quorker_sim.stories.calls import FAILED, OK, SKIPPED, UNKNOWN, CallRecord
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import MS, SECOND
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection
from quorker_transport.machine import REAL, running_on

# Operations are spread over many registers, which keeps each linearizability search small.
REGISTERS: Final = 16
FIELD: Final = "value"
LOCK_HELD: Final = "lock_held"
PATIENCE_SECONDS: Final = 8.0
DEFINITE_SECONDS: Final = 60.0  # long, because a client must learn whether it holds a lock
SESSION_SECONDS: Final = 120.0  # longer than any run, so no lock expires
BARE_JOB_MS: Final = 5
PLAIN_ENQUEUE: Final = EnqueueOp(0, 0)
OUTCOMES: Final = {LineKind.OK: OK, LineKind.FAIL: FAILED, LineKind.INFO: UNKNOWN}


class ScenarioClient:
    """Runs a client that reconnects to one of its addresses until its nursery is cancelled. The
    client reads the clocks of `machine`."""

    def __init__(self, name: str, addresses: Sequence[str]) -> None:
        self.name = name
        self.machine = REAL
        self.known_jobs: list[str] = []
        self.known_batches: list[str] = []
        self.wants: set[str] = set()
        self._addresses = addresses
        self._connection: Connection | None = None
        self._changed = trio.Event()
        self._life = trio.CancelScope()
        self._calls: set[trio.CancelScope] = set()
        self._down = 0.0

    async def run(self) -> None:
        while True:
            with trio.CancelScope() as self._life, running_on(self.machine):
                await self._live()
            self._connection = None
            self.wants.clear()
            await trio.sleep(self._down)
            self._down = 0.0

    async def _live(self) -> None:
        try:
            async with open_client(self._addresses, name=self.name, session_ttl=SESSION_SECONDS) as opened:
                self._connection = opened
                changed, self._changed = self._changed, trio.Event()
                changed.set()
                await trio.sleep_forever()
        except NotApplied:
            return  # no member answered: reconnect

    def crash(self, seconds: float) -> None:
        """Drops the connection and all calls in progress."""
        self._down = seconds
        self._life.cancel()
        for call in self._calls:
            call.cancel()

    async def ask(self, what: Callable[[Connection], Awaitable[None]]) -> None:
        """Call `what` with the connection once this client is connected. Return early if the client
        crashes, or if it cannot connect because its member was removed."""
        with trio.move_on_after(DEFINITE_SECONDS) as scope, running_on(self.machine):
            self._calls.add(scope)
            try:
                while self._connection is None:
                    await self._changed.wait()
                scope.deadline = math.inf
                await what(self._connection)
            finally:
                self._calls.discard(scope)


@dataclass(slots=True)
class CallLog:
    """Records the calls and answers of all clients. `lines` is the history for the linearizability
    check, in which each call counts as a separate process. `timed` has the same items and the
    enqueue calls, each with its time.

    The other fields hold what `verdict.py` needs to know of the operations in `requests.py` and
    `scripts.py`."""

    asked: CallOutcomes = field(default_factory=CallOutcomes)
    lines: list[HistoryLine] = field(default_factory=list[HistoryLine])
    requeued: Counter[str] = field(default_factory=Counter[str])
    timed: list[tuple[float, HistoryLine]] = field(default_factory=list[tuple[float, HistoryLine]])
    brief: dict[str, int] = field(default_factory=dict[str, int])  # the wall time that each job waits for
    deleted: set[str] = field(default_factory=set[str])  # brief jobs that need not run
    offered: set[str] = field(default_factory=set[str])
    callbacks: dict[str, Sequence[str]] = field(
        default_factory=dict[str, Sequence[str]]
    )  # with their batch's jobs
    schedules: dict[str, set[RecurOp]] = field(default_factory=dict[str, set[RecurOp]])
    """What was asked of each schedule."""
    malformed: Counter[bool] = field(default_factory=Counter[bool])  # by whether they were refused
    holds: dict[int, Execution] = field(default_factory=dict[int, Execution])  # of fetches and locks
    settled: set[str] = field(default_factory=set[str])  # fetched jobs that were acknowledged
    numbers_of_ops: dict[Op, list[int]] = field(default_factory=dict[Op, list[int]])  # the tags of their jobs
    miscounted: int = 0
    skipped: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    told: list[tuple[float, str]] = field(default_factory=list[tuple[float, str]])
    _numbers: count[int] = field(default_factory=lambda: count(1))

    def number(self) -> int:
        return next(self._numbers)

    def calls(self, began: float) -> list[CallRecord]:
        """Return the calls in `timed`, with times that count from `began`."""
        calls: dict[int, CallRecord] = {}
        for moment, line in self.timed:
            at_ns = round((moment - began) * SECOND)
            if line.kind is LineKind.INVOKE:
                calls[line.process] = CallRecord(ProcessId(""), line.function, str(line.value), at_ns)
            else:
                calls[line.process].end(at_ns, OUTCOMES[line.kind], str(line.value))
        skipped = (
            CallRecord(ProcessId(""), kind, "", round((moment - began) * SECOND), outcome=SKIPPED, result=why)
            for moment, kind, why in self.skipped
        )
        return [*calls.values(), *skipped]

    def tell(self, sentence: str) -> None:
        self.told.append((trio.current_time(), sentence))

    def begin(self, function: str) -> Resolve:
        """Record a call only in `timed`, and return the function that records its answer."""
        process = self.number()

        def note(kind: LineKind, value: Decoded) -> None:
            self.timed.append((trio.current_time(), HistoryLine(process, kind, function, value)))

        def resolve(value: Decoded, error: QuorkerError | None) -> None:
            failure = LineKind.INFO if isinstance(error, Unknown) else LineKind.FAIL
            note(failure if error else LineKind.OK, value)

        note(LineKind.INVOKE, None)
        return resolve

    async def call(
        self, function: str, argument: object, key: Hashable, answer: Callable[[], Awaitable[object]]
    ) -> Decoded:
        """Records a call and returns its answer, None for a failed or unknown call."""
        process = self.number()

        def note(kind: LineKind, value: Decoded) -> None:
            self.lines.append(HistoryLine(process, kind, function, value, key))
            self.timed.append((trio.current_time(), self.lines[-1]))

        note(LineKind.INVOKE, argument)
        try:
            value = await answer()
        except NotApplied, Rejected:
            note(LineKind.FAIL, argument)
            return None
        except Unknown:
            note(LineKind.INFO, argument)
            return None
        note(LineKind.OK, value)
        return value


class ScenarioWorkload:
    """Performs the operations of one case. If the case has no job store, the client with the number
    0 may connect to any member."""

    def __init__(
        self, case: Case[Members], links: Proxies, pace: TimeScale, stopwatch: Stopwatch | None = None
    ) -> None:
        self._stopwatch = stopwatch or Stopwatch()
        self.record = CallLog()
        self._case = case
        self._jobs = jobs_of(case)
        self._pace = pace
        self._tasks = recorded_app().tasks
        self._proposals = count()
        self.clients = {
            number: ScenarioClient(f"c{number}", self._homes(number, links)) for number in self._numbers()
        }

    def _numbers(self) -> range:
        jobs = self._jobs
        return range(len(self._case.nodes) + 1) if jobs is None else range(1, jobs.clients + 1)

    def _homes(self, number: int, links: Proxies) -> list[str]:
        """Return the addresses that a client connects to, which belong to one member or to all
        members."""
        jobs = self._jobs
        bound = number != 0 if jobs is None else number <= jobs.colocated
        return [links.fronts[number].address] if bound else [front.address for front in links.fronts.values()]

    async def run(self, started: float, nursery: trio.Nursery) -> None:
        """Perform the case's operations, and wait until every call has returned. The clients keep
        running in `nursery`."""
        self._connect(nursery)
        async with trio.open_nursery() as calls:
            for op in self._case.subject.ops:
                if op.kind not in OF_MEMBERSHIP:  # The nemesis changes the membership.
                    calls.start_soon(self.perform, op, started)

    def _connect(self, nursery: trio.Nursery) -> None:
        for client in self.clients.values():
            nursery.start_soon(client.run)

    async def perform(self, op: Op, started: float) -> None:
        """Perform an operation at its time, which counts from `started`."""
        await self._stopwatch.sleep_until(started + self._pace.seconds(op.at_ns))
        await self._perform_now(op, self.clients[op.node])

    async def _perform_now(self, op: Op, client: ScenarioClient) -> None:
        await client.ask(partial(self._ask, op, client))

    async def _ask(self, op: Op, client: ScenarioClient, connection: Connection) -> None:
        match op:
            case ProposeOp():
                await self._propose(op, client, connection)
            case EnqueueOp():
                await self.enqueue(client.known_jobs, connection, op, self._pace.seconds(op.patience_ms * MS))
            case LockOp():
                await self._lock(op, client, connection)
            case JobOp(kind=OpKind.DELETE | OpKind.REQUEUE):
                await self._change(op, client, connection)
            case Op(kind=OpKind.READ | OpKind.READ_LINEAR):
                await self._read(connection)
            case _:
                raise NotImplementedError(op.kind)

    # ------------------------------------------------------------------ jobs

    async def _propose(self, op: ProposeOp, client: ScenarioClient, connection: Connection) -> None:
        turn = next(self._proposals)
        if turn % 2 or op.count > 1:
            await self.enqueue(client.known_jobs, connection, PLAIN_ENQUEUE, PATIENCE_SECONDS, op.count)
        else:
            await self._write(connection, turn)

    async def enqueue(
        self, known_jobs: list[str], connection: Connection, op: EnqueueOp, patience: float, number: int = 1
    ) -> None:
        """Enqueue this number of jobs in one command."""
        jobs = tuple([self._new_job(op) for _ in range(number)])

        async def submit() -> list[tuple[str, bool]]:
            if op.unique or op.asks_existed:
                return [*zip(*await connection.submit(EnqueueUnique(jobs), timeout=patience), strict=True)]
            return [(each, False) for each in await connection.submit(EnqueueJobs(jobs), timeout=patience)]

        known_jobs.extend(await self._create(jobs, submit))

    async def _create(
        self, jobs: Sequence[NewJob], submit: Callable[[], Awaitable[list[tuple[str, bool]]]]
    ) -> list[str]:
        """Record a call that creates jobs, and return their ids, or none after an error. `submit`
        returns each job's id, and whether it is that of an older job."""
        requested = self.record.asked
        numbers = [int(job.tags[0]) for job in jobs]
        requested.unknown.update(numbers)  # The jobs' outcomes stay unknown unless an answer comes.

        def note(kind: LineKind, value: object) -> None:
            self.record.timed.append((trio.current_time(), HistoryLine(numbers[0], kind, "enqueue", value)))

        note(LineKind.INVOKE, numbers)
        ids: list[str] = []
        try:
            answers = await submit()
        except Unknown:
            note(LineKind.INFO, numbers)
            return []
        except NotApplied, Rejected:
            note(LineKind.FAIL, numbers)
            requested.refused.update(numbers)
        else:
            ids = [job_id for job_id, _ in answers]
            pairs = zip(answers, numbers, strict=True)
            requested.acknowledged.update(
                (job_id, number) for (job_id, is_old), number in pairs if not is_old
            )
            note(LineKind.OK, ids)
        requested.unknown.difference_update(numbers)
        return ids

    def _new_job(self, op: EnqueueOp = PLAIN_ENQUEUE) -> NewJob:
        """Return a job whose tag is a new number."""
        own_ms = op.work_ms if isinstance(op, TaskOp) else 0
        work_ms = own_ms or (self._jobs.work_ms if self._jobs else BARE_JOB_MS)
        task = self._tasks["poison" if op.poison else "deliver"].using(tags=[str(self.record.number())])
        job = task.new_job(self._pace.seconds(work_ms * MS), b"")
        return job._replace(
            queue=op.queue,
            priority=op.priority,
            timeout_ms=self._pace.ms(work_ms * op.timeout),
            retry=RETRIES[op.jitter] if op.timeout or op.jitter else job.retry,
            delay_ms=self._pace.ms(op.delay_ms),
            unique_key=f"key {op.key}" if op.unique else "",
        )

    async def _change(self, op: JobOp, client: ScenarioClient, connection: Connection) -> None:
        if not client.known_jobs:
            return
        job_id = client.known_jobs[op.job % len(client.known_jobs)]
        command = DeleteJob(job_id) if op.kind is OpKind.DELETE else RequeueJob(job_id)
        self.record.requeued[job_id] += op.kind is OpKind.REQUEUE
        try:
            await connection.submit(command, timeout=PATIENCE_SECONDS)
        except QuorkerError:
            return  # Errors are ignored: the job must finish whether or not the command took effect.

    # ------------------------------------------------------------------ registers and locks

    async def _write(self, connection: Connection, turn: int) -> None:
        key = f"register {turn // 2 % REGISTERS}"
        text = str(turn)
        command = SetRangeInHash(key, ((FIELD, text),))
        await self.record.call("put", text, key, lambda: connection.submit(command, timeout=PATIENCE_SECONDS))

    async def _read(self, connection: Connection) -> None:
        key = f"register {self.record.number() % REGISTERS}"

        async def read() -> str:
            with trio.move_on_after(PATIENCE_SECONDS):
                requested = {"key": key, "field": FIELD}
                answer = await connection.query("hash_value", requested, consistency="linearizable")
                return answer.value or ""
            raise NotApplied("no answer")

        await self.record.call("get", None, key, read)

    async def _lock(self, op: LockOp, client: ScenarioClient, connection: Connection) -> None:
        """Try to take a lock, and hold it or wait for it as long as a simulated client would."""
        key = f"resource {op.resource}"
        if key in client.wants:
            return
        client.wants.add(key)
        command = AcquireLock(key, wait=op.wait)
        hold_seconds = self._pace.seconds(op.hold_ms * MS)

        async def acquire() -> int | None:
            try:
                state, token = await connection.submit(command, timeout=DEFINITE_SECONDS)
            except Rejected as error:
                if error.reason != LOCK_HELD:
                    raise
                return None
            if state == "waiting":
                await trio.sleep(hold_seconds)
                # This ends the wait, or releases the lock if it was granted meanwhile.
                await _release(connection, key, token)
                raise Unknown(f"{key} may have been granted during the wait")
            return int(token)

        token = await self.record.call("acquire", None, key, acquire)
        if token is not None:
            await trio.sleep(hold_seconds)
            await self.record.call("release", token, key, lambda: _release(connection, key, token))
        client.wants.discard(key)


async def _release(connection: Connection, key: str, token: int) -> bool:
    """Release a lock, and return whether this client still held it."""
    try:
        await connection.submit(ReleaseLock(key, token), timeout=DEFINITE_SECONDS)
    except Rejected:
        return False
    return True
