"""Hides sensitive arguments, such as tokens, wherever jobs are displayed.

Their names travel with each job, in a header. So they are also hidden by dashboards and commands
that do not have the code of the task. The store and its clients have the values.

The header has these kinds of words:

* `token` hides a keyword argument, and `1` hides a positional argument.
* `*2` hides the positional arguments from position 2 on, which a parameter such as `*args` takes.
* `**to,note` hides all keyword arguments but the listed ones, for a parameter such as `**kwargs`.
* `+unique` and `+limit` say that a key has no hidden argument (see `queries.hidden_keys`).
"""

import inspect
from collections.abc import Mapping, Sequence
from typing import Final

from quorker.values.aliases import Args, Kwargs
from quorker.values.hints import positional
from quorker.values.payload import call_values
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, NewJob
from quorker_core.jobs.queries.hidden_keys import (
    MASK,
    SHOWS_LIMIT,
    SHOWS_UNIQUE,
    hidden_words,
    hides_limit_key,
    shown_limit_key,
    shown_unique_key,
)
from quorker_core.jobs.queries.rows import Fields
from quorker_core.packing import UserValue


class _Shown(str):
    """This string has no quotes in its repr, so that a call shows `token=<hidden>`."""

    __slots__ = ()
    __repr__ = str.__str__


SHOWN: Final = _Shown(MASK)


def header_words(names: Sequence[str], signature: inspect.Signature) -> tuple[str, ...]:
    """Return the words to put in a job's header to hide the parameters `names` from display. Raises
    `InvalidInput` for a name that the task cannot take."""
    parameters = signature.parameters
    takes_any = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    for name in names:
        if name not in parameters and not takes_any:
            raise InvalidInput(
                f"hide: the task has no argument {name!r}. It has: {', '.join(parameters) or 'none'}"
            )
    return tuple([word for name in names for word in words_for(name, signature)])


def words_for(name: str, signature: inspect.Signature) -> tuple[str, ...]:
    """Return the words to put in a job's header to hide one parameter, whether it is passed by
    position or by keyword."""
    parameter = signature.parameters.get(name)
    by_position = positional(signature)
    if parameter is None or parameter.kind is parameter.KEYWORD_ONLY:
        return (name,)
    if parameter.kind is parameter.VAR_POSITIONAL:
        return name, f"*{len(by_position)}"
    if parameter.kind is parameter.VAR_KEYWORD:
        kinds = parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY
        return name, "**" + ",".join(
            each.name for each in signature.parameters.values() if each.kind in kinds
        )
    return name, str([each.name for each in by_position].index(name))


def also_hiding(job: NewJob, words: Sequence[str]) -> NewJob:
    """Return the job with more hidden arguments. Its keys may contain them, so they are hidden
    too."""
    if not words:
        return job
    headers = dict(job.headers)
    kept = [word for word in hidden_words(job.headers) if word not in (SHOWS_UNIQUE, SHOWS_LIMIT)]
    headers[HIDDEN_HEADER] = " ".join(dict.fromkeys([*kept, *words]))
    return job._replace(headers=tuple(headers.items()))


def hidden_in(row: Fields) -> frozenset[str]:
    """Return the names and positions of the hidden arguments in a job's row of a query result."""
    headers: Mapping[str, str] = row.get("headers", {})
    return frozenset(row.get("hidden", headers.get(HIDDEN_HEADER, "")).split())


def without_hidden(
    args: Args, kwargs: Kwargs, hidden: frozenset[str]
) -> tuple[list[UserValue], dict[str, UserValue]]:
    """Return the arguments with each hidden value replaced by the placeholder `SHOWN`. `hidden` has
    the names and positions to hide."""
    rest = next((position for position in range(len(args)) if f"*{position}" in hidden), len(args))
    visible = kwargs.keys() - hidden
    for word in hidden:
        if word.startswith("**"):
            visible.intersection_update(word.removeprefix("**").split(","))
    return (
        [
            SHOWN if position >= rest or str(position) in hidden else value
            for position, value in enumerate(args)
        ],
        {name: value if name in visible else SHOWN for name, value in kwargs.items()},
    )


def shown_values(row: Fields) -> tuple[list[UserValue] | None, dict[str, UserValue] | None]:
    """Return a job's arguments from its row in a query result, with hidden values replaced."""
    args, kwargs = call_values(row)
    return (args, kwargs) if args is None or kwargs is None else without_hidden(args, kwargs, hidden_in(row))


def shown_keys(row: Fields) -> dict[str, str]:
    """Return those of the fields `unique_key` and `limit_key` that a row has, as they are shown."""
    words = hidden_in(row)
    limit_key = row.get("limit_key") or ""
    shown = {
        "unique_key": shown_unique_key(row.get("unique_key") or "", words),
        "limit_key": shown_limit_key(limit_key, hides_limit_key(limit_key, words)),
    }
    return {name: key for name, key in shown.items() if row.get(name)}


def shown_key(row: Fields) -> str:
    """Return the key of a `LimitRow` or a `HeldKeyRow`, as it is shown."""
    return shown_limit_key(row["key"], row.get("is_hidden", False))
