"""Keeps simulated code away from the real machine.

There is one audit hook. It cannot be removed, so it only passes the `EVENTS` on to listeners. Each
of them does nothing unless the caller is code that it simulates. `Programs` have a listener of
their own, because they get simulated files and sockets. Hosts, state machines and `@survives` have
no substitute for what they try to reach, so a `Guard` simply stops them.
"""

import logging
import os
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from functools import partial, reduce, wraps
from inspect import getattr_static
from itertools import takewhile
from types import FrameType
from typing import Any, Final, NamedTuple, TypeAlias
from weakref import WeakSet

from quorker.isolation.drivers import CALLS
from quorker.isolation.effects import EVENTS, LOOKING_UP, Effect, effects_of, reaching
from quorker.isolation.error_rule import ExpectedError, is_caught_typo, is_expected
from quorker.isolation.replacements import Replacements, patch_modules, replace

LOGGERS: Final = ("logging", "loguru")
IMPORTER: Final = "importlib._bootstrap"
Listener: TypeAlias = Callable[[str, tuple[Any, ...]], None]
"""Gets the name and the arguments of an audit event, and stops the call by raising an error."""

_listeners: Final[list[Listener]] = []


def listen(listener: Listener) -> None:
    """Pass the events to `listener` from now on, unless it gets them already."""
    if not _listeners:
        sys.addaudithook(_hook(_listeners))
    if listener not in _listeners:
        _listeners.append(listener)


def _hook(listeners: list[Listener]) -> Listener:
    events = EVENTS  # The hook outlives this module.
    is_finalizing = sys.is_finalizing

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if event in events and not is_finalizing():
            for listener in listeners:
                listener(event, args)

    return hook


# ---------------------------------------------------------------------- stopping code


class Stopped(BaseException):
    """Ends code just before an effect. It is no `Exception`, so that nothing tries again."""


class Guard:
    """Stops the code of one run before each effect that it may not have. The packages in `exempt`
    may have any, and an import may change files and start processes, as it would at the top of the
    test.

    `allows` says whether an effect is allowed. `culprit` returns the name of the simulated code
    that calls, or "" for other code. `refuse` gets that name and the effect, and returns the error
    of the run. The first such error is kept in `refusal`, so the code cannot swallow it.
    So is a typo that the code catches and logs, unless its class is in `expected`. The frames
    that `is_own` accepts are guarded in full, even while they are imported.
    """

    def __init__(
        self,
        allows: Callable[[Effect], bool],
        culprit: Callable[[], str],
        refuse: Callable[[str, Effect], Exception],
        expected: Sequence[ExpectedError] = (),
        is_own: Callable[[FrameType], bool] = lambda _: False,
        exempt: Collection[str] = LOGGERS,
    ) -> None:
        self.exempt = exempt
        self.culprit = culprit
        self.refusal: Exception | None = None
        self._allows = allows
        self._refuse = refuse
        self._expected = expected
        self._is_own = is_own

    def run[T](self, call: Callable[[], T]) -> T:
        """Make the call under guard, and raise the refusal instead of its outcome."""
        __tracebackhide__ = True
        listen(_on_event)
        with _replacements():
            try:
                return _run(_Watch(self, self.culprit), call)
            finally:
                self.raise_refusal()

    def raise_refusal(self) -> None:
        __tracebackhide__ = True
        if self.refusal is not None:
            raise self.refusal from None

    def check(self, name: str, effect: Effect) -> None:
        if _run(None, partial(self._allows, effect)):
            return
        modules = {*_calling_modules()}
        is_exempt = any(module.partition(".")[0] in self.exempt for module in modules)
        of_others = takewhile(lambda frame: not self._is_own(frame), guarded_frames())
        is_importing = any(frame.f_globals.get("__name__") == IMPORTER for frame in of_others)
        if is_exempt or (is_importing and effect.address is None):
            return
        self.refusal = self.refusal or self._refuse(name, effect)
        raise Stopped(f"{name} was kept from {effect}")

    def on_logged(self, name: str, error: Exception) -> None:
        if self.refusal is None and is_caught_typo(error) and not is_expected(error, self._expected):
            error.add_note(
                f"{name} only logs this error. If that is intended, name its class in `expected_errors`."
            )
            self.refusal = error


class _Watch(NamedTuple):
    guard: Guard
    culprit: Callable[[], str]


_watch: Final = ContextVar[_Watch | None]("the guard of the calling code", default=None)
_pairs: Final = WeakSet[socket.socket]()


def _run[T](watch: _Watch | None, call: Callable[..., T], /, *args: Any, **named: Any) -> T:
    __tracebackhide__ = True
    with _watch.set(watch):
        return call(*args, **named)


