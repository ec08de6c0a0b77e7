"""Encodes and decodes frames, which divide a stream of bytes into messages of a bounded size.

A frame is `length u32 | kind u8 | crc32 u32 | payload | tag`, little endian. `length` counts
payload and tag; the checksum covers all other fields. Frames carry a tag after a handshake with a
shared secret: HMAC-SHA256 over a sequence number, length, kind and payload, cut to 16 bytes. Each
direction has its own key. So no frame can be changed, replayed, dropped, reordered or reflected.
"""

import hmac
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias
from zlib import crc32

from quorker_core.errors import InvalidInput, ProtocolError

Frame: TypeAlias = tuple[int, memoryview]
"""A received frame is (kind, payload)."""

Outgoing: TypeAlias = tuple[int, bytes]
"""A frame to send is (kind, payload)."""

_HEAD: Final = struct.Struct("<IB")
_CRC: Final = struct.Struct("<I")
_SEQUENCE: Final = struct.Struct("<Q")
HEADER_BYTES: Final = _HEAD.size + _CRC.size
TAG_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class WireLimits:
    """Holds all limits of the network layer."""

    frame_unauthenticated_bytes: int = 4 << 10
    frame_client_bytes: int = 5 << 19  # holds the largest command
    frame_peer_bytes: int = 4 << 20
    frame_answer_bytes: int = 16 << 20  # the largest frame that a member sends to a client
    snapshot_chunk_bytes: int = 256 << 10
    queued_messages_max: int = 256  # per peer, beyond the kernel's buffer
    queued_bytes_max: int = 16 << 20
    client_queued_messages_max: int = 4_096  # per client; a client that exceeds it is disconnected
    client_queued_bytes_max: int = 16 << 20
    unauthenticated_max: int = 512
    unauthenticated_per_address_max: int = 64  # further connections from that address wait for their turn
    handshake_ms: int = 5_000
    connections_max: int = 8_192
    peer_reserve: int = 64  # this many of `connections_max` are reserved for members
    read_idle_ms: int = 15_000
    write_stall_ms: int = 10_000
    ping_ms: int = 5_000


class FrameTag:
    """Computes the authentication tags for one direction of a connection. The sequence number is
    not sent, because both sides count the frames."""

    __slots__ = ("_keyed", "_sequence")

    def __init__(self, key: bytes) -> None:
        self._keyed = hmac.new(key, digestmod="sha256")
        self._sequence = 0

    def next(self, head: bytes | memoryview, payload: bytes | memoryview) -> bytes:
        """Return the tag of the next frame of this direction."""
        mac = self._keyed.copy()
        mac.update(_SEQUENCE.pack(self._sequence))
        mac.update(head)
        mac.update(payload)
        self._sequence += 1
        return mac.digest()[:TAG_BYTES]


class FrameWriter:
    """Turns payloads into frames, in the order in which they are sent."""

    __slots__ = ("_tag", "limit")

    def __init__(self, limit: int, tag_key: bytes | None = None) -> None:
        self.limit = limit
        self._tag = FrameTag(tag_key) if tag_key is not None else None

    def join(self, frames: Iterable[Outgoing]) -> bytes:
        """Encode the frames as one chunk of bytes. If a frame is too large, raise `InvalidInput`
        before any tag is computed."""
        frames = [*frames]
        for kind, payload in frames:
            if len(payload) > self.limit:
                raise InvalidInput(
                    f"frame of kind {kind} has {len(payload)} bytes, at most {self.limit} may be sent"
                )
        parts: list[bytes] = []
        for kind, payload in frames:
            if self._tag is None:
                head = _HEAD.pack(len(payload), kind)
                parts += (head, _CRC.pack(crc32(payload, crc32(head))), payload)
            else:
                head = _HEAD.pack(len(payload) + TAG_BYTES, kind)
                tag = self._tag.next(head, payload)
                parts += (head, _CRC.pack(crc32(tag, crc32(payload, crc32(head)))), payload, tag)
        return b"".join(parts)

    def frame(self, kind: int, payload: bytes) -> bytes:
        return self.join(((kind, payload),))


