"""Runs the app's real worker and locks in a simulated process.

The worker gets an executor whose tasks sleep on trio, and tell the oracles when they start and end.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import cache, partial
from typing import Final

import trio

from quorker.application import App
from quorker.client.gateway import LoopGateway
from quorker.client.lock_requests import Hold, LockRequest, hold_lock
from quorker.errors import LockTimeout
from quorker.options import WorkerSettings
from quorker.tasks import RegisteredTask
from quorker.values.failure import Failure
from quorker.worker.children import Done
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker.worker.worker import serve_jobs
from quorker_core.errors import NotApplied, QuorkerError
from quorker_core.jobs.commands.catalogue import Command, JobGrant
from quorker_core.session_terms import Resolve
from quorker_sim.client_requests.enqueues import POISON, RETRIES, is_cut_short
from quorker_sim.client_requests.recorder import CallRecorder
from quorker_sim.client_requests.scripts import disturbs_fetches, lock_wait_ms, resource_of
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.operations import QUEUES, FetchOp, LockOp
from quorker_sim.cluster.stories.facts import name_in
from quorker_sim.cluster.stories.holders import fetch_of, lock_on
from quorker_sim.stack_engine.app_support import Members
from quorker_sim.stack_engine.cancellation import cancellable
from quorker_sim.stack_engine.oracles.jobs import Checks
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.stack_engine.prefetch_runs import PrefetchRuns
from quorker_sim.stack_engine.process import Process
from quorker_sim.world.units import MS, SECOND
from quorker_transport.connection import Connection
from quorker_transport.hangfire_api.transaction import LeasedJob
from quorker_transport.lease_watch import why_lost

TASKS: Final = ("task", "tick", "tock", POISON)
FAILURES: Final = 0.1  # the chance that an attempt fails, if its job would be retried soon
INSTANT: Final = 0.3  # the chance that a later job of a run succeeds at once
RESULT: Final = b"done"
RESTART_SECONDS: Final = 0.04


async def _work(seconds: float) -> None:
    await trio.sleep(seconds)


@cache
def _app() -> App:
    app = App("simulated", runs_in="trio")
    for name in TASKS:
        app.task(name=name)(_work)
    return app


class TaskRunner(Holder):
    """Runs the jobs and holds the locks of client `id`. It is the executor of the worker, and the
    `FetchWatcher` of scripted fetches."""

    run_on_asyncio = None

    def __init__(
        self,
        number: int,
        name: str,
        process: Process,
        connection: Connection,
        checks: Checks,
        recorder: CallRecorder,
    ) -> None:
        super().__init__(number, process, connection, checks.leases)
        self.running: list[JobGrant] = []
        # The fetches and locks that are not granted yet, by their `id`.
        self.waits: dict[int, LockOp | FetchOp] = {}
        self.begun: set[int] = set()  # the tokens of all jobs, fetches and locks that it has used
        self.sent_past: set[type[Command]] = set()  # the kinds of commands that operations sent themselves
        self.name = name  # by which an operator pauses the worker
        self._checks = checks
        self._recorder = recorder
        self._knobs = process.world.subject.jobs
        self.slots_max = self._knobs.slots
        self._is_disturbed = disturbs_fetches(process.world.case)
        self._runs = PrefetchRuns(self._finish_at_once)

    @property
    def app(self) -> App:
        return _app()

    @property
    def queues(self) -> tuple[str, ...]:
        return QUEUES

    @property
    def has_free_slot(self) -> bool:
        return self.worker is not None and len(self.running) < self.slots_max

    def hold(self, what: str, token: int, *, knows_it_is_late: bool = False) -> None:
        self.begun.add(token)
        super().hold(what, token, knows_it_is_late=knows_it_is_late)

    @asynccontextmanager
    async def working(self, tasks: trio.Nursery) -> AsyncGenerator[None]:
        """Run jobs during the block, and then shut down as `quorker worker` does."""
        settings = WorkerSettings(self._knobs.slots, self.queues, self._knobs.grace_ms / 1000)
        gateway = LoopGateway(self._connection, tasks, Members())
        async with serve_jobs(gateway, self.app, self, settings) as self.worker:
            yield

    async def prepare(self, *_: object) -> None:
        """Do nothing, because these tasks have no filters."""

    async def run(self, task: RegisteredTask, job: GrantedJob, run: PrefetchRun | None, /) -> Done | Failure:
        process = self.process
        grant = job.grant
        is_calm = self.process.world.is_calm
        if grant.task == POISON and self.id > self._knobs.colocated and not is_calm:
            process.restart_seconds = RESTART_SECONDS
            process.kill("is killed by a job")
        async with self.attempt(grant):
            if is_calm and is_cut_short(grant, self._knobs, self._checks.jobs):
                process.world.note(CUT_SHORT)
            seconds = self.work_seconds(0 if is_calm else self._work_ms(grant) / 1000)
            if run is None or self._knobs.reliable or grant.timeout_ms or not grant.is_prefetched:
                self._recorder.on_work(grant.token, round(seconds * SECOND))
                await task.function(seconds)
            else:
                await self._runs.work(job, run, seconds)
        may_fail = not is_calm and not self._knobs.reliable
        if may_fail and self._is_retried_soon(grant) and process.draw.random() < FAILURES:
            return Failure(("Error",), "it happens", "")
        self._checks.returned.add(grant.job_id)
        return Done(RESULT)

    @asynccontextmanager
    async def attempt(self, grant: JobGrant) -> AsyncGenerator[None]:
        """Tell the oracles that a job runs during the block."""
        process = self.process
        if process.is_dead:
            await trio.sleep_forever()
        with process.judging():
            self._checks.on_started(self, grant)
        if grant.is_prefetched:
            process.world.note("prefetched job started")
        self.running.append(grant)
        try:
            yield
        finally:
            self.running.remove(grant)
            self.let_go(grant.job_id, grant.token)

    def _finish_at_once(self, grant: JobGrant) -> bytes | None:
        if self.process.is_dead or self.process.draw.random() >= INSTANT:
            return None
        with self.process.judging():
            self._checks.on_started(self, grant)
        self.let_go(grant.job_id, grant.token)
        self._checks.returned.add(grant.job_id)
        return RESULT

    def _work_ms(self, grant: JobGrant) -> int:
        knobs = self._knobs
        order = self._checks.jobs.orders.get(name_in(grant.args))
        if order and order.work_ms:
            return order.work_ms
        return knobs.work_ms if knobs.reliable else self.process.draw.randint(0, 4 * knobs.work_ms)

    def _is_retried_soon(self, grant: JobGrant) -> bool:
        model = self._checks.jobs.model
        job = None if model is None else model.state.jobs.get(grant.job_id)
        return job is not None and job.spec.retry is not None and job.spec.retry in RETRIES

    def begin_call(self, kind: str, request: str) -> Resolve:
        return self._recorder.begin(request, kind)

    def on_fetch_held(self, op: FetchOp, job: LeasedJob) -> None:
        self.waits.pop(id(op), None)
        self.begun.add(job.token)
        self._recorder.on_work(job.token, (op.work_ms or self._knobs.work_ms) * MS)
        if op.renew and not self._is_disturbed:
            self.hold(fetch_of(job.job_id), job.token)
        elif not self.process.is_dead:
            self._leases.beliefs.hold(fetch_of(job.job_id), job.token, self, may_overlap=True)

    def on_fetch_left(self, job: LeasedJob, *, is_lost: bool) -> None:
        if is_lost:
            self._recorder.on_given_up(job.token)
        let_go = self.let_go_of_timed if job.token in self.tokens else self._leases.beliefs.let_go
        let_go(fetch_of(job.job_id), job.token)

    async def lock(self, op: LockOp, record: Resolve) -> None:
        """Take a lock, and hold it for a while or until it is reported as lost."""
        resource = resource_of(op)
        tokens = list[int]()
        gave_up = trio.Event()  # A cancelled caller does not use a lock that it still gets.

        def let_go(_: str = "") -> None:
            gave_up.set()
            for token in tokens:
                self.let_go(lock_on(resource), token)

        def on_granted(_: object) -> None:
            held = hold.granted.result()
            self.waits.pop(id(op), None)
            record(held.token, None)
            if not gave_up.is_set() and not why_lost(self._connection, held):
                tokens.append(held.token)
                self.hold(lock_on(resource), held.token)
            tasks.start_soon(release_later)

        async def release_later() -> None:
            try:
                await trio.sleep(op.hold_ms / 1000)
            finally:
                let_go()
                hold.release.set()

        hold = Hold(LockRequest(resource, 0, lock_wait_ms(op) / 1000), let_go)
        hold.granted.add_done_callback(on_granted)
        async with trio.open_nursery() as tasks:
            try:
                with self.asking(resource):
                    await cancellable(self.process, partial(hold_lock, self._connection, hold), let_go)()
            except QuorkerError as error:
                if not hold.granted.done():
                    record(None, NotApplied(str(error)) if isinstance(error, LockTimeout) else error)
