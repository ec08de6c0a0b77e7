"""Tells code whether it runs in the body of a durable task, and defines the methods that
`current_job` has there."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from datetime import datetime
from types import FrameType
from typing import Any, Final, NamedTuple, NoReturn, Protocol, TypeAlias, overload
lazy from concurrent.futures import Future
lazy from uuid import UUID

from quorker.errors import NotInJob
from quorker.values.aliases import Annotation, Args, CoroutineOf, Kwargs
from quorker.values.checks import Duration
from quorker_core.packing import Decoded, UserValue


class DefaultTimeout(float):
    """Marks a timeout as a default, which the caller did not choose. The body of a durable task
    ignores default timeouts."""


class Suspended(BaseException):
    """Unwinds the body of a durable task that cannot continue now, for example because it has to
    wait. Do not catch this exception."""


class RunningBody(Protocol):
    """The interface of `quorker.durable.body.Body`, for modules that cannot import that class
    because it imports them."""

    @property
    def version(self) -> int: ...
    @property
    def is_async(self) -> bool: ...
    @property
    def is_replaying(self) -> bool: ...
    @property
    def is_live(self) -> bool: ...
    @property
    def is_suspended(self) -> bool: ...
    @property
    def has_ended(self) -> bool: ...
    @property
    def is_called_by_owner(self) -> bool: ...
    @property
    def step_coroutines(self) -> dict[UserValue, str]: ...
    def misuse(self, problem: str) -> NoReturn: ...
    def on_thread[T](self, ended: Future[T], *, is_daemon: bool) -> None: ...
    def on_unrecorded_call(self, *, is_repeated: bool) -> None: ...
    def on_late_call(self) -> None: ...
    def on_encoded(self, packed: bytes, passed: object) -> None: ...
    def gateway_of(self, app: Any) -> Any: ...
    async def now(self) -> datetime: ...
    async def uuid(self) -> UUID: ...
    async def publish(self, name: str, value: object) -> None: ...
    async def step(self, step: Any, key: str, args: Args, kwargs: Kwargs) -> UserValue: ...
    async def sleep(self, duration: Duration | None, until: datetime | None) -> None: ...
    async def receive(
        self, name: str, kind: Annotation, timeout: Duration | None, until: datetime | None
    ) -> UserValue: ...
    async def wait_any(
        self, choices: Sequence[UserValue], timeout: Duration | None, until: datetime | None
    ) -> UserValue: ...
    async def results(
        self,
        job_ids: Sequence[str],
        timeout: float,
        read: Callable[[str, UserValue], UserValue],
        return_exceptions: bool,
    ) -> list[UserValue]: ...
    async def batch_counts(self, batch_id: str, timeout: float) -> Mapping[str, Decoded]: ...
    async def read_once(self, name: str, operation: Any) -> UserValue: ...
    async def gather(self, branches: Sequence[UserValue]) -> list[UserValue]: ...
    async def commit(self) -> None: ...
    async def restart(self, args: Args, kwargs: Kwargs) -> NoReturn: ...


def refuse_new_call(error: Exception) -> None:
    """Raise an error for a call that an earlier release accepted. A replay may repeat such a call,
    so there it passes. If a body makes it anew, the job is quarantined, which undoes nothing."""
    body = current_body.get()
    if body is None:
        raise error
    if body.is_live:
        body.misuse(str(error))


def tell_body(packed: bytes, passed: object) -> bytes:
    """Tell the running body, if any, which values it has encoded, and return `packed`."""
    if (body := current_body.get()) is not None:
        body.on_encoded(packed, passed)
    return packed


class ThreadOrigin(NamedTuple):
    """Identifies the durable task's body that started a thread. `is_repeated` is true if the thread
    was started during a replay."""

    body: RunningBody
    is_repeated: bool


class RunningStep(NamedTuple):
    """The idempotency key of a step, and the version of its job. `should_stop` returns whether the
    job was cancelled or is past its deadline. `on_stopped` notes that the step was told that its
    attempt must stop."""

    id: str
    version: int
    should_stop: Callable[[], bool]
    on_stopped: Callable[[], None]
    has_timeout: bool


class StepTry(NamedTuple):
    """Describes one try of a step. `number` counts from 1."""

    name: str
    place: str
    id: str
    number: int
    timeout: float | None

    def late(self) -> TimeoutError:
        """Return the error to raise when this try exceeds its timeout."""
        return TimeoutError(f"{self.name} had not finished after {self.timeout:g} s, its timeout")


class Abandoned(BaseException):
    """Stops a thread that the worker has given up, because its job has continued in another thread.
    A `StepObserver` raises it."""


StepObserver: TypeAlias = Callable[[StepTry], AbstractContextManager[object]]
step_observers: Final[ContextVar[tuple[StepObserver, ...]]] = ContextVar("quorker_step_observers", default=())
"""Each try of a durable step runs inside the context managers that these functions return."""


current_body: Final[ContextVar[RunningBody | None]] = ContextVar("quorker_body", default=None)
"""The body of the durable task that is running. It is None inside the task's steps."""
current_step: Final[ContextVar[RunningStep | None]] = ContextVar("quorker_step", default=None)
process_body: Final[list[RunningBody]] = []
"""In a worker process, this list holds the body of the running durable task, except while a step
runs. Threads that did not inherit the context variables find the body here."""
thread_origin: Final[ContextVar[ThreadOrigin | None]] = ContextVar("quorker_thread_origin", default=None)
"""This is set in the threads that the body of a durable task has started; see `durable.threads`."""


