"""Records what happened in a run as events, each with a time, a lane, a kind and causes.

Recording a story changes nothing in the run. `recording` carries causes through everything
scheduled, `events` defines the events, and `words` puts messages into text. This module knows no
simulator, so recordings of real members become stories too.
"""

from collections.abc import Callable, Iterable
from copy import copy
from functools import wraps
from typing import Final

from quorker_sim.cases.fault_words import FaultStart
from quorker_sim.stories.calls import CallRecord
from quorker_sim.stories.events import (
    LOG,
    NEMESIS,
    NOTHING,
    RUN,
    Detail,
    EventData,
    EventKind,
    Note,
    StoryEvent,
)
from quorker_sim.stories.names import Names
from quorker_sim.stories.subject_records import SessionHolders, SubjectRecords
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.text import Tag, fill, tagged
from quorker_sim.world.violation import Reference, plain_name

ARRIVES: Final = frozenset({EventKind.DELIVER, EventKind.OPERATION, EventKind.PAUSE, EventKind.RESUME})
"""These kinds of events come from outside a process, so they do not depend on its earlier
events."""
ENDED_BY: Final = {
    EventKind.START: ("crash", "stop", "client-crash"),
    EventKind.RESUME: ("pause", "client-pause"),
    EventKind.CRASH: ("pause", "client-pause"),
}
"""These events of a process end these faults of it, whatever their planned duration."""


def line_of(event: StoryEvent) -> str:
    """Return the event as one line."""
    return f"{event.at_ns / 1e6:12.6f} ms  {event.lane} {event.text}"


def _planned_ns(fault: StoryEvent) -> int:
    return fault.number_in("for_ns")


