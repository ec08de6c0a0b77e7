"""Warns if a function takes the name of a task, or the id of a recurring job, from another one.

Functions with different Python names are refused elsewhere. A function with the same module and
name as the previous one replaces it, because that is what a reload does. But two other cases look
alike, and make jobs run the wrong code: a factory that is called twice, and a file that defines one
name twice.

A reload is told apart by the top-level code that is running: each run of a module has a new code
object.
"""

from __future__ import annotations

import inspect
from contextlib import suppress
from types import CodeType, FunctionType
from typing import NamedTuple

from quorker.runtime.app_origin import top_level_frame
from quorker.runtime.importing import whereabouts
from quorker.values.aliases import UserFunction
from quorker.values.differences import warn_once


class _Claim(NamedTuple):
    """A function, with the name and the code of the module that has registered it."""

    function: UserFunction
    module: str = ""
    run: CodeType | None = None


class NameClaims:
    """Remembers which function has each name. `kind` says what is named, and `remedy` how to give
    it another name."""

    def __init__(self, kind: str, remedy: str) -> None:
        self._kind = kind
        self._remedy = remedy
        self._claims: dict[str, _Claim] = {}

    def note(self, name: str, function: UserFunction) -> None:
        frame = top_level_frame()
        new = _Claim(function, frame.f_globals["__name__"], frame.f_code) if frame else _Claim(function)
        old = self._claims.get(name)
        self._claims[name] = new
        if old is not None and (how := _difference(old, new)):
            warn_once(
                f"two {self._kind} are called {name!r}, and the second replaces the first: "
                f"{whereabouts(function)} {how}; give each its own {self._remedy}"
            )


def _difference(old: _Claim, new: _Claim) -> str:
    """Say how two functions differ, or return "" if the second may be the first once more."""
    first, second = (getattr(inspect.unwrap(each.function), "__code__", None) for each in (old, new))
    if first is None or second is None or _is_module_run_again(old, new):
        return ""
    if first is second:
        return "is made twice with different values" if _has_other_values(old.function, new.function) else ""
    if new.run is not None and old.run is new.run and first.co_filename == new.run.co_filename:
        return f"is defined in line {first.co_firstlineno} and in line {second.co_firstlineno}"
    return ""


def _is_module_run_again(old: _Claim, new: _Claim) -> bool:
    if old.run is None or new.run is None or old.run is new.run:
        return False
    return old.module == new.module or old.run.co_filename == new.run.co_filename


def _has_other_values(one: UserFunction, other: UserFunction, outer: tuple[UserFunction, ...] = ()) -> bool:
    """`outer` has the functions that are being compared already, because they may refer to each
    other."""
    ours = _values_of(one)
    theirs = _values_of(other)
    with suppress(Exception):  # Some values, such as arrays, cannot be compared.
        return any(_differ(ours[key], theirs[key], (*outer, one)) for key in ours.keys() & theirs)
    return True


def _differ(one: object, other: object, outer: tuple[UserFunction, ...]) -> bool:
    """A factory also makes its helper functions, tasks and steps again. They differ only if their
    values do."""
    if one is other:
        return False
    first = getattr(one, "function", one)
    second = getattr(other, "function", other)
    if (
        isinstance(first, FunctionType)
        and isinstance(second, FunctionType)
        and first.__code__ is second.__code__
    ):
        return first not in outer and _has_other_values(first, second, outer)
    return one != other


def _values_of(function: UserFunction) -> dict[str | int, object]:
    """Return the values that a function carries besides its code."""
    values: dict[str | int, object] = {
        name: getattr(function, name, None) for name in ("__self__", "__defaults__", "__kwdefaults__")
    }
    for number, cell in enumerate(getattr(function, "__closure__", None) or ()):
        with suppress(ValueError):  # The variable has no value yet.
            values[number] = cell.cell_contents
    return values
