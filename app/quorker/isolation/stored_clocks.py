"""Lets a clock function that was stored before a run follow the simulated clock.

A default such as `default_factory=time.time` holds the real function, so the function object itself
is redirected during a run. That reaches every holder without a search. The exception is a method
such as `datetime.now`, which is a new object each time that somebody looks it up. Only the garbage
collector can list those objects. That is too slow for each run, so it happens once for a subject.
"""

import atexit
import gc
import sys
import time
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from datetime import date
from functools import partial
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final, TypeAlias

from quorker.isolation.redirection import Function, Redirection
from quorker.isolation.replacements import Replacements
from quorker.isolation.timed_uuids import VERSIONS

FindReplacement: TypeAlias = Callable[[str, str], Function | None]
"""Gets a name such as "time_ns" or "uuid7", and the package whose code calls. Returns a function
that gets the real one first, or None if the call is not simulated."""
OF_TIME: Final = frozenset(
    [
        "time",
        "time_ns",
        "monotonic",
        "monotonic_ns",
        "perf_counter",
        "perf_counter_ns",
        "clock_gettime",
        "clock_gettime_ns",
        "gmtime",
        "localtime",
        "ctime",
        "asctime",
        "strftime",
        "sleep",
    ]
)
OF_DATES: Final = ("now", "utcnow", "today")
MEASURING: Final = frozenset({"quorker", "quorker_sim", "quorker_transport", "trio", "_pytest"})
"""What these packages have stored is meant to be the real clock."""
_DATE: Final = type(date.min).__mro__[-2]  # freezegun replaces the name `date` with a subclass.
_OF_UUID: Final = {name: getattr(uuid, name) for name in VERSIONS}
_finders: Final[list[FindReplacement]] = []


def _switch(name: str, real: Function) -> Function:
    def call(*args: Any) -> Any:
        caller = sys._getframe().f_back  # pyright: ignore[reportPrivateUsage]
        package = str(caller and caller.f_globals.get("__name__")).partition(".")[0]
        for find in () if package in MEASURING else _finders.copy():
            if simulated := find(name, package):
                return simulated(real, *args)
        return real(*args)

    return call


def _looked_up_again(stored: Any) -> Function:
    """Call the method that the class in C has now, which is a switch during a run."""
    name, kind = stored.__name__, stored.__self__
    owner: type = next(each for each in reversed(kind.__mro__) if name in vars(each))

    def call(*args: Any, **named: Any) -> Any:
        return vars(owner)[name].__get__(None, kind)(*args, **named)

    return call


class _Search:
    """Holds a redirection for each clock function that exists."""

    def __init__(self) -> None:
        self.subject: object = None
        self._found: list[Redirection] | None = None

    def forget(self) -> None:
        self._found = None

    def apply(self, undo: ExitStack) -> None:
        if self._found is None:
            self._found = [*_redirections()]
        for each in self._found:
            each.apply(undo)


def _redirections() -> Iterator[Redirection]:
    for function in _functions.find():
        if function.__self__ is time and function.__name__ in OF_TIME:
            yield Redirection(function, partial(_switch, function.__name__))
        elif isinstance(function.__self__, type) and function.__name__ in OF_DATES:
            yield Redirection(function, _looked_up_again)
    for name, of_uuid in _OF_UUID.items():
        if type(of_uuid) is FunctionType and of_uuid.__module__ == "uuid":  # It may be a mock.
            yield Redirection(of_uuid, partial(_switch, name))


def _with_subclasses(kind: type[object]) -> list[type[object]]:
    return [kind, *(each for subclass in kind.__subclasses__() for each in _with_subclasses(subclass))]


class _Functions:
    """Finds the functions in C that belong to `time` or to a class of dates.

    `gc.freeze` hides objects from the search, as in the processes of a search. They are thawed for
    one look and frozen again. That also freezes all younger objects, which can then never be
    collected, so it happens only once for each freeze.
    """

    def __init__(self) -> None:
        self._frozen: list[object] = []
        self._witness: list[object] | None = None  # A freeze has hidden it if no search finds it.

    def prepare(self) -> None:
        """Look at the frozen objects before the first run, so that its objects stay collectable."""
        if self._witness is None:
            self._look_at_frozen()

    def find(self) -> list[BuiltinFunctionType]:
        found = gc.get_referrers(self, time, *_with_subclasses(_DATE))
        if not any(each is self._witness for each in found):
            self._look_at_frozen()
        by_id = {id(each): each for each in (*found, *self._frozen)}
        return [each for each in by_id.values() if type(each) is BuiltinFunctionType]

    def _look_at_frozen(self) -> None:
        if gc.get_freeze_count():
            gc.unfreeze()
            found = gc.get_referrers(time, *_with_subclasses(_DATE))
            self._frozen = [each for each in found if type(each) is BuiltinFunctionType]
            gc.freeze()
            atexit.unregister(gc.unfreeze)
            atexit.register(gc.unfreeze)  # Otherwise Python would not finalize the younger objects.
        self._witness = [self]


_functions: Final = _Functions()
_search: Final = _Search()
_redirected: Final = Replacements(_search.apply)


def expect_subject(key: object) -> None:
    """Let the next run search for stored methods, unless the last subject had an equal key. The key
    is kept, so pass a weak reference to a large object."""
    _functions.prepare()
    if key != _search.subject:
        _search.subject = key
        _search.forget()


@contextmanager
def redirecting(find: FindReplacement) -> Generator[None]:
    """Redirect the stored functions of `time`, `datetime` and `uuid` during the block."""
    with _redirected():
        _finders.append(find)
        try:
            yield
        finally:
            _finders.remove(find)
