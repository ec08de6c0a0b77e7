"""Lets faults strike at the calls to an object, such as a bank, a mailer or a database."""

from __future__ import annotations

import inspect
import operator
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from quorker.testing.faults.caller import Caller, here
from quorker.testing.faults.gateway import require_thread
from quorker.testing.faults.plan import call_text

CLEAN_UPS: Final = frozenset({"close", "aclose", "rollback", "__exit__", "__aexit__"})
"""No fault strikes at these methods. Dead processes call them too, because their locks end with
them."""


def _by_name(method: str) -> Callable[..., Any]:
    def call(real: Any, *args: Any) -> Any:
        return getattr(real, method)(*args)

    return call


_TEXTS: Final = {"__getitem__": "{}[{!r}]", "__setitem__": "{}[{!r}] = {!r}", "__delitem__": "del {}[{!r}]"}
_SPECIAL: Final[dict[str, Callable[..., Any]]] = {
    "__getitem__": operator.getitem,
    "__setitem__": operator.setitem,
    "__delitem__": operator.delitem,
    "__len__": len,
    "__iter__": iter,
    "__contains__": operator.contains,
    "__eq__": operator.eq,
    "__ne__": operator.ne,
    "__bool__": bool,
    "__str__": str,
    "__repr__": repr,
    **{name: _by_name(name) for name in ("__enter__", "__exit__", "__aenter__", "__aexit__")},
}
"""Python looks these up in the class."""


def _class_of(watched: Any) -> object:
    return watched._quorker.real.__class__


class Watched:
    """A proxy for `target`, at whose calls faults can strike. Reports call it `name`."""

    __class__: Any = property(_class_of)  # for isinstance

    def __init__(self, target: Any, name: str) -> None:
        object.__setattr__(self, "_quorker", Target(target, name, threading.get_ident()))

    def __getattr__(self, attribute: str) -> Any:
        target: Target = self._quorker
        value = getattr(target.real, attribute)
        if not callable(value) or inspect.isclass(value) or attribute in CLEAN_UPS:
            return value

        def call(*args: Any, **kwargs: Any) -> Any:
            text = call_text(f"{target.name}.{attribute}", args, kwargs)
            return target.observe(text, value, *args, **kwargs)

        return call

    def __setattr__(self, attribute: str, value: Any) -> None:
        setattr(self._quorker.real, attribute, value)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        target: Target = self._quorker
        return target.observe(call_text(target.name, args, kwargs), target.real, *args, **kwargs)


class Target(NamedTuple):
    """The object behind a `Watched` proxy, with the only `thread` that may call it."""

    real: Any
    name: str
    thread: int

    def observe(self, text: str, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call the function. `text`: what the report says."""
        require_thread(self.thread, text)
        caller = here.get(None)
        if caller is None:
            return function(*args, **kwargs)
        if inspect.iscoroutinefunction(function):
            return _observe_async(caller, text, function(*args, **kwargs))
        with caller.observed(text, "call") as event:
            value = function(*args, **kwargs)
            event.returned(value)
        return value


async def _observe_async(caller: Caller, text: str, call: Awaitable[Any]) -> Any:
    with caller.observed(text, "call") as event:
        value = await call
        event.returned(value)
    return value


class PerProcess:
    """Behaves like what `make` returned in the process whose code uses it."""

    __class__: Any = property(_class_of)

    def __init__(self, make: Callable[[], Any]) -> None:
        object.__setattr__(self, "_quorker", OneEach(make))

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._quorker.real, attribute)

    def __setattr__(self, attribute: str, value: Any) -> None:
        setattr(self._quorker.real, attribute, value)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._quorker.real(*args, **kwargs)


class OneEach:
    """One object for each process. The test itself counts as one."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make
        self._made: dict[str, Any] = {}

    @property
    def real(self) -> Any:
        caller = here.get(None)
        name = "" if caller is None else caller.process.name
        if name not in self._made:
            self._made[name] = self._make()
        return self._made[name]


def _pass_on(method: str, function: Callable[..., Any]) -> None:
    def call(self: Any, *args: Any) -> Any:
        return function(self._quorker.real, *args)

    def observed(self: Any, *args: Any) -> Any:
        target: Target = self._quorker
        return target.observe(_TEXTS[method].format(target.name, *args), function, target.real, *args)

    setattr(PerProcess, method, call)
    setattr(Watched, method, observed if method in _TEXTS else call)


for _method, _function in _SPECIAL.items():
    _pass_on(_method, _function)
