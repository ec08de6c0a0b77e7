"""Finds the digest under which a call is recorded, whatever has changed but the values passed.

A new record gets the digest that 0.4.0 would give it, because the workers of all later releases
compare that digest. But it leaves out values that equal their default, and for a child job it is
that of the converted arguments. So a call first notes what its digest depends on (`notes.py`).

A replay computes the same digest, and nearly always finds it in the next record. If it does not,
it computes the digests that these values could have had: with or without each value that is a
default now or was noted as one, and for each way in which a release has converted them. No digest
of other values is among them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import chain, combinations, islice
from typing import Final, TypeAlias

from quorker.durable.digests import Digester, Omission, omission
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.replay import stem_of

View: TypeAlias = Callable[[Digester], bytes]
"""A function that computes the digest of a call from one form of its arguments."""
Noted: TypeAlias = Mapping[str, AbstractSet[str]]
VARIANTS_MAX: Final = 500
PARTS_MAX: Final = 200_000
"""For each view of a call, at most `VARIANTS_MAX` combinations of defaults are tried. For large
arguments they are fewer, so that they visit about `PARTS_MAX` values."""
CONVERSIONS_MAX: Final = 100
"""A job notes at most this many calls whose values the conversion has changed."""
_NO_RECORD: Final = b"none"


class Compared:
    """What a replay compares of one call. `stored` gives the digest of a new record, and raises for
    a call that has none. `passed` is the view of the body's own values, if that is another one."""

    def __init__(
        self, noted: Noted, stored: View, passed: View | None = None, others: Sequence[View] = ()
    ) -> None:
        self._noted = noted
        self._passed = passed
        self._views = [stored, *([passed] if passed else []), *others]
        self._digester = Digester(noted)
        self.digest = stored(self._digester)

    def new_notes(self) -> list[tuple[str, str]]:
        """Return what must be noted before the call's record is written."""
        pairs = [(name, value) for name, value in self._digester.defaults]
        if self._passed is not None:
            with suppress(Exception):  # The body's own values need not have a digest.
                passed = _complete_digest(self._passed)
                is_converted = passed != _complete_digest(self._views[0])
                if is_converted and sum(name[0] == "=" for name in self._noted) < CONVERSIONS_MAX:
                    pairs.append((f"={passed.hex()}", self.digest.hex()))
        return [(name, value) for name, value in pairs if value not in self._noted.get(name, ())]

    def has_digest(self, digest: bytes) -> bool:
        """Return whether a record with this digest was written for the same values."""
        return digest in self.digests()

    def digests(self) -> Iterator[bytes]:
        """Yield the digests that the call may have been recorded with, the likely ones first."""
        if not _new_defaults(self._digester, self._noted):
            yield self.digest
        for digest in _in_turn([_variants(view, self._noted) for view in self._views]):
            yield digest
            yield from map(bytes.fromhex, sorted(self._noted.get(f"={digest.hex()}", ())))


def _complete_digest(view: View) -> bytes:
    view(first := Digester())
    return view(Digester(flipped=first.defaults.keys()))


def _new_defaults(digester: Digester, noted: Noted) -> set[Omission]:
    """Return the arguments that equal the default of their parameter, although the job has noted
    another default. A record that has left out that parameter was written for the other value."""
    parameters = [each for each in digester.defaults if each.name[-1] == ")"]
    return {each for each in parameters if each.value not in noted.get(each.name, [each.value])}


def _variants(view: View, noted: Noted) -> Iterator[bytes]:
    with suppress(Exception):  # An earlier release's conversion may fail, and validators raise anything.
        view(first := Digester(noted))
        kept = _new_defaults(first, noted)
        not_passed = filter(None, [omission(*each) for each in first.not_passed])
        choices = [
            each
            for each in dict.fromkeys([*first.defaults, *first.former_defaults, *not_passed])
            if each not in kept
        ]
        as_noted = {each for each in first.defaults if each.value not in noted.get(each.name, ())}
        starts = dict.fromkeys(
            map(
                frozenset, [{*first.former_defaults}, as_noted | {*first.former_defaults}, (), first.defaults]
            )
        )
        changes = chain.from_iterable(combinations(choices, count) for count in range(len(choices) + 1))
        flips = (start.symmetric_difference(change) | kept for change in changes for start in starts)
        for flipped in dict.fromkeys(
            islice(flips, min(VARIANTS_MAX, len(starts) + PARTS_MAX // first.parts))
        ):
            yield view(Digester(noted, flipped))


def _in_turn(sources: Iterable[Iterator[bytes]]) -> Iterator[bytes]:
    waiting = deque(sources)
    while waiting:
        if (digest := next(source := waiting.popleft(), None)) is not None:
            yield digest
            waiting.append(source)


class RecordedDigests:
    """Chooses among the records of a job for the calls of one replay. `Matcher` then takes the
    record with the chosen digest, and checks the order of the calls."""

    def __init__(self, records: Iterable[StepRecord]) -> None:
        self._digests: dict[str, list[bytes]] = {}  # in the order of the records, for each stem
        self._unused: dict[tuple[str, bytes], deque[int]] = {}  # positions in those lists
        self._next: dict[str, int] = {}
        for record in [each for each in records if each.digest]:
            alike = self._digests.setdefault(stem := stem_of(record.place), [])
            self._unused.setdefault((stem, record.digest), deque()).append(len(alike))
            alike.append(record.digest)

    def choose(self, stem: str, call: Compared) -> bytes:
        """Return the digest of the oldest unused record that was written for the values of the
        call, or a digest that no record has. The record after the last chosen one goes first."""
        if stem not in self._digests:
            return _NO_RECORD
        expected = self._next.get(stem, 0)
        found = list[int]()
        for digest in call.digests():
            if positions := self._unused.get((stem, digest)):
                found.append(positions[0])
                if expected in positions:
                    found = [positions[0]]
                    break
        if not found:
            return _NO_RECORD
        digest = self._digests[stem][min(found)]
        self._next[stem] = self._unused[stem, digest].popleft() + 1
        return digest
