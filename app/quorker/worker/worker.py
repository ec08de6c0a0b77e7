"""The worker of one connection: runs the jobs that the store grants and reports their outcome.

The store and the session decide about leases, retries and the next job.
"""

from __future__ import annotations

import difflib
import logging
import re
import threading
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from time import perf_counter
from typing import Any, Final, Protocol, TypeAlias

import trio

from quorker.context import JobContext, Journals, enter_job, job_context, timeout_seconds
from quorker.errors import ResultNotStored
from quorker.filters import Delete, Fail, FilterChain, GiveBack, Outcome, Succeed
from quorker.hooks import RunOnAsyncio
from quorker.jobs import Parent
from quorker.options import WorkerSettings
from quorker.runtime.importing import PutOff
from quorker.runtime.task_logging import log_failure
from quorker.tasks import RegisteredTask
from quorker.telemetry import sentry
from quorker.values.failure import Failure, describe, raised_failure, timed_out
from quorker.values.printable import printable
from quorker.worker.app_loading import DescribedApp, describe_app
from quorker.worker.asyncio_filters import with_asyncio_hooks
from quorker.worker.attempts import (
    Executor,
    FilteredAttempt,
    RunsAttempts,
    command_of,
    elect,
    part_for_worker,
    tell_applied,
)
from quorker.worker.children import Done, open_child_pool
from quorker.worker.loops import (
    CLEAN_UP_SECONDS,
    in_own_context,
    open_asyncio_loop,
    open_loose_nursery,
    told_when_blocking,
)
from quorker.worker.other_apps import RequestRouter
from quorker.worker.reloaders import WorkerGateway, is_served_elsewhere, only_restarts_the_app
from quorker.worker.watchdog import LeaseOver
from quorker_core.counts import SLOW, Histograms, Labels
from quorker_core.errors import OperationError, QuorkerError, abridged
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_core.jobs.tables.lifecycle import UNFINISHED
from quorker_transport.client.session_driver import LEVEL_HINT, needs_higher_level
from quorker_transport.connection import LENT_MAX, WorkerHandle

logger = logging.getLogger("quorker.worker")

REPORT_SECONDS: Final = 5.0
TEAR_DOWN_SECONDS: Final = 1.0
TOGETHER_SECONDS: Final = 0.002  # then other tasks of the event loop run
PUT_OFF_MS: Final = 1_000
PUT_OFF_MS_MAX: Final = 30_000
PUT_OFFS_MAX: Final = 24 * 3600 * 1000 // PUT_OFF_MS_MAX
"""Of a job whose task is unknown here: a day. If all servers tell their tasks, the store counts."""
_DEATH_BY_STOP_SIGNAL: Final = re.compile(r"(died with <Signals\.|was killed by )SIG(TERM|HUP|INT)\b")
"""Matches the messages of `subprocess.CalledProcessError` and of `WorkerProcessDied`."""
ShortWay: TypeAlias = Callable[[bytes, Callable[[], JobContext]], Coroutine[Any, Any, bytes]]


class WorkerApp(DescribedApp, Protocol):
    """The parts of an app that its worker needs."""

    @property
    def task_queues(self) -> tuple[str, ...]: ...
    @property
    def payload_bytes_max(self) -> int: ...
    def during_worker(self, run_on_asyncio: RunOnAsyncio) -> AbstractAsyncContextManager[None]: ...


@asynccontextmanager
async def open_worker(gateway: WorkerGateway, app: WorkerApp, plan: WorkerSettings) -> AsyncGenerator[Worker]:
    """Run jobs as planned while the body runs, with worker processes and an asyncio loop."""
    pooling = open_child_pool(
        plan.slots + LENT_MAX,
        lambda: gateway.connection.lease_seconds,
        plan.process_limits,
        partial(describe_app, app),
    )
    async with open_asyncio_loop() as asyncio_loop, app.during_worker(asyncio_loop.run), pooling as pool:
        executor = Executor(pool, asyncio_loop, RequestRouter(app, gateway).answer, app.payload_bytes_max)
        async with serve_jobs(gateway, app, executor, plan) as server:
            server.counts.processes_ended = pool.ended
            yield server


