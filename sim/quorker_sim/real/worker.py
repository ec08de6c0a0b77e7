"""Runs the app's real worker and locks in a simulated process.

The worker gets an executor whose tasks sleep on trio, and tell the oracles when they start and end.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import cache
from typing import Final

import trio

from quorker.application import App
from quorker.client.gateway import LoopGateway
from quorker.client.lock_requests import Hold, LockRequest, hold_lock, why_lost
from quorker.options import WorkerSettings
from quorker.tasks import RegisteredTask
from quorker.values.failure import Failure
from quorker.worker.backlog import GrantedJob, PrefetchRun
from quorker.worker.children import Done
from quorker.worker.worker import serve_jobs
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.session_terms import Resolve
from quorker_sim.cases.case import QUEUES, JobsKnobs, Op
from quorker_sim.clients.ordering import POISON, RETRIES
from quorker_sim.oracles.checks import Violation
from quorker_sim.real.app_support import GRACE_SECONDS, Members
from quorker_sim.real.checks import Checks
from quorker_sim.real.devices import Process
from quorker_transport.connection import Connection

TASKS: Final = ("task", "tick", "tock", POISON)
FAILURES: Final = 0.1  # the chance that an attempt fails, if its job would be retried soon
RESTART_SECONDS: Final = 0.04
NOTICE_SECONDS: Final = 0.05  # A process must notice a deadline within this time.


async def _work(seconds: float) -> None:
    await trio.sleep(seconds)


@cache
def _app() -> App:
    app = App("simulated", runs_in="trio")
    for name in TASKS:
        app.task(name=name)(_work)
    return app


class Holder:
    """Runs the jobs and holds the locks of client `id`. It is the executor of the worker."""

    run_on_asyncio = None

    def __init__(self, number: int, process: Process, connection: Connection, checks: Checks) -> None:
        self.id = number
        self.running: list[JobGrant] = []
        self._process = process
        self._connection = connection
        self._checks = checks
        self._knobs = process.site.case.jobs or JobsKnobs()
        process.at_end.append(lambda: checks.beliefs.forget(self))

    @property
    def paused(self) -> bool:
        return self._process in self._process.site.frozen

    @property
    def waking(self) -> bool:
        return trio.current_time() < self._process.resumed_at + NOTICE_SECONDS

    @asynccontextmanager
    async def working(self, tasks: trio.Nursery) -> AsyncGenerator[None]:
        """Run jobs during the block, and then shut down as `quorker worker` does."""
        settings = WorkerSettings(self._knobs.slots, QUEUES, GRACE_SECONDS)
        async with serve_jobs(LoopGateway(self._connection, tasks, Members()), _app(), self, settings):
            yield

    async def run(self, task: RegisteredTask, job: GrantedJob, _: PrefetchRun | None, /) -> Done | Failure:
        process, grant, is_calm = self._process, job.grant, self._process.site.is_calm
        if grant.task == POISON and self.id > self._knobs.colocated and not is_calm:
            process.restart_seconds = RESTART_SECONDS
            process.kill("is killed by a job")
        if process.is_dead:
            await trio.sleep_forever()
        with process.judging():
            self._check_lease(f"starts {grant.job_id}")
            self._checks.on_started(self, grant)
        if grant.is_prefetched:
            process.site.note("prefetched job started")
        self.running.append(grant)
        try:
            await task.function(0 if is_calm else process.draw.randint(0, 4 * self._knobs.work_ms) / 1000)
        finally:
            self.running.remove(grant)
            self._checks.beliefs.let_go(grant.job_id, grant.token)
            with process.judging():
                self._check_lease(f"has run {grant.job_id} until now")
        if not is_calm and self._is_retried_soon(grant) and process.draw.random() < FAILURES:
            return Failure(("Error",), "it happens", "")
        self._checks.returned.add(grant.job_id)
        return Done(b"done")

    def _is_retried_soon(self, grant: JobGrant) -> bool:
        model = self._checks.jobs.model
        job = None if model is None else model.state.jobs.get(grant.job_id)
        return job is not None and job.spec.retry is not None and job.spec.retry in RETRIES

    def _check_lease(self, act: str) -> None:
        late = -self._connection.lease_seconds
        if late > NOTICE_SECONDS and not self.waking:
            raise Violation(
                "no overlap [T3]", f"c{self.id} {act}, {late:.3f} s after its lease may have ended"
            )

    async def lock(self, op: Op, record: Resolve) -> None:
        """Take a lock, and hold it for a while or until it is reported as lost."""
        resource, beliefs = f"resource {op.resource}", self._checks.beliefs
        what, tokens = f"lock {resource}", list[int]()

        def let_go(_: str = "") -> None:
            for token in tokens:
                beliefs.let_go(what, token)

        def on_granted(_: object) -> None:
            held = hold.granted.result()
            record(held.token, None)
            if not self._process.is_dead and not why_lost(self._connection, held):
                tokens.append(held.token)
                with self._process.judging():
                    beliefs.hold(what, held.token, self)
            tasks.start_soon(release_later)

        async def release_later() -> None:
            try:
                await trio.sleep(op.hold_ms / 1000)
            finally:
                let_go()
                hold.release.set()

        hold = Hold(LockRequest(resource, 0, op.hold_ms / 1000 if op.wait else 0), let_go)
        hold.granted.add_done_callback(on_granted)
        async with trio.open_nursery() as tasks:
            try:
                await hold_lock(self._connection, hold)
            except QuorkerError as error:
                record(None, error)
