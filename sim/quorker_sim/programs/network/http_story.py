"""Gives each HTTP/1 message one line in a story, however many writes and packets carry it.

The event of the first part gets the detail "words", which each further part updates. So a message
that is never finished says so. A part has a line of its own only if a fault holds it back, or if it
comes much later, as in a stream. The events keep their texts with the raw bytes.
"""

import re
from typing import Any, Final
from weakref import WeakKeyDictionary

from quorker_sim.programs.network.http_exchanges import START, record_sent
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.stories.arrivals import LATE_NS
from quorker_sim.stories.events import EventKind, StoryEvent

LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,18})", re.IGNORECASE)
CHUNKED: Final = re.compile(rb"\r\ntransfer-encoding:[^\r]*chunked", re.IGNORECASE)
CHUNK_SIZE: Final = re.compile(rb"(?:^|\r\n)[0-9a-fA-F]+\r\n(?:\r\n$)?|\r\n$")
LAST_CHUNK: Final = b"\r\n0\r\n\r\n"
WITHOUT_BODY: Final = ("1", "204", "304")  # the beginnings of statuses
KEPT_BYTES = 16 << 10
TITLE_CHARS = 120
BODY_BYTES = 80


class _Message:
    def __init__(self, event: StoryEvent, start: re.Match[bytes], *, answers_head: bool) -> None:
        title = (start[1] or start[2]).decode().strip()
        self.title = title[:TITLE_CHARS] + ("…" if len(title) > TITLE_CHARS else "")
        self.event = event
        self.last_ns = event.at_ns
        self.is_complete = False
        self.words = ""
        self._is_request = bool(start[1])
        self._has_body = not (answers_head or title.startswith(WITHOUT_BODY))
        self._start = b""
        self._end = b""
        self._size = 0

    def add(self, part: bytes, *, is_partial: bool) -> None:
        self._start += part[: KEPT_BYTES - len(self._start)]
        self._end = (self._end + part)[-len(LAST_CHUNK) :]
        self._size = self._size + len(part)
        head, gap, body = self._start.partition(b"\r\n\r\n")
        may_end = False  # whether only the end of the connection shows the end of the message
        if not gap:
            may_end = self._size > KEPT_BYTES
        elif not self._has_body:
            self.is_complete = True
        elif CHUNKED.search(head):
            self.is_complete = self._end == LAST_CHUNK
            body = CHUNK_SIZE.sub(b"", body)
        elif length := LENGTH.search(head):
            self.is_complete = self._size >= len(head + gap) + int(length[1])
        else:
            self.is_complete = self._is_request
            may_end = True
        self.words = f"{self.title} {_quoted(body)}" if body else self.title
        if not self.is_complete and (is_partial or not may_end):
            self.words += f", unfinished after {self._size} bytes"


def _quoted(body: bytes) -> str:
    return repr(body[:BODY_BYTES])[1:] + ("…" if len(body) > BODY_BYTES else "")


class HttpStory:
    """Follows what one end of a connection sends."""

    def __init__(self) -> None:
        self._message: _Message | None = None

    @property
    def asks_for_head(self) -> bool:
        return self._message is not None and self._message.title.startswith("HEAD ")

    def follow(self, event: StoryEvent, data: bytes, size: int, *, answers_head: bool = False) -> None:
        """Describe `event`, which has sent the first `size` bytes of `data`, if they are HTTP."""
        if start := START.match(data):
            message = self._message = _Message(event, start, answers_head=answers_head)
            event.details["outlined"] = 1
        elif self._message is None or self._message.is_complete:
            return
        else:
            message = self._message
            is_apart = "held" in event.details or event.at_ns - message.last_ns >= LATE_NS
            words = f"more of {message.title}: {_quoted(data[:size])}"
            event.details |= {"outlined": int(is_apart), "words": words}
        message.add(data[:size], is_partial=size < len(data))
        message.last_ns = event.at_ns
        message.event.details["words"] = message.words


_OVER_TLS: Final = WeakKeyDictionary[object, HttpStory]()


def tell_plain_text(process: ProgramProcess, tls: Any, data: bytes) -> None:
    """Tell the HTTP that a program writes to a TLS object. Only a client knows its peer."""
    if START.match(data):
        binding = tls.get_channel_binding()  # Both ends of a connection have the same.
        record_sent(process, data, binding, binding)
    story = process.world.trace.story
    if story is None or process.is_dead or not (tls in _OVER_TLS or START.match(data)):
        return
    peer = repr(tls.server_hostname or "its client")[1:-1]
    text = f"encrypts {len(data)} bytes for {peer}"
    if number := process.world.tell(process.name, EventKind.NOTE, text, https=peer):
        _OVER_TLS.setdefault(tls, HttpStory()).follow(story[number], data, len(data))
