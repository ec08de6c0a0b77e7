"""Reads commands and writes replies in RESP, the protocol of Redis, in its versions 2 and 3."""

import re
import shlex
from dataclasses import dataclass
from typing import Final, TypeAlias

LINE_BYTES_MAX: Final = 64 * 1024
LENGTH_MAX: Final = 512 * 1024 * 1024
LENGTH: Final = re.compile(rb"(\d{1,10})\r\n")


@dataclass(frozen=True, slots=True)
class Status:
    """Holds a reply of one line, such as OK or an error."""

    text: bytes
    is_error: bool = False


class Push(list["Reply"]):
    """Holds a message of pub/sub, which RESP3 tells apart from the reply to a command."""


Reply: TypeAlias = "Status | bytes | int | float | list[Reply] | dict[Reply, Reply] | None"


class ProtocolError(Exception):
    """Says that a client has sent something else than a command."""


def take_command(buffer: bytearray) -> list[bytes] | None:
    """Remove the first command and return its words, or return None if it is incomplete. Raises
    `ProtocolError`."""
    if not (line := _line_at(buffer, 0)):
        return None
    end = len(line)
    if not line.startswith(b"*"):
        del buffer[:end]
        return _inline_words(line)
    words: list[bytes] = []
    for _ in range(_length_in(line, b"*")):
        if not (line := _line_at(buffer, end)):
            return None
        start = end + len(line)
        end = start + _length_in(line, b"$") + 2
        if len(buffer) < end:
            return None
        words.append(bytes(buffer[start : end - 2]))
    del buffer[:end]
    return words


def _line_at(buffer: bytearray, start: int) -> bytes:
    """Return a line with its end, or nothing if it is incomplete."""
    end = buffer.find(b"\n", start, start + LINE_BYTES_MAX) + 1
    if not end and len(buffer) - start >= LINE_BYTES_MAX:
        raise ProtocolError(f"a line has more than {LINE_BYTES_MAX} bytes")
    return bytes(buffer[start:end])


def _length_in(line: bytes, mark: bytes) -> int:
    found = LENGTH.fullmatch(line, 1)
    if not line.startswith(mark) or not found or int(found[1]) > LENGTH_MAX:
        raise ProtocolError(f"expected {mark.decode()} and a length up to {LENGTH_MAX}, got {line[:20]!r}")
    return int(found[1])


def _inline_words(line: bytes) -> list[bytes]:
    """Split a command as people type it. Health checks send PING in this way."""
    try:
        return [word.encode("latin-1") for word in shlex.split(line.decode("latin-1"))]
    except ValueError:
        raise ProtocolError("unbalanced quotes in request") from None


def encoded(reply: Reply, *, is_resp3: bool) -> bytes:
    match reply:
        case None:
            return b"_\r\n" if is_resp3 else b"$-1\r\n"
        case Status(text, is_error):
            return b"%s%s\r\n" % (b"-" if is_error else b"+", b" ".join(text.splitlines()))
        case int():
            return b":%d\r\n" % reply
        case float():
            return b",%r\r\n" % reply if is_resp3 else encoded(b"%.17g" % reply, is_resp3=False)
        case bytes():
            return b"$%d\r\n%s\r\n" % (len(reply), reply)
        case dict():
            items = [each for pair in reply.items() for each in pair]
            head = b"%%%d" % len(reply) if is_resp3 else b"*%d" % len(items)
        case _:
            items = reply
            head = b"%s%d" % (b">" if is_resp3 and isinstance(reply, Push) else b"*", len(items))
    return b"%s\r\n%s" % (head, b"".join(encoded(each, is_resp3=is_resp3) for each in items))
