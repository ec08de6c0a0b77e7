"""Decides which stored step record belongs to which call when the body of a durable task runs
again.

A record has a *place*: the branch, the name of the call, and a number that counts the records of
this name in the branch, as in `gather#1/0/charge#2`. A call gets the oldest unused record with its
name and its arguments. So calls may be reordered or removed. But a branch may do something new only
when it has passed its newest record. Otherwise the code has changed, and the new call might repeat
work under another name.

Calls with equal names and arguments differ only by their order, so after a change of the code one
call could get the record of another. Two rules prevent that. A branch must use either all records
of such equal calls or none of them. And once a branch has reached its newest record, it must not
use an older one, because the call may be a later one that never ran.

A `gather` has no record of its own. Each record in its branches counts as a record of the `gather`
in the enclosing branch. Undos (`undo/charge#2`) and steps with a key (`fetch@eu`) have no order.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

UNDO: Final = "undo/"
GATHER: Final = "gather"
RECEIVE_AGAIN: Final = "receive again:"
"""A wait whose name begins like this says that its branch has skipped its last signal."""
_ESCAPES: Final = {ord(each): f"%{ord(each):X}" for each in "%/#@"}


def keyed_place(name: str, key: str) -> str:
    return f"{name.translate(_ESCAPES)}@{key.translate(_ESCAPES)}"


def is_keyed(place: str) -> bool:
    """Return whether `place`, the id of a step record, belongs to a step with a key, as in
    `fetch@eu`. Any other place that contains `@` also contains `#`."""
    return "@" in place and "#" not in place and not place.startswith(UNDO)


def has_name(place: str, name: str) -> bool:
    """Return whether `place`, the id of a step record, belongs to a call with this name, whether in
    the task's body or inside a `gather`."""
    return _has_order(place) and stem_of(place).rpartition("/")[2] == name.translate(_ESCAPES)


def branch_of(place: str) -> str:
    """Return the prefix that the id of a step record shares with the others of its branch."""
    return place[: place.rfind("/") + 1]


def _calls_in(place: str) -> Iterator[tuple[str, str]]:
    """Yield (branch, call) for the task's body and for each `gather` branch that encloses the step
    record with the id `place`, outermost first. `call` is the id of the step itself, or of the
    `gather` that contains the step."""
    parts = place.split("/")
    for depth in range(0, len(parts), 2):
        call = "/".join(parts[: depth + 1])
        yield call.removesuffix(parts[depth]), call


def _has_order(place: str) -> bool:
    return "@" not in place and not place.startswith(UNDO)


def last_places(places: Sequence[str]) -> set[str]:
    """Return the ids of the step records after which no call was recorded in their own branch (the
    task's body or one part of a `gather`) or in an enclosing branch. Undo steps and steps with a
    key are included if no ordinary step follows them."""
    ordered = [*filter(_has_order, places)]
    newest = {branch: call for place in ordered for branch, call in _calls_in(place)}
    last = {place for place in ordered if all(newest[branch] == call for branch, call in _calls_in(place))}
    return last.union(places[places.index(ordered[-1]) :] if ordered else places)


def stem_of(call: str) -> str:
    """Return the id of a call without its number, such as `charge` for `charge#2`."""
    return call.rpartition("#")[0]


def stem_for(branch: str, name: str) -> str:
    """Return what `stem_of` gives for the records of the calls with this name in a branch."""
    return branch + name.translate(_ESCAPES)


def _overtaken(recorded: Sequence[str], turns: Mapping[str, int]) -> Iterator[str]:
    """Yield the calls that have moved: the calls before them in this run are not the calls that
    were recorded before them. `turns` has each call's position in this run."""
    ordered = sorted(recorded, key=turns.__getitem__)
    latest = -1
    for call, now in zip(recorded, ordered, strict=True):
        latest = max(latest, turns[call])
        if call != now or latest != turns[call]:
            yield call


