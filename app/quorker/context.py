"""Defines `current_job`, through which a running task reads about its job and reports progress.

It is a context variable, set where the task runs: in async tasks, threads and worker processes.
Threads do not inherit context variables, so the threads of a sync task find it in `sole_job`.
Progress and log lines are collected for each job, and the worker sends them to the store.
"""

import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, overload
from weakref import WeakKeyDictionary

lazy import trio

from quorker.body_scope import DurableCalls, current_step
from quorker.errors import NotInJob
from quorker.retry import own_headers
from quorker.values.checks import checked_option
from quorker.values.printable import without_surrogates
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.frozen import record
from quorker_core.jobs.commands.catalogue import JobGrant, WriteJournal
from quorker_core.jobs.commands.job_log import (
    CHARS_MAX,
    LINE_CHARS_MAX,
    LINES_MAX,
    PROGRESS_CHARS_MAX,
    Amount,
    ProgressReport,
    amount,
)
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_core.packing import Decoded, UserValue
from quorker_core.session_terms import Resolve
from quorker_transport.machine import this_machine


class StopState(Protocol):
    """Tells a job whether it must stop. Safe to call from any thread."""

    on_lost_lease: tuple[Callable[[], None], ...]  # The worker calls these in its own thread.

    @property
    def is_cancelled(self) -> bool: ...
    @property
    def has_lost_lease(self) -> bool: ...
    @property
    def is_shutting_down(self) -> bool: ...
    def on_time_up(self) -> None:
        """Record that the job has seen its timeout, so that an early return does not count as
        success."""


class ReadsParent(Protocol):
    """Reads the result of the parent of a job, and the details of the job itself."""

    def result(self) -> UserValue: ...
    async def aresult(self) -> UserValue: ...
    def own_details(self) -> Decoded: ...


@record
class JobContext:
    """Describes the running job. Attributes that do not apply to the job are None.

    Attributes:
        id: The id of the job, which is the same in every attempt.
        fence: A fencing token, greater than that of every earlier attempt and of every job that was
            given to a worker before. Pass it to the systems that the task writes to, and let them
            refuse smaller tokens.
        attempt: The number of this attempt, from 1.
        queue: The queue of the job.
        task: The name of the task.
        deadline: When the timeout ends the attempt, in seconds of `time.monotonic()`.
        headers: The headers that the job was enqueued with.
        recurring_id: The recurring job that enqueued this job.
        slot: The instant (UTC) for which the recurring job enqueued this job, or None if it was
            triggered by hand.
        batch_id: The batch that the job belongs to. `task.using(batch=current_job.batch_id)` adds
            jobs to that batch.
        parent_id: The job that this job has waited for.
        parent_batch_id: The batch that this job has waited for.
        tenant: The tenant of the job, which the jobs that it enqueues inherit.
    """

    id: str
    fence: int
    attempt: int
    queue: str
    task: str
    deadline: float | None
    headers: Mapping[str, str]
    recurring_id: str | None
    slot: datetime | None
    batch_id: str | None
    parent_id: str | None
    parent_batch_id: str | None
    journal: JobLogWriter = field(repr=False, compare=False)
    parent: ReadsParent = field(repr=False, compare=False)
    stopping: StopState = field(repr=False, compare=False)
    tenant: str | None = None


def timeout_seconds(grant: JobGrant) -> float | None:
    return grant.timeout_ms / 1000 if grant.timeout_ms else None


def job_context(
    grant: JobGrant, log_writer: JobLogWriter, parent: ReadsParent, stopping: StopState, began: float
) -> JobContext:
    """Return the context of a job that started at `began`, a time of `time.monotonic()`."""
    timeout = timeout_seconds(grant)
    parent_id = "" if grant.parent_id.startswith(GATE_PREFIX) else grant.parent_id
    headers = dict(grant.headers)
    slot = headers.get(SLOT_HEADER, "")
    follows_batch = parent_id.startswith(BATCH_REFERENCE)
    return JobContext(
        id=grant.job_id,
        fence=grant.token,
        attempt=grant.attempt,
        queue=grant.queue,
        task=grant.task,
        deadline=None if timeout is None else began + timeout,
        headers=own_headers(grant.headers),
        recurring_id=headers.get(RECURRING_HEADER),
        slot=datetime.fromtimestamp(int(slot) / 1000, UTC) if slot.isdecimal() else None,
        batch_id=grant.batch_id or None,
        parent_id=None if follows_batch else parent_id or None,
        parent_batch_id=parent_id.removeprefix(BATCH_REFERENCE) if follows_batch else None,
        tenant=grant.tenant or None,
        journal=log_writer,
        parent=parent,
        stopping=stopping,
    )