class FrameReader:
    """Cuts a stream into frames. Buffers at most one incomplete frame, after checking its length.

    After a `ProtocolError`, each further call raises it again.
    """

    __slots__ = ("_at", "_partial", "_source", "_tag", "limit")

    def __init__(self, limit: int, tag_key: bytes | None = None) -> None:
        self.limit = limit
        self._tag = FrameTag(tag_key) if tag_key is not None else None
        self._source = b""
        self._at = 0
        self._partial = bytearray()

    def secure(self, limit: int, tag_key: bytes | None) -> None:
        """Set the size limit and the tag key after the handshake. Both also apply to buffered
        bytes."""
        self.limit = limit
        self._tag = FrameTag(tag_key) if tag_key is not None else None

    def feed(self, data: bytes) -> list[Frame]:
        """Add data; return all complete frames."""
        self.push(data)
        frames: list[Frame] = []
        while self._at < len(self._source) or self._partial:
            frame = self.pull()
            if frame is None:
                break
            frames.append(frame)
        return frames

    def push(self, data: bytes) -> None:
        rest = len(self._source) - self._at
        self._source = self._source[self._at :] + data if rest else data
        self._at = 0

    def pull(self) -> Frame | None:
        """Return the next complete frame, or None."""
        if self._partial:
            return self._pull_split()
        source = self._source
        start = self._at
        available = len(source) - start
        if available < HEADER_BYTES:
            if available:
                self._fill_partial(HEADER_BYTES)
            return None
        length, kind = _HEAD.unpack_from(source, start)
        if not TAG_BYTES <= length <= self.limit:
            self._check_length(length, kind)
        end = start + HEADER_BYTES + length
        if end > len(source):
            self._fill_partial(HEADER_BYTES + length)
            return None
        payload = self._open(memoryview(source)[start:end])
        self._at = end
        return kind, payload

    def _pull_split(self) -> Frame | None:
        """Continue a frame that began in earlier data. Return the frame, or None if it is
        incomplete."""
        partial = self._partial
        if not self._fill_partial(HEADER_BYTES):
            return None
        length, kind = _HEAD.unpack_from(partial)
        self._check_length(length, kind)
        if not self._fill_partial(HEADER_BYTES + length):
            return None
        payload = self._open(memoryview(bytes(partial)))
        partial.clear()
        return kind, payload

    def _fill_partial(self, size: int) -> bool:
        """Move received bytes to the incomplete frame, and return whether it now has `size`
        bytes."""
        missing = size - len(self._partial)
        if missing > 0:
            chunk = self._source[self._at : self._at + missing]
            self._partial += chunk
            self._at += len(chunk)
        return len(self._partial) >= size

    def _check_length(self, length: int, kind: int) -> None:
        overhead = TAG_BYTES if self._tag is not None else 0
        if length < overhead:
            raise ProtocolError(
                f"frame of kind {kind} announces {length} bytes, its tag alone has {overhead}"
            )
        if length - overhead > self.limit:
            raise ProtocolError(
                f"frame of kind {kind} announces {length - overhead} bytes, at most {self.limit} fit"
            )

    def _open(self, frame: memoryview) -> memoryview:
        head = frame[: _HEAD.size]
        body = frame[HEADER_BYTES:]
        (checksum,) = _CRC.unpack_from(frame, _HEAD.size)
        if crc32(body, crc32(head)) != checksum:
            raise ProtocolError(
                "a frame's checksum is wrong: the bytes were damaged, or this is another protocol"
            )
        if self._tag is None:
            return body
        payload = body[:-TAG_BYTES]
        tag = body[-TAG_BYTES:]
        if not hmac.compare_digest(self._tag.next(head, payload), tag):
            self._tag = _NEVER
            raise ProtocolError("a frame's tag is wrong: it was changed, repeated or left out on its way")
        return payload


class _NeverTag(FrameTag):
    """Makes every authentication tag invalid, so that all frames after the first wrong tag are
    refused too."""

    __slots__ = ()

    def next(self, head: bytes | memoryview, payload: bytes | memoryview) -> bytes:
        return b""


_NEVER: Final = _NeverTag(b"")
