"""Performs the fault `thread-pause`, which stops one thread at a switch point of the user's code.

The fault waits for a step, so it is counted, saved and shrunk like the others. The number of a step
must mean the same in each run of a case, and each pause must be possible in production. So these
points are no steps:

* those of an import, which may hold a real lock, and happens only once for a shared module;
* those of code that the simulator calls for itself, perhaps only to write a story;
* those of the test's modules, whose caches outlive a run, and whose variables all clients share. A
  host that is a function has no other modules, so there only the caches of `functools` are exempt;
* those below a method of a raw stream, whose buffer holds a real lock meanwhile, and those below
  a call of SQLite, which holds the lock of its connection;
* those of a process in which a thread stands in for a worker process at the moment. That thread
  really shares no variables, so it must neither pause nor meet a thread that does.

Nothing is watched until such a fault waits and a process has started a second thread.
"""

import io
import sys
import threading
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from operator import attrgetter
from traceback import walk_stack
from types import FrameType
from typing import Final

from quorker.isolation import is_of_simulator
from quorker_sim.cases.faults import Fault, FaultKind, Step
from quorker_sim.harness.user_lines import line_with_caller, this_thread
from quorker_sim.programs.processes.memory import OWN_MAIN
from quorker_sim.programs.processes.process import ProgramProcess, current
from quorker_sim.programs.threading.switch_points import SwitchPoints
from quorker_sim.programs.threading.switching import die, is_collecting
from quorker_sim.stack_engine.threads import Nap, call_in_loop, is_simulated_thread
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.world.text import fill
from quorker_sim.world.units import SECOND

VISITS_MAX: Final = 2  # of one point by one thread at one instant; more would let a loop take all pauses
VISITS_TO_REST: Final = 500
RUNNING_PROGRAMS: Final = frozenset(
    f"quorker_sim.{each}"
    for each in (
        "stack_engine.threads",
        "programs.threading.threads",
        "programs.processes.named_programs",
        "programs.processes.caller",
        "programs.processes.process",
        "programs.processes.sent_signals",
        "programs.network.asyncio_loop",
        "programs.standard_library",
        "programs.verdict.logs",
    )
)
"""These modules call a program's code only to run it."""
OF_RAW_STREAMS: Final = frozenset({"close", "flush", "read", "readall", "readinto", "seek", "tell", "write"})
_is_worker_process: Final = ContextVar("is_worker_process", default=False)


class LongPauses:
    """Watches the threads of the current run."""

    def __init__(self) -> None:
        self._points: SwitchPoints | None = None
        self._is_wanted = False
        self._threaded: set[ProgramProcess] = set()
        self._worker_processes = Counter[ProgramProcess]()  # the busy ones, by their worker
        self._paused: set[int] = set()  # the idents of threads

    @contextmanager
    def during_run(self, *, is_free_threaded: bool) -> Generator[None]:
        self._points = points = SwitchPoints(self._on_point, is_free_threaded=is_free_threaded)
        try:
            yield
        finally:
            points.stop()
            self._points = None
            self._is_wanted = False
            self._threaded.clear()
            self._worker_processes.clear()
            self._paused.clear()

    def on_waiting(self, fault: Fault) -> None:
        if fault.kind is FaultKind.THREAD_PAUSE and self._points is not None:
            self._is_wanted = True
            self._points.wake()
            self._watch()

    def on_thread(self, process: ProgramProcess) -> None:
        """Note that a process has started a thread. A host that is up has a main thread or an event
        loop beside it, but a client may only make one call after the other."""
        is_second = len(process.threads) > 1 or (process.up.is_set() and not process.is_client)
        if is_second and not (process.is_client and process.memory is None) and not _is_worker_process.get():
            self._threaded.add(process)
            self._watch()

    @contextmanager
    def as_worker_process(self, process: ProgramProcess) -> Generator[None]:
        """From the event loop, end the pauses of this process, and allow none during the block."""
        self._worker_processes[process] += 1
        try:
            for thread, simulated in [*process.threads.items()]:
                if thread.ident in self._paused and not process.is_dead:
                    simulated.hurry()
            with _is_worker_process.set(True):
                yield
        finally:
            self._worker_processes -= Counter([process])

    def _watch(self) -> None:
        if self._points is not None and self._is_wanted and self._threaded:
            self._points.start()

    def _on_point(self, frame: FrameType) -> bool:
        """Count a step, and pause if a fault is due. Return whether the point is still of use."""
        process = current() if is_simulated_thread() else None
        if process is None or not self._may_pause(process):
            return True
        visits = _visits_at(process.world.now_ns())
        place = id(frame.f_code), frame.f_lasti
        if visits[place] >= VISITS_MAX:
            visits[place] += 1
        elif _is_step(frame, process):
            visits[place] += 1
            self._paused.add(ident := threading.get_ident())
            try:
                _pause_if_due(process, frame)
            finally:
                self._paused.discard(ident)
        return visits[place] < VISITS_TO_REST

    def _may_pause(self, process: ProgramProcess) -> bool:
        if process not in self._threaded or process in self._worker_processes:
            return False
        if process.is_dead or process.world.is_over or is_collecting():
            return False
        if not getattr(this_thread, "is_main", False):
            return True
        # Any other thread with this mark runs a signal handler, which really has the main thread.
        return len(process.threads) > 1 and process.main_thread.thread is threading.current_thread()