_running: ContextVar[JobContext | Callable[[], JobContext]] = ContextVar("quorker_current_job")
in_job: Final[Callable[[], JobContext | Callable[[], JobContext] | None]] = partial(_running.get, None)
"""Returns a true value inside a job. Every enqueue calls it, because `current_job` is slower."""


own_task: Final[ContextVar[object]] = ContextVar("quorker_own_task", default=None)
"""The async task or thread in which the worker has called the function of the job. It is None in a
worker process, which uses its main thread."""


jobs_of_threads: Final[WeakKeyDictionary[threading.Thread | Future[Any], object]] = WeakKeyDictionary()
"""The job, as `in_job` returns it, that has started each thread or submitted each future of a
thread pool. `quorker.client.job_threads` fills it."""


@dataclass(slots=True)
class SoleJob:
    """The job of a sync task that has this process to itself, and the thread that runs the task.

    Code without the job's context variables belongs to the job if it runs in that thread, as
    greenlets do, or in a thread that this very job has started or given work. Other threads may
    work for any job, and so does a thread that has outlived its own job.
    """

    job: JobContext | Callable[[], JobContext] | None = None
    thread: threading.Thread | None = None

    def of_caller(self) -> JobContext | Callable[[], JobContext] | None:
        job = self.job
        thread = threading.current_thread()
        return job if thread is self.thread or jobs_of_threads.get(thread) is job else None


sole_job: Final = SoleJob()


def is_of_current_job(context: Context) -> bool:
    """Return whether code with these context variables belongs to the current job."""
    return context.get(_running) == _running.get(None)


def enter_job(job: JobContext | Callable[[], JobContext]) -> None:
    """Set the job that `current_job` shows. Each attempt has its own context variables, so nothing
    has to be reset. `job` may be a function that builds the `JobContext` on first use, because most
    tasks never read it."""
    _running.set(job)


