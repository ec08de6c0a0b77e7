"""Describes users' values, and the messages of their protocols, in plain words for stories."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from quorker_core.packing import UserValue
from quorker_sim.world.text import (
    Text,
    fill,
    joined,
)

COMMANDS_SHOWN: Final = 4
VALUE_CHARS_MAX: Final = 120
_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")


@dataclass(frozen=True, slots=True)
class Foreign:
    """Holds a message between the hosts of another protocol (see `quorker_sim.Hosts`)."""

    said: object


@dataclass(frozen=True, slots=True)
class Request:
    """Carries a call of `SimulatedClient.ask`."""

    number: int
    value: UserValue


@dataclass(frozen=True, slots=True)
class Reply:
    """Carries a host's answer to the request `number`."""

    number: int
    value: UserValue


class Replied(NamedTuple):
    """Is the body of a member's answer to a command. `outcome` says it in words."""

    session: int
    seq: int
    outcome: str


def text_of(value: object) -> str:
    """Return the `repr` of a user's value, without the addresses of objects."""
    return _ADDRESS.sub("", repr(value))


def format_value(value: object) -> str:
    """Return a user's value as a short text that is the same in every process."""
    text = text_of(value)
    return text if len(text) <= VALUE_CHARS_MAX else f"{text[: VALUE_CHARS_MAX - 1]}…"


def shortened(names: Sequence[str], shown: int = COMMANDS_SHOWN) -> str:
    more = len(names) - shown
    return Text(joined(", ", names[:shown]), fill(" and {} more", more) if more > 0 else "")


def format_foreign(message: Foreign) -> str:
    said = message.said
    if isinstance(said, Request):
        return f"request {said.number}: {said.value!r}"
    if isinstance(said, Reply):
        return f"answer to request {said.number}: {said.value!r}"
    return repr(said)
