"""Implements `app.testing()`, which gives an app an in-memory job store and a manual clock."""

from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final, Self, TypedDict, Unpack

import trio
from trio.testing import MockClock

from quorker.client.gateway import async_library, refuse_blocking
from quorker.isolation.error_rule import ExpectedErrors, expected_classes
from quorker.options import known_options
from quorker.records import instant
from quorker.retry import own_headers
from quorker.tasks import AppHost, result_limit
from quorker.testing.draining import Draining, DrainPlan, TestingStopped, relay_added_rows
from quorker.testing.memory_gateway import MemoryGateway
from quorker.testing.unread_errors import UnreadErrors
from quorker.values.checks import Duration, JobState, checked_states, milliseconds
from quorker.values.failure import sole_member
from quorker.values.folders import load
from quorker.values.payload import decode_call, stored_result
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.frozen import record
from quorker_core.jobs.queries.rows import Fields, JobDetailRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import FAILURES, SCHEDULED, SUCCEEDED
from quorker_core.jobs.schedules.commands import SetRecurring
from quorker_core.packing import UserValue
from quorker_transport.clock import wall_ms
from quorker_transport.member.memory import FIRST_WT, MemoryConnection, MemoryStore

ATTEMPTS_MAX: Final = 10_000
NOTES_MAX: Final = 5
SAME_TIME_MS: Final = 60_000
"""A real clock that is no further ahead of the test's clock was frozen at that time."""
FAILURE_FIELDS: Final = frozenset({"failures", "error_type", "message", "trace", "reason"})


class Span(TypedDict, total=False):
    """Lists the keyword arguments that describe a duration. The given parts are added up."""

    days: float
    hours: float
    minutes: float
    seconds: float
    milliseconds: float


