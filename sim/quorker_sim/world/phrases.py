"""Puts lists and durations into words."""

from collections.abc import Sequence
from typing import Final

from quorker_sim.world.text import Tag, Text, joined, member, part_for

LONG_RUN_NS: Final = 100 * 10**9  # From here on, instants are easier to read in seconds.
_UNITS: Final = ((86_400 * 10**9, "days"), (60 * 10**9, "min"), (10**9, "s"), (10**6, "ms"))


def left_out(shown: int, total: int) -> str:
    """Return a sentence that counts the events that are not shown, or "" if all are."""
    return f"{total - shown} of {total} events are left out." if shown < total else ""


def listed(items: Sequence[object]) -> str:
    """Return "a, b and c", or "none"."""
    *others, last = [*map(part_for, items)] or ["none"]
    return Text(joined(", ", others), " and ", last, tag=Tag.LIST) if others else last


def counted(count: int, one: str, many: str = "") -> str:
    """Return "no jobs", "1 job" or "2 jobs"."""
    words = f"{count or 'no'} {one if count == 1 else many or f'{one}s'}"
    return Text(words, tag=Tag.NUMBER, value=count)


def format_members(nodes: Sequence[int]) -> str:
    return listed([*map(member, nodes)])


def format_duration(ns: int) -> str:
    """Return a duration with three significant digits."""
    size, unit = next((each for each in _UNITS if ns >= each[0]), _UNITS[-1])
    return Text(f"{ns / size:.{3 if ns < 999 * size else 6}g} {unit}", tag=Tag.TIME, value=ns)


def format_instant(ns: int) -> str:
    """Return a true time since the start of the run, as the lines of a story show it."""
    return Text(f"{ns / 1e9:.3f} s" if ns >= LONG_RUN_NS else f"{ns / 1e6:.0f} ms", tag=Tag.TIME, value=ns)
