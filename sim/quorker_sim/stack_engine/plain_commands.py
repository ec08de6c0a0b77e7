"""Lets clients send plain commands, which the reference model judges until the first restore."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from quorker_core.errors import NotApplied, OperationError, QuorkerError, Unknown
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.catalogue import Command, JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_core.raft.messages import Entry
from quorker_core.session_terms import Resolve
from quorker_sim.client_requests.enqueues import EnqueuingClient
from quorker_sim.client_requests.recorder import CallRecorder, OnRead, unrecorded
from quorker_sim.client_requests.storage_api import StorageApiRequests
from quorker_sim.client_requests.store import OUTCOME_MS, Requests, StoreRequests
from quorker_sim.cluster.cases.operations import QUEUES, FetchOp, LockOp, Op, OpKind, SendOp
from quorker_sim.cluster.stories.narration.naming import caller_in
from quorker_sim.cluster.stories.words import asked_about, asked_to, format_record
from quorker_sim.oracles.applied_entries import Order
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.stack_engine.cancellation import CallCancelled, cancellable
from quorker_sim.stack_engine.fetches import hold_fetch
from quorker_sim.stack_engine.oracles.jobs import Checks
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.worker import RESTART_SECONDS, TaskRunner
from quorker_sim.stack_engine.workload import BackupContents, StackWorkload, TakenBackup
from quorker_sim.stories.events import Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.world.phrases import listed
from quorker_sim.world.text import fill
from quorker_sim.world.violation import Violation
from quorker_transport.client.client import Client
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Consistency
from quorker_transport.machine import running_on
from quorker_transport.member.node import Node


class StackClient(EnqueuingClient):
    """Implements `Requester` for one client process, so that the process can perform the operations
    of `SimClient`."""

    runner = TaskRunner
    more_requests: tuple[type[Requests], ...] = (StorageApiRequests,)
    _tasks: trio.Nursery

    def __init__(self, number: int, process: Process, cluster: Client | Node, checks: Checks) -> None:
        case = process.world.case
        self.id = number
        self.incarnation = process.computer.starts
        self.oracles = checks.jobs
        self._knobs = case.subject.jobs

        self.known_jobs = []
        self.recorder = CallRecorder(process.world.trace.story, number, lambda: process.is_dead)
        self.seen = self.open_calls = 0
        self.takes_jobs = self._knobs.clients - number >= self._knobs.visitors
        self.declares_tasks = self._is_open = False
        self.store_requests: StoreRequests = _StackReads(self, case)
        groups = [self.store_requests, *(kind(self, case) for kind in self.more_requests)]
        self._ways = {kind: way for group in groups for kind, way in group.ways().items()}
        self._ways[OpKind.ENQUEUE] = self.enqueue
        self._process = process
        self._cluster = cluster
        self._checks = checks
        self._session = cluster.own if isinstance(cluster, Node) else cluster.driver
        name = self._session.session.config.name
        self.holder = self.runner(number, name, process, cluster, checks, self.recorder)

    async def serve(self) -> None:
        """Perform operations and run jobs until the process is asked to stop."""
        async with trio.open_nursery() as self._tasks:
            async with self.holder.working(self._tasks) if self.takes_jobs else nullcontext():
                self._is_open = True
                self._set_limits()
                await self._process.stopping.wait()
            self._tasks.cancel_scope.cancel()

    def _set_limits(self) -> None:
        """Set the limits of the case. A deployment has them from time zero on."""
        world = self._process.world
        knobs = self._knobs
        limits = replace(
            DEFAULT_LIMITS,
            invisibility_ms=knobs.invisibility_ms,
            max_lost_deliveries=knobs.max_lost_deliveries,
        )
        if limits != DEFAULT_LIMITS and not world.origin_ns:
            self.submit(c.SetLimits(limits.values()), OUTCOME_MS)

    @property
    def waits(self) -> list[LockOp | FetchOp]:
        """Return the fetches and locks that wait to be granted."""
        return [*self.holder.waits.values()]

    @property
    def is_running(self) -> bool:
        return self._is_open and self._process.is_running

    def call(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run `work` in a task of this client's process, unless the process is ending."""

        async def counted() -> None:
            with self._process.judging():
                await work()
            self.open_calls -= 1

        if self.is_running:
            self.open_calls += 1
            with running_on(self._process.machine):
                self._tasks.start_soon(counted)

    @property
    def hindrance(self) -> str:
        """Return "down" or "frozen" if this client can make no call now, and otherwise ""."""
        if not self.is_running:
            return "down"
        return "frozen" if self.holder.paused and not self._process.is_syncing else ""

    def perform(self, op: Op, act: Callable[[], None] | None = None) -> None:
        """Perform an operation in the usual way of its kind, or else with `act`."""
        if self.hindrance:
            self.recorder.skip(op.kind, f"{caller_in(self._process.world.case)} was {self.hindrance}")
            return
        self._process.tell(asked_to(op))
        self.recorder.perform(op.kind, act or partial(self._perform, op))

    def _perform(self, op: Op) -> None:
        if isinstance(op, LockOp):
            self._wait_and_hold(op, partial(self.holder.lock, op, self.recorder.begin("AcquireLock")))
        elif isinstance(op, FetchOp) and self._knobs.reliable:
            self._wait_and_hold(op, partial(hold_fetch, self._cluster, op, self._knobs.work_ms, self.holder))
        elif op.kind is OpKind.CLOSE:
            self._process.stop(RESTART_SECONDS)
        else:
            with running_on(self._process.machine):
                self._ways[op.kind](op)

    def _wait_and_hold(self, op: LockOp | FetchOp, hold: Callable[[], Awaitable[None]]) -> None:
        async def noted() -> None:
            self.holder.waits[id(op)] = op
            await hold()
            self.holder.waits.pop(id(op), None)

        self.call(noted)

    # ------------------------------------------------------------------ what operations need

    @property
    def in_hand(self) -> Sequence[JobGrant]:
        return self.holder.running

    def wall_ms(self) -> int:
        return wall_ms()

    def note(self, what: str) -> None:
        self._process.world.note(what)

    def later(self, wait_ms: int, act: Callable[[], object]) -> None:
        act = self.recorder.continued(act)

        async def act_later() -> None:
            await trio.sleep(wait_ms / 1000)
            act()

        self.call(act_later)

    def subscribe(self) -> None:
        self.declares_tasks = False
        if self._session.worker is not None:
            self._session.worker.change(QUEUES, self._knobs.slots if self.takes_jobs else 0)

    def send_query(self, query: SimQuery) -> bool:
        raise NotImplementedError  # `_StackReads` calls `read` instead.

    def on_grant(self, grant: JobGrant) -> None:
        self._session.on_grants([grant])

    def submit(self, command: Command, patience_ms: int, resolve: Resolve | None = None) -> None:
        self.holder.sent_past.add(type(command))
        record = self.recorder.begin_command(command)
        self.call(partial(self._submit, command, patience_ms, resolve, record))

    async def _submit(
        self, command: Command, patience_ms: int, resolve: Resolve | None, record: Resolve
    ) -> None:
        value = None
        error = None
        try:
            send = partial(self._cluster.submit, command, timeout=patience_ms / 1000)
            # Nobody would release what a cancelled `AcquireLock` has taken.
            value = await (
                send
                if isinstance(command, c.AcquireLock | c.ReleaseLock)
                else cancellable(self._process, send)
            )()
        except OperationError as raised:
            error = raised
        if not self._process.is_dead:
            self._process.on_io()
            answer = recognized(repr(error or value))
            self._process.tell(
                Note(fill("{} is answered with {}", type(command).__name__, answer), Trait.ANSWER)
            )
            record(value, error)
            if isinstance(error, NotApplied | Unknown) and not isinstance(error, CallCancelled):
                self.note("call failed without an answer")
            if resolve is not None:
                resolve(value, error)

    def on_enqueued(self, orders: Sequence[Order], value: Decoded, error: QuorkerError | None) -> None:
        super().on_enqueued(orders, value, error)
        if error is not None or self._checks.is_restored:
            return
        for order, job_id in zip(orders, value, strict=True):
            self._checks.check_id(f"c{self.id}", order, job_id)
            self.seen = max(self.seen, self._checks.created_at[job_id])
        self.oracles.real_time.newest = max(self.oracles.real_time.newest, self.seen)

    async def read(
        self, name: str, about: str, *, linearizable: bool, record: OnRead = unrecorded
    ) -> Decoded:
        """Return the checked value of a query, or None if the cluster does not answer."""
        real_time = self.oracles.real_time
        query = SimQuery(0, name, about, linearizable, self.seen)
        floor = real_time.newest if linearizable else self.seen
        committed = self.oracles.judged_index
        consistency: Consistency = "linearizable" if linearizable else "local"
        try:
            ask = partial(self._cluster.query, name, query.arguments, consistency=consistency)
            answer = await cancellable(self._process, ask)()
        except OperationError as error:
            record(None, error, 0)
            return None
        record(answer.value, None, answer.applied_index)
        if not self._process.is_dead and not self._checks.is_restored:
            self._process.on_io()
            words = fill("reads the {} of {} as of {}", name, asked_about(name, about), answer.applied_index)
            self._process.tell(Note(words, Trait.READ))
            if answer.applied_index < committed:
                self.note("stale read")
            if isinstance(self._cluster, Client) and self._cluster.route.connections > 1 and floor:
                self.note("read on a later connection")
            real_time.on_read(answer.applied_index, floor, linearizable=linearizable)
            self.oracles.on_read(query, answer.applied_index, answer.value)
            self.seen = max(self.seen, answer.applied_index)
        return answer.value


