"""Shortens commands and replies for the story of a run, and escapes what is not printable."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from quorker_sim.framework.programs.services.redis.resp import Reply, Status

ITEMS_MAX: Final = 8
VALUE_BYTES_MAX: Final = 48
TEXT_MAX: Final = 120
PLAIN_WORD: Final = re.compile(rb"[!#-&(-~]+")  # printable, without spaces and quotes


def command_text(words: Sequence[bytes]) -> str:
    texts = (_cut(w.decode(), VALUE_BYTES_MAX) if PLAIN_WORD.fullmatch(w) else reply_text(w) for w in words)
    return _joined(" ", texts)


def reply_text(reply: Reply) -> str:
    match reply:
        case None:
            return "nil"
        case Status(text):
            return _cut(repr(text)[2:-1], TEXT_MAX)
        case bytes():
            return repr(reply[:VALUE_BYTES_MAX])[1:] + "..." * (len(reply) > VALUE_BYTES_MAX)
        case dict():
            pairs = (f"{reply_text(key)}: {reply_text(value)}" for key, value in reply.items())
            return f"{{{_joined(', ', pairs)}}}"
        case list():
            return f"[{_joined(', ', map(reply_text, reply))}]"
        case _:
            return str(reply)


def _joined(separator: str, texts: Iterable[str]) -> str:
    shown = [*islice(texts, ITEMS_MAX + 1)]
    return _cut(separator.join(shown[:ITEMS_MAX] + ["..."] * (len(shown) > ITEMS_MAX)), TEXT_MAX)


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[:length]}..."
