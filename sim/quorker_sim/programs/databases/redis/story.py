"""Shortens commands and replies for the story of a run, and escapes what is not printable.

The outline has one line for a transaction, at its EXEC. It leaves out the commands with which
drivers test a connection, and with which Celery and RQ keep track of their workers, unless such a
command fails. A job of these queues is shown as its function and arguments.
"""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from quorker_sim.programs.databases.redis.resp import Reply, Status
from quorker_sim.world.text import Tag, fill, joined, tagged

ITEMS_MAX: Final = 8
VALUE_BYTES_MAX: Final = 48
TEXT_MAX: Final = 120
PLAIN_WORD: Final = re.compile(rb"[!#-&(-~]+")  # printable, without spaces and quotes
UUID: Final = re.compile(rb"\b([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{8}([0-9a-f]{4})\b")
OF_LIBRARIES: Final = re.compile(
    rb"""PING$ | INFO\b | SCRIPT\ (EXISTS|LOAD) | LLEN\ \S+\x06\x16 | (EVALSHA\ \w+\ \d+|\w+)\ (
        _kombu\.binding | (/\d+\.)?celeryev | \S*\.pidbox\b | unacked_mutex
        | rq:(workers?|executions?|clean_\w+|queues|suspended)\b
    )""",
    re.VERBOSE | re.IGNORECASE,
)
OF_RQ_JOBS: Final = (b"description", b"status")  # the fields that are shown


class Narrator:
    """Follows the commands of one session."""

    def __init__(self) -> None:
        self._queued: list[Sequence[bytes]] = []

    def line(self, command: Sequence[bytes], replies: Sequence[Reply]) -> tuple[str, bool]:
        """Return the line of a command that has ended, and whether the outline has it."""
        name = command[0].upper()
        answer = ", ".join(map(reply_text, replies)) or "no reply"
        text = _with_answer(command, answer)
        if (name, answer) == (b"MULTI", "OK"):
            self._queued = []
        elif answer == "QUEUED":
            self._queued.append(command)
        elif name in (b"EXEC", b"DISCARD") and self._queued:
            queued, self._queued = self._queued, []
            results = replies[0] if replies else None
            if not isinstance(results, list):
                return joined("; ", ["MULTI", *map(command_text, queued), text]), True
            if performed := [*_performed(queued, results)]:
                return joined("; ", ["MULTI", *performed, "EXEC"]), True
        else:
            return text, _matters(command, replies)
        return text, False


def _with_answer(command: Sequence[bytes], answer: str) -> str:
    return fill("{} -> {}", tagged(Tag.REQUEST, command_text(command)), answer)


def _performed(commands: Sequence[Sequence[bytes]], results: Sequence[Reply]) -> Iterator[str]:
    for command, result in zip(commands, results, strict=False):
        if _matters(command, [result]):
            yield _with_answer(command, reply_text(result))


def _matters(command: Sequence[bytes], replies: Sequence[Reply]) -> bool:
    errors = (each.text for each in replies if isinstance(each, Status) and each.is_error)
    # After NOSCRIPT, a driver loads its script and tries again.
    return not is_of_library(command) or any(not each.startswith(b"NOSCRIPT") for each in errors)


def is_of_library(message: Sequence[object]) -> bool:
    """Return whether a command or a published message is only the bookkeeping of a library."""
    return bool(OF_LIBRARIES.match(b" ".join(w[:TEXT_MAX] for w in message[:4] if isinstance(w, bytes))))


def command_text(words: Sequence[bytes]) -> str:
    if len(words) > ITEMS_MAX and b" ".join(words[:2]).startswith(b"HSET rq:job:"):
        fields = dict(zip(words[2::2], words[3::2], strict=False))
        words = [
            *words[:2],
            *(w for name in OF_RQ_JOBS if name in fields for w in (name, fields[name])),
            b"...",
        ]
    return _joined(" ", map(_word_text, words))


def _word_text(word: bytes) -> str:
    return (
        _cut(_with_short_ids(word).decode(), VALUE_BYTES_MAX)
        if PLAIN_WORD.fullmatch(word)
        else reply_text(word)
    )


def _with_short_ids(value: bytes) -> bytes:
    return UUID.sub(rb"\1..\2", value)


def _celery_task(value: bytes) -> str:
    """Describe a message of Celery, whose body is in base64. Return "" for any other value."""
    if not value.startswith(b'{"body": '):
        return ""
    try:
        headers = json.loads(value)["headers"]
        arguments = headers["argsrepr"][1:-1].rstrip(","), headers["kwargsrepr"][1:-1]
        text = f"{headers['task']}({', '.join(filter(None, arguments))}) as {headers['id']}"
        return f"<task {repr(_with_short_ids(text.encode()))[2:-1]}>"
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return ""


def reply_text(reply: Reply) -> str:
    match reply:
        case None:
            return "nil"
        case Status(text):
            return _cut(repr(text)[2:-1], TEXT_MAX)
        case bytes():
            value = _with_short_ids(reply)
            start = repr(value[:VALUE_BYTES_MAX])[1:] + ("..." if len(value) > VALUE_BYTES_MAX else "")
            return _cut(_celery_task(reply), TEXT_MAX) or start
        case dict():
            pairs = (f"{reply_text(key)}: {reply_text(value)}" for key, value in reply.items())
            return f"{{{_joined(', ', pairs)}}}"
        case list():
            return f"[{_joined(', ', map(reply_text, reply))}]"
        case _:
            return str(reply)


def _joined(separator: str, texts: Iterable[str]) -> str:
    shown = [*islice(texts, ITEMS_MAX + 1)]
    return _cut(separator.join([*shown[:ITEMS_MAX], "..."] if len(shown) > ITEMS_MAX else shown), TEXT_MAX)


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[:length]}..."