class Story:
    """Records the events of a run in order, and passes each event to `sink` as a line.

    `cause` is the event that causes what is recorded next. If a process handles several inputs at
    once, `taken` collects the inputs, and `also` then holds them as further causes.
    """

    def __init__(self) -> None:
        self.events: list[StoryEvent] = []
        self.marks: list[StoryEvent] = []  # rare situations; each has the number of the event before it
        self.calls: list[CallRecord] = []
        self.names = Names()
        self.ledger: SessionHolders | None = None  # set when a scenario is narrated
        self.is_of_programs = False
        self.is_of_hosts = False
        self.client_lane = ""  # of the client of a deployment, which is no worker
        self.start_events = 0  # how many events a deployment has before its time zero
        self.sentences: list[tuple[int, str]] = []  # a scenario's story: event numbers and sentences
        self.left_out = ""  # says what `sentences` leaves out
        self.subjects: frozenset[Reference] | None = None  # of the violation; None if only its text has them
        self.breach = ""  # the violation's detail, in the names of the sentences
        self.key_events: list[int] = []  # those at which the sentences follow the subjects
        self.cause = NOTHING
        self.also: tuple[int, ...] = ()
        self.taken: tuple[int, ...] = ()
        self.now: Callable[[], int] = lambda: 0
        self.sink: Callable[[str], None] | None = None
        self.facts = SubjectRecords()  # A subject that records more replaces it.
        self._pending: tuple[str, str] | None = None
        self._open_calls: dict[Detail, CallRecord] = {}  # of workloads, by the event that began each
        self._faults: list[StoryEvent] = []  # those that may still last
        self._commits: dict[str, int] = {}
        self._terms: dict[str, int] = {}
        self._issued: dict[tuple[int, int], int] = {}
        self._last_decision = NOTHING
        self._undated: list[int] = []  # decisions of the entry being applied, whose index is not known yet
        self._decided: dict[int, list[int]] = {}
        self._first_appliers: dict[int, str] = {}  # by log index
        self._requests: dict[tuple[int, int], int] = {}
        self._down: dict[str, int] = {}  # for each member or client, the event that ended its process
        self._written: dict[str, int] = {}  # for each member, a durable write that it has not handled yet
        self._last_durable: dict[str, int] = {}  # for each member, its last durable write

    def __getitem__(self, number: int) -> StoryEvent:
        return self.events[number - 1]

    # ------------------------------------------------------------------ recording

    def add(
        self,
        lane: str,
        kind: EventKind,
        what: str | EventData,
        /,
        causes: Iterable[int] = (),
        **details: Detail,
    ) -> int:
        """Record an event and return its number. The event is caused by the current `cause` and by
        `causes`."""
        number = self.append(lane, kind, what, causes, **details)
        self.emit(number)
        return number

    def append(
        self,
        lane: str,
        kind: EventKind,
        what: str | EventData,
        /,
        causes: Iterable[int] = (),
        **details: Detail,
    ) -> int:
        """Record an event whose text is not complete yet, without passing it to the sink."""
        if self._pending is not None:
            (waiting, why), self._pending = self._pending, None
            self.cause = self.add(waiting, EventKind.TIMER, why)
        number = len(self.events) + 1
        known = NOTHING if kind in ARRIVES else self._written.pop(lane, NOTHING)
        named = tuple(dict.fromkeys(cause for cause in (self.cause, *self.also, *causes, known) if cause))
        text, data = (what, None) if isinstance(what, str) else (what.text, what)
        self.events.append(StoryEvent(number, self.now(), lane, kind, text, named, details))
        self.events[-1].data = data
        if "call" in details:
            self._follow_call(self.events[-1])
        elif isinstance(data, FaultStart) and "for_ns" in details:
            self._faults.append(self.events[-1])
        elif kind is EventKind.PHASE or kind in ENDED_BY:
            self._shorten_faults(self.events[-1])
        return number

    def call(self, lane: str, kind: str, request: str) -> CallRecord:
        """Record that a call begins, and return its record."""
        self.calls.append(CallRecord(ProcessId(lane), str(kind), request, self.now()))
        return self.calls[-1]

    def _follow_call(self, event: StoryEvent) -> None:
        """Keep the record of a workload's call, whose start and return are events."""
        details = event.details
        if "outcome" in details:
            call = self._open_calls.pop(details["began"])
            call.end(event.at_ns, str(details["outcome"]), str(details["result"]))
        else:
            self._open_calls[event.number] = self.call(event.lane, str(details["call"]), str(event.words))

    def _shorten_faults(self, end: StoryEvent) -> None:
        """Give each fault that this event ends early its true duration. The sink has already got
        the text that is kept as `planned`."""
        self._faults = [each for each in self._faults if each.at_ns + _planned_ns(each) > end.at_ns]
        for fault in self._faults:
            start = fault.data
            assert isinstance(start, FaultStart)
            is_of_process = start.kind in ENDED_BY.get(end.kind, ()) and fault.values(Tag.LANE) == [end.lane]
            if is_of_process:  # Nothing is left to tell at its planned end.
                start = start._replace(ending="")
                fault.details["ends"] = ""
            if end.kind is EventKind.PHASE or is_of_process:
                fault.details.setdefault("planned", fault.text)
                fault.details["for_ns"] = end.at_ns - fault.at_ns
                fault.describe(start.lasting(end.at_ns - fault.at_ns))

    def bookmark(self) -> Callable[[], None]:
        """Stop passing events to the sink, and return a function that drops all that follows."""
        events = len(self.events)
        marks = len(self.marks)
        calls = [*map(copy, self.calls)]
        rewind_facts = self.facts.bookmark()
        self.sink = None

        def rewind() -> None:
            del self.events[events:], self.marks[marks:]
            self.calls[:] = calls
            rewind_facts()

        return rewind

    def mark(self, situation: str) -> None:
        """Record when the run reaches a situation that it counts for coverage."""
        self.marks.append(StoryEvent(len(self.events), self.now(), RUN, EventKind.NOTE, situation))

    def acts_on_what_it_took(self) -> None:
        """Make the inputs collected in `taken` the causes of the next events."""
        self.also, self.taken = self.taken, ()
        self.cause = self.also[-1] if self.also else self.cause

    def begin(
        self,
        lane: str,
        kind: EventKind,
        what: str | EventData,
        /,
        causes: Iterable[int] = (),
        **details: Detail,
    ) -> int:
        """Record an event, make it the cause of the following events, and return its number."""
        self.cause = self.add(lane, kind, what, causes, **details)
        return self.cause

    def enter(self, lane: str, kind: EventKind, what: str | EventData, /, **details: Detail) -> int:
        """Record an event that has no cause in the run, and that causes the next events."""
        self.follow(NOTHING)
        return self.begin(lane, kind, what, (), **details)

    def follow(self, cause: int) -> None:
        """Make an earlier event the cause of the next events."""
        self.cause = cause
        self._pending = None

    def emit(self, number: int) -> None:
        if self.sink is not None:
            self.sink(line_of(self[number]))

    def within[**P, T](self, act: Callable[P, T]) -> Callable[P, T]:
        """Wraps `act`, so that events which it records later have the current event as their cause.
        `inspect.unwrap` returns `act`."""
        cause = self.cause

        @wraps(act)
        def told(*arguments: P.args, **named: P.kwargs) -> T:
            before, self.cause = self.cause, cause
            self._pending = None
            result = act(*arguments, **named)
            # There is no `finally`, so that a violation raised by `act` is recorded with this
            # cause.
            self.cause = before
            self._pending = None
            return result

        return told

    def timer(self, lane: str, text: str) -> None:
        """Note that a timer fired. The story shows the timer only if it causes another event."""
        self._pending = (lane, text)

    def remember(self, requests: Iterable[tuple[int, int]], number: int) -> None:
        """Record that event `number` sends the commands with these (session, sequence) pairs."""
        self._requests.update(dict.fromkeys(requests, number))

    def requested(self, requests: Iterable[tuple[int, int]]) -> list[int]:
        """Return the events that last requested these pairs of session and sequence."""
        return [self._requests[request] for request in requests if request in self._requests]

    # ------------------------------------------------------------------ members

    def observe_term(self, node_id: int, term: int) -> None:
        lane = member_id(node_id)
        if term != self._terms.get(lane):
            self._terms[lane] = term
            self.add(lane, EventKind.TERM, fill("enters {}", tagged(Tag.TERM, term, "term ")), term=term)

    def observe(self, node_id: int, term: int, commit_index: int) -> None:
        """Record a member's term and commit index after a step."""
        self.observe_term(node_id, term)
        lane = member_id(node_id)
        known = self._commits.get(lane)
        if commit_index != known:
            self._commits[lane] = commit_index
            first = commit_index if known is None else known + 1
            self.add(lane, EventKind.COMMIT, f"commits to {commit_index}", first=first, last=commit_index)

    def recovered(self, node_id: int, text: str, term: int, commit_index: int) -> None:
        """Record that a member starts from its disk."""
        self.observe_start(node_id, term, commit_index)
        self.started(member_id(node_id), text, term=term)

    def observe_start(self, node_id: int, term: int, commit_index: int) -> None:
        """Note the term and the commit index of a new process, which are no events."""
        self._terms[member_id(node_id)] = term
        self._commits[member_id(node_id)] = commit_index

    def started(self, lane: str, text: str, **details: Detail) -> None:
        """Record that a process starts, perhaps after a crash."""
        crashed = self._down.pop(lane, NOTHING)
        if not crashed:
            self.cause = NOTHING
        self.begin(lane, EventKind.START, text, (crashed, self._last_durable.get(lane, NOTHING)), **details)

    def crashed(self, lane: str, what: str | Note) -> None:
        self._written.pop(lane, None)
        self._down[lane] = self.begin(lane, EventKind.CRASH, what)

    def is_down(self, lane: str) -> bool:
        return lane in self._down

    # ------------------------------------------------------------------ the state machine

    def is_first_to_apply(self, process: str, index: int) -> bool:
        """Return whether no other process has applied the entry at `index` before."""
        return self._first_appliers.setdefault(index, process) == process

    def decide(self, text: str) -> None:
        """Record a decision of the current entry. The first member that applies the entry calls
        this."""
        self._last_decision = self.add(LOG, EventKind.DECISION, text, (self._last_decision,))
        self._undated.append(self._last_decision)

    def applied(self, node_id: int, index: int) -> None:
        """Record that a member applied the entry at `index`. The entry's decisions become causes of
        what the member sends next."""
        if self._undated:
            self._decided[index], self._undated = self._undated, []
        decided = self._decided.get(index, ())
        self.begin(member_id(node_id), EventKind.APPLY, f"has applied {index}", decided, index=index)

    # ------------------------------------------------------------------ disks

    def persist(self, node_id: int, seq: int, what: Note, **details: Detail) -> None:
        self._issued[node_id, seq] = self.add(f"d{node_id}", EventKind.PERSIST, what, (), seq=seq, **details)

    def durable(self, node_id: int, seq: int) -> None:
        """Record that a write is durable, as the cause of what was waiting for it."""
        issued = self._issued.pop((node_id, seq), NOTHING)
        self.cause = issued or self.cause
        text = f"write {seq} is durable"
        self._last_durable[member_id(node_id)] = self.begin(f"d{node_id}", EventKind.DURABLE, text, seq=seq)

    def notified_durable(self, node_id: int) -> None:
        """Record that a member learns that its write is durable. The write becomes a cause of the
        member's next event."""
        self._written[member_id(node_id)] = self.cause

    # ------------------------------------------------------------------ faults and the end

    def fault_ends(self, fault: int) -> None:
        """Record the end of the fault that began with event `fault`. The new event causes the
        events that follow."""
        start = self[fault].data
        assert isinstance(start, FaultStart)
        self.begin(NEMESIS, EventKind.FAULT_END, start.end_text, (fault,), began=fault)

    def violation(
        self,
        oracle: str,
        detail: str,
        lanes: Iterable[str],
        blames: str = "",
        label: str = "",
        **details: Detail,
    ) -> int:
        """Record a violation of the lane `blames`, by default of the process that is acting. Its
        causes are the current event and the last event of each of `lanes`."""
        last = [number for lane in lanes if (number := self.last_of(lane))]
        acting = ProcessId(blames or (self[self.cause].lane if self.cause else RUN))
        lane = acting.owner  # A member acts on the finished write of its disk.
        text = fill("{}: {}", label or fill("breaks {}", tagged(Tag.ORACLE, plain_name(oracle))), detail)
        return self.begin(lane, EventKind.VIOLATION, text, last, oracle=plain_name(oracle), **details)

    def chosen_names(self) -> set[Reference]:
        """Return the locks and keys that the events name. Users may have chosen their names."""
        return {thing for each in self.events for thing in each.about if thing[0] in ("lock", "key")}

    def is_member_acting(self) -> bool:
        """Return whether a member is handling a message or a timer."""
        acting = self[self.cause] if self.cause else None
        return (
            acting is not None
            and acting.process.is_member
            and acting.kind in (EventKind.DELIVER, EventKind.TIMER)
        )

    def last_of(self, lane: str) -> int:
        """Return the last event of a lane. For a client of a user's workload, that is its last call
        or answer, because its later events only keep its session alive."""
        events = [event for event in self.events if event.lane == lane]
        calls = [event for event in events if "call" in event.details]
        return (calls or events)[-1].number if events else NOTHING
