"""Sends grants no faster than a client's link carries them (decision 166).

Nothing can overtake bytes that were written to a connection. If the arguments of many jobs were
written at once, the answer to a renewal would wait behind them, and a worker on a slow link would
lose its lease before its jobs arrive.

So the client confirms the bytes of grants that it receives. The member leaves only as many
unconfirmed as the client has confirmed in the last second, and at least `WINDOW_BYTES_MIN`. On a
slow link, an answer therefore waits for about a second. On a fast link, the window grows with each
round trip until it limits nothing. A message that is large for the window is sent in parts.

Other notices do not wait for grants, except that a cancellation follows the grant which it cancels.

The client's first confirmation, of 0 bytes, says that it takes part. Without that, it gets whole
messages and has no window.
"""

from __future__ import annotations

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
_NO_WINDOW: Final = 1 << 62


class NoticeSender:
    """Holds the notices that wait for one connection. They are not encoded yet, so they need no
    copy of the jobs' arguments."""

    def __init__(self) -> None:
        self._urgent = deque[Notice]()
        self._grants = deque[Notice]()  # with their cancellations
        self._rest: NoticeMessage | None = None  # what is unsent of the first grants' message
        self._begun = 0  # the number of grants in that message
        self._sent_bytes = 0
        self._confirmed_bytes = 0
        self._is_confirmed = False
        self._recent = deque[tuple[int, int]]()  # when a confirmation came, and the bytes before it

    def __len__(self) -> int:
        return len(self._urgent) + len(self._grants)

    def add(self, notices: Iterable[Notice]) -> None:
        for notice in notices:
            if notice.kind == "job":
                self._grants.append(notice)
            elif behind := self._grants_up_to(notice.payload):
                self._grants.insert(max(behind, self._begun), notice)
            else:
                self._urgent.append(notice)
                if notice.kind == "session_closed":
                    self._drop_grants(notice.session)

    def _grants_up_to(self, news: object) -> int:
        """Return the position behind the waiting grant that `news` cancels, or 0."""
        if isinstance(news, Cancellation):
            for position, (_, _, grant) in enumerate(self._grants, 1):
                if isinstance(grant, JobGrant) and grant.token == news.token:
                    return position
        return 0

    def _drop_grants(self, session_id: int) -> None:
        self._grants = deque(
            notice
            for position, notice in enumerate(self._grants)
            if position < self._begun or notice.session != session_id
        )

    def on_received(self, received: GrantsReceived, now_ms: int) -> None:
        self._is_confirmed = True
        self._recent.append((now_ms, self._confirmed_bytes))
        self._confirmed_bytes = min(received.total_bytes, self._sent_bytes)
        self._forget_old(now_ms)

    def _forget_old(self, now_ms: int) -> None:
        while self._recent and self._recent[0][0] <= now_ms - WINDOW_MS:
            self._recent.popleft()

    def _window_bytes(self, now_ms: int) -> int:
        if not self._is_confirmed:
            return _NO_WINDOW
        self._forget_old(now_ms)
        recent_bytes = self._confirmed_bytes - self._recent[0][1] if self._recent else 0
        return max(WINDOW_BYTES_MIN, recent_bytes)

    def take(self, now_ms: int) -> NoticeMessage | None:
        """Return the next message, or None if there is none or the window is full."""
        if self._urgent:
            return first_message([self._urgent.popleft()])[0]
        if not self._grants:
            return None
        if self._grants[0].kind != "job":
            return first_message([self._grants.popleft()])[0]
        window_bytes = self._window_bytes(now_ms)
        part_bytes = window_bytes // PARTS_PER_WINDOW
        if self._sent_bytes - self._confirmed_bytes + part_bytes > window_bytes:
            return None
        message = self._take_part(part_bytes)
        self._sent_bytes += len(message.payload)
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
