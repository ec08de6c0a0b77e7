"""Runs user code in a simulated process, and injects faults into it. That code is a web request or
the attempt of a job."""

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Final, NoReturn, Protocol

import greenback
import trio

from quorker.body_scope import step_observers
from quorker.client.gateway import QueryRequest, Request, WaitFinished, sync_code
from quorker.client.lending import wait_in_task
from quorker.context import enter_job, timeout_seconds
from quorker.durable.runner import durable_function
from quorker.isolation.error_rule import BLUNDERS, MISTAKES, ErrorClasses
from quorker.tasks import RegisteredTask
from quorker.testing.faults.event_loops import VirtualLoop, VirtualSelector, wait
from quorker.testing.faults.plan import (
    CLOCK_JUMPS,
    FROZEN_SECONDS,
    OVERTAKEN,
    SLOW_SECONDS,
    Subject,
    When,
    call_text,
    error_at,
    fault_text,
)
from quorker.testing.faults.story import RunStory, StoryLine, Who, user_line
from quorker.testing.loop_state import NO_LOOP, as_trio_task, current_state, seeming
from quorker.testing.memory_gateway import MemoryGateway, enter_worker_process
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.failure import Failure, timed_out
from quorker.values.folders import load
from quorker.values.typed_values import packed_result, whole_arguments
from quorker.worker.children import Done
from quorker.worker.prefetch_backlog import GrantedJob, PrefetchRun
from quorker.worker.step_watch import PROCESS_DIED
from quorker_core.errors import NotApplied
from quorker_core.packing import Decoded
from quorker_transport.member.memory import MemoryConnection


class ProcessDied(BaseException):
    """This exception stops the user code of a simulated process that has died."""


class LostProcess(BaseException):
    """Raised when the job's worker process has died, while its worker lives on."""


class SimulatedProcess:
    """Represents a simulated worker or web server. `scope` is cancelled when the process dies, and
    `ahead_ms` is how far its wall clock is ahead."""

    def __init__(self, name: str, connection: MemoryConnection, gateway: MemoryGateway) -> None:
        self.name = name
        self.connection = connection
        self.gateway = gateway
        self.scope = trio.CancelScope()
        self.died = trio.Event()
        self.ahead_ms = 0

    def die(self) -> None:
        self.connection.cut()
        self.connection.vanish()
        self.died.set()
        self.scope.cancel()


class Strikes(Protocol):
    """Describes what a `Caller` needs from the simulation: choosing faults, recording events and
    stopping the run."""

    story: RunStory

    def fault_at(self, caller: Caller, when: When, what: str, subject: Subject | None) -> str: ...
    def heal_later(self, process: SimulatedProcess, seconds: float) -> None: ...
    def refuse(self, why: str) -> NoReturn: ...
    def judge(self, error: BaseException, fatal: ErrorClasses) -> None: ...
    def judge_fake(self, error: BaseException) -> None: ...
    def check(self) -> None: ...
    def overtake(self) -> None: ...

    def running(self, caller: Caller, again: str = "") -> AbstractContextManager[None]: ...


here: Final[ContextVar[Caller]] = ContextVar("quorker_simulated_caller")


