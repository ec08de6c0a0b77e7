"""Merges the flight recordings of real members into one story of events.

Each recording is replayed alone. Messages are then matched by their bytes. The fastest messages of
both directions align the members' clocks, so recordings from several machines fit together.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from quorker_core.member.effects import EntryApplied, Forward, LoadSnapshot, ReplicaEffect, SaveSnapshot
from quorker_core.member.replica import Replica
from quorker_core.raft.effects import ConfigChanged, Persist, ReadReady, RoleChanged, Send
from quorker_core.wire import raft_codec
from quorker_core.wire.recording import Input, InputKind, Recording
from quorker_sim.cluster.stories.recordings.replay import Difference, replay
from quorker_sim.cluster.stories.words import (
    Forwarded,
    describe_write,
    format_configuration,
    format_group,
    message_details,
    message_to,
)
from quorker_sim.stories.events import NOTHING, EventKind, Note, Trait
from quorker_sim.stories.story import Story

Key: TypeAlias = tuple[int, int, bytes]
"""Identifies a message by its sender, its receiver and its bytes."""

LOST_NS: Final = 2_000_000_000  # a message counts as lost if it is this old and an equal one was sent since
NO_END: Final = "the member still ran when the file was copied, or the process was killed"
QUIET: Final = frozenset({InputKind.OBSERVE_TIME, InputKind.TICK})


@dataclass(slots=True)
class MemberStory:
    """Holds one member's part of a story, with the events that sent and received each message."""

    node_id: int
    story: Story = field(default_factory=Story)
    sent: dict[Key, list[int]] = field(default_factory=dict[Key, list[int]])
    heard: dict[Key, list[int]] = field(default_factory=dict[Key, list[int]])
    difference: Difference | None = None

    def at(self, number: int) -> int:
        return self.story[number].at_ns