@asynccontextmanager
async def serve_jobs(
    gateway: WorkerGateway, app: WorkerApp, executor: RunsAttempts, plan: WorkerSettings
) -> AsyncGenerator[Worker]:
    """Run jobs as planned while the block runs, then shut down gracefully.

    If the block is cancelled or raises, all jobs are stopped and returned to their queues at once.
    Tasks that ignore their cancellation keep running, and stay in `running` of the server.
    """
    connection = gateway.connection
    journals = Journals(connection.submit_nowait)
    server = Worker(gateway, app, executor, journals, is_alone=plan.is_alone)
    queues = app.task_queues if plan.queues is None else plan.queues
    tasks = () if plan.is_alone else _task_names(app.tasks)
    working = connection.worker(queues, plan.slots, server.on_cancel, plan.allocation, tasks)
    async with working as handle, open_loose_nursery(CLEAN_UP_SECONDS) as jobs:
        jobs.tasks.start_soon(server.receive, handle, jobs.tasks)
        jobs.tasks.start_soon(journals.send_all)
        try:
            yield server
            await server.shut_down(handle, plan.shutdown_seconds, REPORT_SECONDS)
            jobs.patience = TEAR_DOWN_SECONDS  # they have been cancelled already
        except BaseException:
            jobs.tasks.cancel_scope.cancel()
            with trio.CancelScope(shield=True):
                await server.shut_down(handle, 0.0, TEAR_DOWN_SECONDS)
            raise


def _task_names(tasks: Mapping[str, RegisteredTask]) -> tuple[str, ...]:
    """The task names to announce, so that others can check names of tasks. () if there are more
    than the store keeps."""
    try:
        return bounds.task_names(sorted(tasks))
    except BadCommand as error:
        logger.info("other processes cannot see the tasks of this worker: %s", error)
        return ()


@dataclass(slots=True, eq=False)
class RunningJob:
    """A job that runs here. `shutdown`: set when its worker shuts down. `scope`: of its attempt,
    once that has begun. `stop_reason`: why it must stop, or "". `context`: once it was asked
    for."""

    grant: JobGrant
    shutdown: threading.Event
    scope: trio.CancelScope | None = None
    context: JobContext | None = None
    stop_reason: str = ""
    put_off_ms: int = 0
    knows_time_is_up: bool = False

    @property
    def is_cancelled(self) -> bool:
        return bool(self.stop_reason)

    @property
    def is_shutting_down(self) -> bool:
        return self.shutdown.is_set()

    def on_time_up(self) -> None:
        self.knows_time_is_up = True

    def stop(self, reason: str) -> None:
        self.stop_reason = self.stop_reason or reason
        if self.scope is not None:
            self.scope.cancel()


@dataclass(slots=True)
class EndedAttempt:
    """It did not succeed on the short way. `error`: None if it was stopped."""

    began: float
    error: BaseException | None


@dataclass(slots=True)
class Successor:
    """The next task that receives jobs. `starts_at`: at the latest, if jobs are ready then."""

    begin: Callable[[], None]
    starts_at: float
    has_started: bool = False

    def start(self) -> None:
        if not self.has_started:
            self.has_started = True
            self.begin()


@dataclass(slots=True)
class WorkerCounts:
    """Counts of this worker. `seconds`: how long attempts took that did not fail, by queue;
    `failed_seconds`: the others, by type of error and queue; `processes_ended` by reason."""

    started: int = 0
    succeeded: int = 0
    failed: int = 0
    given_back: int = 0
    deleted: int = 0
    seconds: Histograms = field(default_factory=lambda: Histograms(SLOW))
    processes_ended: Counter[str] = field(default_factory=Counter[str])
    failed_seconds: dict[str, Histograms] = field(default_factory=dict[str, Histograms])
    _error_types: Labels = field(default_factory=Labels)

    def add_attempt(self, queue: str, seconds: float, failure: Failure | None) -> None:
        by_queue = self.seconds
        if failure is not None:
            by_queue = self.failed_seconds.setdefault(self._error_types[failure.kind], Histograms(SLOW))
        by_queue[queue].add(seconds)


