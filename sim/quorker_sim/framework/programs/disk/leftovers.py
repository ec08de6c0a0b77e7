"""Keeps what programs leave behind from cleaning up on the real machine.

A run ends by killing its processes, and a killed process runs no finalizers or exit handlers. But
their objects stay in this Python, which would finalize them later, when the same paths mean real
files. They cannot all be freed in the run, because libraries and the test still refer to some. So
they get the flag with which Python remembers that it has finalized an object.
"""

from __future__ import annotations

import asyncio
import atexit
import ctypes
import gc
import io
import logging
import sys
import weakref
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from types import AsyncGeneratorType, CoroutineType, GeneratorType, WrapperDescriptorType
from typing import Any, Final

from quorker_sim.framework.programs.disk import guard
from quorker_sim.framework.programs.disk.ownership import TURNS, objects_keep_their_order
from quorker_sim.framework.programs.processes.memory import Memory
from quorker_sim.framework.programs.processes.process import current, here
from quorker_transport.assumptions import assumption

FINALIZED: Final = 1  # a bit in the word before each object that the garbage collector tracks
CALLING_PYTHON: Final = (
    GeneratorType,
    CoroutineType,
    AsyncGeneratorType,
    asyncio.Future,
    *io.IOBase.__bases__,
)
"""The finalizers of these classes are in C, but run a `finally` block, a handler or `close`."""
BUFFERS: Final = (io.BufferedReader, io.BufferedWriter, io.BufferedRandom)
REAL_FILE: Final = io.FileIO  # A run replaces this name.
WITHOUT_FILES: Final = ("builtins", "quorker_", "trio.")


@contextmanager
def guarding_real_files() -> Generator[None]:
    """Guard real files from the programs that run in the block, also after it. Automatic garbage
    collection must be off."""
    guard.install()
    weakref.finalize(TURNS, int).detach()  # Its first call registers a real exit handler.
    can_flag = objects_keep_their_order() and _flag_is_known()
    flagged: set[int] = set()

    def on_collection(phase: str, _: object) -> None:
        """Handle `gc.collect()`. If no program calls it, it must not finalize their garbage."""
        if phase == "start":
            TURNS.remember(objects := TURNS.objects_of_programs())
            if can_flag and current() is None:
                flagged.update(map(id, _skip_finalizers(objects)))
            return
        for each in TURNS.objects_of_programs() if flagged else ():
            if id(each) in flagged:
                _flags_of(each).value &= ~FINALIZED
        flagged.clear()
        TURNS.mark()

    gc.callbacks.append(on_collection)
    try:
        yield
    finally:
        gc.callbacks.remove(on_collection)
        TURNS.give_to(None)
        left = TURNS.objects_of_programs() if can_flag else []
        TURNS.remember([])
        _skip_finalizers(left)
        guard.survivors.update({id(each): each for each in _of_classes(left, _may_hold_files)})
        atexit.unregister(guard.guard_exit)
        atexit.register(guard.guard_exit)  # The newest handler runs first.


def _of_classes(objects: list[object], is_wanted: Callable[[type], bool]) -> Iterable[object]:
    # A metaclass can make its classes unhashable, and each call of `id` is an audit event.
    kinds = dict(zip(map(object.__hash__, map(type, objects)), map(type, objects), strict=True))
    wanted = {key for key, kind in kinds.items() if is_wanted(kind)}
    return [each for each in objects if object.__hash__(type(each)) in wanted]


def _may_hold_files(kind: type) -> bool:
    return bool(kind.__weakrefoffset__) and not str(getattr(kind, "__module__", "")).startswith(WITHOUT_FILES)


def _finalizes_in_python(kind: type) -> bool:
    finalizer = next((vars(each)["__del__"] for each in kind.__mro__ if "__del__" in vars(each)), None)
    if type(finalizer) is WrapperDescriptorType:
        return issubclass(kind, CALLING_PYTHON)
    return finalizer is not None


def _is_real_file(file: Any) -> bool:
    if type(file) is io.TextIOWrapper:
        return _is_real_file(getattr(file, "buffer", None))
    raw = getattr(file, "raw", None) if type(file) in BUFFERS else file
    return type(raw) is REAL_FILE


def _skip_finalizers(objects: list[object]) -> list[object]:
    """Flag the objects whose finalizers would run Python code, and return them."""
    found = _of_classes(objects, _finalizes_in_python)
    skipped = [each for each in found if not gc.is_finalized(each) and not _is_real_file(each)]
    for each in skipped:
        _flags_of(each).value |= FINALIZED
    return skipped


def _flags_of(tracked: object) -> ctypes.c_size_t:
    return ctypes.c_size_t.from_address(id(tracked) - ctypes.sizeof(ctypes.c_size_t))


@assumption(
    "the flag of finalized objects", otherwise="finalizers of simulated programs may change real files"
)
def _flag_is_known() -> bool:
    """Let Python set the flag, and only read it."""
    probe = io.RawIOBase()
    if sys.getsizeof([]) == [].__sizeof__():  # Without the GIL, no word precedes an object.
        return False
    before = _flags_of(probe).value & FINALIZED
    ctypes.pythonapi.PyObject_CallFinalizer(ctypes.py_object(probe))
    return (before, _flags_of(probe).value & FINALIZED, gc.is_finalized(probe)) == (0, FINALIZED, True)


# ---------------------------------------------------------------------- the replacements


def _memory_of_caller() -> Memory | None:
    """Return the memory of the process, if one of its own modules has called a replaced
    function."""
    memory, caller = here().memory, sys._getframe(3).f_globals.get("__name__", "")  # pyright: ignore[reportPrivateUsage]
    return memory if memory is not None and memory.claims(caller) else None


def _register_at_exit(_: object, function: Any, /, *args: Any, **named: Any) -> Any:
    """Keep the exit handlers of a process's own modules for its exit. Those of shared modules never
    run, because other processes still use these modules."""
    if (memory := _memory_of_caller()) is not None:
        memory.exit_handlers.append(lambda: function(*args, **named))
    return function


def _finalize(real: Any, finalizer: Any, target: object, function: Any, /, *args: Any, **named: Any) -> None:
    """End the finalizers of a process's own modules with the run, because those of Django's signals
    keep all its modules. A shared library may need its finalizers to forget a dead object."""

    def guarded(*given: Any, **keywords: Any) -> object:
        if current() is not None:
            return function(*given, **keywords)
        with guard.ending_at_real_change():
            return function(*given, **keywords)
        return None

    real(finalizer, target, guarded, *args, **named)
    finalizer.atexit = False
    is_temporary = getattr(function, "__module__", "") == "tempfile"  # It would warn of a crashed process.
    if is_temporary or _memory_of_caller() is not None:
        here().memories.undo.callback(finalizer.detach)


def _add_log_handler(_: object, handler: logging.Handler) -> None:
    """Keep a program's handler out of the list that is closed at the real exit. It must not get the
    records of the test either, for which it would open or rotate a real file."""
    handler.addFilter(lambda _: current() is not None)


OF_LEFTOVERS: Final[dict[str, Callable[..., Any]]] = {
    "atexit:register": _register_at_exit,
    "logging:_addHandlerRef": _add_log_handler,
    "weakref:finalize.__init__": _finalize,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