class Matcher:
    """Matches the calls of one run of a durable task with its stored step records.

    `places` has the ids of the records, oldest first, and `digests` the digests of their arguments.
    A branch is the task's body or one concurrent part of a `gather`. It is named by the common
    prefix of its record ids, which is "" for the body. `doubt` is set as soon as a call may have
    got the record of another call.
    """

    def __init__(self, places: Iterable[str], digests: Mapping[str, bytes]) -> None:
        self.reached: set[str] = set()
        # The ids that `reach` has returned in this run, in order.
        self._in_order: list[str] = []
        self.doubt = ""
        # The highest number that each call name has in the task's body and in each `gather` branch,
        # such as 2 after `charge#2`.
        self._counts: dict[str, int] = {}
        # The ids of the recorded calls, for the task's body and for each `gather` branch.
        self._recorded: dict[str, list[str]] = {}
        # Maps each recorded id, such as `charge#2`, to `charge` and the digest of the arguments.
        self._kinds: dict[str, tuple[str, bytes]] = {}
        self._unused: dict[tuple[str, bytes], deque[str]] = {}
        self._used: set[tuple[str, bytes]] = set()
        self._branches: dict[str, int] = {}  # how many branches each gather needs
        for place in filter(_has_order, places):
            self._add(place, digests[place])

    def _add(self, place: str, digest: bytes) -> None:
        for branch, call in _calls_in(place):
            self._recorded.setdefault(branch, []).append(call)
            self._kinds[call] = stem_of(call), digest if call == place else b""
            if branch:
                gather, number, _ = branch.rsplit("/", 2)
                self._branches[gather] = max(self._branches.get(gather, 0), int(number) + 1)
        stem, _, number = place.rpartition("#")
        if stem.rpartition("/")[2] != GATHER:
            self._unused.setdefault((stem, digest), deque()).append(place)
            self._counts[stem] = max(self._counts.get(stem, 0), int(number))

    def reach(self, branch: str, name: str, digest: bytes = b"") -> str:
        """Return the place (record id) for a call: that of the oldest unused record with this name
        and digest, or else a new one. A `gather` is numbered by counting and not matched with a
        record, because a `gather` that made no calls has left none."""
        stem = stem_for(branch, name)
        if unused := self._unused.get((stem, digest)):
            place = unused.popleft()
        else:
            number = self._counts[stem] = self._counts.get(stem, 0) + 1
            place = f"{stem}#{number}"
        self.reached.add(place)
        self._in_order.append(place)
        if branch in self._recorded:
            self._used.add((stem, digest))
            self.doubt = self.doubt or self._doubt_at(self._recorded[branch], place)
        return place

    def _doubt_at(self, calls: list[str], place: str) -> str:
        if place != calls[-1]:
            is_late = place in self._kinds and calls[-1] in self.reached
            return f"the code calls {place} after {calls[-1]}, but has recorded it before" if is_late else ""
        for call in calls:
            if call not in self.reached and self._kinds[call] in self._used:
                return f"the code makes fewer calls like {call} than it has recorded, and any may be gone"
        return ""

    def branches_of(self, gather: str) -> int:
        """Return how many branches a gather must have at least, to reach all its records."""
        return self._branches.get(gather, 0)

    def unreached(self) -> list[str]:
        """Return the step records that this run has skipped: no call has used them, although the
        run has reached the newest record of the same branch (the task's body or one part of a
        `gather`)."""
        passed = (calls for calls in self._recorded.values() if calls[-1] in self.reached)
        return [call for calls in passed for call in dict.fromkeys(calls) if call not in self.reached]

    def uncertain(self, changed: Iterable[str]) -> list[str]:
        """Return the records that may belong to another call, although the replay has matched.

        Suppose that a branch makes several equal calls, and its newest record belongs to one of
        them. If one of these calls is removed from the code, a later one that never ran takes over
        a record, and the replay still matches. The only signs are that such a call has moved among
        the other calls, or that it is in `changed`: something other than its arguments differs,
        such as its duration.
        """
        found = list[str]()
        turns = {place: turn for turn, place in enumerate(self._in_order)}
        for calls in self._recorded.values():
            reached = [call for call in dict.fromkeys(calls) if call in turns]
            moved = {*changed, *_overtaken(reached, turns)}
            found += [
                call for call in reached if call in moved and self._kinds[call] == self._kinds[calls[-1]]
            ]
        return found

    def unreached_like(self, place: str) -> str:
        """Return the first record that this run has not used and that has the same branch and call
        name as the record id `place`, or ""."""
        alike = (call for call, (stem, _) in self._kinds.items() if stem == stem_of(place))
        return next((call for call in alike if call not in self.reached), "")

    def is_behind(self, branch: str) -> bool:
        """Return whether this run has yet to reach the newest step record of `branch`, which is the
        task's body or one part of a `gather`."""
        return branch in self._recorded and self._recorded[branch][-1] not in self.reached

    def expected(self, branch: str) -> str:
        """Return the id of the recorded call that the replay should reach next in `branch`."""
        calls = self._recorded[branch]
        passed = max((number for number, call in enumerate(calls) if call in self.reached), default=-1)
        return calls[min(passed + 1, len(calls) - 1)]
