"""Finds the lines of programs that only repeat an earlier line, such as polls and heartbeats.

Equal lines are not always noise: two requests that read the same value are the usual race. So the
story is divided into *stretches*, in which no call begins or returns and no fault strikes. A line
is a poll only if it recurs within one stretch, in one session or more often than the open calls
explain. If it also recurs while no call is open, and more often than all calls explain, it is a
poll in all stretches.

A poll is folded into its last appearance, unless its answer has changed or its session has done
something else since then. A transaction is folded as a whole or not at all, except for the
repetitions within it. Lines that differ only in the current time count as equal if a timer repeats
them. The renewals of a lease are always folded into the first one. `storage_lines` folds the polls
of the storage API.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from typing import Final, NamedTuple

from quorker_sim.stories.arrivals import words_of
from quorker_sim.stories.events import EventKind, StoryEvent, Trait
from quorker_sim.stories.foreign_text import TIMESTAMP
from quorker_sim.stories.storage_lines import storage_polls
from quorker_sim.world.text import Tag
from quorker_sim.world.units import MS

K = EventKind
POLLS_MIN: Final = 3
PER_CALL: Final = 2  # A call with a retry explains this many equal lines.
PAUSE_NS: Final = 5 * MS  # Equal lines that are closer together are a burst, and not the work of a timer.
BEGIN: Final = re.compile(r"(BEGIN|START TRANSACTION)\b[^;]*", re.IGNORECASE)
END: Final = re.compile(r"COMMIT|ROLLBACK|END", re.IGNORECASE)
ACTS: Final = frozenset({K.NOTE, K.SEND, K.READ, K.PERSIST, K.DURABLE})


class _Line(NamedTuple):
    event: StoryEvent
    host: Hashable
    session: Hashable  # the same as `host`, for a line that has no session
    text: str  # without timestamps
    question: str  # the request of a statement, or else the same as `text`
    stretch: int
    open_calls: int

    @property
    def begins(self) -> bool:
        """Return whether the line has only the SQL that begins a transaction."""
        return Trait.STATEMENT in self.event.traits and bool(BEGIN.fullmatch(self.text))

    @property
    def ends(self) -> bool:
        return Trait.STATEMENT in self.event.traits and bool(END.fullmatch(self.question))


def is_printed(event: StoryEvent) -> bool:
    return Trait.PRINTED in event.traits


def calls_opened(event: StoryEvent) -> int:
    """Return 1 for the start of a call, -1 for its return, and 0 for other events."""
    if "call" not in event.details:
        return 0
    return -1 if "outcome" in event.details else 1


def repeats(events: Sequence[StoryEvent], first: int = 0) -> dict[int, int]:
    """Map the number of each event that needs no line to the number of the event that it repeats,
    or to 0 if it begins or ends a folded transaction. Events before `first` only reveal polls."""
    lines = [*_lines([each for each in events if "renews" not in each.details])]
    polls = _Polls(lines, sum(calls_opened(each) > 0 for each in events))
    found = dict[int, int]()
    said = defaultdict[Hashable, dict[str, _Line]](dict)  # by source and question
    for line in lines:
        if line.event.number < first or line.begins or line.ends:
            continue
        source = polls.source_of(line)
        question = line.question
        if source is None:
            for each in (line.session, (line.session, line.stretch), (line.host, line.stretch)):
                said.pop(each, None)
        elif (last := said[source].get(question)) and last.text == line.text:
            found[line.event.number] = last.event.number
        else:
            said[source][question] = line
    for transaction in _transactions(lines):
        _fold_together(transaction, found)
    return found | _renewals(events) | storage_polls(events, first)


def _renewals(events: Sequence[StoryEvent]) -> dict[int, int]:
    renewals = [(each.number, each.number_in("renews")) for each in events if "renews" in each.details]
    firsts = {token: number for number, token in reversed(renewals)}
    return {number: firsts[token] for number, token in renewals if number != firsts[token]}


def _lines(events: Sequence[StoryEvent]) -> Iterator[_Line]:
    stretch = 0
    open_calls = 0
    starts = Counter[str]()
    for event in events:
        open_calls += calls_opened(event)
        if event.kind is K.START:
            starts[event.lane] += 1
        if event.kind not in ACTS:
            if event.kind not in (K.DELIVER, K.PHASE):
                stretch += 1
        elif "held" not in event.details and Trait.POLL not in event.traits:
            session = str(event.details.get("session", ""))
            lane = event.lane, starts[event.lane], is_printed(event)
            text = TIMESTAMP.sub("", event.words if Trait.STATEMENT in event.traits else words_of(event))
            question = next((TIMESTAMP.sub("", str(each)) for each in event.values(Tag.REQUEST)), text)
            host = lane, session.partition("#")[0]
            yield _Line(event, host, (lane, session), text, question, stretch, open_calls)


class _Polls:
    """Counts how often each session and each host has each line in each stretch."""

    def __init__(self, lines: Sequence[_Line], calls: int) -> None:
        self._all = Counter((line.session, line.stretch, line.event.text) for line in lines)
        self._timed = Counter[Hashable]()
        self._while_idle = set[Hashable]()
        totals = Counter((line.session, line.text) for line in lines)
        due_ns: dict[Hashable, int] = {}
        for line in lines:
            for source in {line.session, line.host}:
                if line.event.at_ns >= due_ns.get(key := (source, line.stretch, line.text), 0):
                    self._timed[key] += 1
                    due_ns[key] = line.event.at_ns + PAUSE_NS
                is_frequent = totals[source, line.text] >= POLLS_MIN + PER_CALL * calls
                if is_frequent and self._timed[key] >= POLLS_MIN and not line.open_calls:
                    self._while_idle.add((source, line.text))

    def source_of(self, line: _Line) -> Hashable:
        """Return among which lines this line can be folded, or None if it is no poll."""
        if (line.session, line.text) in self._while_idle:
            return line.session
        if line.session != line.host and self._all[line.session, line.stretch, line.event.text] >= POLLS_MIN:
            return line.session, line.stretch
        if self._timed[line.host, line.stretch, line.text] >= POLLS_MIN + PER_CALL * line.open_calls:
            return line.host, line.stretch
        return None


def _transactions(lines: Sequence[_Line]) -> Iterator[list[int]]:
    """Yield the numbers of each transaction's events. The last is 0 if it never ends."""
    running: dict[Hashable, list[int]] = {}
    for line in lines:
        if line.begins:
            running[line.session] = []
        if line.session in running:
            running[line.session].append(line.event.number)
            if line.ends:
                yield running.pop(line.session)
    yield from ([*numbers, 0] for numbers in running.values())


def _fold_together(transaction: Sequence[int], found: dict[int, int]) -> None:
    begin, *statements, end = transaction
    if end and statements and all(each in found for each in statements):
        found[begin] = found[end] = 0
        return
    shown: dict[int, int] = {}
    for number in (each for each in statements if each in found):
        earlier = found.pop(number)
        if (own := shown.setdefault(earlier, number) if earlier < begin else earlier) != number:
            found[number] = own