class Worker:
    """Runs the jobs of one worker handle. Opened by `serve_jobs`."""

    def __init__(
        self,
        gateway: WorkerGateway,
        app: WorkerApp,
        executor: RunsAttempts,
        journals: Journals,
        *,
        is_alone: bool,
    ) -> None:
        self.counts = WorkerCounts()
        self._gateway = gateway
        self._app = app
        self._executor = executor
        self._journals = journals
        self._is_alone = is_alone
        self._running: dict[int, RunningJob] = {}
        self._ready: deque[RunningJob] = deque()
        self._torn: list[JobGrant] = []
        self._changed = trio.Event()
        self._shutdown = threading.Event()  # jobs in threads read it
        self._is_replaced = False  # by the process that a reloader has started

    @property
    def running(self) -> list[JobGrant]:
        """The jobs that run here now."""
        return [job.grant for job in self._running.values()]

    def on_cancel(self, token: int, reason: str) -> None:
        """Stop the job with this token: it was deleted, or its lease is lost."""
        job = self._running.get(token)
        if job is not None:
            logger.warning(
                "stopping job %s (%s): %s", job.grant.job_id, job.grant.task, printable(abridged(reason))
            )
            job.stop(reason or "no longer ours")

    async def receive(self, handle: WorkerHandle, nursery: trio.Nursery) -> None:
        """Wait for jobs and run them. Before one waits, the next task of this kind takes over; so
        jobs that do not wait share one task."""
        successor = Successor(
            lambda: nursery.start_soon(self.receive, handle, nursery), perf_counter() + TOGETHER_SECONDS
        )
        while self._ready or not successor.has_started:
            if self._ready and perf_counter() > successor.starts_at:
                return successor.start()
            if self._ready and self._short_way(_next_simple(self._ready)) is None:
                successor.start()
                await in_own_context(self._run(self._ready.popleft(), handle))
            elif not await self._succeed_together(handle, successor):
                break
        return None

    async def _fill_ready(self, handle: WorkerHandle, successor: Successor) -> bool:
        """False once the handle is stopped."""
        while not self._ready:
            try:
                grants = await handle.receive()
            except trio.EndOfChannel:
                return False
            if only_restarts_the_app() and await self._leave_jobs(grants[0], handle):
                for grant in grants:
                    handle.release_nowait(grant)
                continue
            for grant in grants:
                job = self._running[grant.token] = RunningJob(grant, self._shutdown)
                self._ready.append(job)
        successor.starts_at = perf_counter() + TOGETHER_SECONDS
        return True

    def _short_way(self, name: str) -> ShortWay | None:
        """What runs this task, if that is done on this event loop and no hook or filter sees a
        success. With Sentry, each job needs a scope of its own."""
        task = self._app.tasks.get(name)
        if task is None or task.runs_in != "trio" or not isinstance(self._executor, Executor):
            return None
        is_watched = bool(self._app.job_hooks) or not self._app.filters_for(name).ignores_success
        return None if is_watched or sentry.active_sdk() else partial(self._executor.run_on_trio, task)

    async def _succeed_together(self, handle: WorkerHandle, successor: Successor) -> bool:
        """`_run` in a fifth of the time, for the next jobs of one task while they succeed. They
        share a cancel scope, which is open before they arrive, and get their context when they ask
        for it. False if this task is to end."""
        ready, running, counts = self._ready, self._running, self.counts
        job, began, error, goes_on = None, 0.0, None, True
        try:
            with trio.CancelScope() as scope:
                if not ready and not await self._fill_ready(handle, successor):
                    return False
                name, began = _next_simple(ready), perf_counter()
                run = self._short_way(name)
                if run is None:
                    successor.start()  # so the hooks of jobs that have just ended run first
                    return False
                while goes_on:
                    job = ready.popleft()
                    job.scope, grant = scope, job.grant
                    counts.started += 1
                    attempt = run(grant.args, partial(self._context_of, job))
                    result = await told_when_blocking(name, attempt, copy_context().run, successor.start)
                    began, before = perf_counter(), began
                    counts.seconds[grant.queue].add(began - before)
                    counts.succeeded += 1
                    del running[grant.token]
                    self._journals.close(grant)
                    handle.complete_nowait(grant, result, self._on_refused)
                    goes_on = (
                        began < successor.starts_at and not job.stop_reason and _next_simple(ready) == name
                    )
                self._tell_if_idle()
                return True
        except BaseException as raised:  # judged like that of any attempt
            if job is None or job.grant.token not in running:
                raise
            error = raised
        assert job is not None, "only a job has the scope"
        successor.start()
        await in_own_context(self._run(job, handle, EndedAttempt(began, error)))
        return True

    def _on_refused(self, grant: JobGrant, result: bytes, error: QuorkerError) -> None:
        ReportReply(self._gateway, grant, Succeed(result), None).set(None, error)

    def _context_of(self, job: RunningJob) -> JobContext:
        """Also called from the threads of a job, which may outlive it."""
        if job.context is None:
            parent = Parent(job.grant, self._gateway, self._app.read_result)
            job.context = job_context(job.grant, self._journals.open(job.grant), parent, job)
            if self._running.get(job.grant.token) is not job:
                self._journals.forget(job.grant)
        return job.context

    async def _leave_jobs(self, grant: JobGrant, handle: WorkerHandle) -> bool:
        """Take no more jobs once another process takes them. Returns whether one does."""
        if not self._is_replaced and await is_served_elsewhere(grant, self._gateway):
            self._is_replaced = True
            logger.info("this process only restarts the app when its code changes: it takes no more jobs")
            await _stop_quietly(handle)
        return self._is_replaced

    async def shut_down(self, handle: WorkerHandle, grace: float, report_within: float) -> None:
        """Take no more jobs. Running jobs get `grace` seconds to finish, then they are stopped and
        returned to their queues.

        Stopping and reporting get `report_within` seconds each: a task may ignore its cancellation,
        and without a majority the store does not answer.
        """
        self._shutdown.set()
        with trio.move_on_after(report_within):
            await _stop_quietly(handle)
        with trio.move_on_after(grace):
            await self._wait_idle()
        for job in list(self._running.values()):
            job.stop("the worker shuts down")
        with trio.move_on_after(report_within):
            await self._wait_idle()
        for grant in self.running:
            logger.warning(
                "job %s (%s) ignored cancellation: returned to its queue, but the task is still running",
                *(grant.job_id, grant.task),
            )
        for grant in (*self._torn, *self.running):  # not earlier, or this worker could get them again
            handle.release_nowait(grant)
        with trio.move_on_after(report_within):
            await handle.wait_reported()

    async def _wait_idle(self) -> None:
        while self._running:
            await self._changed.wait()

    async def _run(self, job: RunningJob, handle: WorkerHandle, ended: EndedAttempt | None = None) -> None:
        try:
            self.counts.started += ended is None
            began = perf_counter() if ended is None else ended.began
            chain, context = self._filters_for(job.grant.task), self._context_of(job)
            with sentry.job_scope(job.grant):
                outcome = await self._outcome(job, context, chain, ended)
                failure = outcome.failure if isinstance(outcome, Fail) else None
                self.counts.add_attempt(job.grant.queue, perf_counter() - began, failure)
                if failure is not None:
                    sentry.report(failure)
            self._journals.close(job.grant)
            await self._report(job.grant, context, outcome, chain, handle)
        except BaseException:
            job.stop("the worker is shutting down")  # the task may still run in a thread that reads it
            self._journals.close(job.grant)
            self._torn.append(job.grant)  # the worker stopped it: the job did not fail
            raise
        finally:
            del self._running[job.grant.token]
            self._tell_if_idle()

    def _filters_for(self, task: str) -> FilterChain:
        chain, run = self._app.filters_for(task), self._executor.run_on_asyncio
        if run is None or not chain.has_async_worker_hooks:
            return chain
        return with_asyncio_hooks(chain, self._app.loop_of, run)

    def _tell_if_idle(self) -> None:
        if not self._running and self._shutdown.is_set():
            self._changed.set()
            self._changed = trio.Event()

    async def _outcome(
        self, job: RunningJob, context: JobContext, chain: FilterChain, made: EndedAttempt | None
    ) -> Outcome:
        task = self._app.tasks.get(job.grant.task)
        if task is None:
            if not self._is_alone and job.grant.deliveries < PUT_OFFS_MAX:
                logger.info("job %s waits for a server with its task %s", job.grant.job_id, job.grant.task)
                return GiveBack(_put_off_ms(job.grant))
            ended: Done | Failure | Delete = _unknown_task(job.grant.task, self._app.tasks)
        elif made is not None:
            enter_job(context)
            ended = self._failure(job, made.error) or _timed_out(task, None)
        else:
            ended = await self._attempt(job, task, context, chain)
        if isinstance(ended, Done) and chain.elects_failures_only:
            return Succeed(ended.result)
        if (
            job.is_shutting_down
            and isinstance(ended, Failure)
            and _DEATH_BY_STOP_SIGNAL.search(ended.message)
        ):
            self.on_cancel(job.grant.token, "the signal that stops the worker has ended one of its processes")
        if job.stop_reason and not isinstance(ended, Done):
            return GiveBack(job.put_off_ms)  # refused if another worker has the job
        return await elect(chain, job.grant, context, ended, self._app.payload_bytes_max)

    async def _attempt(
        self, job: RunningJob, task: RegisteredTask, context: JobContext, chain: FilterChain
    ) -> Done | Failure | Delete:
        """Run within the timeout. A stopped job ends as a failure too; `_outcome` tells them apart.

        Worker processes apply the timeout themselves, after they have imported the task.
        """
        timeout = None if task.runs_in == "process" else timeout_seconds(job.grant)
        job.scope = scope = trio.CancelScope() if timeout is None else trio.move_on_after(timeout)
        if job.stop_reason:
            scope.cancel()
        filtered = FilteredAttempt(chain, job.grant, context) if chain.around_attempts else None
        ended: Done | Failure | Delete | None = None
        try:
            with scope:
                attempt = partial(self._executor.run, task, job.grant, context)
                ended = await (attempt() if filtered is None else filtered.run(attempt))
        except BaseException as error:  # noqa: BLE001  # what is not the task's is raised again
            if filtered is not None and part_for_worker(error) is not None:
                await filtered.follow_at_shutdown("the worker is shutting down")
            ended = self._failure(job, error)
        returned_early = job.knows_time_is_up and isinstance(ended, Done)  # before the event loop looked
        if ended is None or returned_early:
            ended = _timed_out(task, timeout)
        if filtered is not None:
            await filtered.follow(ended, job.stop_reason)
        return ended

    def _failure(self, job: RunningJob, error: BaseException | None) -> Failure | None:
        """None if the job was stopped. Raises the part of the error that is not the task's."""
        if isinstance(error, PutOff):
            job.put_off_ms = _put_off_ms(job.grant)
        if isinstance(error, LeaseOver | PutOff):
            self.on_cancel(job.grant.token, str(error))
        elif error is not None:
            ends_worker = part_for_worker(error)
            if ends_worker is not None:
                raise ends_worker from None
            return raised_failure(error)
        return None

    async def _report(
        self,
        grant: JobGrant,
        context: JobContext,
        outcome: Outcome,
        chain: FilterChain,
        handle: WorkerHandle,
    ) -> None:
        """Report to the store. Waits for the reply only if a filter needs it."""
        self._count(grant, outcome)
        answer = ReportReply(self._gateway, grant, outcome, trio.Event() if chain.applied else None)
        handle.report_nowait(grant, command_of(outcome, grant), answer.set)
        if answer.arrived is not None:
            await answer.arrived.wait()
            await tell_applied(chain, context, outcome, answer.value, answer.error)

    def _count(self, grant: JobGrant, outcome: Outcome) -> None:
        match outcome:
            case Succeed():
                self.counts.succeeded += 1
            case Fail():
                self.counts.failed += 1
            case Delete(reason):
                self.counts.deleted += 1
                logger.info(
                    "a filter deleted job %s (%s): %s", grant.job_id, grant.task, printable(abridged(reason))
                )
            case GiveBack():
                self.counts.given_back += 1


