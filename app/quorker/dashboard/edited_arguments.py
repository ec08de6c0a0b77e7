"""Turns the JSON that a user has edited back into the arguments of a job.

The user edits a picture of the arguments, and the picture is not always complete. A hidden argument
is shown as `<hidden>`. Bytes, infinite floats and dictionary keys that are not strings have no JSON
form, so they are shown as something similar. Storing such a stand-in would silently corrupt the
argument.

The rule is therefore that a stand-in which comes back unchanged and in its place keeps the stored
value, and that a stand-in which was moved or modified is refused.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, TypeAlias, cast

from quorker.cli.output import Row, jsonable
from quorker.values.hidden import SHOWN, hidden_in, without_hidden
from quorker.values.payload import readable_call
from quorker_core.errors import InvalidInput

Place: TypeAlias = int | str
"""The index of a positional argument, or the name of a keyword argument."""


class StoredArguments:
    """The arguments of a job, and what users see of them. Raises `BadPayload`."""

    def __init__(self, job: Row) -> None:
        self._args, self._kwargs = readable_call(job["args"])
        self.shown_args, self.shown_kwargs = without_hidden(self._args, self._kwargs, hidden_in(job))
        self._values = _by_place(self._args, self._kwargs)
        shown = _by_place(self.shown_args, self.shown_kwargs)
        self._hidden = {place for place, value in shown.items() if value is SHOWN}
        self._inexact = [place for place, value in shown.items() if jsonable(value) != value]
        self._shown_texts = {place: _text(jsonable(value)) for place, value in shown.items()}

    def inexact_names(self) -> list[str]:
        """Return the names of the arguments that JSON cannot express."""
        return [_name(place) for place in self._inexact]

    def edited(
        self, args: list[Any] | None, kwargs: dict[str, Any] | None
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments to store. None is a field that the request does not have.

        Raises `InvalidInput` if the edit would lose or corrupt an argument.
        """
        for field, given, stored, empty in (
            ("args", args, self._args, "[]"),
            ("kwargs", kwargs, self._kwargs, "{}"),
        ):
            if given is None and stored:
                raise InvalidInput(
                    f"{field} is missing, and an edit replaces all arguments: "
                    f"send the {field} that the job should have, or {empty} to remove them"
                )
        args, kwargs = args or [], kwargs or {}
        places = _by_place(args, kwargs)
        for place in self._inexact:
            if place not in places:
                raise _inexact_error(place)
        return (
            [self._value_to_store(place, value) for place, value in enumerate(args)],
            {name: self._value_to_store(name, value) for name, value in kwargs.items()},
        )

    def _value_to_store(self, place: Place, value: Any) -> Any:
        if _text(value) == self._shown_texts.get(place):
            return self._values[place]
        if place in self._inexact and isinstance(value, (str, list, dict)):
            raise _inexact_error(place)
        stand_ins = {self._shown_texts[each]: each for each in (*self._hidden, *self._inexact)}
        for part in _parts(value) if stand_ins else ():
            if (origin := stand_ins.get(_text(part))) is not None:
                shown = SHOWN if origin in self._hidden else f"the JSON that is shown for {_name(origin)}"
                raise InvalidInput(
                    f"{_name(place)} contains {shown}, which only stands for the stored value of an "
                    "argument: leave that argument where it was, or enter the real value"
                )
        return value


def _by_place(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[Place, Any]:
    return dict([*enumerate(args), *kwargs.items()])


def _name(place: Place) -> str:
    return f"args[{place}]" if isinstance(place, int) else place


def _text(value: Any) -> str:
    """Return text by which JSON values are compared, because `==` confuses 1, 1.0 and true."""
    return json.dumps(value, sort_keys=True)


def _parts(value: Any) -> Iterator[Any]:
    """Yield a JSON value and every value inside it."""
    yield value
    inside: Any = cast("dict[str, Any]", value).values() if isinstance(value, dict) else value
    for each in inside if isinstance(value, (dict, list)) else ():
        yield from _parts(each)


def _inexact_error(place: Place) -> InvalidInput:
    return InvalidInput(
        f"{_name(place)} contains a value that JSON cannot express, such as bytes or a key that is not a "
        "string: leave this argument as it is shown, or cancel the job and enqueue a new one"
    )
