"""Ends a run of quorker's own code that is stuck inside one step, where no budget of events can.

A timer signal looks at the run a few times a second. The run hangs if neither its events nor its
simulated time advance for `HANG_SECONDS`, and it imports no module. Only time that the process
could use counts. Each look also postpones the `fatal_timer`, which so ends only a process that can
take no more looks.

Nothing is watched on Windows, outside the main thread, while an event loop handles signals, or
while another timer is set, such as that of pytest-timeout.
"""

import signal
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from traceback import walk_stack
from types import FrameType
from typing import Final
from unittest.mock import patch

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.search.real_process import UsableTime, fatal_timer, is_signal_free
from quorker_sim.stories.ending import raise_callers_error
from quorker_sim.stories.trace import Trace
from quorker_sim.world.stuck import Stuck, is_debugged
from quorker_sim.world.violation import Violation, violation_of

HANG_SECONDS: Final = 20.0
UNWIND_SECONDS: Final = 2.0  # for a run that hangs again while it ends
LOOK_SECONDS: Final = 0.25


def guarded_report(run: Callable[[Watchdog], RunReport], case: Case, trace: Trace) -> RunReport:
    """Return the report of a run of quorker's own code, even if the run hangs, exits, or raises
    while its cluster is built or ended."""
    watchdog = Watchdog(trace)
    try:
        with watchdog.watching():
            report = run(watchdog)
        if watchdog.stuck is None:
            return report
        violation: Violation = watchdog.stuck.hang
    except (Exception, BaseExceptionGroup, SystemExit, Stuck) as error:
        if isinstance(error, InvalidInput | ModuleNotFoundError) and not trace.events:
            raise
        raise_callers_error(error)
        violation = watchdog.stuck.hang if watchdog.stuck else violation_of(error)
    if trace.story is not None:
        tell_violation(trace.story, violation, case)
    return RunReport(case, trace.digest(), violation, trace.events, watchdog.clock(), 0)


class Watchdog:
    """Watches one run. `clock` must be set to its simulated time, and `stuck` is the result."""

    def __init__(self, trace: Trace) -> None:
        self.clock: Callable[[], int] = lambda: 0
        self.stuck: Stuck | None = None
        self._trace = trace
        self._progress = (0, 0, len(sys.modules))
        self._left_s = HANG_SECONDS
        self._begun_s = 0.0
        self._usable: UsableTime
        self._set_fatal_timer: Callable[[float], object]

    @contextmanager
    def watching(self) -> Generator[None]:
        story = self._trace.story
        if not _has_free_timer() or (story is not None and story.sink is not None):  # A pager blocks a sink.
            yield
            return
        self._usable = UsableTime()
        self._begun_s = self._usable.cpu_s
        # Otherwise each signal would wake a task of trio, and so change the order of the others.
        with (
            patch.object(signal, "set_wakeup_fd", _no_wakeup),
            fatal_timer(HANG_SECONDS) as self._set_fatal_timer,
        ):
            before = signal.signal(signal.SIGALRM, self._look)
            try:
                signal.setitimer(signal.ITIMER_REAL, LOOK_SECONDS, LOOK_SECONDS)
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
                signal.signal(signal.SIGALRM, before)

    def _look(self, _: int, frame: FrameType | None) -> None:
        if frame is not None and any(each[0].f_code is Watchdog._look.__code__ for each in walk_stack(frame)):
            return  # On a busy machine, the next signal can interrupt this handler.
        self._set_fatal_timer(HANG_SECONDS)
        used_s = self._usable.since_last_look(LOOK_SECONDS)
        progress = self._trace.events, self.clock(), len(sys.modules)  # Imports are slow on a busy machine.
        if self.stuck is None and progress != self._progress:
            # The last checks of a long run may take as long as the run.
            self._left_s = max(HANG_SECONDS, self._usable.cpu_s - self._begun_s)
            self._progress = progress
            return
        self._left_s -= used_s
        if frame is None or is_debugged():
            self._left_s = HANG_SECONDS
        elif self._left_s <= 0:
            stuck = Stuck(frame)
            self._left_s = UNWIND_SECONDS
            self.stuck = self.stuck or stuck
            raise stuck


def _has_free_timer() -> bool:
    return (
        is_signal_free("SIGALRM")
        and not any(signal.getitimer(signal.ITIMER_REAL))
        and not _has_wakeup_socket()
    )


def _has_wakeup_socket() -> bool:
    """Return whether an event loop gets signals through a socket. The timer would fill it within
    about a minute, and the loop would then miss its own signals."""
    descriptor = signal.set_wakeup_fd(-1)  # There is no other way to read it.
    signal.set_wakeup_fd(descriptor)
    return descriptor != -1


def _no_wakeup(*_: object, **__: object) -> int:
    return -1
