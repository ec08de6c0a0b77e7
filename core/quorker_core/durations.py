"""Parses durations such as "1h30m", for Python code, commands, the HTTP API and all files."""

import re
from fractions import Fraction
from itertools import pairwise
from typing import Final

SECOND_NS: Final = 10**9
UNIT_NS: Final = {
    "ns": 1,
    "us": 10**3,
    "ms": 10**6,
    **dict.fromkeys(("s", "second", "seconds"), SECOND_NS),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60 * SECOND_NS),
    **dict.fromkeys(("h", "hour", "hours"), 3_600 * SECOND_NS),
    **dict.fromkeys(("d", "day", "days"), 86_400 * SECOND_NS),
}
"""Maps each spelling of a unit to its length. Every spelling that quorker prints is included."""
UNIT_PATTERN: Final = "|".join(sorted(UNIT_NS, key=len, reverse=True))
_NUMBER: Final = r"[1-9][0-9]{0,2}(?:,[0-9]{3}){1,9}|[0-9]{1,30}(?:\.[0-9]{1,30})?"
_PART: Final = re.compile(rf"({_NUMBER}) ?({UNIT_PATTERN}) ?")
_DURATION: Final = re.compile(f"([-+]?)(?:{_PART.pattern})+")


def exact_nanoseconds(text: str) -> Fraction | None:
    """Return the nanoseconds that a text stands for, or None if the text is not a duration.

    Each number needs a unit, and the caller checks the range. Several parts must go from the
    largest unit to the smallest, so that a slip such as "1m30m" is not taken for 31 minutes.
    """
    found = _DURATION.fullmatch(text.strip())
    if found is None:
        return None
    parts = [(Fraction(number.replace(",", "")), UNIT_NS[unit]) for number, unit in _PART.findall(found[0])]
    if any(first <= second for (_, first), (_, second) in pairwise(parts)):
        return None
    total = Fraction(sum(number * unit for number, unit in parts))
    return -total if found[1] == "-" else total
