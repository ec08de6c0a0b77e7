"""Encodes messages between members as bytes of the real protocol.

In runs with `wire_bytes` the sender encodes and frames each message. It arrives in chunks, and the
decoded message must equal the sent one. `links` decides which messages arrive.
"""

from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final, cast

from quorker_core.errors import ProtocolError
from quorker_core.raft.messages import InstallSnapshot
from quorker_core.wire.frames import Frame, FrameReader, FrameWriter, WireLimits
from quorker_core.wire.requests import (
    DiallerRole,
    Encoder,
    PeerMessage,
    Propose,
    SnapshotBegin,
    SnapshotChunk,
    SnapshotEnd,
    decode,
)
from quorker_sim.cluster.stories.words import Forwarded, format_record
from quorker_sim.world.violation import Violation

LIMITS: Final = WireLimits()
TRANSFER: Final = 1
FLIPPED_EVERY: Final = 16  # One in this many messages is also read with a flipped bit.
ORACLE: Final = "wire"


def records_of(message: object, state: object) -> list[PeerMessage]:
    """Return the wire protocol's records for a message. For a snapshot message, `state` is the
    snapshot's content."""
    match message:
        case Forwarded(_, group):
            return [Propose(DiallerRole.CLIENT, (group,))]
        case InstallSnapshot():
            return list(_snapshot(message, content_of(state)))
        case _:
            return [cast("PeerMessage", message)]


def content_of(state: Any) -> bytes:
    """Return the bytes of a snapshot. The state of a member without a store is a number."""
    return state if isinstance(state, bytes) else b"%d" % state


def _snapshot(message: InstallSnapshot, content: bytes) -> Iterator[PeerMessage]:
    yield SnapshotBegin(TRANSFER, message)
    step = LIMITS.snapshot_chunk_bytes
    for offset in range(0, len(content), step):
        yield SnapshotChunk(TRANSFER, offset, content[offset : offset + step])
    yield SnapshotEnd(TRANSFER, len(content), sha256(content).digest())


class Wire:
    """Encodes, frames and decodes the messages of one direction of a connection between `nodes`."""

    __slots__ = ("_encoder", "_nodes", "_reader", "_writer")

    def __init__(self, *nodes: int) -> None:
        self._nodes = nodes
        self._encoder = Encoder()
        self._writer = FrameWriter(LIMITS.frame_peer_bytes)
        self._reader = FrameReader(LIMITS.frame_peer_bytes)

    @property
    def _lanes(self) -> list[str]:
        return [f"n{node}" for node in self._nodes]

    def write(self, item: tuple[object, object]) -> bytes:
        """Return the bytes of this message."""
        return self._writer.join(self._encoder.encode(record) for record in records_of(*item))

    def read(self, data: bytes, said: tuple[object, object], word: int) -> None:
        """Decode the bytes in chunks whose sizes the random number `word` decides, and compare the
        result with the sent message."""
        expected = records_of(*said)
        try:
            received = self._received(data, word)
        except ProtocolError as error:
            raise Violation(
                ORACLE,
                f"the receiver refuses the valid message {format_record(expected)}: {error}",
                who=self._lanes,
            ) from error
        if received != expected:
            raise Violation(
                ORACLE,
                f"the receiver decodes {format_record(received)}, but the sender sent {format_record(expected)}",
                who=self._lanes,
            )
        if word % FLIPPED_EVERY == 0:
            self._check_flip_is_noticed(data, len(expected), word // FLIPPED_EVERY)

    def _received(self, data: bytes, word: int) -> list[object]:
        frames: list[Frame] = []
        for chunk in pieces(data, word):
            frames += self._reader.feed(chunk)
        return [decode(kind, payload) for kind, payload in frames]

    def tear(self, data: bytes, word: int) -> None:
        """Check that no message is decoded if the connection ends within these bytes."""
        whole = len(FrameReader(LIMITS.frame_peer_bytes).feed(data))
        torn = data[: word % len(data)]
        if len(self._reader.feed(torn)) >= whole:
            raise Violation(
                ORACLE,
                f"the frame reader accepts a message after only {len(torn)} of its {len(data)} bytes",
                who=self._lanes,
            )
        try:
            # Replace the rest with garbage.
            self._reader.feed(bytes(byte ^ 0xFF for byte in data[len(torn) :]))
        except ProtocolError:
            return
        raise Violation(ORACLE, "the frame reader accepts a frame whose end is garbage", who=self._lanes)

    def _check_flip_is_noticed(self, data: bytes, frames: int, word: int) -> None:
        """Check that the bytes, with one bit flipped, are not read as all of their frames."""
        damaged = bytearray(data)
        at = (word >> 3) % len(data)
        damaged[at] ^= 1 << (word & 7)
        with suppress(ProtocolError):
            if len(FrameReader(LIMITS.frame_peer_bytes).feed(bytes(damaged))) >= frames:
                raise Violation(
                    ORACLE,
                    f"the frame reader does not notice a flipped bit in byte {at} of {len(data)}",
                    who=self._lanes,
                )


def pieces(data: bytes, word: int) -> Iterator[bytes]:
    """Split the data into up to four chunks, which may be empty."""
    cuts = sorted((word >> shift) % (len(data) + 1) for shift in (0, 20, 40))
    for start, end in zip((0, *cuts), (*cuts, len(data)), strict=True):
        yield data[start:end]


def size_of(item: tuple[object, object]) -> int:
    """Return the approximate size of a message, without encoding it."""
    message, state = item
    if type(message) is InstallSnapshot:
        return HEAD_BYTES + len(content_of(state))
    if type(message) is Forwarded:
        return HEAD_BYTES + len(message.group)
    entries = getattr(message, "entries", ())
    return HEAD_BYTES + sum(ENTRY_BYTES + len(entry.data) for entry in entries)


HEAD_BYTES: Final = 32
ENTRY_BYTES: Final = 12
