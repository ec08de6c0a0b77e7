"""Words the errors of other libraries without the values that they quote.

A conversion does not know which arguments are hidden, and its errors reach logs and pages. So they
name the place and the reason, and never the value. Raise them `from None`, because the traceback
would show the original error.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from quorker_core.packing import UserValue

_VALUE: Final = "<value>"
_BARE_CHARS_MIN: Final = 4  # A shorter text without quotes is more likely a word of the message.
_PROBLEMS_MAX: Final = 3


def problems_of(refusal: UserValue) -> str:
    """Return the text of a `ValidationError` of pydantic without its input, which pydantic
    shortens so that `without_values` could not find it."""
    found = [(".".join(map(str, each["loc"])), each["msg"]) for each in refusal.errors()[:_PROBLEMS_MAX]]
    return "; ".join(f"{place}: {text}" if place else text for place, text in found)


def without_values(text: str, data: object) -> str:
    """Return the text of an error, with each string and number of `data` replaced."""
    for value in sorted({*_texts_in(data)}, key=len, reverse=True):
        if value in text:
            text = re.sub(rf"(?<!\w){re.escape(value)}(?!\w)", _VALUE, text)
    return text


def _texts_in(data: object) -> Iterator[str]:
    """Yield each form in which a message may quote a part of the data."""
    left: list[UserValue] = [data]
    seen: dict[int, object] = {}
    while left:
        part = left.pop()
        if id(part) in seen:
            continue
        seen[id(part)] = part
        if isinstance(part, str | bytes):
            yield repr(part)
        if isinstance(part, str | int | float) and len(bare := str(part)) >= _BARE_CHARS_MIN:
            yield bare
        left += _parts_of(part)


def _parts_of(value: UserValue) -> list[UserValue]:
    kind: type = value.__class__
    if issubclass(kind, Mapping):
        return [*value.values()]
    if issubclass(kind, list | tuple | set | frozenset):
        return [*value]
    return [value.get_secret_value()] if hasattr(value.__class__, "get_secret_value") else []