def origin_of_thread() -> ThreadOrigin | None:
    """Return the durable task's body that started the calling thread or gave it work. Return None
    if there is no such body, or if the thread is inside a step."""
    origin = thread_origin.get()
    return origin if origin is None or current_step.get() is None else None


def calling_body() -> RunningBody | None:
    """Return the durable task's body that is calling a step, even if the call comes from a thread
    that the body has started."""
    if (body := current_body.get()) is not None or current_step.get() is not None:
        return body
    if (origin := thread_origin.get()) is None:
        return next(iter(process_body), None)
    if origin.body.has_ended and not origin.is_repeated:
        origin.body.on_late_call()
        return None
    return origin.body


def line_of(frame: FrameType) -> str:
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


def run_now[T](call: CoroutineOf[T]) -> T:
    """Run a coroutine to its end without an event loop, and return its result. This works in the
    body of a sync durable task, where calls block instead of yielding to an event loop."""
    try:
        call.send(None)
    except StopIteration as end:
        value: T = end.value
        return value
    raise AssertionError(f"{call!r} waits for an event loop in a sync body")


def _body(method: str) -> RunningBody:
    body = calling_body()
    if body is None:
        remedy = (
            "move it out of the step"
            if current_step.get()
            else "write @app.task(durable=True) and enqueue the task"
        )
        raise NotInJob(f"current_job.{method} works only in the body of a durable job: {remedy}")
    return body


def _sync_body(method: str) -> RunningBody:
    body = _body(method)
    if body.is_async:
        body.misuse(f"this task is async: use `await current_job.a{method}(...)`")
    return body