class _EventRecorder:
    """Turns the inputs and effects of one member into events."""

    def __init__(self, recording: Recording) -> None:
        begun = recording.beginning
        self.told = MemberStory(begun.node_id)
        self._story = self.told.story
        self._lane = f"n{begun.node_id}"
        self._began = begun.wall_ns - begun.monotonic_ns
        self._encoder = raft_codec.RaftEncoder()
        self._since: list[int] = []  # inputs since the last drain; its effects follow from all of them
        self._waiting: dict[int, tuple[Send, ...]] = {}
        self._replica: Replica
        self._record_time(begun.monotonic_ns)

    def _record_time(self, monotonic_ns: int) -> None:
        at_ns = self._began + monotonic_ns
        self._story.now = lambda: at_ns

    def begin(self, replica: Replica) -> None:
        self._replica = replica
        raft = replica.raft
        text = f"starts in term {raft.term} with a log to {raft.last_index}"
        self._story.recovered(self.told.node_id, text, raft.term, raft.commit_index)
        self._since = [self._story.cause]

    def on_input(self, each: Input, effects: Sequence[ReplicaEffect]) -> None:
        self._record_time(each.monotonic_ns)
        if each.kind is InputKind.DRAIN:
            self._drained(effects)
        elif each.kind not in QUIET:
            self._story.cause = NOTHING
            self._delivered(each)
            self._since.append(self._story.cause)

    def _delivered(self, each: Input) -> None:
        match each.kind:
            case InputKind.RECEIVE:
                message = raft_codec.decode(each.arguments[0])
                self._received(message.sender, each.arguments[0], message)
            case InputKind.SUBMIT:
                self._submitted(*each.arguments)
            case InputKind.PERSISTED:
                self._persisted(each.arguments[0])
            case _:
                words = each.kind.name.lower().replace("_", " ")
                self._story.begin(self._lane, EventKind.NOTE, f"gets: {words}")

    def _received(self, sender: int, data: bytes, message: object) -> None:
        arrival = message_to(self._lane, message).arriving_from(f"n{sender}")
        number = self._story.begin(self._lane, EventKind.DELIVER, arrival, **message_details(message))
        self.told.heard.setdefault((sender, self.told.node_id, data), []).append(number)

    def _submitted(self, group: bytes, origin: int) -> None:
        if origin == self.told.node_id:
            asked = Note(format_group(group), Trait.PLANNED, "is asked by its clients: ")
            self._story.begin(self._lane, EventKind.OPERATION, asked)
        else:
            self._received(origin, group, Forwarded(origin, group))

    def _persisted(self, seq: int) -> None:
        for each in [each for each in self._waiting if each <= seq]:
            self._story.cause = NOTHING
            self._story.durable(self.told.node_id, each)
            for send in self._waiting.pop(each):
                self._sent(send.to, self._encoder.encode(send.message), send.message)

    def _drained(self, effects: Sequence[ReplicaEffect]) -> None:
        """Record the effects that `drain` returned. Their causes are all inputs since the previous
        `drain`, or a timer if there were no inputs."""
        raft = self._replica.raft
        since = self._since
        first = len(self._story.events)
        self._since = []
        self._story.cause = since[-1] if since else NOTHING
        if not since:
            self._story.timer(self._lane, "its timer goes off")
        self._story.observe(self.told.node_id, raft.term, raft.commit_index)
        for effect in effects:
            self._perform(effect)
        if since:
            for event in self._story.events[first:]:
                event.causes = tuple(reversed(since))

    def _perform(self, effect: ReplicaEffect) -> None:
        match effect:
            case Send(to, message):
                self._sent(to, self._encoder.encode(message), message)
            case Forward(to, group):
                self._sent(to, group, Forwarded(self.told.node_id, group))
            case Persist():
                self._story.persist(self.told.node_id, effect.seq, describe_write(effect))
                self._waiting[effect.seq] = effect.then
            case RoleChanged(role, term):
                text = f"becomes {role.value} in term {term}"
                self._story.add(self._lane, EventKind.ROLE, text, role=role.value, term=term)
            case EntryApplied(index, _):
                self._story.add(self._lane, EventKind.APPLY, f"has applied {index}", index=index)
            case ConfigChanged(conf_state, index):
                self._story.add(
                    self._lane, EventKind.CONFIG, f"has {format_configuration(conf_state)} since {index}"
                )
            case SaveSnapshot(meta, _):
                self._story.add(self._lane, EventKind.SNAPSHOT, f"saves the snapshot to {meta.index}")
            case LoadSnapshot(meta):
                self._story.add(self._lane, EventKind.SNAPSHOT, f"installs the snapshot to {meta.index}")
            case ReadReady(_, index):
                self._story.add(self._lane, EventKind.READ, f"may read at {index}")
            case _:
                pass  # the next events show refusals and new leaders

    def _sent(self, to: int, data: bytes, message: object) -> None:
        sent = message_to(f"n{to}", message)
        number = self._story.add(self._lane, EventKind.SEND, sent, to=sent.peer, **message_details(message))
        self.told.sent.setdefault((self.told.node_id, to, data), []).append(number)


def tell(recording: Recording) -> MemberStory:
    """Return one member's part of the story, up to the end of its recording or the first
    difference."""
    recorder = _EventRecorder(recording)
    recorder.told.difference = replay(recording, recorder.begin, recorder.on_input)
    told = recorder.told
    lane = f"n{recorder.told.node_id}"
    told.story.cause = NOTHING
    if told.difference is not None:
        text = f"this core differs from the recorded one: {told.difference}"
        told.story.enter(lane, EventKind.VIOLATION, text, oracle="purity")
    else:
        told.story.crashed(lane, f"its recording ends: {ending_of(recording)}")
    return told


def ending_of(recording: Recording) -> str:
    if recording.cut_at is not None:
        return f"it is cut off at byte {recording.cut_at}; {NO_END}"
    return recording.ended or f"nothing says why; {NO_END}"


# ---------------------------------------------------------------------- matching


def merged(parts: Sequence[MemberStory]) -> Story:
    """Merge the parts into one story, in which the cause of each delivery is the event that sent
    the message."""
    shifts = _shifts(parts)
    sendings = _sendings(parts, shifts)
    story = Story()
    order = _in_order(parts, shifts, sendings)
    numbers = {place: number for number, place in enumerate(order, start=1)}
    zero_ns = min(part.at(1) - shift for part, shift in zip(parts, shifts, strict=True))
    latest_ns = 0
    for (part, old), number in numbers.items():
        event = parts[part].story[old]
        at_ns = event.at_ns - shifts[part] - zero_ns
        latest_ns = max(latest_ns, at_ns)  # clocks may still differ by less than the travel time of a message
        causes = [numbers[part, cause] for cause in event.causes]
        sending = sendings.get((part, old))
        details = dict(event.details)
        if sending is not None:
            details["sent"] = numbers[sending]
            causes.insert(0, numbers[sending])
        story.events.append(
            event.changed(number=number, at_ns=latest_ns, causes=tuple(causes), details=details)
        )
    return story


