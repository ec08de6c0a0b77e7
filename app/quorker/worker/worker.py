"""The worker of one connection: runs the jobs that the store grants and reports their outcome.

The store and the session decide about leases, retries and the next job.
"""

from __future__ import annotations

import difflib
import logging
import re
import threading
from collections.abc import AsyncGenerator, Awaitable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from contextvars import copy_context
from functools import partial
from typing import Final

import trio

from quorker.context import JobContext, JobLogs, job_context, timeout_seconds
from quorker.durable.runner import RunEnded
from quorker.filters import Delete, Fail, FilterChain, GiveBack, Outcome, Succeed
from quorker.jobs import Parent
from quorker.options import WorkerSettings
from quorker.runtime.importing import ModuleLocation, Postponed
from quorker.tasks import AppHost, RegisteredTask, result_limit
from quorker.telemetry import sentry
from quorker.telemetry.messaging import WorkerCounts
from quorker.values.failure import Failure, raised_failure, timed_out
from quorker.values.printable import printable
from quorker.worker.app_loading import describe_app
from quorker.worker.asyncio_filters import with_asyncio_hooks
from quorker.worker.attempts import (
    Executor,
    FilteredAttempt,
    RunsAttempts,
    part_for_worker,
)
from quorker.worker.backlog import Backlog, GrantedJob, RecentJobs, Run
from quorker.worker.children import Done
from quorker.worker.hook_tasks import open_hook_tasks
from quorker.worker.large_values import store_result, sweep_regularly
from quorker.worker.loops import (
    CLEAN_UP_SECONDS,
    ReusedScope,
    open_asyncio_loop,
    open_loose_nursery,
    watch_steps,
)
from quorker.worker.other_apps import RequestRouter
from quorker.worker.outcomes import ReportReply, call_applied_hooks, command_of, elect, undo_before_deletion
from quorker.worker.pool import Preload, open_child_pool
from quorker.worker.reloaders import WorkerGateway, is_served_elsewhere, only_restarts_the_app
from quorker.worker.task_lookup import locate_task
from quorker.worker.watchdog import LeaseOver
from quorker_core.errors import OperationError, QuorkerError, abridged
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import Command, JobGrant
from quorker_transport.connection import LENT_MAX, WorkerHandle
from quorker_transport.machine import this_machine

logger = logging.getLogger("quorker.worker")

REPORT_SECONDS: Final = 5.0
TEAR_DOWN_SECONDS: Final = 1.0
TURN_SECONDS: Final = 0.002
"""Jobs that never wait run for this long in a row. Then the other tasks of the event loop run."""
LINGER_SECONDS: Final = 0.01
"""The report of a success may wait this long to share a log entry with other reports, because an
entry costs the members as much as dozens of jobs."""
POSTPONE_MS: Final = 1_000
POSTPONE_MS_MAX: Final = 30_000
POSTPONEMENTS_MAX: Final = 24 * 3600 * 1000 // POSTPONE_MS_MAX
"""A job whose task this worker lacks is postponed this often, which takes a day. If all workers
announce their tasks, the store handles such jobs instead."""
_DEATH_BY_STOP_SIGNAL: Final = re.compile(r"(died with <Signals\.|was killed by )SIG(TERM|HUP|INT)\b")
"""Matches the messages of `subprocess.CalledProcessError` and of `WorkerProcessDied`."""


@asynccontextmanager
async def open_worker(
    gateway: WorkerGateway, app: AppHost, settings: WorkerSettings
) -> AsyncGenerator[Worker]:
    """Run jobs while the body runs, with worker processes and an asyncio loop."""
    answer = RequestRouter(app, gateway).answer
    pooling = open_child_pool(
        settings.slots + LENT_MAX,
        lambda: gateway.connection.lease_seconds,
        settings.process_limits,
        partial(describe_app, app),
        Preload(_sync_modules(app), answer) if settings.preload else None,
    )
    async with (
        open_asyncio_loop() as asyncio_loop,
        open_hook_tasks(asyncio_loop) as hooks,
        app.during_worker(hooks.run_on_asyncio, hooks.run_on_trio),
        pooling as pool,
    ):
        executor = Executor(pool, asyncio_loop, answer, result_limit(app), app.large_values, gateway)
        async with serve_jobs(gateway, app, executor, settings) as worker:
            worker.counts.processes_ended = pool.ended
            worker.start_sweeping()
            yield worker