def guarded_frames() -> Iterator[FrameType]:
    """Yield the callers, from the innermost up to the guard."""
    frame: FrameType | None = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
    while frame is not None and frame.f_code is not _run.__code__:
        yield frame
        frame = frame.f_back


def _calling_modules() -> Iterator[str]:
    return (frame.f_globals.get("__name__") or "" for frame in guarded_frames())


def _check(effects: Callable[..., list[Effect]], /, *args: Any, **named: Any) -> None:
    if (watch := _watch.get()) is not None:
        for effect in effects(*args, **named):
            if name := watch.culprit():
                watch.guard.check(name, effect)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    try:
        _check(_effects_of_event, event, args)
    except Stopped:
        if event == "socket.connect":
            args[0].close()  # Libraries close it only after an `OSError`.
        raise


def _effects_of_event(event: str, args: tuple[Any, ...]) -> list[Effect]:
    """A lookup counts only if it has a port, because it then begins a connection. Libraries also
    look up their own machine, for example for the id of a mail."""
    effects = effects_of(event, args)
    if event in ("os.mkdir", "sqlite3.connect") and effects and os.path.exists(effects[0].path):
        return []  # Each statement of a connection is checked.
    if event not in LOOKING_UP:
        return effects
    port = args[1] if event == "socket.getaddrinfo" else None
    if not (effects and port):
        return []
    return [reaching((args[0], int(port) if str(port).isdigit() else None))]


# ---------------------------------------------------------------------- other calls


def _install(undo: ExitStack) -> None:
    with suppress(OSError):
        tempfile.gettempdir()  # Its first call writes a file.
    _wrap(undo, socket, "socketpair", _make_pair)
    _wrap(undo, threading.Thread, "start", _start_thread)
    _wrap(undo, ThreadPoolExecutor, "submit", _submit)
    _wrap(undo, logging.Logger, "error", _log_error)
    patch_modules(undo, CALLS, partial(_patch_driver, undo))


def _patch_driver(undo: ExitStack, module_name: str, module: object) -> None:
    for paths, effects in CALLS[module_name].items():
        for path in paths.split():
            *owners, name = path.split(".")
            owner = reduce(lambda found, part: getattr(found, part, None), owners, module)
            if hasattr(owner, name):  # Windows and some versions lack a few.
                _wrap(undo, owner, name, partial(_checked, effects))


def _wrap(undo: ExitStack, owner: object, name: str, replacement: Callable[..., Any]) -> None:
    found = getattr_static(owner, name)
    is_of_class = type(found) is classmethod
    real = getattr(owner, name).__func__ if is_of_class else getattr(owner, name)

    @wraps(real)
    def call(*args: Any, **named: Any) -> Any:
        return replacement(real, *args, **named)

    replace(undo, owner, name, classmethod(call) if is_of_class else call)


def _checked(effects: Callable[..., list[Effect]], real: Any, /, *args: Any, **named: Any) -> Any:
    if not (args and isinstance(args[0], socket.SocketType) and args[0] in _pairs):
        _check(effects, *args, **named)
    return real(*args, **named)


def _log_error(real: Any, /, *args: Any, stacklevel: int = 1, **named: Any) -> None:
    """Judge the error here, because a disabled logger makes no record."""
    watch = _watch.get()
    error = sys.exception()
    if watch and named.get("exc_info") and isinstance(error, Exception) and (name := watch.culprit()):
        watch.guard.on_logged(name, error)
    real(*args, stacklevel=stacklevel + 2, **named)  # The record must not name these two wrappers.


def _make_pair(real: Any, /, *args: Any, **named: Any) -> Any:
    """Event loops wake themselves through a pair, which Windows connects on loopback."""
    pair = _run(None, real, *args, **named)
    _pairs.update(pair)
    return pair


def _followed[T](call: Callable[..., T]) -> Callable[..., T]:
    """Return a function that keeps the guard of the caller in another thread, even after the run.
    A thread that an import or an exempt package starts serves the test too."""
    watch = _watch.get()
    name = "" if watch is None else watch.culprit()
    if watch is None or not name or not {IMPORTER, *watch.guard.exempt}.isdisjoint(_calling_modules()):
        return call
    return partial(_run, _Watch(watch.guard, lambda: name), call)


def _start_thread(real: Any, thread: Any) -> None:
    run = thread.run
    if (followed := _followed(run)) is not run:
        thread.run = followed
    real(thread)


def _submit(real: Any, pool: object, function: Callable[..., object], /, *args: Any, **named: Any) -> Any:
    """Guard the function, and not the pool's thread, which may work for the test later."""
    return _run(None, real, pool, _followed(function), *args, **named)


_replacements: Final = Replacements(_install)