class DurableCalls:
    """The methods of `current_job` for durable tasks. They raise `NotInJob` in other code.

    A body cannot replay the following things, so they quarantine the job:

    * A step, wait or enqueue in `asyncio.gather`, a task, a nursery or a thread. Use `agather`, or
      a step with a key: `step.using(key="eu")(...)`.
    * `asyncio.timeout`, `asyncio.wait_for` or a cancel scope around a step or wait. Use the
      `timeout` of the step or wait.
    * Other calls to the cluster, such as `job.state()` and `app.lock`. Make the call in a step.

    Only direct deadlocks are detected, so two jobs that wait for each other wait until a timeout or
    a cancel. A wait for a chain does not end if an earlier job of the chain fails, so wait for each
    job in turn. A parent waits until its children fit their tenant's quota, which you may have to
    raise.
    """

    __slots__ = ()

    @property
    def step_id(self) -> str:
        """Return the idempotency key of the running step. It is the same in each try, and in the
        step's undo."""
        step = current_step.get()
        if step is None:
            raise NotInJob(
                "current_job.step_id works only in a step that the body of a durable job has called: in other "
                "jobs, use current_job.id as the idempotency key"
            )
        return step.id

    @property
    def version(self) -> int:
        """Return the version that the durable task had when this job started or restarted."""
        return (current_step.get() or _body("version")).version

    @property
    def is_replaying(self) -> bool:
        """Return whether this code is being replayed, which means that an earlier run of the body
        has already executed it. This is also True while a wait unwinds the body, and False outside
        of a body. Use it only for output: the body's calls must not depend on it.

        A replay does not repeat log lines or progress reports. It does not repeat spans either,
        unless your sampler ignores the parent span, as `always_on` does.
        """
        body = current_body.get()
        return body is not None and body.is_replaying

    def now(self) -> datetime:
        """Return the current time in UTC, and record it, so that each replay gets the same time."""
        return run_now(_sync_body("now").now())

    async def anow(self) -> datetime:
        """Like `now`, for async code."""
        return await _body("anow").now()

    def uuid(self) -> UUID:
        """Return a random UUID, and record it, so that each replay gets the same UUID."""
        return run_now(_sync_body("uuid").uuid())

    async def auuid(self) -> UUID:
        """Like `uuid`, for async code."""
        return await _body("auuid").uuid()

    def publish(self, name: str, value: object) -> None:
        """Record a value that `job.published(name)` returns from now on, such as the stage of an
        order. It may be plain data, or an object such as a dataclass."""
        run_now(_sync_body("publish").publish(name, value))

    async def apublish(self, name: str, value: object) -> None:
        """Like `publish`, for async code."""
        await _body("apublish").publish(name, value)

    def sleep(self, duration: Duration | None = None, *, until: datetime | None = None) -> None:
        """Wait without holding a worker. Give either `duration` or `until`.

        Args:
            duration: How long to wait.
            until: The aware datetime at which to continue.
        """
        run_now(_sync_body("sleep").sleep(duration, until))

    async def asleep(self, duration: Duration | None = None, *, until: datetime | None = None) -> None:
        """Like `sleep`, for async code."""
        await _body("asleep").sleep(duration, until)

    @overload
    def receive[T](
        self, name: str, kind: type[T], *, timeout: Duration | None = None, until: datetime | None = None
    ) -> T: ...
    @overload
    def receive(
        self,
        name: str,
        kind: Annotation = ...,
        *,
        timeout: Duration | None = None,
        until: datetime | None = None,
    ) -> UserValue: ...
    def receive(
        self,
        name: str,
        kind: Annotation = Any,
        *,
        timeout: Duration | None = None,
        until: datetime | None = None,
    ) -> UserValue:
        """Wait for the next signal with this name without holding a worker, and return its value.

        A signal that arrives early is kept, and signals with the same name are received in order.

        Args:
            name: The name that the sender passes to `job.signal`.
            kind: The type of the value. A signal that does not fit is skipped, and frees its
                `unique` key. If the wait then times out, the job is quarantined.
            timeout: How long to wait before `WaitTimeout` is raised. By default there is no limit.
            until: The aware datetime at which the wait ends, instead of a `timeout`.
        """
        return run_now(_sync_body("receive").receive(name, kind, timeout, until))

    @overload
    async def areceive[T](
        self, name: str, kind: type[T], *, timeout: Duration | None = None, until: datetime | None = None
    ) -> T: ...
    @overload
    async def areceive(
        self,
        name: str,
        kind: Annotation = ...,
        *,
        timeout: Duration | None = None,
        until: datetime | None = None,
    ) -> UserValue: ...
    async def areceive(
        self,
        name: str,
        kind: Annotation = Any,
        *,
        timeout: Duration | None = None,
        until: datetime | None = None,
    ) -> UserValue:
        """Like `receive`, for async code."""
        return await _body("areceive").receive(name, kind, timeout, until)

    def wait_any[T](self, *choices: T, timeout: Duration | None = None, until: datetime | None = None) -> T:
        """Wait until one of the given jobs has finished or one of the given signals has arrived,
        and return that job handle or signal name. A signal stays unread until `receive` takes it.

        Args:
            *choices: Job handles and names of signals. If several are ready, jobs go before
                signals, and then the leftmost wins.
            timeout: How long to wait before `WaitTimeout` is raised. By default there is no limit.
            until: The aware datetime at which the wait ends, instead of a `timeout`.
        """
        ready: T = run_now(_sync_body("wait_any").wait_any(choices, timeout, until))
        return ready

    async def await_any[T](
        self, *choices: T, timeout: Duration | None = None, until: datetime | None = None
    ) -> T:
        """Like `wait_any`, for async code."""
        ready: T = await _body("await_any").wait_any(choices, timeout, until)
        return ready

    def gather[T](self, *branches: Callable[[], T]) -> list[T]:
        """Run the functions as branches of the durable job, which can all wait at the same time.
        When all have ended, return their results, or raise the error of the leftmost failed
        branch.

        Sync branches are functions without arguments, which run in turn while their waits overlap.
        The async branches of `agather` run concurrently.

        Results count against the size limit of the records, so read many large results with
        `app.results`, and not in branches.
        """
        return run_now(_sync_body("gather").gather(branches))

    async def agather[T](self, *branches: Awaitable[T]) -> list[T]:
        """Like `gather`, for async code. The branches are coroutines, and run concurrently."""
        return await _body("agather").gather(branches)

    def commit(self) -> None:
        """Pass the point of no return: earlier steps are never undone, and `job.cancel()` returns
        False. A function that runs in `gather` cannot call this."""
        run_now(_sync_body("commit").commit())

    async def acommit(self) -> None:
        """Like `commit`, for async code."""
        await _body("acommit").commit()

    def restart(self, /, *args: object, **kwargs: object) -> NoReturn:
        """Start the job again with these arguments, the newest version of its task and no step
        records. The job keeps its id and its unread signals. A function that runs in `gather`
        cannot call this.

        Earlier steps can then no longer be undone, and earlier children are no longer cancelled
        with the job. Published values are gone until the body publishes them again.
        """
        run_now(_sync_body("restart").restart(args, kwargs))
        raise AssertionError("a restart always unwinds the body")

    async def arestart(self, /, *args: object, **kwargs: object) -> NoReturn:
        """Like `restart`, for async code."""
        await _body("arestart").restart(args, kwargs)