class CurrentJob(DurableCalls):
    """The running job, with all attributes of `JobContext`. Raises `NotInJob` outside of a job.

    In a worker process, `current_job` also works in the threads that the task starts, and in the
    calls that it submits to any `ThreadPoolExecutor`. It raises `NotInJob` in a thread that an
    earlier job or a hook has started. Pass the job to such a thread with
    `contextvars.copy_context().run`. Do the same for the threads of async tasks and of tasks with
    `runs_in="thread"`.

    A thread also needs `copy_context().run` if the jobs that it enqueues should inherit the tenant.
    """

    __slots__ = ()

    id: str
    fence: int
    attempt: int
    queue: str
    task: str
    deadline: float | None
    headers: Mapping[str, str]
    recurring_id: str | None
    slot: datetime | None
    batch_id: str | None
    parent_id: str | None
    parent_batch_id: str | None
    tenant: str | None

    # Hide `__getattr__` from type checkers, which would otherwise accept any attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            if name not in CurrentJob.__annotations__:
                raise AttributeError(f"current_job has no attribute {name!r}", name=name)
            return getattr(self._running, name)

    def get(self) -> JobContext | None:
        """Return the running job, or None outside of a job."""
        job = _running.get(None) or (sole_job.job and sole_job.of_caller())
        return job() if job is not None and callable(job) else job

    def parent_result(self) -> UserValue:
        """Return the result of the job that this job has waited for (`then`, `using(after=...)`).
        The call never waits for that job.

        Raises what `JobHandle.result` raises: `JobNotFound` means that the result has expired, and
        `JobPending` that the parent was requeued. Raises `InvalidInput` if this job has no parent.
        """
        return self._running.parent.result()

    async def aparent_result(self) -> UserValue:
        """Like `parent_result`, for async code."""
        return await self._running.parent.aresult()

    @overload
    def progress(self, done: Amount, total: Amount | None = None, message: str = "") -> None: ...
    @overload
    def progress(self, done: Amount, message: str, /) -> None: ...
    def progress(self, done: Amount, total: Amount | str | None = None, message: str = "") -> None:
        """Report progress, which `job.progress()` reads: `progress(3, 10, "resizing")`.

        The call returns at once. Of several calls in a second, the last one is kept. Raises
        `InvalidInput` unless the numbers are finite.

        Args:
            done: How much work is done. Without a total, a float from 0 to 1 is a fraction:
                `progress(i / n, "resizing")`.
            total: How much work there is in all.
            message: What the job is doing.
        """
        if isinstance(total, str):
            if message:
                raise InvalidInput(
                    f"progress(total) is the text {total!r}: give a number, or the message alone"
                )
            message = total
            total = None
        if total is None and isinstance(done, float) and 0 <= done <= 1:
            total = 1
        if not self.is_replaying:
            self._running.journal.progress(done, total, message)

    def log(self, text: str) -> None:
        """Add lines to the log of the job, which `job.log()` reads. Returns at once.

        The newest 200 lines are kept, with at most 1000 characters each and 32,768 in all.
        """
        if not self.is_replaying:
            self._running.journal.log(text)

    def seconds_left(self) -> float | None:
        """Return seconds until the timeout stops this attempt; None without a timeout."""
        deadline = self._running.deadline
        return None if deadline is None else max(0.0, deadline - this_machine().job_clock.monotonic())

    @property
    def is_cancelled(self) -> bool:
        """Return whether this attempt must stop: the job was deleted, another worker has it, or its
        time is up.

        Its result is dropped. Threads have to check this, because nothing can stop them. Async
        tasks are cancelled, and worker processes killed, after their grace period if they have one.

        In a step of a durable job, this also becomes true about a second after the job was
        cancelled or has passed its deadline. Nothing interrupts the step, but it can end early.

        If this is true because of a timeout, a deadline or a shutdown, the outcome of the step is
        dropped.
        """
        stopping = self._running.stopping
        step = current_step.get()
        if self.seconds_left() == 0:
            stopping.on_time_up()
        elif not stopping.is_cancelled:
            return step is not None and step.should_stop()
        if step is not None:
            step.on_stopped()
        return True

    @property
    def is_shutting_down(self) -> bool:
        """Return whether the worker is shutting down. It stops the job at the end of its
        `shutdown_timeout`."""
        return self._running.stopping.is_shutting_down

    @property
    def _running(self) -> JobContext:
        job = self.get()
        if job is None:
            raise NotInJob(f"no job is running here: {_why_no_job()}")
        return job


def _why_no_job() -> str:
    thread = threading.current_thread()
    if thread not in jobs_of_threads and sole_job.job is None:
        return "current_job is for tasks on a worker, current_job.get() works anywhere"
    return (
        f"the thread {thread.name} has outlived its job, or may work for several jobs. Let the task wait for "
        f"its threads, and pass its job to a shared thread with contextvars.copy_context().run"
    )


current_job: Final = CurrentJob()
"""The running job. It has the methods of `CurrentJob` and the attributes of `JobContext`."""


class JobLogHandler(logging.Handler):
    """Copies log records to the log of the running job:
    `logging.getLogger().addHandler(JobLogHandler())`.

    Records outside of a job are ignored. `current_job.log` names the limits.
    """

    def emit(self, record: logging.LogRecord) -> None:
        if current_job.get() is None:
            return
        try:
            current_job.log(self.format(record))
        except Exception:  # noqa: BLE001  # a log handler must not fail the code that logs
            self.handleError(record)


# ---------------------------------------- progress and log lines


GATE_PREFIX: Final = "batch-gate-"
"""The jobs of a large batch wait for an internal job whose id begins with this prefix. Tasks do not
see that job as their parent (see `quorker.client.large_batches`)."""
PAUSE_SECONDS: Final = 1.0


class Notes(NamedTuple):
    """New progress and log lines of a job. `progress` is None if it is unchanged. `dropped` counts
    the lines before `lines` that were not kept."""

    progress: ProgressReport | None
    lines: tuple[str, ...]
    dropped: int


