"""Sends grants no faster than a client's link carries them (decision 166).

Nothing can overtake bytes that were written to a connection. If the arguments of many jobs were
written at once, the answer to a renewal would wait behind them, and a worker on a slow link would
lose its lease before its jobs arrive.

So the client confirms the bytes of grants that it receives. The member leaves only as many
unconfirmed as the client has confirmed in the last second, and at least `WINDOW_BYTES_MIN`. On a
slow link, an answer therefore waits for about a second. On a fast link, the window grows with each
round trip until it limits nothing. A second has few long round trips, so the window also grows if
bytes have waited for much less than a round trip. A message that is large for the window is sent
in parts.

Other notices do not wait for grants. A cancellation replaces a grant that waits, and follows one
that is partly sent.

The client's first confirmation, of 0 bytes, precedes all grants, and measures the round trip.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, Notice
from quorker_core.wire.notices import GRANT_KINDS, first_message
from quorker_core.wire.requests import GrantsReceived, NoticeMessage

PART: Final = "part"  # the kind of each part but the last, which has the kind of its message
WINDOW_BYTES_MIN: Final = 32 << 10  # 1.3 seconds at 200 kbit/s
WINDOW_MS: Final = 1_000
PARTS_PER_WINDOW: Final = 4  # The link stays busy while a confirmation is on its way.
CONFIRM_BYTES: Final = WINDOW_BYTES_MIN // PARTS_PER_WINDOW
GROWTH_MAX: Final = 4  # the largest factor by which the window grows in one round trip
WAIT_MS_MIN: Final = 50  # A shorter wait may be a burst that a slow link lets through.
WAIT_MS_MAX: Final = 500  # After a longer wait, the link is full, however long its round trip is.


class _Window:
    """Decides how many bytes of grants may be unconfirmed on one connection."""

    def __init__(self, connected_ms: int) -> None:
        self._connected_ms = connected_ms
        self._round_trip_ms: int | None = None  # the shortest one, or None before a confirmation
        self._sent_bytes = 0
        self._confirmed_bytes = 0
        self._grown_bytes = 0  # the window that the latest confirmation has earned
        self._recent = deque[tuple[int, int]]()  # when a confirmation came, and the bytes before it
        # For each unconfirmed message: its end, when it was sent, and the bytes then unconfirmed.
        self._unconfirmed = deque[tuple[int, int, int]]()

    def next_part_bytes(self, now_ms: int) -> int:
        """Return the largest size of the next message, or 0 if the window is full."""
        self._forget_old(now_ms)
        window_bytes = WINDOW_BYTES_MIN
        if self._recent:
            recent_bytes = self._confirmed_bytes - self._recent[0][1]
            window_bytes = max(window_bytes, recent_bytes, self._grown_bytes)
        part_bytes = window_bytes // PARTS_PER_WINDOW
        has_room = self._sent_bytes - self._confirmed_bytes + part_bytes <= window_bytes
        return part_bytes if has_room else 0

    def on_sent(self, size: int, now_ms: int) -> None:
        self._sent_bytes += size
        self._unconfirmed.append((self._sent_bytes, now_ms, self._sent_bytes - self._confirmed_bytes))

    def on_confirmed(self, total_bytes: int, now_ms: int) -> None:
        if self._round_trip_ms is None:  # The first confirmation answers the end of the handshake.
            self._round_trip_ms = now_ms - self._connected_ms
        self._recent.append((now_ms, self._confirmed_bytes))
        self._confirmed_bytes = min(total_bytes, self._sent_bytes)
        self._forget_old(now_ms)
        latest = None
        while self._unconfirmed and self._unconfirmed[0][0] <= self._confirmed_bytes:
            latest = self._unconfirmed.popleft()
        if latest is not None:
            _, sent_ms, carried_bytes = latest
            self._round_trip_ms = min(self._round_trip_ms, now_ms - sent_ms)
            wait_ms = max(WAIT_MS_MIN, now_ms - sent_ms - self._round_trip_ms)
            growth = min(self._round_trip_ms, WAIT_MS_MAX) / wait_ms
            self._grown_bytes = int(carried_bytes * min(growth, GROWTH_MAX))

    def _forget_old(self, now_ms: int) -> None:
        while self._recent and self._recent[0][0] <= now_ms - WINDOW_MS:
            self._recent.popleft()


class NoticeSender:
    """Holds the notices that wait for one connection. They are not encoded yet, so they need no
    copy of the jobs' arguments."""

    def __init__(self, connected_ms: int) -> None:
        self._urgent = deque[Notice]()
        self._grants = deque[Notice]()  # with the cancellations of those that have begun
        self._rest: NoticeMessage | None = None  # what is unsent of the first grants' message
        self._begun = 0  # the number of grants in that message
        self._window = _Window(connected_ms)

    def __len__(self) -> int:
        return len(self._urgent) + len(self._grants)

    def add(self, notices: Iterable[Notice]) -> None:
        for notice in notices:
            if notice.kind == "job":
                self._grants.append(notice)
            elif isinstance(notice.payload, Cancellation):
                self._cancel(notice, notice.payload.token)
            else:
                self._urgent.append(notice)
                if notice.kind == "session_closed":
                    self._drop_grants(notice.session)

    def _cancel(self, cancellation: Notice, token: int) -> None:
        """Drop the cancelled grant if it waits: the store has already freed its slot. The
        cancellation is still sent, because the client may have got the grant earlier."""
        positions = [
            position
            for position, (_, _, grant) in enumerate(self._grants)
            if isinstance(grant, JobGrant) and grant.token == token
        ]
        for position in reversed(positions):
            if position < self._begun:
                self._grants.insert(self._begun, cancellation)
                return
            del self._grants[position]
        self._urgent.append(cancellation)

    def _drop_grants(self, session_id: int) -> None:
        self._grants = deque(
            notice
            for position, notice in enumerate(self._grants)
            if position < self._begun or notice.session != session_id
        )

    def on_received(self, received: GrantsReceived, now_ms: int) -> None:
        self._window.on_confirmed(received.total_bytes, now_ms)

    def take(self, now_ms: int) -> NoticeMessage | None:
        """Return the next message, or None if there is none or the window is full."""
        if self._urgent:
            return first_message([self._urgent.popleft()])[0]
        if not self._grants:
            return None
        if self._grants[0].kind != "job":
            return first_message([self._grants.popleft()])[0]
        part_bytes = self._window.next_part_bytes(now_ms)
        if not part_bytes:
            return None
        message = self._take_part(part_bytes)
        self._window.on_sent(len(message.payload), now_ms)
        return message

    def _take_part(self, part_bytes: int) -> NoticeMessage:
        message = self._rest
        if message is None:
            message, self._begun = first_message(self._grants, part_bytes)
        if len(message.payload) > part_bytes:
            self._rest = NoticeMessage(message.session, message.kind, message.payload[part_bytes:])
            return NoticeMessage(message.session, PART, message.payload[:part_bytes])
        for _ in range(self._begun):
            self._grants.popleft()
        self._rest = None
        self._begun = 0
        return message


class NoticeReceiver:
    """Joins the parts that arrive on one connection, and counts the bytes to confirm."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._received_bytes = 0
        self._confirmed_bytes = 0

    def joined(self, message: NoticeMessage) -> NoticeMessage | None:
        """Return the whole message, or None if further parts follow."""
        if message.kind != PART and message.kind not in GRANT_KINDS:
            return message
        self._received_bytes += len(message.payload)
        if message.kind == PART:
            self._parts.append(message.payload)
            return None
        if not self._parts:
            return message
        payload = b"".join((*self._parts, message.payload))
        self._parts = []
        return NoticeMessage(message.session, message.kind, payload)

    def take_confirmation(self) -> GrantsReceived | None:
        """Return a confirmation if one is due. The caller must send it."""
        if self._received_bytes - self._confirmed_bytes < CONFIRM_BYTES:
            return None
        self._confirmed_bytes = self._received_bytes
        return GrantsReceived(self._received_bytes)
