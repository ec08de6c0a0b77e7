"""Simulates one run of a scenario, in which workers and web requests use an in-memory store in
virtual time."""

import math
import random
import re
import time
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, Final, NoReturn

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from quorker.errors import JobFailed, StepFailed
from quorker.isolation.dates import Clock
from quorker.isolation.error_rule import (
    BLUNDERS,
    MISTAKES,
    ErrorClasses,
    ExpectedError,
    fails_test,
    is_among,
    is_expected,
    leaves_of,
    unraised_error,
)
from quorker.isolation.guard import Stopped
from quorker.options import WorkerSettings
from quorker.runtime.loop_choice import enter_internal_loop
from quorker.tasks import AppHost
from quorker.telemetry.task_logging import log_failure
from quorker.testing.draining import DAY_MS, TestingStopped
from quorker.testing.faults.caller import Caller, GreenletExecutor, ProcessDied, SimulatedProcess, here
from quorker.testing.faults.event_loops import call_without_loop, replaced, virtual_time
from quorker.testing.faults.plan import LEASE_SECONDS, FaultPoint, Plan, Subject, When, call_text
from quorker.testing.faults.story import RunStory, is_called_by_user, user_line
from quorker.testing.memory_gateway import MemoryGateway
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.failure import Failure, RaisedFailure, exception_of, note_remedy_for_loop, sole_member
from quorker.worker import reports
from quorker.worker.worker import serve_jobs
from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_core.jobs.records.lifecycle import SCHEDULED, TAKEABLE
from quorker_core.packing import UserValue
from quorker_transport.member.memory import MemoryStore
from quorker_transport.task_order import tasks_ordered_by

RESTART_SECONDS: Final = 5.0
MS: Final = 1_000_000  # in nanoseconds
IDLE_MS_MAX: Final = 3600 * 1000
ON_PURPOSE: Final = "If the code raises this error on purpose, pass expected_errors=[{}]."
ARGUMENTS: Final = re.compile(r"\(.*|\[.*\]|(?<= = ).*")


class InOrder(random.Random):
    """Replaces the random generator of trio's scheduler, so that tasks run in the order in which
    they became ready. It reverses the list, because trio takes tasks from the end."""

    def shuffle(self, x: Any) -> None:
        x.reverse()


@dataclass(frozen=True, slots=True)
class RunsJobs:
    """Lets `MemoryGateway` find out whether jobs are running, and run them."""

    is_draining: bool
    run: Callable[[], None]

    def drain(self) -> int:
        self.run()
        return 0

    async def adrain(self) -> int:
        return self.drain()


class Request:
    """Represents a web request in a simulated run. If `answered` is true, the client received
    `answer`. Otherwise `error` is the exception that the client received, or None if the process
    died."""

    def __init__(self, function: UserFunction, args: Args, kwargs: Kwargs) -> None:
        self.answered = False
        self.answer: UserValue = None
        self.error: Exception | None = None
        self.function = function
        self.args = args
        self.kwargs = kwargs