@asynccontextmanager
async def serve_jobs(
    gateway: WorkerGateway, app: AppHost, executor: RunsAttempts, settings: WorkerSettings
) -> AsyncGenerator[Worker]:
    """Run jobs while the block runs, then shut down gracefully.

    If the block is cancelled or raises, all jobs are stopped and returned to their queues at once.
    Tasks that ignore their cancellation keep running, and stay in `running` of the worker.
    """
    connection = gateway.connection
    job_logs = JobLogs(connection.submit_nowait)
    worker = Worker(gateway, app, executor, job_logs, settings)
    queues = app.task_queues if settings.queues is None else settings.queues
    tasks = () if settings.is_alone else _task_names(app.tasks)
    working = connection.worker(
        queues, settings.slots, worker.on_cancel, settings.allocation, tasks, durable_versions(app)
    )
    async with working as handle, open_loose_nursery(CLEAN_UP_SECONDS) as jobs:
        worker.start(handle, jobs.tasks)
        jobs.tasks.start_soon(job_logs.send_all)
        try:
            yield worker
            await worker.shut_down(settings.shutdown_seconds, REPORT_SECONDS)
            jobs.patience = TEAR_DOWN_SECONDS  # they have been cancelled already
        except BaseException:
            jobs.tasks.cancel_scope.cancel()
            with trio.CancelScope(shield=True):
                await worker.shut_down(0.0, TEAR_DOWN_SECONDS)
            raise


def _sync_modules(app: AppHost) -> list[ModuleLocation]:
    """Return the modules of the tasks that run in worker processes."""
    tasks = [task for task in app.tasks.values() if task.runs_in == "process"]
    return list(dict.fromkeys(locate_task(task.function, task.name).module for task in tasks))


def durable_versions(app: AppHost) -> tuple[tuple[str, int], ...]:
    """Return the name and the version of each durable task, which a worker announces."""
    return tuple((name, task.options.version) for name, task in app.tasks.items() if task.options.version)


def _task_names(tasks: Mapping[str, RegisteredTask]) -> tuple[str, ...]:
    """Return the task names to announce to the cluster, or () if there are more than the store
    keeps."""
    try:
        return bounds.task_names(sorted(tasks))
    except BadCommand as error:
        logger.info("other processes cannot see the tasks of this worker: %s", error)
        return ()