EventPosition: TypeAlias = tuple[int, int]
"""Identifies an event by the index of a member's story and the event's number in that story."""


def _shifts(parts: Sequence[MemberStory]) -> list[int]:
    """Return how many nanoseconds each member's clock is ahead of the first member's clock."""
    shifts: dict[int, int] = {0: 0} if parts else {}
    waiting = [0] if parts else []
    while waiting:
        known = waiting.pop()
        for other in range(len(parts)):
            ahead = None if other in shifts else _ahead(parts[known], parts[other])
            if ahead is not None:
                shifts[other] = shifts[known] + ahead
                waiting.append(other)
    return [shifts.get(part, 0) for part in range(len(parts))]


def _ahead(one: MemberStory, other: MemberStory) -> int | None:
    """Return how far the clock of `other` is ahead, if messages went both ways."""
    there = _fastest(one, other)
    back = _fastest(other, one)
    return None if there is None or back is None else (there - back) // 2


def _fastest(sender: MemberStory, receiver: MemberStory) -> int | None:
    """Return the shortest travel time of messages that were sent and received exactly once."""
    times = [
        receiver.at(received[0]) - sender.at(sent[0])
        for key, sent in sender.sent.items()
        if len(sent) == 1 and len(received := receiver.heard.get(key, [])) == 1
    ]
    return min(times, default=None)


def _sendings(parts: Sequence[MemberStory], shifts: Sequence[int]) -> dict[EventPosition, EventPosition]:
    """Map each delivery to the event that sent the message. Among equal messages, the next message
    that was not lost is chosen."""
    sent = _by_message(parts, shifts, [part.sent for part in parts])
    found: dict[EventPosition, EventPosition] = {}
    for key, received in _by_message(parts, shifts, [part.heard for part in parts]).items():
        pairs = zip(received, _paired(sent.get(key, []), [at_ns for at_ns, _, _ in received]), strict=False)
        found.update((each[1:], sending) for each, sending in pairs)
    return found


def _by_message(
    parts: Sequence[MemberStory], shifts: Sequence[int], events: Sequence[dict[Key, list[int]]]
) -> dict[Key, list[tuple[int, int, int]]]:
    """Return when and where each message was sent or received, in order of time."""
    found: dict[Key, list[tuple[int, int, int]]] = {}
    for place, part in enumerate(parts):
        for key, numbers in events[place].items():
            timed = [(part.at(number) - shifts[place], place, number) for number in numbers]
            found.setdefault(key, []).extend(timed)
    return {key: sorted(timed) for key, timed in found.items()}


def _paired(sent: Sequence[tuple[int, int, int]], received_ns: Sequence[int]) -> Iterator[EventPosition]:
    """Yield the send event of each delivery, in order. A message that is too old counts as lost if
    an equal message was sent since."""
    place = 0
    for at_ns in received_ns:
        while place + 1 < len(sent) and sent[place + 1][0] <= at_ns and at_ns - sent[place][0] > LOST_NS:
            place += 1
        if place == len(sent):
            return
        yield sent[place][1:]
        place += 1


def _in_order(
    parts: Sequence[MemberStory], shifts: Sequence[int], sendings: dict[EventPosition, EventPosition]
) -> dict[EventPosition, None]:
    """Return all events by time, but no delivery before its sending."""
    order: dict[EventPosition, None] = {}
    next_of = [1] * len(parts)
    while True:
        heads = [
            (parts[part].at(number) - shifts[part], part, number)
            for part, number in enumerate(next_of)
            if number <= len(parts[part].story.events)
        ]
        if not heads:
            return order
        free = [head for head in heads if head[1:] not in sendings or sendings[head[1:]] in order]
        _, part, number = min(free or heads)
        if not free:
            # Two equal messages arrived out of order, so this delivery was paired with the wrong
            # send event.
            sendings.pop((part, number), None)
        order[part, number] = None
        next_of[part] += 1
