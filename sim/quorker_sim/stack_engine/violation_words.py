"""Builds the parts of violations' messages that several checks of the stack engine share."""

from collections.abc import Iterable
from typing import Self, Unpack

from quorker_core.history.ranges import Ranges
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.world.phrases import listed
from quorker_sim.world.violation import About


class Phrase(str):
    """Describes a lease or a wait, and holds its subjects in `about`."""

    about: About

    def __new__(cls, text: str, **about: Unpack[About]) -> Self:
        phrase = super().__new__(cls, text)
        phrase.about = about
        return phrase


def mismatch(names: Iterable[str], got: Iterable[object], expected: Iterable[object]) -> str:
    """Describe the first of the named values that is not as expected."""
    for name, value, right in zip(names, got, expected, strict=False):
        if value != right:
            return f"{format_record(value):.300} instead of {format_record(right):.300} as its {name}"
    return "too many or too few values"


def gaps_words(gaps: Ranges) -> str:
    return listed([f"the records {first} to {stop - 1}" for first, stop in gaps])
