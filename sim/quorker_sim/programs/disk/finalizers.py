"""Takes `__del__` from what certainly belongs to a dead process, because it may outlive the run.

Two facts are certain. The code in a process's own copy of a module belongs to that process. And an
object whose constructor has opened a simulated file knows a disk that ends with the run.
"""

import io
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from traceback import walk_stack
from types import FunctionType, GeneratorType, new_class
from typing import Any, Final
from weakref import WeakValueDictionary

_QUALIFIED_NAME: Final = vars(type)["__qualname__"]
_openers: Final = WeakValueDictionary[int, object]()  # of the current run, by their ids


def note_constructors() -> None:
    """Take note of the objects whose constructors are opening a simulated file."""
    for frame, _ in walk_stack(sys._getframe()):  # pyright: ignore[reportPrivateUsage]
        code = frame.f_code
        if frame.f_globals.get("__name__") == "trio._core._run":
            break  # The frames beyond it started the simulation.
        if code.co_name in ("__init__", "__post_init__") and code.co_argcount:
            note_opener(frame.f_locals.get(code.co_varnames[0]))


def note_opener(opener: object) -> None:
    if isinstance(getattr(type(opener), "__del__", None), FunctionType):
        with suppress(TypeError):  # Its slots allow no weak reference.
            _openers[id(opener)] = opener


def _skip(_: object) -> None:
    """Do nothing, as a killed process does."""


def disarm_openers() -> list[type]:
    """Move each opener to a subclass without a finalizer. Return the classes that forbid that."""
    failed: list[type] = []
    while _openers:
        kind = type(opener := _openers.popitem()[1])
        try:
            object.__setattr__(opener, "__class__", _without_finalizer(kind))
        except Exception:  # noqa: BLE001  # `__init_subclass__` may raise anything.
            failed.append(kind)
    return failed


def _without_finalizer(kind: type) -> type:
    members = {"__del__": _skip, "__slots__": (), "__module__": kind.__module__}
    return new_class(kind.__name__, (kind,), exec_body=lambda body: body.update(members))


def _simplify_name(kind: type) -> None:
    """Let a class be freed whose name is a subclass of `str`, as that of Celery's `Proxy` is. The
    collector does not follow a name, so it would keep all modules that the name refers to."""
    if type(name := _QUALIFIED_NAME.__get__(kind)) is not str:
        _QUALIFIED_NAME.__set__(kind, str.__str__(name))


def disarm_own_code(objects: Iterable[Any], is_own: Callable[[dict[str, Any]], bool]) -> None:
    """Replace the finalizers of classes, and end generators, if `is_own` accepts their globals.
    The guard must refuse changes meanwhile."""
    for each in objects:
        if issubclass(type(each), type):
            _simplify_name(each)
            names = ("__del__", "close") if io.IOBase in each.__mro__ else ("__del__",)
            methods: list[Any] = [each.__dict__.get(name) for name in names]
            if any(type(method) is FunctionType and is_own(method.__globals__) for method in methods):
                type.__setattr__(each, "__del__", _skip)
        elif type(each) is GeneratorType and each.gi_frame and is_own(each.gi_frame.f_globals):
            with suppress(BaseException):  # Python ignores the errors of finalizers too.
                each.close()
