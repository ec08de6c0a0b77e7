"""Hides sensitive arguments, such as tokens, wherever jobs are displayed.

Their names travel with each job, in a header. So they are also hidden by dashboards and commands
that do not have the code of the task. The store and its clients have the values.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from typing import Any, Final

from quorker.limits import positional
from quorker.values.payload import call_values
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER


class _Shown(str):
    """This string has no quotes in its repr, so that a call shows `token=<hidden>`."""

    __slots__ = ()
    __repr__ = str.__str__


SHOWN: Final = _Shown("<hidden>")


def header_words(names: Sequence[str], signature: inspect.Signature) -> tuple[str, ...]:
    """Return the words of the header: each hidden name, and its position if it can be positional.
    Raises `InvalidInput`."""
    parameters = signature.parameters
    takes_any = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    positions = {each.name: str(position) for position, each in enumerate(positional(signature))}
    found: list[str] = []
    for name in names:
        is_own = name in parameters and parameters[name].kind is not inspect.Parameter.VAR_POSITIONAL
        if not is_own and not takes_any:
            raise InvalidInput(
                f"hide: the task has no argument {name!r}. It has: {', '.join(parameters) or 'none'}"
            )
        found += [name, positions[name]] if name in positions else [name]
    return tuple(found)


def hidden_in(row: Mapping[str, Any]) -> frozenset[str]:
    """Return the names and positions of the hidden arguments in a row of the store."""
    headers: Mapping[str, str] = row.get("headers", {})
    return frozenset(row.get("hidden", headers.get(HIDDEN_HEADER, "")).split())


def without_hidden(
    args: Sequence[Any], kwargs: Mapping[str, Any], hidden: frozenset[str]
) -> tuple[list[Any], dict[str, Any]]:
    return (
        [SHOWN if str(position) in hidden else value for position, value in enumerate(args)],
        {name: SHOWN if name in hidden else value for name, value in kwargs.items()},
    )


def shown_values(row: Mapping[str, Any]) -> tuple[list[Any] | None, dict[str, Any] | None]:
    """Return the arguments in a row of the store, with hidden values replaced."""
    args, kwargs = call_values(row)
    return (args, kwargs) if args is None or kwargs is None else without_hidden(args, kwargs, hidden_in(row))