class AppUnderTest:
    """Controls the store and the clock of `app.testing()`. Jobs run and time passes only in its
    methods.

    Methods that begin with `a` are for async code.

    `asyncio.sleep` and `trio.sleep` in a task make the clock jump ahead. `time.sleep` and
    `time.time` use real time. While a task waits for real I/O, the clock follows real time, except
    that it does not wait for a socket or a subprocess on trio.

    If jobs wait for something that never happens, or enqueue each other endlessly, the test raises
    `TestingStopped`. So does the end of a test without `start`, if a job still waits for a time
    that is not before the real date. The end also raises an `AssertionError`, `AttributeError` or
    `NameError` of a task or a step, unless the test expects it or has read that job's failure.

    Each drain has its own asyncio event loop, even in an asyncio test, so a task cannot use a
    connection that the test opened on the test's loop. The test itself cannot wait for a lock, and
    gets `LockTimeout` immediately.
    """

    def __init__(
        self,
        app: AppHost,
        start_wt: int | None = None,
        queues: tuple[str, ...] | None = None,
        expected_errors: ExpectedErrors = (),
    ) -> None:
        self._app = app
        self._memory = MemoryStore(wt=FIRST_WT if start_wt is None else start_wt)
        self._errors = UnreadErrors(expected_classes(expected_errors))
        self._queues = queues
        self._gateway: MemoryGateway | None = None
        self._declared: dict[str, SetRecurring] = {}
        self._is_draining = self._was_under_test = False
        self._real_start_wt = wall_ms() if start_wt is None else None
        self._reported: set[str] = set()  # the ids of jobs that wait for a real date

    def __enter__(self) -> Self:
        if self._gateway is not None:
            raise ConfigurationError("this app.testing() is open already: call app.testing() again")
        self._app.load_imports()
        for outbox in self._app.outboxes:
            outbox.tables_of_test.clear()
        self._was_under_test, self._app.is_under_test = self._app.is_under_test, True
        gateway = self._connect()
        self._app.add_gateway(gateway)
        self._app.on_declared = self._declare_at_once
        declare(self._app, gateway.connection, self._declared)
        return self

    def _connect(self) -> MemoryGateway:
        self._gateway = MemoryGateway(
            self._memory, self._memory.connect("testing"), self, self._served_queues, self._errors.on_answer
        )
        return self._gateway

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        __tracebackhide__ = True
        assert self._gateway is not None
        self._app.remove_gateway(self._gateway)
        self._app.on_declared = None
        self._app.is_under_test = self._was_under_test
        self._gateway = None
        self._judge(error)

    def _judge(self, error: BaseException | None) -> None:
        """Raise what the test has overlooked. If it has failed with `error`, add notes instead."""
        __tracebackhide__ = True
        found = [*self._errors.take(), *self._jobs_for_real_dates()]
        if not found:
            return
        failure = found.pop(0) if error is None else error
        for each in found[:NOTES_MAX]:
            failure.add_note(
                " ".join([f"Also, {type(each).__name__}: {each}.", *getattr(each, "__notes__", ())])
            )
        if error is None:
            raise failure

    def _jobs_for_real_dates(self) -> list[TestingStopped]:
        """Explain why a job for "an hour from now" has not run, although hours have passed."""
        if (real_wt := self._real_start_wt) is None:
            return []
        jobs = [
            job
            for job in self._memory.store.jobs.values()
            if job.state == SCHEDULED
            and job.created_wt + SAME_TIME_MS < real_wt <= job.due_wt
            and _waits_for_instant(job)
            and job.id not in self._reported
        ]
        self._reported.update(job.id for job in jobs)
        return [
            TestingStopped(
                f"a job of {job.spec.task} has not run, because it is due at {instant(job.due_wt)}, and the "
                f"test's clock shows {self.now}: write app.testing(start=datetime.now(UTC)), or choose another "
                "start. For the fixture `quorker`, return that time from a fixture `quorker_start`"
            )
            for job in jobs[:1]
        ]

    def _declare_at_once(self) -> None:
        if not self._is_draining:  # A job's thread must not change the store.
            declare(self._app, self._open_gateway().connection, self._declared)

    @property
    def now(self) -> datetime:
        """Return the wall clock of the store, in UTC."""
        return datetime.fromtimestamp(self._memory.wt / 1000, UTC)

    def advance(self, duration: Duration = 0, **span: Unpack[Span]) -> None:
        """Let time pass: `advance("1h")` or `advance(hours=1)`. Due jobs are enqueued, but none
        runs."""
        declare(self._app, self._open_gateway().connection, self._declared)
        self._relay()
        self._memory.advance(span_ms("AppUnderTest.advance", duration, span))

    @property
    def is_draining(self) -> bool:
        """Return whether jobs are running."""
        return self._is_draining

    def drain(self, *, limit: int | None = None) -> int:
        """Run jobs until no more can run. Returns the number of attempts.

        A delayed retry runs only after you let time pass. A task that sleeps moves the clock. More
        than `limit` attempts without a change of the clock raise `TestingStopped`. The default
        limit is 10,000, plus one for each job that is stored at the start.
        """
        refuse_blocking("await quorker.adrain()")
        return self._drain_here(limit)

    async def adrain(self, *, limit: int | None = None) -> int:
        """Run jobs from async code until no more can run, like `drain`. On trio, jobs run in the
        event loop of the test and sleep by its clock."""
        return await self._drain_anywhere(limit)

    def run(self, duration: Duration = 0, *, limit: int | None = None, **span: Unpack[Span]) -> int:
        """Let time pass and run every job when it is due: `run("7d")` or `run(days=7)`. Returns the
        number of attempts.

        Args:
            duration: How much time passes.
            limit: The largest number of attempts without a change of the clock, as for `drain`.
        """
        refuse_blocking("await quorker.arun(...)")
        return self._drain_here(limit, span_ms("AppUnderTest.run", duration, span))

    async def arun(self, duration: Duration = 0, *, limit: int | None = None, **span: Unpack[Span]) -> int:
        """Let time pass and run every job when it is due, like `run`, but from async code."""
        return await self._drain_anywhere(limit, span_ms("AppUnderTest.arun", duration, span))

    def _drain_here(self, limit: int | None, ms: int | None = None) -> int:
        clock = MockClock()
        with self._draining(limit, ms, clock) as draining:
            return trio.run(draining.run, self._app, clock=clock)

    async def _drain_anywhere(self, limit: int | None, ms: int | None = None) -> int:
        """Run the jobs from a trio or asyncio test, and return the number of attempts. A test's
        asyncio loop is blocked meanwhile, because the jobs get their own event loop."""
        if async_library() != "trio":
            return self._drain_here(limit, ms)
        with self._draining(limit, ms, None) as draining:
            return await draining.run(self._app)

    @contextmanager
    def _draining(self, limit: int | None, ms: int | None, clock: MockClock | None) -> Generator[Draining]:
        gateway = self._open_gateway()
        if self._is_draining:
            raise ConfigurationError("jobs are being run already: drain() cannot be called by a task")
        if limit is None:
            limit = ATTEMPTS_MAX + len(self._memory.store.jobs)
        if limit < 1:
            raise InvalidInput(f"limit is {limit}: allow at least one attempt")
        declare(self._app, gateway.connection, self._declared)
        result_bytes_max = result_limit(self._app)
        queues = self._served_queues()
        until_lt = None if ms is None else self._memory.lt + ms
        self._is_draining = True
        try:
            plan = DrainPlan(queues, result_bytes_max, limit, until_lt)
            yield Draining(self._memory, gateway, plan, clock, self._errors)
        except BaseExceptionGroup as group:
            raise sole_member(group) from None
        finally:
            self._is_draining = False

    def _served_queues(self) -> tuple[str, ...]:
        return self._app.task_queues if self._queues is None else self._queues

    def _relay(self) -> None:
        if not self._is_draining:  # A running job may be inside a transaction.
            relay_added_rows(self._app, self._open_gateway())

    def _open_gateway(self) -> MemoryGateway:
        if self._gateway is None:
            raise ConfigurationError("open it first: `with app.testing() as quorker:`")
        return self._gateway

    def jobs(
        self,
        *,
        state: JobState | str | Sequence[str] = (),
        task: str | None = None,
        queue: str | None = None,
        tag: str | None = None,
    ) -> list[JobRow]:
        """Return the jobs that match all arguments, oldest first.

        Args:
            state: Only jobs in this state (`"failed"` or `"Failed"`), or in one of these states.
            task: Only jobs of the task with this name.
            queue: Only jobs of this queue.
            tag: Only jobs with this tag.
        """
        self._relay()
        rows = job_rows(self._memory, self._open_gateway().connection, state, task, queue, tag)
        for row in () if self._is_draining else rows:
            on_failure_read = self._errors.reader_of(row.id)
            if state and row.state in FAILURES:
                on_failure_read()
            row._on_failure_read = on_failure_read  # pyright: ignore[reportPrivateUsage]  # This module owns the class.
        return rows


