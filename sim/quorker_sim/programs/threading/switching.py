"""Decides when the threads of a program switch, and lets them wait for each other.

Code takes no simulated time, so two threads would never overlap. Therefore a thread may *pause*
before each call of a file or a database, and before each lock that the user's code takes. The seed
decides whether it does, and for how long. The first calls after a wait pause most often, so that a
short request meets many orders, while a long job is hardly slowed.

The locks of libraries are no points for a pause. Many of them guard a cache that only the first run
fills, so that two runs of a seed would differ.
"""

import gc
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn

import trio

from quorker_sim.cases.faults import Step
from quorker_sim.harness.user_lines import this_thread
from quorker_sim.programs.processes.process import (
    ProcessCrashed,
    ProgramProcess,
    block,
    count_call,
    current,
    here,
)
from quorker_sim.programs.time.standstill import LOOKS
from quorker_sim.programs.time.timeouts import duration_of
from quorker_sim.stack_engine.threads import Nap, call_in_loop, has_turn, in_loop, is_simulated_thread

PAUSE_SECONDS_MIN = 1e-5
PAUSE_SECONDS_MAX = 5e-3
CHANCE_FIRST = 1 / 2
CHANCE_MIN = 1 / 100
CALLS_TO_HALVE_CHANCE: Final = 16

_waiting: Final[dict[object, list[Nap]]] = {}  # by the lock, queue or thread that they wait for
_collection: Final = {"phase": "stop"}


def is_collecting() -> bool:
    """Return whether the garbage collector has called this code. It runs at other times in each
    run, so its calls must not affect the order of threads."""
    return _collection["phase"] == "start"


def pause(*, handles_signals: bool = True) -> None:
    """Perhaps let other threads run, if the caller is a thread."""
    process = current() if is_simulated_thread() else None
    if process is None or process.is_dead or is_collecting():
        return
    calls = this_thread.calls = getattr(this_thread, "calls", 0) + 1
    if process.pauses.random() < max(CHANCE_FIRST / (1 + calls / CALLS_TO_HALVE_CHANCE), CHANCE_MIN):
        seconds = PAUSE_SECONDS_MIN * (PAUSE_SECONDS_MAX / PAUSE_SECONDS_MIN) ** process.pauses.random()
        nap = Nap(seconds * process.computer.disk_slowness, is_optional=True)
        process.main_thread.pausing(partial(call_in_loop, nap))
        if process.is_dead:
            die()
        if handles_signals:
            process.main_thread.run_handlers()


def crash_point(process: ProgramProcess, step: Step) -> None:
    """Count a sync or a commit, and stop the caller if a crash waits for it."""
    if not is_collecting() and (fault := process.fault_at(step, has_link=False)):
        process.crash_for(fault)
        die()


def die() -> NoReturn:
    """Stop code whose process has crashed. A thread stays frozen until the end of the run."""
    if is_simulated_thread():
        call_in_loop(trio.lowlevel.checkpoint)
    raise ProcessCrashed


def wait_until(attempt: Callable[[], bool], thing: object, what: str, seconds: float | None) -> bool:
    """Repeat `attempt` after each `wake(thing)`, and return whether it succeeded within
    `seconds`."""
    process = here()
    deadline = process.world.seconds() + duration_of(seconds)
    while not attempt():
        if (left := deadline - process.world.seconds()) <= 0:
            count_call(LOOKS)
            return False
        if not is_simulated_thread() and _hurry_or_die(process):
            continue
        _waiting.setdefault(thing, []).append(nap := Nap(left))
        try:
            block(what, nap, nap.end)
        finally:
            _waiting[thing].remove(nap)
            if not _waiting[thing]:
                del _waiting[thing]
        if not nap.may_end:
            return attempt()
    return True


def hurry(process: ProgramProcess) -> bool:
    """Run the threads that only pause, and return whether there was one. An event loop calls this
    instead of blocking, because the thread that it waits for would really go on meanwhile."""
    return process.hurry_threads()


def _hurry_or_die(process: ProgramProcess) -> bool:
    """Like `hurry`, but stop the caller if a crash has struck in one of the threads."""
    has_run = hurry(process)
    if process.is_dead:
        die()
    return has_run


def wake(thing: object) -> None:
    """Let the threads that wait for this thing try again, in an order that the seed decides."""
    if thing in _waiting and has_turn():
        in_loop(partial(_end, [*_waiting[thing]]))


def _end(naps: list[Nap]) -> None:
    for nap in naps:
        nap.end()


@contextmanager
def switching_threads() -> Generator[None]:
    """Follow the garbage collector during a run, and forget abandoned threads after it."""

    def on_collection(phase: str, _: object) -> None:
        _collection["phase"] = phase

    gc.callbacks.append(on_collection)
    try:
        yield
    finally:
        gc.callbacks.remove(on_collection)
        _waiting.clear()