class JobLogWriter:
    """Collects the progress and log lines of one job from all its threads, within the store's
    limits.

    `wake` is called on the thread that writes the first progress or log line after each `take`.
    """

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._lock = threading.Lock()
        self._progress: ProgressReport | None = None
        self._lines: list[str] = []  # A deque would take ten times the memory while empty.
        self._chars = 0
        self._dropped = 0

    def progress(self, done: Amount, total: Amount | None, message: str) -> None:
        """Replace the progress. Raises `InvalidInput` unless the numbers are finite."""
        checked_option("progress(done)", done, amount)
        if total is not None:
            checked_option("progress(total)", total, amount)
        self.add(Notes((done, total, without_surrogates(str(message))[:PROGRESS_CHARS_MAX]), (), 0))

    def log(self, text: str) -> None:
        self.add(Notes(None, tuple(map(_cut, without_surrogates(str(text)).splitlines() or [""])), 0))

    def add(self, notes: Notes) -> None:
        with self._lock:
            was_empty = not self.has_notes
            self._progress = notes.progress or self._progress
            if notes.dropped:
                self._dropped += len(self._lines) + notes.dropped
                self._lines.clear()
                self._chars = 0
            self._append(notes.lines)
        if was_empty:
            self._wake()

    def _append(self, lines: Iterable[str]) -> None:
        for line in lines:
            self._lines.append(line)
            self._chars += len(line)
            while len(self._lines) > LINES_MAX or self._chars > CHARS_MAX:
                self._chars -= len(self._lines.pop(0))
                self._dropped += 1

    @property
    def has_notes(self) -> bool:
        return self._progress is not None or bool(self._lines or self._dropped)

    def take(self) -> Notes | None:
        """Return the progress and log lines since the last call, or None if there are none."""
        with self._lock:
            if not self.has_notes:
                return None
            notes = Notes(self._progress, tuple(self._lines), self._dropped)
            self._progress = None
            self._chars = 0
            self._dropped = 0
            self._lines.clear()
        return notes


def _cut(line: str) -> str:
    if len(line) <= LINE_CHARS_MAX:
        return line
    left_out = f"... {len(line) - LINE_CHARS_MAX} more characters"
    return line[: LINE_CHARS_MAX - len(left_out)] + left_out


@dataclass(slots=True)
class OpenJobLog:
    """The log of a running job. While `is_sending` is true, new progress and log lines are held
    back until the store has acknowledged the previous ones."""

    grant: JobGrant
    writer: JobLogWriter
    is_sending: bool = False


class JobLogSender:
    """Sends the logs of all jobs of a worker together, at most once a second. Create it in the
    worker's event loop."""

    def __init__(self, submit: Callable[[WriteJournal, Resolve], None]) -> None:
        self._submit = submit
        self._loop = trio.lowlevel.current_trio_token()
        self._has_notes = trio.Event()
        self._open: dict[int, OpenJobLog] = {}

    def open(self, grant: JobGrant) -> JobLogWriter:
        """Return the log of a running job. Safe to call from its threads."""
        return self._open.setdefault(grant.token, OpenJobLog(grant, JobLogWriter(self._wake))).writer

    def forget(self, grant: JobGrant) -> None:
        """Drop a log that was opened after the end of its job."""
        self._open.pop(grant.token, None)

    def close(self, grant: JobGrant) -> None:
        """Send a job's remaining progress and log lines now, before its outcome."""
        job_log = self._open.pop(grant.token, None)
        if job_log is not None and job_log.writer.has_notes:
            self._send(job_log)

    async def send_all(self) -> None:
        """Send new progress and log lines at intervals, until the worker ends."""
        while True:
            await self._has_notes.wait()
            for job_log in [*self._open.values()]:
                if not job_log.is_sending:
                    self._send(job_log)
            await trio.sleep(PAUSE_SECONDS)
            if not any(job_log.writer.has_notes for job_log in [*self._open.values()]):
                self._has_notes = trio.Event()

    def _send(self, job_log: OpenJobLog) -> None:
        notes = job_log.writer.take()
        if notes is None:
            return

        def on_answer(value: object, error: QuorkerError | None) -> None:
            """Handle the store's reply to progress and log lines. If it refuses them, another
            worker has the job or the store is full, so they are dropped."""
            job_log.is_sending = False

        job_log.is_sending = True
        self._submit(WriteJournal(job_log.grant.job_id, job_log.grant.token, *notes), on_answer)

    def _wake(self) -> None:
        """Wake `send_all`. Any thread may call this."""
        with suppress(trio.RunFinishedError):
            self._loop.run_sync_soon(lambda: self._has_notes.set())
