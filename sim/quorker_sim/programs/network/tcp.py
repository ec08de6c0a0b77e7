"""Adds to a simulated connection what ordinary programs notice of TCP: half-close, resets,
back-pressure and keepalive. No call blocks. The latency of its packets is in
`stack_engine.tcp_latency`.

As on Linux, a broken connection reports its error to one call. After that, a read finds the end of
the stream, and a write finds a broken pipe.
"""

import errno
import math
import os
import socket
import sys
import weakref
from collections.abc import Sequence
from traceback import walk_stack
from typing import Any, Final, TypeAlias
from zlib import crc32

from quorker_sim.cases.faults import Fault, FaultKind, Step
from quorker_sim.harness.user_lines import line_with_caller
from quorker_sim.programs.network.http_exchanges import record_sent
from quorker_sim.programs.network.http_story import HttpStory
from quorker_sim.programs.network.message_words import MessageWords, shown
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.threading.switching import is_collecting
from quorker_sim.stack_engine.tcp import PARTIAL_WRITES, RETRANSMIT_SECONDS, Sent, Socket
from quorker_sim.stack_engine.tcp_latency import packet_seconds
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import EventKind, Message
from quorker_sim.stories.trace import What
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import budget_spent

WINDOW_BYTES: Final = 256 << 10  # A sender waits while its peer has this much to read.
PACKET_BYTES: Final = 1_460  # A fault cuts no message that fits into one packet of Ethernet.
TLS_HANDSHAKE: Final = b"\x16\x03"
Options: TypeAlias = dict[tuple[int, int], Any]
"""Holds the values of `setsockopt` by level and name."""
KEEPALIVE: Final = (socket.SOL_SOCKET, socket.SO_KEEPALIVE)
LINGER: Final = (socket.SOL_SOCKET, socket.SO_LINGER)
IDLE: Final = (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", 0)))
INTERVAL: Final = (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPINTVL", -1))
PROBES: Final = (socket.IPPROTO_TCP, getattr(socket, "TCP_KEEPCNT", -2))
DEFAULTS: Final[Options] = {KEEPALIVE: 0, LINGER: bytes(8), IDLE: 7_200, INTERVAL: 75, PROBES: 9}  # of Linux


def error_of(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Connection(Socket):
    """Holds one end of a TCP connection between two programs."""

    process: ProgramProcess  # pyright: ignore[reportIncompatibleVariableOverride]
    other: Connection  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(self, process: ProgramProcess, address: tuple[str, int], options: Options) -> None:
        super().__init__(process)
        self.address = address
        self.options = options
        self.line = ""  # of the code that has sent last; see `note_line`
        self.has_sent_eof = self._has_stopped_reading = False
        self._unread = 0  # the bytes that are under way to this end, or wait there
        self._is_aborted = False  # whether the peer gets a reset instead of the end of the stream
        self._aborted_at = math.inf  # when that reset arrives at this end
        self._reset_at = math.inf  # when a closed peer answers the bytes of this end with a reset
        self._sent_in_vain_at = math.inf
        self._error = errno.ECONNRESET  # to report if the connection breaks; 0 once it is reported
        self._quiet_since = self._world.seconds()  # for keepalive
        self._unanswered = 0  # for keepalive
        self._is_encrypted: bool | None = None
        self._is_within_message = False  # whether the last send took only a part of its data
        self._is_held = False  # whether a fault delays the next bytes
        self._has_told_half_open = False
        self._http = HttpStory()
        self._words = MessageWords(process.host.decode)

    def arrive(self, data: bytes, sent: Sequence[Sent]) -> None:
        super().arrive(data, sent)
        self._unread += len(data)
        self._quiet_since = self._inbox[-1][0]
        self._unanswered = 0
        if self.other._is_aborted:
            self._aborted_at = min(self._aborted_at, self._inbox[-1][0])
        self.process.wake(self._inbox[0][0])

    def close(self) -> None:
        """Close this end. As on Linux, unread data turns that into a reset. So does `SO_LINGER`
        without time, and so may a crash."""
        if self.is_closed:
            return
        process = self.process
        is_abrupt = self._unread > 0 or (process.is_dead and process.draw.random() < 0.5)
        is_unwilling = any(self.options[LINGER][:4]) and not any(self.options[LINGER][4:])
        self._is_aborted |= is_abrupt or is_unwilling or process.computer.is_silent
        super().close()
        if self._is_half_open:
            self._unread = 0  # A sender that waits for space probes the window, and so gets its reset.
        process.wake()
        self.other.process.wake()

    def abort(self) -> None:
        """Close this end with a reset."""
        self._is_aborted = True
        self.close()

    def start_tls(self) -> None:
        """Treat all further bytes as encrypted, also if plain text came first."""
        self._is_encrypted = self.other._is_encrypted = True

    def stop_reading(self) -> None:
        self._has_stopped_reading = True
        self.process.wake()

    def send_eof(self) -> None:
        if not (self.has_sent_eof or self.is_closed):
            self.has_sent_eof = True
            self.other.arrive(b"", ())

    @property
    def _is_half_open(self) -> bool:
        """Return whether this end has died, and its peer does not know."""
        return self.is_closed and self in self.process.computer.half_open

    @property
    def _is_cut(self) -> bool:
        return bool(self._world.cuts[self.other.process.name, self.process.name])

    @property
    def is_broken(self) -> bool:
        is_due = min(self._reset_at, self._aborted_at) <= self._world.seconds()
        return self.is_closed or (is_due and not self._is_cut)

    @property
    def can_receive(self) -> bool:
        if self._probe_at <= self._world.seconds():
            in_loop(self._probe)
        return self.is_closed or self._has_stopped_reading or self._is_readable()

    @property
    def can_send(self) -> bool:
        other = self.other
        if other.is_closed and other._unread and self._reset_at == math.inf and not other._is_half_open:
            sent_at = min(self._sent_in_vain_at, self._world.seconds())
            self._reset_at = sent_at + 2 * packet_seconds(self._world, self.process.draw)
        return self.is_broken or other._unread < WINDOW_BYTES

    def next_change(self) -> float:
        """Return when time alone may make this end ready. Call this before waiting for it."""
        self._tell_if_half_open()
        now = self._world.seconds()
        times = (self._inbox[0][0] if self._inbox else math.inf, self._reset_at)
        again = now + RETRANSMIT_SECONDS if self._is_cut else math.inf
        return min(self._probe_at, *(due if due > now else again for due in times))

    def _tell_if_half_open(self) -> None:
        """Tell once that the process waits for a peer that has died without a word."""
        if self.other._is_half_open and not (self._has_told_half_open or self._inbox or self.is_closed):
            self._has_told_half_open = True
            peer = self.other.process.name
            words = f"waits on a half-open connection to {peer}, whose crash it has not noticed"
            self.process.note(EventKind.NOTE, words)

    # ------------------------------------------------------------------ keepalive

    @property
    def _probe_at(self) -> float:
        if not self.options[KEEPALIVE] or self.is_closed:
            return math.inf
        seconds: int = self.options[INTERVAL if self._unanswered else IDLE]
        return self._quiet_since + seconds

    def _probe(self) -> None:
        """Send a keepalive probe, or give up after too many without an answer."""
        peer = self.other.process
        self._quiet_since = self._world.seconds()
        if self._unanswered >= self.options[PROBES]:
            self.process.note(EventKind.NOTE, f"gets no answer to its keepalive probes from {peer.name}")
            self._error = errno.ETIMEDOUT
            self._is_aborted = True
            self.close()
        elif peer.computer.is_silent or self._is_cut or self.other._is_cut:
            self._unanswered += 1
        else:
            self._unanswered = 0
            if self.other._is_half_open:
                self.other.arrive(b"", ())

    # ------------------------------------------------------------------ sending and receiving

    def _take_error(self) -> int:
        """Return the error of a broken connection, or 0 if a call has got it already."""
        error, self._error = self._error, 0
        return error

    def note_line(self) -> None:
        """Remember the calling line of the program, if the peer wants to know it. The rest of a
        message is sent by an event loop."""
        if self.other.process.wants_lines and not self._is_within_message:
            self.line = line_with_caller(walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]

    def note_http(self, data: bytes) -> None:
        """Record a request or its status. Call this in the sender's own thread."""
        if not (self._is_within_message or self.process.is_dead):
            record_sent(self.process, data, weakref.ref(self), weakref.ref(self.other))

    def send(self, data: bytes) -> int:
        """Send a part of `data` and return its size, or raise `BlockingIOError`."""
        has_space = not (self.is_broken or self.has_sent_eof) and self.can_send
        if self.is_broken and (self.is_closed or self.other._is_aborted):
            raise error_of(self._take_error() or errno.EPIPE)
        if self.is_broken or self.has_sent_eof:
            raise error_of(errno.EPIPE)
        if not has_space:
            raise error_of(errno.EAGAIN)
        if self._is_encrypted is None:
            self._is_encrypted = data.startswith(TLS_HANDSHAKE)
        return self._send_in_steps(data) if data else 0

    def _send_in_steps(self, data: bytes) -> int:
        """Send a part of `data`, and let faults strike. A message has each of its steps once, even
        if the kernel takes it in parts."""
        draw = self.process.draw
        size = min(len(data), WINDOW_BYTES - self.other._unread)
        cut = None
        if not self._is_within_message:
            self._suffer(self._fault_at(Step.BEFORE_SEND))
            cut = self._fault_at(Step.MID_SEND) if len(data) > PACKET_BYTES else None
        if self.process.is_dead:
            return 0
        if cut is not None:
            size = draw.randint(1, min(size, len(data) - 1))
        elif draw.random() < PARTIAL_WRITES:
            size = draw.randint(1, size)
        if not self._is_within_message:
            self.process.errors.on_sent(self.process, data)
            self.process.contacted.add(self.other.process.name)
        self._transmit(data, size)
        self._is_within_message = size < len(data)
        self._suffer(cut if self._is_within_message else self._fault_at(Step.AFTER_SEND))
        return size

    def _fault_at(self, step: Step) -> Fault | None:
        is_local = self.other.process.host is self.process.host
        return None if is_local or is_collecting() else self.process.fault_at(step)

    def _suffer(self, fault: Fault | None) -> None:
        if fault is None:
            return
        if fault.kind is FaultKind.HOLD:
            self.other._delay_arrivals(fault.for_ns / SECOND)
            self._is_held = True
        elif fault.kind is FaultKind.CONNECTION_RESET:
            self.abort()
        else:
            self.process.crash_for(fault)

    def _delay_arrivals(self, seconds: float) -> None:
        self._busy_until = max(self._busy_until, self._world.seconds() + seconds)

    def _transmit(self, offered: bytes, size: int) -> None:
        world = self._world
        data = offered[:size]
        # OpenSSL has its own random numbers, so encrypted bytes differ from run to run.
        world.trace.record(
            world.now_ns(), What.DELIVERED, 0, len(data), 0 if self._is_encrypted else crc32(data)
        )
        self.other.arrive(data, self._tell_part(data, offered))
        if self.other.is_closed and not self.other._is_half_open:
            self._sent_in_vain_at = min(self._sent_in_vain_at, world.seconds())
        if world.trace.events > world.events_max:
            world.fail(budget_spent(f"{world.case.events_max} packets by {world.now_ns()} ns"))

    def _tell_part(self, data: bytes, offered: bytes) -> Sequence[Sent]:
        if (story := self._world.trace.story) is None:
            return ()
        is_outlined = not (self.process.is_service or self.other.process.is_service)
        message = Message(self.other.process.name, self._describe(data, offered, is_outlined=is_outlined))
        details: dict[str, Any] = {"to": message.peer, "outlined": int(is_outlined)}
        if self._is_encrypted:
            details["encrypted"] = 1
        if self._is_held:
            details |= {"held": 1, "outlined": 1}
        sent = self._world.tell(self.process.name, EventKind.SEND, message, **details)
        if sent and is_outlined and not self._is_encrypted:
            self._http.follow(story[sent], offered, len(data), answers_head=self.other._http.asks_for_head)
        self._is_held = False
        return [(sent, (message, {}))]

    def _describe(self, data: bytes, offered: bytes, *, is_outlined: bool) -> str:
        if self._is_encrypted:
            return f"{len(data)} bytes of TLS"
        if not is_outlined:  # A service tells its commands itself.
            return shown(data)
        return (
            self._words.of_rest(data) if self._is_within_message else self._words.of_start(offered, len(data))
        )

    def receive_nowait(self, size: int, *, peeks: bool = False) -> bytes:
        """Return up to `size` bytes, b"" at the end of the stream, or raise `BlockingIOError`."""
        if not self.can_receive:
            raise error_of(errno.EAGAIN)
        data = self.read_some()
        other = self.other
        is_reset = self.is_closed or (self._is_readable() and other._is_aborted and not other.has_sent_eof)
        if not data and is_reset and self._error:
            raise error_of(self._take_error())
        taken = 0 if peeks else min(size, len(data))
        if len(data) > taken:
            self._inbox.appendleft((0, data[taken:], ()))
        if self._unread >= WINDOW_BYTES:
            other.process.wake()
        self._unread -= taken
        return data[:size]