LONG_PAUSES: Final = LongPauses()


def _visits_at(now_ns: int) -> Counter[tuple[int, int]]:
    """Return how often the calling thread has passed each point at this instant."""
    if getattr(this_thread, "visits_ns", None) != now_ns:
        this_thread.visits_ns = now_ns
        this_thread.visits = Counter[tuple[int, int]]()
    visits: Counter[tuple[int, int]] = this_thread.visits
    return visits


def _is_step(frame: FrameType, process: ProgramProcess) -> bool:
    frames = [each for each, _ in walk_stack(frame)]
    if any(map(_is_outside_program, frames)) or any(map(_is_of_raw_stream, frames)):
        return False
    if process.memory is None:
        return not any(map(_is_cached, frames))
    name = frame.f_globals.get("__name__", "")
    is_imported = getattr(sys.modules.get(name), "__dict__", None) is frame.f_globals
    return OWN_MAIN in frame.f_globals or (is_imported and process.memory.is_own(name))


def _is_outside_program(frame: FrameType) -> bool:
    if frame.f_code.co_filename.startswith("<frozen importlib"):
        return True
    module = str(frame.f_globals.get("__name__"))
    return is_of_simulator(module) and module not in RUNNING_PROGRAMS


def _is_of_raw_stream(frame: FrameType) -> bool:
    code = frame.f_code
    if code.co_name not in OF_RAW_STREAMS or not code.co_argcount:
        return False
    return issubclass(type(frame.f_locals.get(code.co_varnames[0])), io.RawIOBase)


def _is_cached(frame: FrameType) -> bool:
    """Return whether the frame's function has `functools.cache`, which leaves no frame itself."""
    first, *rest = frame.f_code.co_qualname.split(".")
    found: object = frame.f_globals.get(first)
    for name in rest:
        found = vars(found).get(name) if issubclass(type(found), type) else None
    if type(found) in (staticmethod, classmethod):
        found = attrgetter("__func__")(found)
    return hasattr(type(found), "cache_info")


def _pause_if_due(process: ProgramProcess, frame: FrameType) -> None:
    """The pause is optional, so that an event loop which needs a lock of this thread can end it."""
    world = process.world
    due = process.steps.reach(
        Step.SWITCH_POINT,
        process.name,
        world.now_ns(),
        is_client=process.is_client,
        function=frame.f_code.co_qualname,
    )
    if due is None:
        return
    line = line_with_caller(walk_stack(frame))
    start = due.start._replace(words=fill("{} at {}", due.start.words, line))
    world.struck.add(process.name)
    world.tell(NEMESIS, EventKind.FAULT, start, node=0, host=process.name, **due.details)
    process.main_thread.pausing(partial(call_in_loop, Nap(due.fault.for_ns / SECOND, is_optional=True)))
    if process.is_dead:
        die()
    process.note(EventKind.NOTE, f"has a thread that goes on at {line}")
