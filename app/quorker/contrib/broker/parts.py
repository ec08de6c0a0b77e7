"""Stores a text that is too long for one command as several hashes, called its parts."""

from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import shortened
from quorker.contrib.broker.results import VALUE, read_values, store_value

PART_CHARS: Final = 512 * 1024  # A part fits into a command even at four bytes per character.
TEXT_CHARS_MAX: Final = 64 * 1024 * 1024


class Parts(NamedTuple):
    """Refers to the parts of a text. The digest reveals parts that were overwritten meanwhile."""

    key: str
    total: int
    digest: str

    @property
    def keys(self) -> list[str]:
        return [shortened(f"{self.key}.part-{number}") for number in range(self.total)]


def store_parts(client: ClusterClient, key: str, text: str, ttl_ms: int | None, *, evictable: bool) -> Parts:
    starts = range(0, len(text), PART_CHARS)
    parts = Parts(key, len(starts), _digest(text))
    for own_key, start in zip(parts.keys, starts, strict=True):
        store_value(client, own_key, {VALUE: text[start : start + PART_CHARS]}, ttl_ms, evictable=evictable)
    return parts


def read_parts(client: ClusterClient, parts: Parts) -> str | None:
    """Return the whole text, or None if a part has expired or was evicted."""
    found = client.call(partial(read_values, client, parts.keys))
    text = "".join([each.get(VALUE) or "" for each in found if each])
    return text if _digest(text) == parts.digest else None


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()
