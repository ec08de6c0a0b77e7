"""Implements an event queue and a network that carry causes along, for runs that record a story.

They behave exactly like the ordinary ones, which all other runs use.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple, Self

import simpy
from simpy.core import SimTime
from simpy.events import NORMAL, EventPriority

from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.sans_io.links import Delivery, Network
from quorker_sim.stories.events import NOTHING, EventKind, Message
from quorker_sim.stories.story import Story
from quorker_sim.world.kernel import Callback, SimKernel, when_processed


class RecordingKernel(SimKernel):
    """Provides an event queue that records the current event as the cause of each event that it
    schedules."""

    def __init__(self, story: Story) -> None:
        super().__init__()
        self._story = story
        story.now = lambda: self.now

    def after(
        self, delay_ns: int, function: Callable[[Callback], None], payload: object = None, rank: int = 1
    ) -> None:
        super().after(delay_ns, self._story.within(function), payload, rank)

    def schedule(self, event: simpy.Event, priority: EventPriority = NORMAL, delay: SimTime = 0) -> None:
        when_processed(event, partial(self._story.follow, self._story.cause))
        super().schedule(event, priority, delay)

    def step(self) -> None:
        before = self._story.cause
        super().step()
        self._story.follow(before)  # skipped on an exception, so that the violation keeps its cause


def lane_of(node: int) -> str:
    """Return the lane of an end of a link. Node 0 is the client of a user's protocol."""
    return f"n{node}" if node else "c1"


class TracedMessage(tuple[object, ...]):
    """Holds a message with the number of the event that sent it."""

    number: int

    def __new__(cls, number: int, item: Delivery) -> Self:
        traced = super().__new__(cls, item)
        traced.number = number
        return traced


class MessageWords(NamedTuple):
    """Describes the messages of a protocol: in words, and by the properties by which the diagram
    filters and colors them."""

    text: Callable[[Any], str]
    details: Callable[[Any], dict[str, Any]]


class RecordingNetwork(Network):
    """Records when each message is sent and when it arrives."""

    def __init__(
        self,
        story: Story,
        kernel: SimKernel,
        seed: int,
        knobs: NetworkKnobs,
        deliver: Callable[[Callback], None],
        words: MessageWords,
    ) -> None:
        super().__init__(kernel, seed, knobs, self._receive)
        self._story = story
        self._words = words
        self._deliver_untraced = deliver
        self._cutting: dict[tuple[int, int], list[int]] = {}

    def send(
        self, source: int, target: int, name: int, item: Any, size_delay_ns: int = 0, *, once: bool = False
    ) -> bool:
        story = self._story
        message = item[0]
        sent = Message(lane_of(target), self._words.text(message), message)
        number = story.append(
            lane_of(source), EventKind.SEND, sent, to=sent.peer, **self._words.details(message)
        )
        before, story.cause = story.cause, number
        arrives = super().send(source, target, name, TracedMessage(number, item), size_delay_ns, once=once)
        story.cause = before
        if not arrives:
            self._mark_lost(number, sent, source, target)
        story.emit(number)
        return arrives

    def cut(self, pairs: Iterable[tuple[int, int]], by: int = 1) -> None:
        pairs = list(pairs)
        super().cut(pairs, by)
        for pair in pairs:
            cutting = self._cutting.setdefault(pair, [])
            if by > 0:
                cutting.append(self._story.cause)
            elif cutting:
                cutting.pop(0)

    def heal(self, knobs: NetworkKnobs) -> None:
        super().heal(knobs)
        self._cutting.clear()

    def _mark_lost(self, number: int, sent: Message, source: int, target: int) -> None:
        """Mark a message as lost. If faults have cut its link, add them to the event's causes."""
        event = self._story[number]
        cutting = self._cutting.get((source, target), [])
        event.causes = tuple(dict.fromkeys((*event.causes, *(cause for cause in cutting if cause))))
        event.details["lost"] = fate = "the link is cut" if cutting else "lost on the way"
        event.describe(sent._replace(fate=fate))

    def _arrive(self, call: Callback) -> None:
        link, connection, (_, _, item), _ = call.payload
        if connection is not link.connection:
            self._story[item.number].details["lost"] = "its connection broke"
        super()._arrive(call)

    def _receive(self, call: Callback) -> None:
        source, target, item = call.payload
        story = self._story
        number = item.number
        released, story.cause = story.cause, number
        message = item[0]
        lane = lane_of(target)
        fate = "the process is down" if story.is_down(lane) else ""
        arrival = Message(lane_of(source), story[number].words, message, is_arrival=True, fate=fate)
        about = self._words.details(message)
        story.begin(lane, EventKind.DELIVER, arrival, released_by(released, number), sent=number, **about)
        self._deliver_untraced(call)


class RecordingInbox(list[Callable[[], None]]):
    """Holds what arrives at a frozen process. If the process handles it as one batch, all of it
    becomes the cause of what the process does next."""

    def __init__(self, story: Story, *, is_batch: bool) -> None:
        super().__init__()
        self._story = story
        self._is_batch = is_batch

    def append(self, arrived: Callable[[], None], /) -> None:
        story = self._story
        cause = self._story.cause
        take = self._story.within(arrived)

        def take_in() -> None:
            before = len(story.events)
            take()
            # A client's message is delivered only now, so `cause` is still its sending.
            delivered = (each.number for each in story.events[before:] if each.kind is EventKind.DELIVER)
            story.taken = (*story.taken, next(delivered, cause))

        super().append(take_in if self._is_batch else take)


def inbox_for(story: Story | None, *, is_batch: bool = False) -> list[Callable[[], None]]:
    """Return an empty list for the inputs that arrive while a process is frozen. If a story is
    recorded, the list also remembers the event that caused each input."""
    return [] if story is None else RecordingInbox(story, is_batch=is_batch)


def released_by(cause: int, sent: int) -> tuple[int, ...]:
    """Return the event that released a delayed message."""
    return (cause,) if cause not in (sent, NOTHING) else ()
