"""Runs trio deterministically: with a seeded scheduler, and a clock that never waits."""

import logging
import math
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from random import Random
from typing import Final
from unittest.mock import patch

import trio
from trio.lowlevel import Task

from quorker_sim.stack_engine.hangs import HangDetector, RunAbandoned
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.world.violation import violation_of
from quorker_transport import side_work
from quorker_transport.machine import this_machine
from quorker_transport.side_work import SideWork
from quorker_transport.task_order import tasks_ordered_by

_LOG_ERROR: Final = SideWork.log_error


class JumpingClock(trio.abc.Clock):
    """Jumps to the next deadline when trio is about to sleep. `trio.testing.MockClock` needs a
    second iteration of trio's loop for each jump."""

    def __init__(self) -> None:
        self._now = 0.0
        self.before_jump: list[Callable[[float], None]] = []  # Each gets the time after the jump.

    def start_clock(self) -> None:
        """Do nothing, because each run has its own clock."""

    def current_time(self) -> float:
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        if deadline == math.inf:
            return deadline
        if deadline > self._now and not _has_pending_callbacks():
            for act in self.before_jump:
                act(deadline)
            self._now = deadline
        return 0


def _has_pending_callbacks() -> bool:
    """Return whether a call of `run_sync_soon` waits. trio learns of it through a socket, which it
    reads only after it has asked the clock how long to sleep."""
    return trio.lowlevel.current_statistics().run_sync_soon_queue_size > 0


class Scheduler:
    """Orders the tasks that are ready to run, and holds back those of frozen processes.

    It replaces trio's random generator, which the event loops of other threads use too. Those loops
    must keep working, and must not use up the run's random numbers.
    """

    def __init__(self, world: StackWorld, detector: HangDetector) -> None:
        others = Random(0)
        self.random = others.random
        self.uniform = others.uniform
        self._clock = world.clock
        self._detector = detector
        self._frozen = world.frozen
        self._draw = Random(world.case.seed)
        self._held: list[Task] = []

    def shuffle(self, batch: list[Task]) -> None:
        if trio.lowlevel.current_clock() is not self._clock:
            return
        self._detector.on_turn(self._clock.current_time(), batch)
        if self._frozen or self._held:
            ready = self._held + batch
            self._held = []
            batch.clear()
            for task in ready:
                is_frozen = task.context.run(this_machine).devices in self._frozen
                (self._held if is_frozen else batch).append(task)
        if len(batch) > 1:
            self._draw.shuffle(batch)


class _StoryHandler(logging.Handler):
    """Adds the log records of simulated processes to the run's story (its list of events)."""

    def emit(self, record: logging.LogRecord) -> None:
        process = this_machine().devices
        if isinstance(process, Process) and not process.is_dead:
            message = record.getMessage().replace(f"{process.world.scratch}/", "")  # It differs between runs.
            logged = Note(recognized(message), Trait.LOGGED, "logs: ")
            process.world.tell(process.name, EventKind.NOTE, logged)


def _log_and_fail(work: SideWork, error: Exception) -> None:
    """Fail the run for an error that a process survives. A log handler would miss the error if the
    user has disabled logging."""
    _LOG_ERROR(work, error)
    process = this_machine().devices
    if work.expected or not isinstance(process, Process) or process.is_dead:
        return
    # Connections have loggers of their own. In a user's simulation, their errors do not count,
    # because the user's code may have raised them.
    if work.logger is side_work.log or not process.world.settings.runs_users_code:
        process.world.fail(violation_of(error).about(who=process.name))


def run_loop(world: StackWorld, main: Callable[[], Awaitable[None]]) -> None:
    """Run `main` with a deterministic order of tasks, and capture the log."""
    logger = logging.getLogger("quorker")
    detector = HangDetector(world)

    async def watched() -> None:
        with detector.scope:
            await main()

    with (
        tasks_ordered_by(Scheduler(world, detector)),
        patch.multiple(logger, handlers=[_StoryHandler()], propagate=False),
        patch.object(SideWork, "log_error", _log_and_fail),
        ExitStack() as undo,
    ):
        undo.callback(logger.setLevel, logger.level)
        undo.callback(sys.setswitchinterval, sys.getswitchinterval())  # loading a snapshot changes it
        logger.setLevel(logging.INFO)
        try:
            trio.run(watched, clock=world.clock)
        except (BaseExceptionGroup, trio.TrioInternalError) as error:
            if _is_interrupt(error):
                raise KeyboardInterrupt from None
            if not isinstance(error.__cause__, RunAbandoned):
                raise


def _is_interrupt(error: BaseException | None) -> bool:
    """Return whether Ctrl-C caused an error. The signal handler of a campaign can interrupt trio
    itself."""
    if isinstance(error, trio.TrioInternalError):
        return _is_interrupt(error.__cause__)
    return isinstance(error, KeyboardInterrupt) or any(map(_is_interrupt, getattr(error, "exceptions", ())))