class Worker:
    """Runs the jobs of one connection. `serve_jobs` opens it."""

    _handle: WorkerHandle
    _nursery: trio.Nursery

    def __init__(
        self,
        gateway: WorkerGateway,
        app: AppHost,
        executor: RunsAttempts,
        job_logs: JobLogs,
        settings: WorkerSettings,
    ) -> None:
        self.counts = WorkerCounts()
        self._gateway = gateway
        self._app = app
        self._clock = this_machine().job_clock
        self._tasks = app.tasks
        self._executor = executor
        self._job_logs = job_logs
        self._is_alone = settings.is_alone
        self._variables = copy_context()  # Each job gets a copy of these context variables.
        self._jobs: dict[int, GrantedJob] = {}  # all that have not ended, by token
        self._backlog = Backlog(settings.slots)
        self._recent = RecentJobs()
        self._idle_runners = trio.lowlevel.ParkingLot()
        self._waking_runners = 0
        self._turn_ends = 0.0  # It is 0 after a runner has let other tasks run.
        self._watches_held = False
        self._uses_sentry = False
        self._successes: list[tuple[JobGrant, bytes]] = []  # that are not sent yet
        self._interrupted: list[JobGrant] = []
        self._became_idle = trio.lowlevel.ParkingLot()
        self._shutdown = threading.Event()  # Jobs in threads read it.
        self._is_replaced = False  # by the process that a reloader has started

    @property
    def running(self) -> list[JobGrant]:
        """Return the jobs that occupy a slot now."""
        jobs = self._jobs.values()
        return [job.grant for job in jobs if job.began is not None or not job.grant.is_prefetched]

    def start(self, handle: WorkerHandle, nursery: trio.Nursery) -> None:
        """Run the jobs that arrive at the handle, in tasks of this nursery."""
        self._handle, self._nursery = handle, nursery
        nursery.start_soon(self._receive)

    def start_sweeping(self) -> None:
        """Remove unused large values in the background, if the app has a folder for them."""
        if url := self._app.large_values:
            self._nursery.start_soon(sweep_regularly, self._gateway, url, self._app.large_values_grace_ms)

    def on_cancel(self, token: int, reason: str) -> None:
        """Stop the job with this token, because it was deleted or its lease is lost."""
        job = self._jobs.get(token)
        if job is None:
            return
        job.stop(reason or "no longer ours")
        if job in self._backlog.held:
            self._release_held()
        else:
            logger.warning(
                "stopping job %s (%s): %s", job.grant.job_id, job.grant.task, printable(abridged(reason))
            )

    async def shut_down(self, grace: float, report_within: float) -> None:
        """Take no more jobs. Running jobs get `grace` seconds to finish, then they are stopped and
        returned to their queues.

        Stopping and reporting get `report_within` seconds each: a task may ignore its cancellation,
        and without a majority the store does not answer.
        """
        self._shutdown.set()
        self._backlog.slots = 0
        self._send_successes()
        with trio.move_on_after(report_within):
            await _stop_quietly(self._handle)
        self._release_held()
        with trio.move_on_after(grace):
            await self._wait_idle()
        for job in list(self._jobs.values()):
            job.stop("the worker shuts down")
        with trio.move_on_after(report_within):
            await self._wait_idle()
        for grant in self.running:
            logger.warning(
                "job %s (%s) ignored cancellation: returned to its queue, but the task is still running",
                *(grant.job_id, grant.task),
            )
        for grant in (*self._interrupted, *self.running):  # Earlier, they could have come back here.
            self._handle.release_nowait(grant)
        with trio.move_on_after(report_within):
            await self._handle.wait_reported()

    async def _wait_idle(self) -> None:
        while self._jobs:
            await self._became_idle.park()

    # ------------------------------------------------------------------ receiving and holding jobs

    async def _receive(self) -> None:
        while True:
            try:
                grants = await self._handle.receive()
            except trio.EndOfChannel:
                return
            if only_restarts_the_app() and await self._leave_jobs(grants[0]):
                for grant in grants:
                    self._handle.release_nowait(grant)
            else:
                self._accept(grants)

    def _accept(self, grants: Sequence[JobGrant]) -> None:
        now, shutdown, make_context = self._clock.monotonic(), self._shutdown, self._make_context
        jobs = {grant.token: GrantedJob(grant, now, shutdown, make_context) for grant in grants}
        self._jobs |= jobs
        self._uses_sentry = sentry.active_sdk() is not None
        self._backlog.add(jobs.values())
        self._on_backlog_grown()

    async def _leave_jobs(self, grant: JobGrant) -> bool:
        """Stop taking jobs if another worker can run this job, and return whether this worker has
        stopped. This is for the parent process of a reloader, whose code gets out of date."""
        if not self._is_replaced and await is_served_elsewhere(grant, self._gateway):
            self._is_replaced = True
            logger.info("this process only restarts the app when its code changes: it takes no more jobs")
            await _stop_quietly(self._handle)
        return self._is_replaced

    def _on_backlog_grown(self) -> None:
        if self._shutdown.is_set():
            self._release_held()
        if self._backlog.held and not self._watches_held:
            self._watches_held = True
            self._nursery.start_soon(self._release_when_overdue)
        self._wake_runners(min(1, self._backlog.startable))

    def _on_put_back(self) -> None:
        if any(job.stop_reason for job in self._backlog.held):
            self._release_held()
        self._on_backlog_grown()

    async def _release_when_overdue(self) -> None:
        while self._backlog.held:
            await trio.sleep(max(0.0, self._backlog.release_at - self._clock.monotonic()))
            self._release_if_overdue(self._clock.monotonic())
        self._watches_held = False

    def _release_if_overdue(self, now: float) -> None:
        if now >= self._backlog.release_at:
            self._recent = RecentJobs()
            self._release_held()

    def _release_held(self) -> None:
        """Return the prefetched jobs that have not started to their queues. The newest goes first,
        so that they keep their order."""
        while self._backlog.held:
            grant = self._backlog.held.pop().grant
            self._forget(grant)
            self._handle.release_nowait(grant)
        self._send_successes()

    def _forget(self, grant: JobGrant) -> None:
        del self._jobs[grant.token]
        if not self._jobs and self._shutdown.is_set():
            self._became_idle.unpark_all()

    # ------------------------------------------------------------------ the loop

    async def _runner(self) -> None:
        """Run jobs of the backlog, one at a time, until the worker ends."""
        scope, run = ReusedScope(), Run(self._backlog, self._on_put_back)
        with closing(scope):
            while True:
                self._waking_runners -= 1
                await self._run_startable_jobs(scope, run)
                await self._idle_runners.park()

    async def _run_startable_jobs(self, scope: ReusedScope, run: Run) -> None:
        while (job := self._backlog.take(now := self._clock.monotonic())) is not None:
            self._turn_ends = self._turn_ends or now + TURN_SECONDS
            name = job.grant.task
            task, chain = self._tasks.get(name), self._filters_for(name)
            # A process cannot get a job ahead of time if filters must be called between the jobs.
            allowed_run = run if chain.ignores_success else None
            watched = name if task is not None and task.runs_in == "trio" else ""
            while job is not None:
                work = self._run(job, task, chain, scope, allowed_run)
                work = _in_sentry_scope(job.grant, work) if self._uses_sentry else work
                await watch_steps(watched, work, self._variables.copy().run, self._before_job_waits)
                job = run.following.popleft() if run.following else None
            self._backlog.busy -= 1
            if now > self._turn_ends > 0:
                self._turn_ends = 0.0
                await trio.lowlevel.cancel_shielded_checkpoint()
        self._turn_ends = 0.0
        self._release_if_overdue(now)

    def _before_job_waits(self) -> None:
        self._turn_ends = 0.0
        self._wake_runners(self._backlog.startable)

    def _wake_runners(self, count: int) -> None:
        """Make sure that this many runners are about to look for a job."""
        if (missing := count - self._waking_runners) > 0:
            self._waking_runners = count
            for _ in range(missing - len(self._idle_runners.unpark(count=missing))):
                self._nursery.start_soon(self._runner)

    # ------------------------------------------------------------------ one job

    async def _run(
        self,
        job: GrantedJob,
        task: RegisteredTask | None,
        chain: FilterChain,
        scope: ReusedScope,
        run: Run | None,
    ) -> None:
        """Make the attempt, decide its outcome, count it and report it."""
        grant = job.grant
        self.counts.started += 1
        job.began = began = self._clock.monotonic()
        try:
            ended = None if task is None else await self._attempt(job, task, chain, scope, run)
            if task is not None and task.options.version and isinstance(ended, Done) and ended.report:
                self._suspend(grant, ended.report)
                return
            if isinstance(ended, Done) and chain.elects_failures_only:
                outcome: Outcome = Succeed(ended.result)
            else:
                outcome = await self._decide(job, chain, ended)
            if self._app.large_values and isinstance(outcome, Succeed):
                outcome = await self._within_limit(job, outcome)
            self._count(job, outcome, began)
            self._job_logs.close(grant)
            if isinstance(outcome, Succeed) and not chain.applied:
                self._complete(grant, bytes(outcome.packed))
            else:
                await self._report(job, outcome, chain)
        except BaseException:
            job.stop("the worker is shutting down")  # The task may still run in a thread that reads it.
            self._job_logs.close(grant)
            self._interrupted.append(grant)  # The worker has stopped the job, so it did not fail.
            raise
        finally:
            self._forget(grant)

    async def _within_limit(self, job: GrantedJob, outcome: Succeed) -> Outcome:
        """Return the outcome to report, after moving a large result to a file."""
        if len(outcome.packed) <= self._app.payload_bytes_max:
            return outcome
        url, now = self._app.large_values, self._clock.monotonic()
        return await store_result(self._gateway, url, job, outcome.packed, now)

    def _make_context(self, job: GrantedJob) -> JobContext:
        """Return the context of a job. The job's threads call this too, even after its end."""
        assert job.began is not None
        parent = Parent(job.grant, self._gateway, self._app.read_result)
        context = job_context(job.grant, self._job_logs.open(job.grant), parent, job, job.began)
        if self._jobs.get(job.grant.token) is not job:
            self._job_logs.forget(job.grant)
        return context

    def _filters_for(self, task: str) -> FilterChain:
        chain, run = self._app.filters_for(task), self._executor.run_on_asyncio
        if run is None or not chain.has_async_worker_hooks:
            return chain
        return with_asyncio_hooks(chain, self._app.loop_of, run)

    async def _attempt(
        self, job: GrantedJob, task: RegisteredTask, chain: FilterChain, scope: ReusedScope, run: Run | None
    ) -> Done | Failure | Delete:
        """Run the task within its timeout. A stopped job ends as a failure too, see `_decide`.

        The pool applies the timeout of a sync task itself, after the process has imported the task.
        """
        timeout = timeout_seconds(job.grant) if job.grant.timeout_ms and task.runs_in != "process" else None
        filtered = FilteredAttempt(chain, job.grant, job.context()) if chain.around_attempts else None
        ended: Done | Failure | Delete | None = None
        try:
            with scope as job.scope:
                if job.stop_reason:
                    scope.cancel()
                elif timeout is not None:
                    scope.cancel_after(timeout)
                ended = None if filtered is None else await filtered.begin()
                ended = ended or await self._executor.run(task, job, run)
        except RunEnded as suspended:
            ended = Done(b"", suspended.report)
        except BaseException as error:  # noqa: BLE001  # what is not the task's is raised again
            job.scope = None  # From here on, stopping this job must not cancel the runner's next one.
            if filtered is not None and part_for_worker(error) is not None:
                await filtered.follow_at_shutdown("the worker is shutting down")
            ended = self._failure(job, error)
        job.scope = None
        returned_early = job.knows_time_is_up and isinstance(ended, Done)  # before trio noticed
        if ended is None or returned_early:
            ended = _timed_out(task, timeout)
        if filtered is not None:
            await filtered.follow(ended, job.stop_reason)
        return ended

    def _failure(self, job: GrantedJob, error: BaseException) -> Failure | None:
        """Return the failure of the job, or None if it must return to its queue. Raises the part of
        the error that ends the worker."""
        if isinstance(error, Postponed):
            job.postpone_ms = _postpone_ms(job.grant)
        if isinstance(error, LeaseOver | Postponed):
            self.on_cancel(job.grant.token, str(error))
            return None
        if (ends_worker := part_for_worker(error)) is not None:
            raise ends_worker from None
        return raised_failure(error)

    async def _decide(
        self, job: GrantedJob, chain: FilterChain, ended: Done | Failure | Delete | None
    ) -> Outcome:
        """Return what the store should do with the job. `ended` is None if its task is unknown."""
        grant = job.grant
        if ended is None and not self._is_alone and grant.deliveries < POSTPONEMENTS_MAX:
            logger.info("job %s waits for a worker with its task %s", grant.job_id, grant.task)
            return GiveBack(_postpone_ms(grant))
        ended = ended or _unknown_task(grant.task, self._tasks)
        if (
            job.is_shutting_down
            and isinstance(ended, Failure)
            and _DEATH_BY_STOP_SIGNAL.search(ended.message)
        ):
            self.on_cancel(grant.token, "the signal that stops the worker has ended one of its processes")
        if job.stop_reason and not isinstance(ended, Done):
            return GiveBack(job.postpone_ms)  # The store refuses it if another worker has the job.
        return await elect(chain, grant, job.context(), ended, result_limit(self._app))

    def _count(self, job: GrantedJob, outcome: Outcome, began: float) -> None:
        """Add the attempt to the metrics, and send a failure to Sentry."""
        grant, counts, now, failure = job.grant, self.counts, self._clock.monotonic(), None
        if isinstance(outcome, Succeed):
            counts.succeeded += 1
        elif isinstance(outcome, Fail):
            counts.failed += 1
            sentry.report(failure := outcome.failure)
        elif isinstance(outcome, Delete):
            counts.deleted += 1
            logger.info(
                "a filter deleted job %s (%s): %s",
                grant.job_id,
                grant.task,
                printable(abridged(outcome.reason)),
            )
        else:
            counts.given_back += 1
        counts.add_attempt(grant.queue, now - began, failure)
        if not isinstance(outcome, GiveBack):
            self._recent.add(grant.task, job.arrived, began, now)

    # ------------------------------------------------------------------ reporting

    def _complete(self, grant: JobGrant, result: bytes) -> None:
        """Report a success: at once, or within `LINGER_SECONDS` if prefetched jobs are waiting."""
        self._successes.append((grant, result))
        has_more_work = grant.is_prefetched and len(self._jobs) > self._backlog.busy
        if not has_more_work or self._shutdown.is_set():
            self._send_successes()
        elif len(self._successes) == 1:
            self._nursery.start_soon(self._send_successes_later)

    def _suspend(self, grant: JobGrant, report: Command) -> None:
        """Report the run of a durable job that has neither succeeded nor failed."""
        self._job_logs.close(grant)
        self._handle.report_nowait(grant, report, partial(self._on_suspended, grant))

    def _on_suspended(self, grant: JobGrant, _: object, error: QuorkerError | None) -> None:
        """Return the job to its queue if the report was refused, or it would keep its slot."""
        if error is not None:
            logger.info("the store refused to suspend job %s (%s): %s", grant.job_id, grant.task, error)
            release = command_of(GiveBack(POSTPONE_MS), grant)
            self._gateway.connection.submit_nowait(release, lambda _value, _error: None)

    async def _send_successes_later(self) -> None:
        await trio.sleep(LINGER_SECONDS)
        self._send_successes()

    def _send_successes(self) -> None:
        successes, self._successes = self._successes, []
        for grant, result in successes:
            self._handle.complete_nowait(grant, result, self._on_refused)
        if successes:
            self._handle.prefetch_soon(self._recent.prefetch_request)

    async def _report(self, job: GrantedJob, outcome: Outcome, chain: FilterChain) -> None:
        """Send the outcome as a command of its own. Wait for the reply if a filter needs it."""
        reply = ReportReply(self._gateway, job.grant, outcome, trio.Event() if chain.applied else None)
        if isinstance(outcome, Delete) and job.grant.steps is not None:
            command = await undo_before_deletion(self._gateway, job.grant, outcome)
        else:
            command = command_of(outcome, job.grant)
        self._handle.report_nowait(job.grant, command, reply.set)
        self._handle.prefetch_soon(self._recent.prefetch_request)
        if reply.arrived is not None:
            await reply.arrived.wait()
            await call_applied_hooks(chain, job.context(), outcome, reply.value, reply.error)
            self._job_logs.forget(job.grant)  # A context that is made this late opens it again.

    def _on_refused(self, grant: JobGrant, result: bytes, error: QuorkerError) -> None:
        ReportReply(self._gateway, grant, Succeed(result), None).set(None, error)


async def _in_sentry_scope(grant: JobGrant, work: Awaitable[None]) -> None:
    with sentry.job_scope(grant):
        await work


async def _stop_quietly(handle: WorkerHandle) -> None:
    try:
        await handle.stop()
    except OperationError as error:
        logger.warning("the store may still send jobs to this worker: %s", error)


def _timed_out(task: RegisteredTask, timeout: float | None) -> Failure:
    left = " (a thread cannot be killed: its result will be dropped)" if task.runs_in == "thread" else ""
    return timed_out(task.name, timeout, left)


def _unknown_task(name: str, tasks: Mapping[str, RegisteredTask]) -> Failure:
    close = difflib.get_close_matches(name, tasks, n=3)
    known = (
        f"close to it: {', '.join(close)}"
        if close
        else f"registered here: {', '.join(sorted(tasks)) or 'none'}"
    )
    message = f"no task {name!r} is registered on this worker ({known}): check that its module is imported and up to date"
    return Failure(("TaskNotRegistered",), message, "")


def _postpone_ms(grant: JobGrant) -> int:
    """Return the delay of a postponed job. It doubles each time, so that the job does not
    circulate."""
    return min(POSTPONE_MS << min(grant.deliveries - 1, 10), POSTPONE_MS_MAX)