class _StackReads(StoreRequests):
    """Sends the reads of operations through the real connection."""

    def query(self, name: str, about: str, *, linearizable: bool) -> None:
        assert isinstance(self.client, StackClient)
        record = self.client.recorder.begin_read(name, about)
        self.client.call(partial(self.client.read, name, about, linearizable=linearizable, record=record))


# ---------------------------------------------------------------------- the workload

POLL_SECONDS: Final = 0.035
PATIENCE_MS: Final = 1_000


class CommandWorkload(StackWorkload):
    """Performs the operations of the core engine's clients (`SimClient`) on the stack engine."""

    def __init__(self, stack: Stack, kind: type[StackClient] = StackClient) -> None:
        self._kind = kind
        self._checks = Checks(stack)
        self._story = stack.world.trace.story
        self._computers = [stack.computers[name] for name in stack.processes_of_clients]
        self.clients: dict[int, StackClient] = {}  # the newest process of each client
        self._served: set[StackClient] = set()  # the clients that have enqueued a job in this recovery
        self._restored: TakenBackup | None = None
        self._case = stack.world.case

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        self.clients[number] = self.new_client(number, process, cluster)
        await self.clients[number].serve()

    def new_client(self, number: int, process: Process, cluster: Client | Node) -> StackClient:
        return self._kind(number, process, cluster, self._checks)

    def perform(self, op: Op) -> None:
        if client := self.clients.get(op.node):
            client.perform(op)
        else:
            CallRecorder(self._story, op.node).skip(op.kind, f"{caller_in(self._case)} had not connected yet")

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        if self._restored is None:
            self._checks.on_entry(node, entry, outcome)

    def acknowledged(self) -> list[str]:
        return self._checks.lasting_jobs()

    def on_backup(self, backup: TakenBackup, contents: BackupContents) -> None:
        self._checks.check_holds("a backup", contents.store, backup.acknowledged)

    def on_restored(self, backup: TakenBackup) -> None:
        self._restored = backup
        self._checks.is_restored = True

    def begin_recovery(self) -> None:
        self._served.clear()

    def latest_wt(self) -> int:
        return self._checks.jobs.latest_due_wt

    @property
    def _cleaner(self) -> StackClient:
        """Return the client that winds the run up."""
        return self.clients[1]

    def missing(self, store: JobStore) -> str:
        if missing := self._owed_to_clients():
            return missing
        if commands := _winding_up(store):
            for command in commands:
                self._cleaner.submit(command, PATIENCE_MS)
            return Phrase(
                f"the command {format_record(commands[0])} has no effect", who=f"c{self._cleaner.id}"
            )
        if unfinished := self.unfinished(store):
            states = dict([*unfinished.items()][:3])
            return Phrase(listed([f"{job} is still {state}" for job, state in states.items()]), job=states)
        for session in store.sessions.values():
            for resource in (*session.locks.values(), *session.waits.values()):
                return Phrase(
                    f"session {session.id} still holds or awaits the lock on {resource}", lock=resource
                )
        return ""

    def unfinished(self, store: JobStore) -> dict[str, str]:
        return self._checks.jobs.unfinished(store)

    def _clients_to_serve(self) -> Iterable[int]:
        return range(1, len(self._computers) + 1)

    def _owed_to_clients(self) -> str:
        """Let each client enqueue and read a job. Return what does not work yet, or ""."""
        missing = ""
        for number in self._clients_to_serve():
            client = self.clients.get(number)
            if client is None or not client.is_running:
                missing = Phrase(f"c{number} does not start", who=f"c{number}")
            elif client.open_calls:
                missing = Phrase(f"a call of c{number} does not end", who=f"c{number}")
            elif client not in self._served:
                missing = Phrase(f"c{number} cannot enqueue and read a job", who=f"c{number}")
                client.call(partial(self._probe, client))
        return missing

    async def _probe(self, client: StackClient) -> None:
        if client.declares_tasks:  # jobs may wait for a worker with their task
            client.subscribe()
        order = client.enqueue(SendOp(0, client.id))
        client.recorder.on_probe(order)
        while order.fate == "asked":  # noqa: ASYNC110  # there is no event to wait for
            await trio.sleep(POLL_SECONDS)
        if order.fate != "acknowledged":
            return
        if await client.read("state", client.known_jobs[-1], linearizable=False):
            self._served.add(client)
        elif self._restored:  # No faults strike after a restore, so a failed read is a bug.
            problem = f"c{client.id} cannot read {client.known_jobs[-1]}, which it has just enqueued"
            raise Violation("liveness", problem, job=client.known_jobs[-1], read=f"c{client.id}")

    async def judge(self, store: JobStore) -> None:
        if self._restored:
            self._checks.check_holds("the restored cluster", store, self._restored.acknowledged)
        else:
            self._checks.jobs.compare(store)
            self._checks.jobs.scan(store)


def _winding_up(store: JobStore) -> list[Command]:
    """Return the commands that remove all schedules and end all pauses, so that all jobs can
    finish."""
    return [
        *map(c.RemoveRecurring, store.recurring),
        *(c.SetQueuePaused(queue.name, paused=False) for queue in store.queues.values() if queue.paused),
        *(c.SetServerPaused(name, paused=False) for name in store.paused_workers),
    ]