class FaultSimulation:
    """Runs jobs and web requests with the faults in `plan`. `workers` is the number of simulated
    processes that run jobs."""

    def __init__(self, app: AppHost, plan: Plan, workers: int, expected: Sequence[ExpectedError]) -> None:
        self._expected = expected
        self.memory = MemoryStore()
        self.story = RunStory(lambda: self._ms)
        self.later: list[FaultPoint] = []  # The points that were reached after the last fault.
        self.unstruck = dict(plan)
        self.checks: list[Callable[[], object]] = []
        self.any_time_calls: list[Request] = []
        self._has_faults = bool(plan)
        self._app = app
        self._workers = workers
        self._times_seen = Counter[str]()
        self._numbers = {"worker": count(1), "web": count(1)}
        self._ms = 0
        self._running: set[Caller] = set()
        self._processes: list[SimulatedProcess] = []
        self._refusal: BaseException | None = None
        self._nursery: trio.Nursery
        self._context: Context  # that of the test, with the simulated clock

    # ------------------------------------------------------------------ faults

    def fault_at(self, caller: Caller, when: When, what: str, subject: Subject | None) -> str:
        """Return the fault to inject at this point in user code, or "" if there is none."""
        name = f"{caller.label}: {when} {what}".rstrip()
        self._times_seen[name] += 1
        name += f" #{self._times_seen[name]}" if self._times_seen[name] > 1 else ""
        group = f"{caller.task}: {when} {ARGUMENTS.sub('', what)} {user_line()}"
        if name in self.unstruck:
            self.later.clear()
            return self.unstruck.pop(name)
        place = when if subject is None else f"{when} {subject}"
        self.later.append(FaultPoint(name, group, place, caller.has_process, bool(self.any_time_calls)))
        return ""

    def heal_later(self, process: SimulatedProcess, seconds: float) -> None:
        """Reconnect a process to the store just after `seconds` have passed. The extra millisecond
        lets its frozen code resume before the process learns that it has lost its jobs."""

        async def heal() -> None:
            await trio.sleep(seconds + 0.001)
            if not process.died.is_set():
                process.connection.heal()

        self._nursery.start_soon(heal)

    def overtake(self) -> None:
        """Call the next function that was passed to `World.at_any_time` now, ahead of the running
        job. If the function raises, the run ends."""
        request = self.any_time_calls.pop(0)

        call = partial(request.function, *request.args, **request.kwargs)
        try:
            request.answer = self._context.copy().run(call_without_loop, call)
            request.answered = True
        except BaseException as error:  # noqa: BLE001  # raised again by `run`
            self._stop(error)
            raise ProcessDied from None

    def refuse(self, why: str) -> NoReturn:
        self._stop(TestingStopped(why))
        raise ProcessDied

    def check(self) -> None:
        """Call the checks that `World.always` registered, and end the run with the first error that
        one of them raises."""
        try:
            for each in self.checks:
                each()
        except BaseException as error:  # noqa: BLE001  # raised again by `run`
            self._stop(error)
            raise ProcessDied from None

    def judge(self, error: BaseException, fatal: ErrorClasses) -> None:
        """End the run for an error that has left a task, a step or a request, unless the test
        expects it. After a fault, only the classes in `fatal` end it."""
        self._stop_for(
            error, lambda each: is_among(each, fatal) or (not self._has_faults and _is_failure(each))
        )

    def judge_fake(self, error: BaseException) -> None:
        """End the run if a fake has failed its own check, which no task may hide by catching it."""
        if self._stop_for(error, lambda each: is_among(each, BLUNDERS)):
            raise ProcessDied from None

    def _judge_attempt(self, grant: JobGrant, failure: Failure, level: int, what: str) -> None:
        """Replace the worker's `log_failure`. An attempt can fail outside of its task, as at its
        timeout or at a result that cannot be stored."""
        is_raised = isinstance(failure, RaisedFailure)
        self.judge(
            exception_of(failure) if is_raised else unraised_error(failure.error_types, failure.message), ()
        )
        if self._refusal is None:
            log_failure(grant, failure, level, what)

    def _stop_for(self, error: BaseException, is_fatal: Callable[[BaseException], bool]) -> bool:
        for each in leaves_of(error):
            if isinstance(each, Stopped) or fails_test(each):
                self._stop(each)
                return True
            if is_fatal(each) and not is_expected(each, self._expected):
                if self._refusal is None:
                    note_remedy_for_loop(each)
                    each.add_note(ON_PURPOSE.format(type(each).__name__))
                self._stop(each)
                return True
        return False

    def _stop(self, error: BaseException) -> None:
        self._refusal = self._refusal or error
        self._nursery.cancel_scope.cancel()

    # ------------------------------------------------------------------ running

    def run(self, requests: Sequence[Request], least_ms: int) -> None:
        """Let time pass, then run until no job can run. Raises `TestingStopped` if that takes more
        than a day."""
        clock = MockClock()
        start_wt = self.memory.wt - self._ms
        began_ns = time.monotonic_ns()

        def read(is_wall: bool, name: str) -> int:
            return (start_wt + _read_clock(self._ms, name)) * MS if is_wall else began_ns + self._ms * MS

        judging = replaced([(reports, "log_failure", self._judge_attempt)])
        with tasks_ordered_by(InOrder()), virtual_time(Clock(read, _sleep, _calling_process)), judging:
            self._context = copy_context()
            try:
                trio.run(self._run, requests, least_ms, clock, clock=clock)
            except BaseExceptionGroup as group:
                if self._refusal is None:  # Otherwise, stopping the run has caused these errors.
                    raise sole_member(group) from None
        if self._refusal is not None:
            raise self._refusal

    async def _run(self, requests: Sequence[Request], least_ms: int, clock: MockClock) -> None:
        enter_internal_loop()
        async with trio.open_nursery() as self._nursery:
            for _ in range(self._workers):
                self._nursery.start_soon(self._keep_worker)
            for request in requests:
                await wait_all_tasks_blocked()  # Let earlier jobs run first, until they end or wait.
                self._nursery.start_soon(self._serve, request)
            await self._let_time_pass(clock, self._ms + least_ms)
            self._nursery.cancel_scope.cancel()
            # Advance the clock automatically from here on, so that the workers can finish shutting
            # down.
            clock.autojump_threshold = 0
        while self._processes:
            await self._processes.pop().connection.close()

    async def _let_time_pass(self, clock: MockClock, least_ms: int) -> None:
        """Advance the clock to at least `least_ms`, and keep advancing it until no job can run."""
        since_ms = self._ms
        while True:
            await wait_all_tasks_blocked()
            unfinished = [job for job in self.memory.store.jobs.values() if job.state in TAKEABLE]
            is_idle = not unfinished and not self._running
            if is_idle:
                until_ms = max(least_ms, self._next_wake_ms(least_ms + DAY_MS - IDLE_MS_MAX))
                if self._ms >= until_ms:
                    return None
                since_ms = self._skip(clock, until_ms)
                continue
            step, is_sure = self._next_step()
            if is_sure or any(job.state == SCHEDULED for job in unfinished):
                since_ms = self._ms
            if self._ms >= least_ms + DAY_MS or self._ms > since_ms + IDLE_MS_MAX:
                names = {each.label for each in self._running} or {job.spec.task for job in unfinished}
                hours = self._ms / 3600_000
                return self._stop(
                    TestingStopped(f"{', '.join(sorted(names)[:5])}: not finished after {hours:.1f} hours")
                )
            self._ms += step
            clock.jump(step / 1000)
            await wait_all_tasks_blocked()  # Let the worker notice a timeout before the store does.
            self.memory.advance(step)

    def _next_wake_ms(self, latest_ms: int) -> int:
        """Return when the next sleep or retry delay of a durable job ends, or 0 if none ends by
        `latest_ms`. Timeouts and deadlines do not count, because the test may be about to send a
        signal."""
        times = [
            self._ms + record.due_wt - self.memory.wt
            for job in self.memory.store.steps.values()
            for record in filter(job.is_open, job.records.values())
            if record.kind == "step" or (record.kind == "sleep" and "@" not in record.place)
        ]
        return min((ms for ms in times if ms <= latest_ms), default=0)

    def _skip(self, clock: MockClock, least_ms: int) -> int:
        """Advance the clock to the next run of a recurring job, but no further than `least_ms`.
        Return the new time."""
        _, due_wt = self.memory.store.next_due()
        step = least_ms - self._ms
        if due_wt is not None:
            step = max(1, min(step, due_wt - self.memory.wt))
        self._ms += step
        clock.jump(step / 1000)
        self.memory.skip(step)
        return self._ms

    def _next_step(self) -> tuple[int, bool]:
        """Return the milliseconds until the next timer of the event loop or the store, and whether
        the event loop has a timer. Only a timer of the event loop shows that code is waiting,
        because the store always has timers for its sessions."""
        seconds = trio.lowlevel.current_statistics().seconds_to_next_deadline
        due = self.memory.next_due_lt()
        alarms = [] if math.isinf(seconds) else [math.ceil(seconds * 1000)]
        is_sure = bool(alarms)
        alarms += [] if due is None else [due - self.memory.lt]
        return max(1, min(alarms, default=IDLE_MS_MAX)), is_sure

    # ------------------------------------------------------------------ processes

    def _start_process(self, kind: str) -> SimulatedProcess:
        name = f"{kind} {next(self._numbers[kind])}"
        connection = self.memory.connect(name, int(LEASE_SECONDS * 1000))
        gateway = MemoryGateway(self.memory, connection, RunsJobs(True, lambda: None))
        self._processes.append(SimulatedProcess(name, connection, gateway))
        return self._processes[-1]

    async def _keep_worker(self) -> None:
        """Run a worker, and start it again whenever it ends."""
        while True:
            process = self._start_process("worker")
            executor = GreenletExecutor(self, process, self._app.payload_bytes_max)
            plan = WorkerSettings(1, self._app.task_queues, 0.0, is_alone=True)
            with process.scope:
                async with serve_jobs(process.gateway, self._app, executor, plan):
                    await trio.sleep_forever()
            if not process.died.is_set():  # The worker was shut down, not killed.
                await process.connection.close()
            await trio.sleep(RESTART_SECONDS)

    async def _serve(self, request: Request) -> None:
        process = self._start_process("web")
        name = getattr(request.function, "__name__", type(request.function).__name__)
        caller = Caller(self, process, call_text(name, request.args, request.kwargs), name)
        with process.scope, self.running(caller):
            try:
                request.answer = await caller.call(
                    request.function, "asyncio", request.args, request.kwargs, MISTAKES
                )
                request.answered = True
            except Exception as error:  # noqa: BLE001  # The web client receives this error.
                request.error = error

    @contextmanager
    def running(self, caller: Caller, again: str = "") -> Generator[None]:
        self.story.record(caller.who, "start", f"starts {caller.label}{again}")
        self._running.add(caller)
        try:
            yield
        except Exception as error:
            self.story.record(caller.who, "end", f"{caller.label} raises {type(error).__name__}")
            raise
        finally:
            self._running.remove(caller)


def _is_failure(error: BaseException) -> bool:
    """`JobFailed` and `StepFailed` only pass on an error that was judged before."""
    return isinstance(error, Exception) and not isinstance(error, JobFailed | StepFailed)


def _read_clock(now_ms: int, name: str) -> int:
    """Return the milliseconds on the calling process's simulated wall clock, for the function
    `name`. A clock fault can be injected here."""
    caller = here.get(None)
    if caller is None:
        return now_ms
    if is_called_by_user():
        caller.reach("before", f"{name}()", "clock")
    return now_ms + caller.process.ahead_ms


def _calling_process() -> object:
    caller = here.get(None)
    return None if caller is None else caller.process


def _sleep(seconds: float) -> None:
    """Sleep in simulated time, as the replacement of `time.sleep`. Return at once outside of a job
    or web request."""
    caller = here.get(None)
    if caller is not None:
        caller.sleep(seconds)
