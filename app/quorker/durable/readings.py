"""Gives a replay the values that the job's first worker gave the body.

Releases convert some stored data differently: 0.3.0 made a `Mail` of the data of an `Sms` if the
annotation was `Mail | Sms`. The body then passed that `Mail` to its steps, so the records match
only if a replay makes the same choice. A record does not say which release wrote it. So a replay
uses today's rules, and after a mismatch tries those of each earlier release that gives other
values. It does the same if the body raises before it has reached its records. Once the job goes on,
a note says which release has matched. That release's rules apply only to the arguments, and to the
values that its worker had already given to the body.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import takewhile
from typing import Final

from quorker.durable.notes import pairs_in
from quorker.values.differences import difference
from quorker.values.earlier_releases import RELEASES, Release, reading_as
from quorker_core.jobs.steps.commands import StepRecord

ARGUMENTS: Final = ""
"""The place of the job's arguments, which have no record."""
NOTE_NAME: Final = "release"


class Readings:
    """Converts the values of one replay. `release` is tried unless the records have a note."""

    def __init__(self, records: Iterable[StepRecord], release: Release = "") -> None:
        stored = [*records]
        noted = {dict(pairs_in(each)).get(NOTE_NAME): each for each in stored if "@#" in each.place}
        found: list[Release] = [each for each in RELEASES if each in noted]
        self.release: Release = found[0] if found else release
        self.is_noted = self.release in noted
        self._earlier = [*takewhile(lambda each: each is not noted.get(self.release), stored)]
        self._seen = self._seen_places() if self.release else set[str]()
        self._conversions: list[tuple[str, Callable[[], object]]] = []

    def _seen_places(self) -> set[str]:
        """Return the places of the values after which the earlier worker has recorded a call."""
        if not self._earlier:
            return {ARGUMENTS}
        *before, newest = self._earlier
        until_wt = newest.ended_wt if newest.kind == "step" and newest.ended_wt else newest.started_wt
        return {ARGUMENTS} | {
            each.place for each in before if each.kind == "step" or 0 < each.ended_wt <= until_wt
        }

    def value[T](self, place: str, convert: Callable[[], T]) -> T:
        """Return the value of the record `place`, which `convert` makes of its data."""
        self._conversions.append((place, convert))
        if place not in self._seen:
            return convert()
        with reading_as(self.release):
            return convert()

    def releases_that_differ(self) -> list[Release]:
        """Return the earlier releases that would have given this replay other values."""
        seen = self._seen_places()
        conversions = [convert for place, convert in self._conversions if place in seen]
        return [each for each in RELEASES if any(_differs(convert, each) for convert in conversions)]


def _differs(convert: Callable[[], object], release: Release) -> bool:
    values: list[object] = [None, None]
    for position, each in enumerate[Release](("", release)):
        with suppress(Exception), reading_as(each):  # Validators may raise anything.
            values[position] = convert()
    return bool(difference(values[0], values[1], ""))
