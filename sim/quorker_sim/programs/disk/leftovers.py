"""Keeps what programs leave behind from cleaning up on the real machine.

A run ends by killing its processes, and a killed process runs no finalizers or exit handlers. But
their objects stay in this Python, which would finalize them later, when the same paths and names
mean real files and servers. So the run frees them itself, while the guard keeps them from both.
trio closes async generators in tasks of its own, which belong to no process. So the guard covers
the whole run, and only the main task is exempt, which runs the user's workloads.

A full collection takes longer than most runs. But automatic collection is off during a run, so one
before it leaves the youngest generation to the objects that are made meanwhile.
"""

import errno
import gc
import logging
import sys
import weakref
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext, suppress
from traceback import clear_frames
from typing import Any, Final, cast

from quorker.isolation.effects import Effect
from quorker_sim.programs.disk import finalizers, garbage, guard
from quorker_sim.programs.processes.memory import Memory, MemorySwitch
from quorker_sim.programs.processes.process import OutsideProgram, current, here

RUNS_PER_FULL_COLLECTION: Final = 25  # Explicit collections keep Python from starting its own.
GROWTH_MAX: Final = 1.5  # of Python's memory between two full collections


class _Collector:
    """Collects before each run. A library may keep the modules of one run until the next, and only
    a full collection frees them then."""

    def __init__(self) -> None:
        self._runs = self._blocks = 0

    def collect(self, *, fully: bool) -> None:
        self._runs += 1
        gc.collect(1)
        blocks = sys.getallocatedblocks()
        self._blocks = self._blocks or blocks
        if fully or self._runs >= RUNS_PER_FULL_COLLECTION or blocks > self._blocks * GROWTH_MAX:
            gc.collect()
            self._runs = 0
            self._blocks = sys.getallocatedblocks()


_collector: Final = _Collector()


@contextmanager
def guarding_real_machine(
    memories: MemorySwitch, drop: Callable[[], None], warnings: dict[str, str], *, frees_garbage: bool
) -> Generator[None]:
    """Guard real files and servers from the programs that run in the block, and then close
    `memories` and free their objects. `drop` removes the run's references to them. Automatic
    collection must be off."""

    def warn(effect: Effect) -> None:
        text = (
            f"a finalizer was kept from {effect} outside the simulation: close its object explicitly, "
            "or keep it until after the run if it belongs to your test"
        )
        warnings.setdefault("finalizer" if effect.path else "finalizer with a server", text)

    guard.install()
    weakref.finalize(memories, int).detach()  # Its first call registers a real exit handler.
    _collector.collect(fully=frees_garbage)  # The test's own garbage may change real files.
    collections = gc.get_stats()
    try:
        with (
            garbage.freeing_plain_garbage() if frees_garbage else nullcontext(),
            guard.refusing_real_changes(warn),
        ):
            yield
    finally:
        are_young = gc.get_stats() == collections
        memories.use(None)
        with _hiding_refusals(), guard.ending_at_real_change(warn):
            if memories.used:
                finalizers.disarm_own_code(gc.get_objects(0 if are_young else None), memories.owns)
            for kind in finalizers.disarm_openers():
                warnings["open object"] = (
                    f"a program leaves a {kind.__name__} that has opened a simulated file, and whose "
                    "finalizer may change the real one: run the test in a copy of your data"
                )
            memories.close()
            drop()
            garbage.spared.clear()
            gc.collect(0 if are_young else 2)


@contextmanager
def _hiding_refusals() -> Generator[None]:
    """Keep Python from printing a traceback for each finalizer that the guard ends, or that uses
    a simulated descriptor."""
    report = sys.unraisablehook

    def report_others(event: Any) -> None:
        is_stopped = event.exc_type in (guard.ChangeRefused, OutsideProgram)
        if not is_stopped and getattr(event.exc_value, "errno", 0) != errno.EBADF:
            report(event)

    sys.unraisablehook = report_others
    try:
        yield
    finally:
        sys.unraisablehook = report


def drop_variables(*errors: object) -> None:
    """Drop the local variables in the tracebacks of errors and their causes. The lines remain."""
    left = [*errors]
    seen = set[int]()
    while left:
        if isinstance(error := left.pop(), BaseException) and id(error) not in seen:
            seen.add(id(error))
            clear_frames(error.__traceback__)
            left += [error.__cause__, error.__context__]
            if isinstance(error, BaseExceptionGroup):
                left += cast("BaseExceptionGroup[BaseException]", error).exceptions


# ---------------------------------------------------------------------- the replacements


def _memory_of_caller() -> Memory | None:
    """Return the memory of the process, if one of its own modules has called a replaced
    function."""
    memory = here().memory
    caller = sys._getframe(3).f_globals.get("__name__", "")  # pyright: ignore[reportPrivateUsage]
    return memory if memory is not None and memory.claims(caller) else None


def _register_at_exit(_: object, function: Any, /, *args: Any, **named: Any) -> Any:
    """Keep the exit handlers of a process's own modules for its exit. Those of shared modules never
    run, because other processes still use these modules."""
    if (memory := _memory_of_caller()) is not None:
        memory.exit_handlers.append(lambda: function(*args, **named))
    return function


def _register_at_fork(real: Any, /, *args: Any, **hooks: Any) -> None:
    """Drop the hooks of a process's own modules. A program cannot fork, and Python would keep the
    hooks and their modules for ever, and call them when the test forks."""
    if _memory_of_caller() is None:
        real(*args, **hooks)


def _finalize(real: Any, finalizer: Any, target: object, function: Any, /, *args: Any, **named: Any) -> None:
    """End the finalizers of a process's own modules with the run, because those of Django's signals
    keep all its modules. A shared library may need its finalizers to forget a dead object."""

    def guarded(*given: Any, **keywords: Any) -> object:
        if current() is not None:
            return function(*given, **keywords)
        with guard.ending_at_real_change(), suppress(OSError):  # Its simulated files are gone.
            return function(*given, **keywords)
        return None

    guarded.__qualname__ = str(getattr(function, "__qualname__", ""))  # for `garbage`
    real(finalizer, target, guarded, *args, **named)
    finalizer.atexit = False
    is_temporary = getattr(function, "__module__", "") == "tempfile"  # It would warn of a crashed process.
    if is_temporary or _memory_of_caller() is not None:
        here().memories.undo.callback(finalizer.detach)


def _finalize_at_exit(real: Any, finalizer: Any, /, *args: Any, **named: Any) -> None:
    """End the finalizers that a process's own modules give to `multiprocessing`, as Celery's do."""
    real(finalizer, *args, **named)
    if _memory_of_caller() is not None:
        here().memories.undo.callback(finalizer.cancel)


def _add_log_handler(_: object, handler: logging.Handler) -> None:
    """Keep a program's handler out of the list that is closed at the real exit. During the run, it
    gets no records of the test. A `FileHandler` never does, because it would open a real file."""
    handler.addFilter(_is_of_program)
    if not isinstance(handler, logging.FileHandler):
        here().memories.undo.callback(handler.removeFilter, _is_of_program)


def _is_of_program(_: logging.LogRecord) -> bool:
    return current() is not None


OF_LEFTOVERS: Final[dict[str, Callable[..., Any]]] = {
    "atexit:register": _register_at_exit,
    "logging:_addHandlerRef": _add_log_handler,
    "gc:collect": garbage.collect_on_request,
    "multiprocessing.util:Finalize.__init__": _finalize_at_exit,
    "multiprocessing.util:register_after_fork": _register_at_fork,
    "os:register_at_fork": _register_at_fork,
    "weakref:finalize.__init__": _finalize,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
