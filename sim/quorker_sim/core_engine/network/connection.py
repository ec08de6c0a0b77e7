"""Simulates a connection between a client and a member. It stands in for
`quorker_transport.client.route`.

It keeps the order both ways and loses nothing until it breaks. Then everything in flight is lost,
and the two ends notice at different times.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol, TypeAlias

from quorker_core.jobs.commands.outcome import Notice
from quorker_core.packing import Decoded
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import OnCore
from quorker_sim.cluster.stories.words import answered, asks, line_message
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.sans_io.links import Network
from quorker_sim.sans_io.recording import released_by
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import Callback, SimKernel
from quorker_sim.world.randomness import LATENCIES, key, latency_ns, mix

Act: TypeAlias = Callable[..., None]


class ConnectionWorld(Protocol):
    """Lists what a connection needs of its run."""

    kernel: SimKernel
    trace: Trace
    network: Network

    @property
    def case(self) -> Case[OnCore]: ...
    def note(self, what: str) -> None: ...


class ConnectionEnd(Protocol):
    """Describes the process at one end of a connection. The process can restart, and collects
    incoming calls in its `inbox` while it is paused."""

    id: int
    incarnation: int
    paused: bool
    inbox: list[Callable[[], None]]

    def on_disconnected(self, connection: SimConnection) -> None: ...


class ClientEnd(ConnectionEnd, Protocol):
    """Receives what a member sends."""

    def on_opened(self, nonce: int, session_id: int) -> None: ...
    def on_reply(self, session_id: int, seq: int, reply: Decoded) -> None: ...
    def on_notice(self, notice: Notice) -> None: ...
    def on_refused(self, refused: ProposeRefused) -> None: ...
    def on_route_changed(self) -> None: ...
    def on_answer(self, number: int, index: int, value: Decoded) -> None: ...


class MemberEnd(ConnectionEnd, Protocol):
    """Receives what a client sends."""

    def on_submit(self, connection: SimConnection, group: bytes) -> None: ...
    def on_query(self, connection: SimConnection, query: SimQuery) -> None: ...


class SimConnection:
    """Describes a connection between one `client` process and one `member` process. It ends when
    either restarts."""

    def __init__(
        self, world: ConnectionWorld, number: int, client: ClientEnd, member: MemberEnd, *, near: bool
    ) -> None:
        """Open the connection. With `near`, both ends are in one process and calls take no time."""
        self.up = True
        self.stalled = False
        self.client = client
        self.member = member
        self._world = world
        self._lives = ((client, client.incarnation), (member, member.incarnation))
        self._near = near
        self._key = key(world.case.seed, "line", number)
        self._sent = 0
        self._arrives_ns = [0, 0]
        self._held: list[tuple[int, Act, tuple[object, ...]]] = []

    def to_member(self, act: Act, *arguments: object) -> None:
        """Calls `act(*arguments)` at the member, if connection and process still exist."""
        self._send(1, act, arguments)

    def to_client(self, act: Act, *arguments: object) -> None:
        self._send(0, act, arguments)

    def break_now(self) -> None:
        """Break the connection. Nothing more arrives, and each end notices after its own delay."""
        if not self.up:
            return
        self.up = False
        self._held.clear()
        self._world.note("line broken")
        for end, on_disconnected in enumerate((self.client.on_disconnected, self.member.on_disconnected)):
            delay = 0 if self._near else 2 * self._latency_ns()
            self._world.kernel.after(delay, self._notify_broken, (end, on_disconnected, (self,)))

    def stall(self) -> None:
        self.stalled = not self._near

    def resume(self) -> None:
        self.stalled = False
        held, self._held = self._held, []
        for each in held:
            self._move(*each)

    def _send(self, end: int, act: Act, arguments: tuple[object, ...]) -> None:
        story = self._world.trace.story
        if story is not None and self.up:
            member = f"n{self.member.id}"
            client = f"c{self.client.id}"
            ends = (client, member) if end else (member, client)
            _across(story, ends, act, arguments, lambda narrated: self._move(end, narrated, arguments))
        else:
            self._move(end, act, arguments)

    def _move(self, end: int, act: Act, arguments: tuple[object, ...]) -> None:
        if not self.up:
            return
        if self.stalled:
            self._held.append((end, act, arguments))
            return
        now = self._world.kernel.now
        delay = 0 if self._near else self._latency_ns()
        at_ns = self._arrives_ns[end] = max(now + delay, self._arrives_ns[end])
        self._world.kernel.after(at_ns - now, self._arrive, (end, act, arguments))

    def _arrive(self, call: Callback) -> None:
        if not (self.up and self._happen(*call.payload)) and not call.payload[0]:
            self._world.note("answer lost with its line")

    def _notify_broken(self, call: Callback) -> None:
        self._happen(*call.payload)

    def _happen(self, end: int, act: Act, arguments: tuple[object, ...]) -> bool:
        """Call `act` at one end of the connection, now or when a frozen process resumes. Return
        False if the process has crashed."""
        process, incarnation = self._lives[end]
        if process.incarnation != incarnation:
            return False
        if process.paused:
            process.inbox.append(partial(act, *arguments))
        else:
            act(*arguments)
        return True

    def _latency_ns(self) -> int:
        self._sent += 1
        knobs = self._world.network.knobs
        return latency_ns(LATENCIES[knobs.latency], knobs.median_ns, mix(self._key + self._sent) >> 48)


def _across(
    story: Story,
    ends: tuple[str, str],
    act: Callable[..., None],
    arguments: tuple[object, ...],
    move: Callable[[Callable[..., None]], None],
) -> None:
    """Record a call between a client and a member as a message event in `story`.

    `move` is called with the function that delivers the message.
    """
    source, target = ends
    message, details = line_message(target, act.__name__, arguments)
    requested = story.requested(answered(act.__name__, arguments))
    number = story.add(source, EventKind.SEND, message, requested, to=target, **details)
    story.remember(asks(act.__name__, arguments), number)

    def deliver(*given: object) -> None:
        released, story.cause = story.cause, number
        arrival = message.arriving_from(source)
        story.begin(target, EventKind.DELIVER, arrival, released_by(released, number), sent=number, **details)
        act(*given)

    before, story.cause = story.cause, number
    move(deliver)
    story.cause = before
