"""Frees reference cycles during a setup, such as the model classes of Django's migrations.

Python's collector starts at another moment in each process, and in any thread. A finalizer that it
called could therefore reach the real machine, or close a connection and so change the setup. So
each object with a finalizer is held while the collector runs. If it has fewer references
afterwards, then garbage referred to it, and it is held until the run ends, as it would be without
any collection.
"""

import gc
import inspect
import sys
import threading
import weakref
from collections.abc import Generator
from contextlib import contextmanager
from itertools import compress
from operator import lt
from typing import Any, Final

from quorker_sim.programs.disk import guard

THRESHOLDS: Final = (200_000, 3, 2)  # The first is roughly 30 MB, so a small setup never collects.
CLOSING_IN_C: Final = ("psycopg2", "sqlite3")  # Their connections have no `__del__`.
OF_WEAK_CONTAINERS: Final = frozenset(
    {
        "WeakKeyDictionary.__init__.<locals>.remove",
        "WeakValueDictionary.__init__.<locals>.remove",
        "WeakSet.__init__.<locals>._remove",
        "ReferenceType._destroy",  # the caches of abstract classes
        "Signal._remove_receiver",  # Django
        "Signal._flag_dead_receivers",
    }
)
"""Names the callbacks of weak references that only forget their object."""
OF_WEAK_METHOD: Final = "WeakMethod.__new__.<locals>."  # It calls the given callback, if any.

spared: Final[list[object]] = []
"""Holds the objects whose finalizers wait for the end of the run."""
_on_request: Final[set[int]] = set()  # the threads in which a program calls `gc.collect`


@contextmanager
def freeing_plain_garbage() -> Generator[None]:
    """Turn automatic collection on for the block, but let it call no finalizer."""
    held: list[object] = []
    counts: list[int] = []

    def before(phase: str, details: dict[str, int]) -> None:
        if phase == "start" and threading.get_ident() not in _on_request:
            guard.collecting.add(threading.get_ident())
            held[:] = _with_finalizers(_objects_up_to(details["generation"]))
            counts[:] = map(sys.getrefcount, held)

    def after(phase: str, _: object) -> None:
        if phase == "stop":
            have_fewer = [*map(lt, map(sys.getrefcount, held), counts, strict=False)]
            spared.extend(compress(held, have_fewer))
            held.clear()
            guard.collecting.clear()

    thresholds = gc.get_threshold()
    gc.callbacks[:] = [before, *gc.callbacks, after]
    gc.set_threshold(*THRESHOLDS)
    gc.enable()
    try:
        yield
    finally:
        gc.disable()
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(before)
        gc.callbacks.remove(after)
        spared.extend(held)  # Another thread may be collecting.
        guard.collecting.clear()


def collect_on_request(real: Any, /, *args: Any, **named: Any) -> Any:
    """Replace `gc.collect`. It calls all finalizers, because the program has chosen the moment."""
    _on_request.add(threading.get_ident())
    try:
        spared.clear()
        return real(*args, **named)
    finally:
        _on_request.discard(threading.get_ident())


def _objects_up_to(generation: int) -> list[Any]:
    objects = gc.get_objects(0)  # A list that was made before would contain itself.
    for older in range(1, generation + 1):
        objects += gc.get_objects(older)
    return objects


def _with_finalizers(objects: list[object]) -> list[object]:
    found: list[object] = []
    plain: set[int] = set()  # by id, because a metaclass can make its classes unhashable
    for each in objects:
        if id(type(each)) in plain:
            continue
        if issubclass(type(each), weakref.ref):
            if _calls_back(each):
                found.append(vars(weakref.ref)["__call__"](each))
        elif _has_finalizer(type(each)):
            found.append(each)
        else:
            plain.add(id(type(each)))
    return found


def _has_finalizer(kind: type) -> bool:
    return any(
        "__del__" in vars(each) or str(getattr(each, "__module__", "")).startswith(CLOSING_IN_C)
        for each in kind.__mro__
    )


def _calls_back(reference: Any) -> bool:
    callback = reference.__callback__
    if type(reference.__callback__) is weakref.finalize and (call := callback.peek()):
        callback = call[1]
    elif getattr(callback, "__qualname__", "").startswith(OF_WEAK_METHOD):
        callback = inspect.getclosurevars(callback).nonlocals.get("callback", callback)
    return callback is not None and getattr(callback, "__qualname__", "") not in OF_WEAK_CONTAINERS
