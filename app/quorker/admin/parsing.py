"""Parses the JSON values that operators type, and suggests names for typos."""

import json
import math
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput

Json: TypeAlias = Any
"""A value that was parsed from JSON or TOML, and whose shape has not been checked yet."""

NAMES_SHOWN: Final = 10
BYTE_ORDER_MARK: Final = "\ufeff"  # A shell passes it on from a file, as in "$(cat order.json)".


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return `Did you mean 'mail'?`, or a list of the known names if none is similar."""
    names = sorted(known)
    if close := get_close_matches(name, names, 1):
        return f"Did you mean {close[0]!r}?"
    left = len(names) - NAMES_SHOWN
    return f"Known: {', '.join(names[:NAMES_SHOWN]) or 'none'}" + (f" and {left} more" if left > 0 else "")


def argument(text: str) -> Json:
    """Parse text as JSON, or return the text itself if it is not valid JSON. Raises `InvalidInput`
    if the value is nested too deeply."""
    text = text.removeprefix(BYTE_ORDER_MARK)
    try:
        return json.loads(text)
    except ValueError:
        return text
    except RecursionError:
        raise InvalidInput(f"{text[:20]!r}... is nested too deeply for JSON") from None


def without_duplicates[T](pairs: Iterable[tuple[str, T]]) -> dict[str, T]:
    """Return the pairs as a dictionary. Raises `InvalidInput` if a name occurs twice."""
    found: dict[str, T] = {}
    for name, value in pairs:
        if name in found:
            raise InvalidInput(f"{name[:100]!r} is given twice: give it once")
        found[name] = value
    return found


def exact_json(text: str | bytes) -> Json:
    """Parse JSON like `json.loads`, but raise `InvalidInput` where that would silently drop a
    duplicate key or turn a number into infinity."""
    return json.loads(text, object_pairs_hook=without_duplicates, parse_float=_finite_float)


def _finite_float(text: str) -> float:
    if math.isinf(number := float(text)):
        raise InvalidInput(f"the number {text[:40]} is too large for a float: pass it as a string")
    return number
