"""Uses the cluster as an application does: it enqueues jobs, reads them, and runs them."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count

import trio

from quorker_core.errors import OperationError, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, JobGrant
from quorker_core.jobs.commands.new_job import NewJob
from quorker_sim.cases.case import QUEUES, JobsKnobs, Op, OpKind
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.checks import Ledger
from quorker_sim.real.devices import Process, Site
from quorker_sim.stories.story import Kind
from quorker_transport.client.client import TICK_MS_MAX
from quorker_transport.connection import Connection, Consistency, WorkerHandle


@dataclass(slots=True)
class Caller:
    """Describes a running client. `last_job` is the newest job that it has enqueued or read."""

    process: Process
    connection: Connection
    tasks: trio.Nursery
    last_job: str = ""


@dataclass(frozen=True, slots=True)
class Attempt:
    """Describes a job that a worker runs, until `scope` is cancelled."""

    job_id: str
    process: Process
    scope: trio.CancelScope


class Application:
    """Performs the operations of all clients, and checks each answer."""

    def __init__(self, site: Site, knobs: JobsKnobs) -> None:
        self.ledger = Ledger()
        self.callers: dict[int, Caller] = {}
        self.attempts: dict[int, Attempt] = {}  # by token
        self.open_calls = 0
        self._site = site
        self._knobs = knobs
        self._numbers = count(1)

    async def serve(self, number: int, process: Process, connection: Connection) -> None:
        """Be client `number`, and run jobs until cancelled."""
        async with (
            connection.worker(QUEUES, self._knobs.slots, self._cancel) as worker,
            trio.open_nursery() as tasks,
        ):
            caller = self.callers[number] = Caller(process, connection, tasks)
            while True:
                for grant in await worker.receive():
                    self._start(caller, worker, grant)

    def caller(self, number: int) -> Caller | None:
        """Return that client, or None while it is down."""
        caller = self.callers.get(number)
        return None if caller is None or caller.process.scope.cancel_called or self._site.is_over else caller

    # ------------------------------------------------------------------ calls

    async def perform(self, caller: Caller, op: Op) -> bool:
        """Perform an operation, and return whether it succeeded."""
        self.open_calls += 1
        try:
            if op.kind is OpKind.READ_LINEAR:
                await self._read(
                    caller, next(reversed(self.ledger.acknowledged.values()), ""), "linearizable"
                )
                return True
            if op.kind is OpKind.ENQUEUE:
                await self._enqueue(caller, op)
            await self._read(caller, caller.last_job, "local")
        except OperationError as error:
            self._site.tell(caller.process.name, Kind.OPERATION, f"{op.kind} raises {error!r}")
            return False
        finally:
            self.open_calls -= 1
        return True

    async def _enqueue(self, caller: Caller, op: Op) -> None:
        lane, name = caller.process.name, f"order{next(self._numbers)}"
        job = NewJob("task", name.encode(), op.queue, op.priority)
        self._site.tell(lane, Kind.OPERATION, f"enqueues {name}")
        try:
            (job_id,) = await caller.connection.submit(EnqueueJobs((job,)), timeout=op.patience_ms / 1000)
        except OperationError as error:
            if not isinstance(error, Unknown) and not caller.process.is_dead:
                self.ledger.refused.add(job.args)
            raise
        if not caller.process.is_dead:
            self._site.tell(lane, Kind.OPERATION, f"{name} is acknowledged as {job_id}")
            caller.last_job = self.ledger.acknowledged[job.args] = job_id

    async def _read(self, caller: Caller, job_id: str, consistency: Consistency) -> None:
        if not job_id:
            return
        answer = await caller.connection.query("state", {"job_id": job_id}, consistency=consistency)
        if answer.value is None:
            oracle = "reads never go back [C4]" if consistency == "local" else "linearizable read [C4]"
            raise Violation(oracle, f"{caller.process.name} does not find {job_id}")
        caller.last_job = job_id

    # ------------------------------------------------------------------ jobs

    def _start(self, caller: Caller, worker: WorkerHandle, grant: JobGrant) -> None:
        process = caller.process
        if process.is_dead:
            return
        self.ledger.on_started(process.name, grant.job_id, grant.token)
        if caller.connection.lease_seconds <= 0:  # the grant was on its way for too long
            worker.release_nowait(grant)
            return
        for other in self.attempts.values():
            if other.job_id == grant.job_id and not other.scope.cancel_called and not other.process.is_dead:
                raise Violation(
                    "no overlap [T3]", f"{other.process.name} and {process.name} both run {grant.job_id}"
                )
        attempt = self.attempts[grant.token] = Attempt(grant.job_id, process, trio.CancelScope())
        caller.tasks.start_soon(self._run, caller, attempt, worker, grant)

    async def _run(self, caller: Caller, attempt: Attempt, worker: WorkerHandle, grant: JobGrant) -> None:
        process, what, token = attempt.process, grant.job_id, grant.token
        self._site.tell(process.name, Kind.HOLD, f"holds {what} by {token}", what=what, token=token)
        try:
            with attempt.scope:
                await trio.sleep(process.draw.randint(0, 4 * self._knobs.work_ms) / 1000)
        finally:
            del self.attempts[token]
            self._site.tell(
                process.name, Kind.LET_GO, f"no longer holds {what} by {token}", what=what, token=token
            )
        if attempt.scope.cancel_called:
            worker.release_nowait(grant)
        elif caller.connection.lease_seconds < -TICK_MS_MAX / 1000:
            raise Violation("no overlap [T3]", f"{process.name} still ran {what} after its lease had ended")
        else:
            worker.complete_nowait(grant, b"")

    def _cancel(self, token: int, _: str) -> None:
        if token in self.attempts:
            self.attempts[token].scope.cancel()
