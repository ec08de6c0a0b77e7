"""Encodes a session of the playground for the fragment of a link."""

import base64
import json
import zlib
from typing import Final, NamedTuple

from quorker_core.errors import InvalidInput
from quorker_sim.experiments.playground.controls import SENTENCES
from quorker_sim.experiments.playground.session import VisitorAction

BYTES_MAX: Final = 1 << 20


class Setup(NamedTuple):
    """Describes the start of a playground session. `scenario` is the text of a scenario file, or
    empty for the usual cluster of `members`."""

    seed: int = 1
    members: int = 3
    mutant: str = ""
    scenario: str = ""


def encode_link(setup: Setup, actions: list[VisitorAction], now_ms: int) -> str:
    text = json.dumps([setup, actions, now_ms], separators=(",", ":"))
    return base64.urlsafe_b64encode(zlib.compress(text.encode(), 9)).decode().rstrip("=")


def decode_link(code: str) -> tuple[Setup, list[VisitorAction], int]:
    """Return the setup, the actions and the time of the playground session in a shared link. Raises
    `InvalidInput`."""
    try:
        text = zlib.decompressobj().decompress(base64.urlsafe_b64decode(f"{code}=="), BYTES_MAX)
        fields, rows, now_ms = json.loads(text)
        setup = Setup(*fields)
        actions = [VisitorAction(*row) for row in rows]
        if [*map(type, (*setup, now_ms))] == [int, int, str, str, int] and all(map(_is_valid, actions)):
            return setup, sorted(actions, key=lambda action: action.at_ms), now_ms
    except ValueError, TypeError, RecursionError, zlib.error:
        pass
    raise InvalidInput("This link is damaged. Check that it was copied completely.")


def _is_valid(action: VisitorAction) -> bool:
    return [*map(type, action)] == [int, str, int, int] and action.verb in SENTENCES
