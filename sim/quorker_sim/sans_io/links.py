"""Simulates the network between simulated nodes, with faults. It stands in for
`quorker_transport.network.peers`.

Messages are delayed, lost, duplicated, reordered and held, and they outlive restarts. Each
direction of a link has its own faults: cuts, delays, narrow bandwidth, filters and resets. Callers
name each message by a few integers that key its draws, so other messages do not change its fate.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.world.kernel import Callback, SimKernel, ignore
from quorker_sim.world.randomness import LATENCIES, MILLION, key, latency_ns, mix
from quorker_sim.world.units import SECOND

Delivery: TypeAlias = tuple[Any, Any]
"""Pairs a message with the data that travels beside it, such as a snapshot, or with None."""
KIND_SHIFT: Final = 50  # the top bits of the number that names a message give its kind
OTHER_KIND: Final = 20  # the kind of all messages that have no kind of their own
BURST_BYTES: Final = 16 << 10  # the bytes that an idle, narrow link accepts at once


@dataclass(slots=True)
class Hardship:
    """Holds the faults that degrade a link without cutting it: message filters, delays and
    bandwidth limits."""

    # The number of active filters that drop messages, by kind of message.
    swallowed: dict[int, int] = field(default_factory=dict[int, int])
    slow_ns: int = 0
    widths: list[int] = field(default_factory=list[int])  # the active limits, in bytes per second
    queue_bytes: int = 0
    idle_at_ns: int = 0  # when everything sent so far has left

    def wait_ns(self, now_ns: int, size: int) -> int:
        """Return how long a message waits for bandwidth, or -1 if the queue is full. As in a token
        bucket, an idle link takes a burst at once."""
        widths = self.widths
        width = widths[0] if len(widths) == 1 else min(widths)
        idle_at_ns = max(self.idle_at_ns, now_ns - BURST_BYTES * SECOND // width)
        if (idle_at_ns - now_ns) * width // SECOND > self.queue_bytes:
            return -1
        self.idle_at_ns = idle_at_ns + size * SECOND // width
        return max(0, self.idle_at_ns - now_ns)


class LinkCodec(Protocol):
    """Turns the messages of one connection into bytes and back. `draw` is a random number."""

    def write(self, item: Any, /) -> bytes: ...

    def read(self, data: bytes, item: Any, draw: int, /) -> None: ...

    def tear(self, data: bytes, draw: int, /) -> None: ...


@dataclass(slots=True, eq=False)
class LinkConnection:
    """Describes a connection on a link. Its messages arrive until it breaks."""

    codec: LinkCodec | None
    torn: bool = False  # true if the connection broke within a message


@dataclass(slots=True)
class Link:
    """Holds the state of one direction between two nodes. `cuts` and `clogs` count the active
    faults that drop or hold messages, and `severed` counts all cuts so far."""

    key: int
    cuts: int = 0
    severed: int = 0
    clogs: int = 0
    last_arrival_ns: int = 0
    hardship: Hardship | None = None
    connection: LinkConnection | None = None
    held: list[tuple[int, object]] = field(default_factory=list[tuple[int, object]])
    repeats: dict[int, int] = field(default_factory=dict[int, int])


class Network:
    """Delivers payloads with `deliver(call)`; a call's payload is `(source, target, item)`."""

    def __init__(
        self, kernel: SimKernel, seed: int, knobs: NetworkKnobs, deliver: Callable[[Callback], None]
    ) -> None:
        self._kernel = kernel
        self._seed = seed
        self._deliver = deliver
        self.size_of: Callable[[Any], int] = lambda item: len(repr(item))
        self.codec_of: Callable[[int, int], LinkCodec | None] = lambda _source, _target: None
        self._links: dict[tuple[int, int], Link] = {}
        self.lost = self.torn = 0
        self.on_duplicated: Callable[[int], None] = ignore  # gets the name of each duplicated message
        self.set_knobs(knobs)

    def set_knobs(self, knobs: NetworkKnobs) -> None:
        self._table = LATENCIES[knobs.latency]
        self._median_ns = knobs.median_ns
        self.knobs = knobs
        self._lost_below = -(-(knobs.loss_ppm << 20) // MILLION)  # The chance of a loss, scaled to 20 bits.
        self._misbehaves = bool(knobs.duplicate_ppm or knobs.late_ppm)
        self._connects = knobs.wire_bytes
        self._is_plain = not (knobs.in_order or self._connects)

    def connect(self) -> None:
        """Send messages over simulated connections until the network heals, so that a reset loses
        the messages in flight."""
        self._connects = True
        self._is_plain = False

    def send(
        self, source: int, target: int, name: int, item: object, size_delay_ns: int = 0, *, once: bool = False
    ) -> bool:
        """Send `item`, and return False if it is lost at once. `name` seeds the random draws for
        the message.

        With `once`, the message is never duplicated, as on a real connection.
        """
        link = self._links.get((source, target)) or self.link(source, target)
        repeats = link.repeats
        repeat = repeats.get(name, 0)
        repeats[name] = repeat + 1
        word = mix(link.key ^ name ^ repeat << 56)
        if link.cuts or word & 0xFFFFF < self._lost_below:
            self.lost += 1
            return False
        if link.hardship is not None:
            more_ns = self._endure(link.hardship, name >> KIND_SHIFT, item)
            if more_ns < 0:
                self.lost += 1
                return False
            size_delay_ns += more_ns
        delay = size_delay_ns + latency_ns(self._table, self._median_ns, word >> 48)
        payload = (source, target, item)
        if link.clogs:
            link.held.append((delay, payload))
            return True
        if self._misbehaves:
            delay = self._misbehave(link, name, mix(word), delay, payload, once)
        if self._is_plain:
            self._kernel.after(delay, self._deliver, payload, 1 + (word >> 40 & 7))
        else:
            self._schedule(link, delay, payload, word >> 40 & 7)
        return True

    @property
    def is_cut(self) -> bool:
        """Return whether any link is cut."""
        return any(link.cuts for link in self._links.values())

    def is_up(self, one: int, other: int) -> bool:
        """Return whether a connection between these nodes can exist."""
        return not (self.link(one, other).cuts or self.link(other, one).cuts)

    @property
    def quiet_at_ns(self) -> int:
        """Return when everything now in flight has arrived."""
        return self._kernel.latest(self._deliver, self._arrive)

    def link(self, source: int, target: int) -> Link:
        link = self._links.get((source, target))
        if link is None:
            link = Link(key(self._seed, "network", source, target))
            if self.knobs.bytes_per_s:
                link.hardship = Hardship(widths=[self.knobs.bytes_per_s], queue_bytes=self.knobs.queue_bytes)
            self._links[source, target] = link
        return link

    def cut(self, pairs: Iterable[tuple[int, int]], by: int = 1) -> None:
        """Add a cut to each directed link, or remove one if `by` is -1. Messages in flight still
        arrive."""
        for source, target in pairs:
            link = self.link(source, target)
            link.cuts += by
            link.severed += by > 0

    def clog(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Holds all messages on these links until they are unclogged."""
        for source, target in pairs:
            self.link(source, target).clogs += 1

    def unclog(self, pairs: Iterable[tuple[int, int]]) -> None:
        for source, target in pairs:
            link = self.link(source, target)
            link.clogs -= 1
            if not link.clogs:
                self._release(link)

    def hardships(self, pairs: Iterable[tuple[int, int]]) -> list[Hardship]:
        """Return the `Hardship` of each of these links, which the caller changes to degrade the
        link."""
        found: list[Hardship] = []
        for source, target in pairs:
            link = self.link(source, target)
            if link.hardship is None:
                link.hardship = Hardship(queue_bytes=self.knobs.queue_bytes)
            found.append(link.hardship)
        return found

    def reset(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Breaks the connections of these links. Later messages use new ones."""
        for source, target in pairs:
            link = self.link(source, target)
            link.connection = None
            link.held.clear()

    def heal(self, knobs: NetworkKnobs) -> None:
        """End all faults, and use these settings."""
        self.set_knobs(knobs)
        for link in self._links.values():
            link.cuts = link.clogs = 0
            link.hardship = None
            self._release(link)

    def degrade(self, knobs: NetworkKnobs) -> None:
        """Give a healed network these settings, including their bandwidth."""
        self.set_knobs(knobs)
        if knobs.bytes_per_s:
            for hardship in self.hardships(self._links):
                hardship.widths.append(knobs.bytes_per_s)

    def _endure(self, hardship: Hardship, kind: int, item: object) -> int:
        """Return the extra delay of a message; -1 if it is lost."""
        if hardship.swallowed.get(kind):
            return -1
        wait_ns = hardship.wait_ns(self._kernel.now, self.size_of(item)) if hardship.widths else 0
        return wait_ns + hardship.slow_ns if wait_ns >= 0 else -1

    def _misbehave(
        self, link: Link, name: int, word: int, delay: int, payload: tuple[int, int, object], once: bool
    ) -> int:
        """Perhaps duplicate the message, and perhaps make it late. Return its delay."""
        knobs = self.knobs
        if not once and (word & 0xFFFFF) * MILLION >> 20 < knobs.duplicate_ppm:
            self.on_duplicated(name)
            again = latency_ns(self._table, 4 * knobs.median_ns, word >> 48)
            self._schedule(link, again, payload, word >> 20 & 7)
        if (word >> 24 & 0xFFFFF) * MILLION >> 20 < knobs.late_ppm:
            delay += (word >> 44) * knobs.late_max_ns >> 20
        return delay

    def _schedule(self, link: Link, delay: int, payload: object, rank: int) -> None:
        if self.knobs.in_order:
            now = self._kernel.now
            arrival = now + delay
            arrival = max(arrival, link.last_arrival_ns)
            delay = arrival - now
            rank = 1
            link.last_arrival_ns = arrival
        if self._connects:
            self._kernel.after(delay, self._arrive, self._written(link, payload), 1 + rank)
        else:
            self._kernel.after(delay, self._deliver, payload, 1 + rank)

    def _written(self, link: Link, payload: Any) -> tuple[Link, LinkConnection, Any, bytes]:
        """Puts the message on the link's connection, and connects first if needed."""
        connection = link.connection
        if connection is None:
            codec = self.codec_of(*payload[:2]) if self.knobs.wire_bytes else None
            connection = link.connection = LinkConnection(codec)
        data = connection.codec.write(payload[2]) if connection.codec is not None else b""
        return link, connection, payload, data

    def _arrive(self, call: Callback) -> None:
        connection: LinkConnection
        link, connection, payload, data = call.payload
        codec = connection.codec
        if connection is link.connection:
            if codec is not None:
                codec.read(data, payload[2], mix(link.key ^ self._kernel.now))
            call.payload = payload
            self._deliver(call)
            return
        self.lost += 1
        if codec is not None and not connection.torn:
            connection.torn = True
            self.torn += 1
            codec.tear(data, mix(link.key ^ self._kernel.now))

    def _release(self, link: Link) -> None:
        held, link.held = link.held, []
        for delay, payload in held:
            self._schedule(link, delay, payload, 1)
