"""Adds to a simulated connection what ordinary programs notice of TCP: half-close, resets and
back-pressure. No call blocks."""

from __future__ import annotations

import errno
import math
from collections.abc import Sequence
from typing import Final
from zlib import crc32

from quorker_sim.framework.programs.process import ProgramProcess
from quorker_sim.real.devices import PARTIAL_WRITES, RETRANSMIT_SECONDS, Sent, Socket
from quorker_sim.stories.story import EventKind
from quorker_sim.stories.trace import What
from quorker_sim.world.violation import Violation

WINDOW_BYTES: Final = 256 << 10  # A sender waits while its peer has this much to read.
SHOWN_BYTES: Final = 60
TLS_HANDSHAKE: Final = b"\x16\x03"


class Connection(Socket):
    """Holds one end of a TCP connection between two programs."""

    process: ProgramProcess  # pyright: ignore[reportIncompatibleVariableOverride]
    other: Connection  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(self, process: ProgramProcess, address: tuple[str, int]) -> None:
        super().__init__(process)
        self.address = address
        self.has_sent_eof = False
        self._unread = 0  # the bytes that are under way to this end, or wait there
        self._is_aborted = False  # whether the peer gets a reset instead of the end of the stream
        self._reset_at = math.inf
        self._is_encrypted: bool | None = None

    def arrive(self, data: bytes, sent: Sequence[Sent]) -> None:
        super().arrive(data, sent)
        self._unread += len(data)
        self.process.wake(self._inbox[0][0])

    def close(self) -> None:
        """Close this end. As on Linux, unread data turns that into a reset. So may a crash."""
        if not self._is_closed:
            self._is_aborted = self._unread > 0 or (self.process.is_dead and self.process.draw.random() < 0.5)
            super().close()
            self.process.wake()
            self.other.process.wake()

    def send_eof(self) -> None:
        if not (self.has_sent_eof or self._is_closed):
            self.has_sent_eof = True
            self.other.arrive(b"", ())

    @property
    def _is_reset(self) -> bool:
        is_cut = self._site.cuts[self.other.process.name, self.process.name]
        return self._is_closed or (self._reset_at <= self._site.seconds() and not is_cut)

    @property
    def can_receive(self) -> bool:
        return self._is_closed or self._is_readable()

    @property
    def can_send(self) -> bool:
        if self.other._is_closed and self.other._unread:
            self._expect_reset()
        return self._is_reset or self.other._unread < WINDOW_BYTES

    def _expect_reset(self) -> None:
        if self._reset_at == math.inf:
            self._reset_at = self._site.seconds() + 2 * self.process.latency(self._site.case.network)

    def next_change(self) -> float:
        """Return when time alone may make this end ready."""
        now, times = self._site.seconds(), (self._inbox[0][0] if self._inbox else math.inf, self._reset_at)
        is_cut = self._site.cuts[self.other.process.name, self.process.name]
        return min(due if due > now else now + RETRANSMIT_SECONDS if is_cut else math.inf for due in times)

    def send(self, data: bytes) -> int:
        """Send a part of `data` and return its size, or raise `BlockingIOError`."""
        if self._is_reset or self.has_sent_eof:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        if not self.can_send:
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        site, draw = self._site, self.process.draw
        if self._is_encrypted is None:
            self._is_encrypted = data.startswith(TLS_HANDSHAKE)
        data = data[: WINDOW_BYTES - self.other._unread]
        if not data:
            return 0
        if draw.random() < PARTIAL_WRITES:
            data = data[: draw.randint(1, len(data))]
        # OpenSSL has its own random numbers, so encrypted bytes differ from run to run.
        site.trace.record(
            site.now_ns(), What.DELIVERED, 0, len(data), 0 if self._is_encrypted else crc32(data)
        )
        self.other.arrive(data, self._tell_sent(data))
        if site.trace.events > site.events_max:
            site.fail(Violation("event budget", f"{site.case.events_max} packets by {site.now_ns()} ns"))
        return len(data)

    def _tell_sent(self, data: bytes) -> Sequence[Sent]:
        if self._site.trace.story is None:
            return ()
        text, to = f"{len(data)} bytes of TLS" if self._is_encrypted else shown(data), self.other.process.name
        sent = self._site.tell(self.process.name, EventKind.SEND, f"-> {to} {text}", to=to, outlined=1)
        return [(sent, (text, {}))]

    def receive_nowait(self, size: int) -> bytes:
        """Return up to `size` bytes, b"" at the end of the stream, or raise `BlockingIOError`."""
        if not self.can_receive:
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        data = self.read_some()
        if not data and (self._is_closed or (self.other._is_aborted and not self.other.has_sent_eof)):
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        if len(data) > size:
            self._inbox.appendleft((0, data[size:], ()))
        if self._unread >= WINDOW_BYTES:
            self.other.process.wake()
        self._unread -= min(size, len(data))
        return data[:size]


def shown(data: bytes) -> str:
    """Return the beginning of `data` for a story. Of an HTTP head, return the first line."""
    line = data.partition(b"\r\n")[0]
    start = (line if b"HTTP/1." in line else data)[:SHOWN_BYTES]
    return repr(start)[1:] + ("" if start == data else f"… ({len(data)} bytes)")
