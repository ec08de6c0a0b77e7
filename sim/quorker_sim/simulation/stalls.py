"""Names a run that has stalled in the process of `quorker sim test`.

quorker cannot know how long a step of a user's simulation may take, so it never ends such a run.
A thread watches, because the signals of `runner/watchdog.py` would disturb users' own timers.
"""

import sys
from _thread import allocate_lock, start_new_thread  # Users' code cannot list such a thread.
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from quorker_sim.stories.trace import Trace
from quorker_sim.world.stuck import is_debugged

STALL_SECONDS: Final = 30.0
_IS_WATCHING: Final = ContextVar("is_watching", default=False)


@contextmanager
def watching_runs() -> Generator[None]:
    with _IS_WATCHING.set(True):
        yield


@contextmanager
def watched(seed: int, trace: Trace) -> Generator[None]:
    """Warn once if the run in this block has no event for `STALL_SECONDS`."""
    running = allocate_lock()
    stream = sys.stderr  # A run replaces the stream.

    def look(events: int) -> None:
        while not running.acquire(timeout=STALL_SECONDS):
            if events == trace.events and not is_debugged():
                stream.write(
                    f"seed {seed} has made no progress for {STALL_SECONDS:g} seconds, and may hang; "
                    "press Ctrl-C twice to stop it\n"
                )
                return
            events = trace.events

    with running:
        if _IS_WATCHING.get():
            start_new_thread(look, (trace.events,))
        yield
