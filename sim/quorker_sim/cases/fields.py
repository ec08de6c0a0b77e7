"""Declares the fields of a case's records, with the values that they allow.

Times are ns since the start, and chances are per million. `quorker sim keys --all` prints the
records as keys of scenario files, with their docstrings and comments.
"""

from dataclasses import field
from typing import Any, Final, TypeAlias

from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS

FieldValues: TypeAlias = dict[str, Any]
"""Holds values for the fields of a record by name. Each value has the type of its field."""
HOUR_MS: Final = 3_600_000
HOUR_NS: Final = HOUR_MS * MS
MANY: Final = 1 << 20
DRAW_MAX: Final = 1 << 32


def within(default: int, low: int, high: int) -> int:
    """Declare a field for a number from `low` to `high`. With other values, a run would raise,
    never end or test nothing."""
    return field(default=default, metadata={"range": (low, high)})


def chance() -> int:
    return within(0, 0, MILLION)


def one_of(*words: str, default: str = "") -> str:
    """Declare a field for one of these words. The first word is the default."""
    return field(default=default or words[0], metadata={"words": words})