def _waits_for_instant(job: Job) -> bool:
    """Return whether a scheduled job was given its time. A delay also has a log time."""
    return job.current is not None and "due_lt" not in dict(job.current.data)


def judge_test(under_test: AppUnderTest, error: BaseException | None) -> None:
    """Give the verdict that the end of the `with` block would give, before a fixture leaves it."""
    __tracebackhide__ = True
    under_test._judge(error)  # pyright: ignore[reportPrivateUsage]  # This module owns the class.


def standby_gateway(app: AppHost) -> MemoryGateway:
    """Return the gateway to an empty store, without making it a connection of the app."""
    return AppUnderTest(app)._connect()  # pyright: ignore[reportPrivateUsage]  # This module owns the class.


def job_rows(
    memory: MemoryStore,
    connection: MemoryConnection,
    state: JobState | str | Sequence[str],
    task: str | None,
    queue: str | None,
    tag: str | None,
) -> list[JobRow]:
    """Return the matching jobs, oldest first, as `AppUnderTest.jobs` describes."""
    states = checked_states("state", state)
    found = [
        job
        for job in memory.store.jobs.values()
        if (not states or job.state in states)
        and task in (None, job.spec.task)
        and queue in (None, job.spec.queue)
        and (tag is None or tag in job.spec.tags)
    ]
    found.sort(key=lambda job: job.created)
    return [_job_row(connection.query_now("job_details", {"job_id": job.id})) for job in found]


def declare(app: AppHost, connection: MemoryConnection, stored: dict[str, SetRecurring]) -> None:
    """Store the recurring jobs that the app's code declares, as a member does. `stored` remembers
    earlier declarations, so unchanged ones are skipped."""
    for recurring_id, declaration in app.declared.items():
        if stored.get(recurring_id) != declaration.command:
            stored[recurring_id] = declaration.command
            connection.submit_now(declaration.command)


def span_ms(method: str, duration: Duration, span: Span) -> int:
    given = known_options(method, span, Span)
    return sum(milliseconds(part, "the time to pass") for part in (duration, timedelta(**given)))


class _NoticesReading:
    """Calls `_on_failure_read` when a test looks at the failure in a `JobRow`."""

    __slots__ = ("_on_failure_read",)
    _on_failure_read: Callable[[], None]

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __getattribute__(self, name: str) -> object:
            value = object.__getattribute__(self, name)
            states = value if name == "history" else (value,) if name == "state" else ()
            is_failure = name in FAILURE_FIELDS or any(each in FAILURES for each in states)
            if is_failure and hasattr(self, "_on_failure_read"):
                self._on_failure_read()
            return value


@record
class JobRow(_NoticesReading):
    """Describes a job as it was when `jobs()` was called. `state` is what `job.state()` returns,
    and `history` lists the job's states, oldest first.

    `failures` counts the failed attempts. `error_type`, `message` and `trace` describe the newest
    failure, and are "" if there is none. `result` is None unless the job succeeded. `due` is when a
    scheduled job will be enqueued, and None for other jobs.
    """

    id: str
    task: str
    args: tuple[UserValue, ...]
    kwargs: Mapping[str, UserValue]
    queue: str
    priority: int
    state: str
    reason: str
    failures: int
    error_type: str
    message: str
    trace: str
    result: UserValue
    headers: Mapping[str, str]
    tags: tuple[str, ...]
    created: datetime
    due: datetime | None
    history: tuple[str, ...]


def _job_row(reply: Fields) -> JobRow:
    """Convert the store's reply to the query `job_details` to a `JobRow`."""
    job = JobDetailRow.of(reply)
    args, kwargs = decode_call(load(job.args)) if job.args else ([], {})
    # Search all states of the job, because after a retry the failure is no longer in its current
    # state.
    failure = next((state.data for state in job.history if "error_type" in state.data), dict[str, str]())
    return JobRow(
        id=job.id,
        task=job.task,
        args=tuple(args),
        kwargs=kwargs,
        queue=job.queue,
        priority=job.priority,
        state=job.state or "",
        reason=job.reason,
        failures=job.failures,
        error_type=str(failure.get("error_type", "")),
        message=str(failure.get("message", "")),
        trace=str(failure.get("trace", "")),
        result=stored_result(load(job.result or b"")) if job.state == SUCCEEDED else None,
        headers=own_headers(tuple(job.headers.items())),
        tags=tuple(job.tags),
        created=instant(job.created_wt) or datetime.fromtimestamp(0, UTC),
        due=instant(job.due_wt),
        history=tuple([state.name for state in reversed(job.history)]),
    )
