"""Names a run of `quorker sim test` that has stalled, and ends it once `--time` is over.

quorker cannot know how long a step of a user's simulation may take. So a run without events only
gets a warning while time is left, and a run with events may always finish. A thread watches,
because the signals of `runs/watchdog.py` would disturb users' own timers.
"""

from __future__ import annotations

import math
import signal
import sys
from _thread import allocate_lock, get_ident, start_new_thread  # Users' code cannot list such a thread.
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from time import monotonic  # This name keeps the real function during a run.
from types import FrameType
from typing import Final

from quorker_core.errors import QuorkerError
from quorker_sim.runs.real_process import UsableTime, fatal_timer, is_signal_free
from quorker_sim.stories.trace import Trace
from quorker_sim.world.stuck import Stuck, is_debugged

STALL_SECONDS: Final = 75.0  # longer than the patience with a program's thread, which gives a story
LOOK_SECONDS: Final = 5.0
DEADLINE: Final = ContextVar[float | None]("deadline", default=None)  # None: runs are not watched


class UnfinishedRun(QuorkerError):
    """Says that the run of `seed` has stalled or ended its process."""

    seed: int


@contextmanager
def watching_runs(seconds: float | None) -> Generator[None]:
    before = DEADLINE.set(monotonic() + (seconds or math.inf))
    try:
        yield
    finally:
        DEADLINE.reset(before)


def watched(seed: int, trace: Trace) -> AbstractContextManager[None]:
    """Return a context for one run, which raises `UnfinishedRun` if it has ended that run."""
    if (deadline := DEADLINE.get()) is None or not is_signal_free("SIGURG"):
        return nullcontext()
    return _Watch(seed, trace, deadline).watching()


class _Watch:
    def __init__(self, seed: int, trace: Trace, deadline: float) -> None:
        self._seed, self._trace, self._deadline = seed, trace, deadline
        self._words = f"seed {seed} has made no progress for {STALL_SECONDS:g} seconds"
        self._running, self._looking = allocate_lock(), allocate_lock()
        self._stuck: Stuck | None = None
        self._must_end = False  # Others send the same signal, such as libraries written in Go.
        # A run replaces both of these.
        self._stream, self._interrupt = sys.stderr, partial(signal.pthread_kill, get_ident(), signal.SIGURG)

    @contextmanager
    def watching(self) -> Generator[None]:
        with fatal_timer(self._cpu_left_s()) as set_timer:
            self._running.acquire()
            self._looking.acquire()
            start_new_thread(self._look_until_end, (set_timer,))
            before = signal.signal(signal.SIGURG, self._unwind)
            try:
                yield
            finally:
                signal.signal(signal.SIGURG, before)
                self._running.release()
                self._looking.acquire()
                if self._stuck is not None:  # The run may have wrapped or caught it.
                    error = UnfinishedRun(
                        f"--time is over, and {self._words}: {self._stuck.hang.detail}. "
                        "If that step is only slow, allow more time"
                    )
                    error.seed = self._seed
                    raise error from None

    def _cpu_left_s(self) -> float:
        return 0 if self._deadline == math.inf else max(self._deadline - monotonic(), STALL_SECONDS)

    def _look_until_end(self, set_timer: Callable[[float], object]) -> None:
        usable, events, stalled_s, has_warned = UsableTime(), self._trace.events, 0.0, False
        try:
            while not self._running.acquire(timeout=LOOK_SECONDS):
                set_timer(self._cpu_left_s())
                stalled_s += usable.since_last_look(LOOK_SECONDS)
                if events != self._trace.events or is_debugged():
                    events, stalled_s = self._trace.events, 0.0
                elif stalled_s >= STALL_SECONDS and monotonic() >= self._deadline:
                    self._must_end = True
                    self._interrupt()
                elif stalled_s >= STALL_SECONDS and not has_warned:
                    has_warned = True
                    self._stream.write(f"{self._words}, and may hang: --time ends such a run\n")
        finally:
            set_timer(0)
            self._looking.release()

    def _unwind(self, _: int, frame: FrameType | None) -> None:
        if self._must_end and frame is not None:
            stuck = Stuck(frame)
            self._stuck = self._stuck or stuck
            raise stuck
