"""Fails the try of a sync step that crashes its process, or blocks its process or thread.

A step can crash its worker process, or wait in C code, such as a database driver, where no signal
interrupts it. So the body tells the worker when each try begins and ends. If the process dies
during a try, or the try is overdue, the worker gives up on the process or thread. It runs the body
again in another one, under the same lease, and passes it the failure of that try. The replay
reaches the step, and handles the failure like any exception of the step.
"""

import math
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from contextvars import Context, copy_context
from typing import Final, NamedTuple, TypeAlias, cast

import trio

from quorker.body_scope import Abandoned, StepTry, step_observers
from quorker.context import StopState
from quorker.durable.runner import RunEnded
from quorker.values.failure import Failure, describe, exception_of
from quorker_core.jobs.commands.catalogue import Command

GRACE_SECONDS: Final = 1.0
"""A step gets this long after its timeout to end by itself, so that its process need not be
killed."""
PROCESS_DIED: Final = "WorkerProcessDied"
Lost: TypeAlias = Mapping[tuple[str, int], Failure]


class StepNote(NamedTuple):
    """Says that a try of a step has begun or has ended. `failure` is None unless it has failed."""

    step: StepTry
    has_ended: bool = False
    failure: Failure | None = None


def noting(send: Callable[[StepNote], object]) -> Callable[[StepTry], AbstractContextManager[None]]:
    """Return an observer of steps that sends a note before and after each try."""

    @contextmanager
    def observe(step: StepTry) -> Generator[None]:
        send(StepNote(step))
        try:
            yield
        except BaseException as error:
            send(StepNote(step, True, describe(error)))
            raise
        send(StepNote(step, True))

    return observe


class _Running(NamedTuple):
    overdue_at: float
    observers: ExitStack
    context: Context  # The observers run in this context.


class StepWatch:
    """Tracks the steps of a durable task that runs in one process or thread. `scope` is cancelled
    when a step exceeds its timeout."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.report: Command | None = None  # set if the run has ended while its thread is stuck
        self._loop = trio.lowlevel.current_trio_token()
        self._running: dict[StepTry, _Running] = {}
        self._is_abandoned = False  # Other threads read this flag.

    def note_of_process(self, note: StepNote) -> None:
        """Handle a report about a step from a worker process. The worker's observers, such as
        tracing, see the try."""
        self._take(note)
        if not note.has_ended and (running := self._running.get(note.step)):
            for observe in step_observers.get():
                running.context.run(running.observers.enter_context, observe(note.step))

    def note_of_thread(self, note: StepNote) -> None:
        """Handle the start or end of a step, in the thread that runs the durable task. Raises
        `Abandoned` if the job has continued in another thread."""
        if self._is_abandoned:
            raise Abandoned
        if note.step.timeout is not None:
            with suppress(trio.RunFinishedError):
                self._loop.run_sync_soon(self._take, note)

    def abandon(self, report: Command) -> None:
        """Stop waiting for the thread that runs the durable task, and let the worker send `report`
        to the store. This method is thread-safe."""
        self.report = report
        with suppress(trio.RunFinishedError):
            self._loop.run_sync_soon(self.scope.cancel)

    def _take(self, note: StepNote) -> None:
        if self.scope.cancel_called:
            return
        if note.has_ended:
            self._end(note.step, note.failure)
        else:
            overdue_at = trio.current_time() + (note.step.timeout or math.inf) + GRACE_SECONDS
            self._running[note.step] = _Running(overdue_at, ExitStack(), copy_context())
        self.scope.deadline = min((each.overdue_at for each in self._running.values()), default=math.inf)

    def _end(self, step: StepTry, failure: Failure | None) -> None:
        if (running := self._running.pop(step, None)) is not None:
            error = failure and exception_of(failure)
            running.context.run(
                running.observers.__exit__, type(error) if error else None, error or None, None
            )

    def give_up(self, death: Failure | None) -> Lost:
        """End all running tries of steps, and return those that count as failed. If the process
        died, `death` is given and all tries fail. Otherwise only the overdue tries fail, and the
        others run again."""
        lost: dict[tuple[str, int], Failure] = {}
        self._is_abandoned = self.scope.cancelled_caught
        for step, running in [*self._running.items()]:
            is_overdue = self.scope.cancelled_caught and running.overdue_at <= self.scope.deadline
            if failure := describe(step.late()) if is_overdue else death:
                lost[step.place, step.number] = failure
            self._end(step, failure or None)
        return lost


async def run_watched[T](start: Callable[[StepWatch, Lost], Awaitable[T]], job: StopState) -> T:
    """Run a sync durable task by calling `start`, and return its outcome. Run it again whenever a
    step has crashed its process or is stuck past its timeout."""
    lost: Lost = {}
    while True:
        watch = StepWatch()
        outcome = None
        death = None
        try:
            with watch.scope:
                outcome = await start(watch, lost)
            if isinstance(outcome, Failure) and outcome.kind == PROCESS_DIED and not job.is_shutting_down:
                death = outcome
        finally:
            lost = watch.give_up(death)
        if watch.report is not None:
            raise RunEnded(watch.report)
        if not lost:
            return cast("T", outcome)