class Caller:
    """Runs the user code of one attempt or one web request, and injects faults into it. `label`
    describes the call in reports, such as `charge(7, 20)`. `job` is the id of the job, or "" for a
    web request."""

    def __init__(self, run: Strikes, process: SimulatedProcess, label: str, task: str, job: str = "") -> None:
        self.run = run
        self.process = process
        self.label = label
        self.task = task
        self.who = Who(process.name, job, len(run.story.events))
        self.has_process = False
        self._is_killed = False  # This code was killed, but its worker lives on.
        self._has_lost_process = False
        self._cancelled: trio.Cancelled | None = None  # if the asyncio task may be cleaning up
        self._on_trio = NO_LOOP
        self._task: trio.lowlevel.Task | None = None
        self._is_sync = True

    @property
    def is_dead(self) -> bool:
        return self._is_killed or self.process.died.is_set()

    # ------------------------------------------------------------------ fault points

    @contextmanager
    def observed(self, what: str, subject: Subject) -> Generator[StoryLine]:
        """Record a call to an external service or the store, and inject the planned faults before
        and after the call."""
        self.reach("before", what, subject)
        event = self.run.story.record(self.who, subject, what, user_line())
        try:
            yield event
        except BaseException as error:
            if isinstance(error, Exception):
                event.text += f" raises {type(error).__name__}"
            if subject == "call" and not self.is_dead:
                self.run.judge_fake(error)
            raise
        self.run.check()
        self.reach("after", what, subject)

    def reach(self, when: When, what: str = "", subject: Subject | None = None) -> None:
        """Mark a point at which a fault may be injected. Raises `ProcessDied`, or an error that the
        real call might raise."""
        if self.is_dead:
            raise ProcessDied
        fault = self.run.fault_at(self, when, what, subject)
        if fault:
            text = fault_text(fault, when, what or f"of {self.label}", subject)
            self.run.story.record(self.who, "fault", text, user_line())
        if fault == "raises":
            raise error_at(when, what, subject)
        if fault == OVERTAKEN:
            self.run.overtake()
        self._strike(fault)

    def _strike(self, fault: str) -> None:
        match fault:
            case "is slow":
                self._pause(SLOW_SECONDS)
            case "dies":
                self.process.die()
                raise ProcessDied
            case "shuts down":
                self._shut_down()
            case "loses its process":
                self._is_killed = self._has_lost_process = True
                raise ProcessDied
            case "is cut off" | "freezes":
                self.process.connection.cut()
                self.run.heal_later(self.process, FROZEN_SECONDS)
                if fault == "freezes":
                    self._pause(FROZEN_SECONDS)
            case _:
                self.process.ahead_ms += CLOCK_JUMPS.get(fault, 0)

    def _shut_down(self) -> None:
        """Stop the job as a shutdown does: async code is cancelled at its next await, and the
        process of a sync task is killed."""
        self.process.scope.cancel()
        if self._is_sync:
            self.wait(trio.sleep_forever)

    def _pause(self, seconds: float) -> None:
        async def pause() -> None:
            with trio.move_on_after(seconds, shield=True):
                await self.process.died.wait()

        wait(pause, self._on_trio, self._task)
        if self.is_dead:
            raise ProcessDied

    # ------------------------------------------------------------------ requests and sleeps

    async def perform(self, request: Request) -> Decoded:
        """Send a request to the store, after waiting until the store is reachable."""
        await self.process.connection.wait_healed()
        if isinstance(request, WaitFinished) and request.may_lend:
            return await wait_in_task(self._request_of_lender, request)
        return await self.process.gateway.request_among_jobs(request)

    async def _request_of_lender(self, request: Request) -> Decoded:
        """Let a query time out, as on a cluster. A job cannot be cancelled while it takes its place
        back, so it would otherwise wait forever for the connection of a dead process."""
        with trio.move_on_after(SLOW_SECONDS if isinstance(request, QueryRequest) else math.inf):
            return await self.process.gateway.request_among_jobs(request)
        raise NotApplied("the store is unreachable")

    def perform_blocking(self, request: Request) -> Decoded:
        return self.wait(partial(self.perform, request))

    def wait[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Await `step` from sync code. If the worker cancels the job meanwhile, raise
        `ProcessDied`, as if the job's process had been killed."""
        if self.is_dead:
            raise ProcessDied
        try:
            return wait(step, self._on_trio, self._task)
        except trio.Cancelled:
            self._is_killed = True
            raise ProcessDied from None

    def sleep(self, seconds: float) -> None:
        """Sleep in simulated time. This method replaces `time.sleep` in user code."""
        self.wait(partial(trio.sleep, seconds))

    # ------------------------------------------------------------------ calling the function

    async def call(
        self, function: UserFunction, runs_in: str, args: Args, kwargs: Kwargs, fatal: ErrorClasses
    ) -> object:
        """Call the user's function, and return its result or raise its exception. If the simulated
        process dies, this method never returns a result. No fault excuses an error in `fatal`."""
        here.set(self)
        self._on_trio = current_state()
        self._task = trio.lowlevel.current_task()
        self._is_sync = not inspect.iscoroutinefunction(function)
        self.has_process = runs_in == "process"
        if self.has_process:
            enter_worker_process()
        run = partial(function, *args, **kwargs)
        try:
            with self._judging(fatal), self._judging_steps():
                if runs_in == "trio":
                    value = await greenback.with_portal_run_tree(self._on_points, run)
                else:
                    value = await greenback.with_portal_run_sync(self._call_sync, run)
        except BaseException:
            await self._end()
            raise
        await self._end()
        return value

    def _judge(self, error: BaseException | None, fatal: ErrorClasses) -> None:
        if error is not None and not self.is_dead:
            self.run.judge(error, fatal)

    @contextmanager
    def _judging(self, fatal: ErrorClasses) -> Generator[None]:
        try:
            yield
        except BaseException as error:
            self._judge(error, fatal)
            raise

    @contextmanager
    def _judging_steps(self) -> Generator[None]:
        """The error of a step does not leave its task, because the step is tried again."""
        with step_observers.set((*step_observers.get(), lambda _: self._judging(BLUNDERS))):
            yield

    async def _end(self) -> None:
        """Keep a killed job from reporting an outcome. Raise `LostProcess` if only its worker
        process died, and otherwise wait to be cancelled. Do nothing for a job that is alive."""
        if self._has_lost_process:
            raise LostProcess
        if self.is_dead:
            await trio.sleep_forever()

    async def _on_points[T](self, run: Callable[[], Awaitable[T]]) -> T:
        self.reach("at the start")
        value = await run()
        self.reach("at the end")
        return value

    def _call_sync(self, run: Callable[[], object]) -> object:
        with sync_code(), seeming(NO_LOOP):
            self.reach("at the start")
            value = run()
            if inspect.iscoroutine(value):
                with as_trio_task(None):
                    value = self._run_on_asyncio(value)
            self.reach("at the end")
            return value

    def _run_on_asyncio(self, work: Awaitable[object]) -> object:
        tasks: list[asyncio.Task[object]] = []

        def sleep(seconds: float | None) -> None:
            """Wait in simulated time while the job's asyncio loop has nothing to run. Cancelling
            the job cancels its asyncio task, which may then clean up."""
            if self.is_dead:
                raise ProcessDied
            if seconds is None:
                self.run.refuse(
                    f"{self.label} waits for a socket, a thread or forever: replace what it calls, "
                    f"with world.outside(...)"
                )
            try:
                wait(partial(self._nap, seconds), self._on_trio, self._task)
            except trio.Cancelled as cancelled:
                self._cancelled = cancelled
                tasks[0].cancel()

        async def attempt() -> object:
            tasks.append(asyncio.current_task())  # type: ignore[arg-type]
            return await work

        with asyncio.Runner(loop_factory=lambda: VirtualLoop(VirtualSelector(sleep))) as runner:
            # asyncio reports here the error of a task that nobody has awaited.
            runner.get_loop().set_exception_handler(
                lambda _, told: self._judge(told.get("exception"), MISTAKES)
            )
            try:
                return runner.run(attempt())
            except asyncio.CancelledError as error:
                raise self._cancelled or error from None  # The worker then knows a timeout.

    async def _nap(self, seconds: float) -> None:
        with trio.CancelScope(shield=self._cancelled is not None):
            await trio.sleep(seconds)


class GreenletExecutor:
    """Runs the attempts of a simulated worker in greenlets, so that a fault can interrupt sync code
    too."""

    run_on_asyncio = None

    def __init__(self, run: Strikes, process: SimulatedProcess, result_bytes_max: int) -> None:
        self._run = run
        self._process = process
        self._result_bytes_max = result_bytes_max

    async def prepare(self, _task: RegisteredTask, _job: GrantedJob, _arguments: bytes) -> None:
        """Do nothing, because a test loads values without an `await`."""

    async def run(self, task: RegisteredTask, job: GrantedJob, _run: PrefetchRun | None) -> Done | Failure:
        """Run one attempt. Raises what the function raises."""
        grant = job.grant
        enter_job(job.context)
        args, kwargs = whole_arguments(task.function, load(grant.args))
        label = call_text(task.name, args, kwargs)
        caller = Caller(self._run, self._process, label, task.name, grant.job_id)
        timeout = timeout_seconds(grant) if task.runs_in == "process" else None
        again = " again" if grant.deliveries > 1 or grant.attempt > 1 else ""
        function = durable_function(task, grant) if task.options.version else task.job_function()
        try:
            with (
                trio.move_on_after(math.inf if timeout is None else timeout),
                self._run.running(caller, again),
            ):
                result = await caller.call(function, task.runs_in, args, kwargs, BLUNDERS)
                return Done(packed_result(task.function, result, self._result_bytes_max))
        except LostProcess:
            return Failure((PROCESS_DIED,), f"the worker process of task {task.name} died", "")
        return timed_out(task.name, timeout)
