"""Refuses a function that takes the name of a task, or the id of a recurring job, from another one.

Functions with different Python names are refused elsewhere. A function with the same module and
name as the previous one replaces it, because that is what a reload does. But two other cases look
alike, and would make jobs run the wrong code: a factory that is called twice, and a file that
defines one name twice.

A reload is told apart by the top-level code that is running: each run of a module or of a
notebook's cell has a new code object, or new global variables.
"""

import inspect
from collections.abc import Mapping
from contextlib import suppress
from types import CodeType, FunctionType
from typing import NamedTuple

from quorker.runtime.importing import whereabouts
from quorker.values.aliases import UserFunction
from quorker_core.errors import ConfigurationError


class _Claim(NamedTuple):
    """A function, with the code and the global variables of the module that has registered it."""

    function: UserFunction
    run: CodeType | None = None
    variables: Mapping[str, object] = {}


class NameClaims:
    """Remembers which function has each name. `kind` says what is named, and `remedy` how to give
    it another name."""

    def __init__(self, kind: str, remedy: str) -> None:
        self._kind = kind
        self._remedy = remedy
        self._claims: dict[str, _Claim] = {}

    def note(self, name: str, function: UserFunction) -> None:
        """Give the name to the function. Raises `ConfigurationError` if another one has it."""
        new = _claim_of(function)
        old = self._claims.get(name)
        if old is not None and (how := _difference(old, new)):
            raise ConfigurationError(
                f"two {self._kind} are called {name!r}: {whereabouts(function)} {how}; give each its own "
                f"{self._remedy}"
            )
        self._claims[name] = new


def _claim_of(function: UserFunction) -> _Claim:
    """Code that `exec` runs counts as a module, because some notebooks run their cells so."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    return _Claim(function, frame.f_code, frame.f_globals) if frame else _Claim(function)


def _difference(old: _Claim, new: _Claim) -> str:
    """Say how two functions differ, or return "" if the second may be the first once more."""
    first, second = (getattr(inspect.unwrap(each.function), "__code__", None) for each in (old, new))
    if first is None or second is None or _is_module_run_again(old, new):
        return ""
    if first is second:
        return "is made twice with different values" if _has_other_values(old.function, new.function) else ""
    is_one_run = new.run is not None and old.run is new.run and first.co_filename == new.run.co_filename
    if is_one_run or _have_one_factory(first, inspect.unwrap(new.function)):
        return f"is defined in line {first.co_firstlineno} and in line {second.co_firstlineno}"
    return ""


def _have_one_factory(first: CodeType, second: UserFunction) -> bool:
    """Return whether one function of a module defines both. A reloaded one has only new code."""
    name = second.__code__.co_qualname.partition(".")[0]
    factory = inspect.unwrap(second.__globals__.get(name, second))
    codes = [factory.__code__] if isinstance(factory, FunctionType) else []
    for code in codes:
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
    return {id(first), id(second.__code__)} <= {*map(id, codes)}


def _is_module_run_again(old: _Claim, new: _Claim) -> bool:
    if old.run is None or new.run is None or (old.run is new.run and old.variables is new.variables):
        return False
    has_same_name = old.variables.get("__name__") == new.variables.get("__name__")
    return has_same_name or old.run.co_filename == new.run.co_filename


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