class ReportReply:
    """The reply of the store to an outcome. Failures are logged here, because only the store knows
    whether a retry follows. `arrived`: set at the end, if anybody waits for it."""

    def __init__(
        self, gateway: WorkerGateway, grant: JobGrant, outcome: Outcome, arrived: trio.Event | None
    ) -> None:
        self.arrived = arrived
        self._gateway = gateway
        self.value: Any = None
        self.error: QuorkerError | None = None
        self._grant = grant
        self._outcome = outcome

    def set(self, value: Any, error: QuorkerError | None) -> None:
        """`value`: the state of a failed job."""
        self.value, self.error = value, error
        grant = self._grant
        if error is not None and isinstance(self._outcome, Succeed) and self._fail_if_too_large(error):
            return
        if error is not None:  # another worker has the job, or it was reported before
            logger.info("the store refused the outcome of job %s (%s): %s", grant.job_id, grant.task, error)
        if isinstance(self._outcome, Fail):
            if error is not None:
                log_failure(grant, self._outcome.failure, logging.WARNING, "which the store did not record")
            elif str(value) in UNFINISHED:
                log_failure(grant, self._outcome.failure, logging.WARNING, "and is tried again")
            else:
                log_failure(grant, self._outcome.failure, logging.ERROR, "for good")
        if self.arrived is not None:
            self.arrived.set()

    def _fail_if_too_large(self, error: QuorkerError) -> bool:
        """The level of the cluster may allow less than the app. The job must not run again."""
        grant = self._grant
        if not needs_higher_level(command_of(self._outcome, grant), error):
            return False
        why = f"the job did its work, but its result cannot be stored: {error}; {LEVEL_HINT}"
        self._outcome = Fail(describe(ResultNotStored(why)), may_retry=False)
        with sentry.job_scope(grant):
            sentry.report(self._outcome.failure)
        self._gateway.connection.submit_nowait(command_of(self._outcome, grant), self.set)
        return True


def _next_simple(ready: deque[RunningJob]) -> str:
    """The task of the next job; "" if there is none, or if it has a timeout or must stop."""
    return ready[0].grant.task if ready and not ready[0].grant.timeout_ms and not ready[0].stop_reason else ""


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


def _put_off_ms(grant: JobGrant) -> int:
    """Doubles each time, so that a job for busy servers does not circulate."""
    return min(PUT_OFF_MS << min(grant.deliveries - 1, 10), PUT_OFF_MS_MAX)
