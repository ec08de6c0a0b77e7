"""Decides which step record belongs to which call of a replayed body.

A record is found by its *place*: the branch, the name of the call, and how often that branch has
made a call of this name, as in `gather#1/0/charge#2`. So calls may be reordered or removed. But a
branch may do something new only when it has passed its newest record. Otherwise the code has
changed, and the new call might repeat work under another name.

A `gather` has no record of its own. Each record in its branches counts as a record of the `gather`
in the enclosing branch. Undos (`undo/charge#2`) and steps with a key (`fetch@eu`) have no order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

UNDO: Final = "undo/"
_ESCAPES: Final = {ord(each): f"%{ord(each):X}" for each in "%/#@"}


def keyed_place(name: str, key: str) -> str:
    return f"{name.translate(_ESCAPES)}@{key.translate(_ESCAPES)}"


def _calls_in(place: str) -> Iterator[tuple[str, str]]:
    """Yield each branch that leads to the place, with the place of its call on that way."""
    parts = place.split("/")
    for depth in range(0, len(parts), 2):
        call = "/".join(parts[: depth + 1])
        yield call.removesuffix(parts[depth]), call


def _has_order(place: str) -> bool:
    return "@" not in place and not place.startswith(UNDO)


def last_places(places: Sequence[str]) -> set[str]:
    """Return the places after which neither their branch nor an enclosing one has recorded a call.
    A place without an order is among them if no place with an order follows it."""
    ordered = [*filter(_has_order, places)]
    newest = {branch: call for place in ordered for branch, call in _calls_in(place)}
    last = {place for place in ordered if all(newest[branch] == call for branch, call in _calls_in(place))}
    return last.union(places[places.index(ordered[-1]) :] if ordered else places)


class Matcher:
    """Follows one run of a body through the places of its stored records, given oldest first.
    A branch is named by the prefix of its places, which is "" for the body itself."""

    def __init__(self, places: Iterable[str]) -> None:
        self.reached: set[str] = set()
        self._counts: dict[tuple[str, str], int] = {}
        self._recorded: dict[str, list[str]] = {}
        for place in places:
            if _has_order(place):
                for branch, call in _calls_in(place):
                    self._recorded.setdefault(branch, []).append(call)

    def next_place(self, branch: str, name: str) -> str:
        """Return the place that the next call of this name will have."""
        return f"{branch}{name.translate(_ESCAPES)}#{self._counts.get((branch, name), 0) + 1}"

    def reach(self, branch: str, name: str) -> str:
        """Count a call, and return its place."""
        self.reached.add(place := self.next_place(branch, name))
        self._counts[branch, name] = self._counts.get((branch, name), 0) + 1
        return place

    def is_behind(self, branch: str) -> bool:
        """Return whether the branch has yet to reach its newest record."""
        return branch in self._recorded and self._recorded[branch][-1] not in self.reached

    def expected(self, branch: str) -> str:
        """Return the place that a branch that is behind should reach next."""
        calls = self._recorded[branch]
        passed = max((number for number, call in enumerate(calls) if call in self.reached), default=-1)
        return calls[passed + 1]
