"""Encodes and decodes log entries.

An entry is msgpack `[lt, wt, groups]`, with its log time and wall time. Each group is msgpack
`[session, acked_below, [[seq, command], ...]]`.

`encode_*` is what members propose; `decode_*` raises only `BadEntry`. Commands in a group stay in
wire form, so that a bad one does not affect the others.
"""

from collections.abc import Sequence
from typing import NamedTuple

from quorker_core import packing
from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.bounds import INSTANT_MAX, INT64_MAX, SEQUENCE_MAX
from quorker_core.packing import Decoded


class BadEntry(ValueError):
    """A log entry or one of its groups cannot be decoded. It has no effect on any member."""


class CommandBatch(NamedTuple):
    """Holds one log entry: its log time, its wall time, and its groups of commands, which are still
    encoded."""

    lt: int
    wt: int
    groups: list[bytes]


class CommandGroup(NamedTuple):
    """Holds the numbered commands of one session. The session has received the replies to all
    commands with a sequence number below `acked_below`."""

    session: int
    acked_below: int
    commands: list[Decoded]


def encode_entry(lt: int, wt: int, groups: Sequence[bytes]) -> bytes:
    return packing.packb((lt, wt, groups))


def encode_group(session: int, acked_below: int, commands: Sequence[tuple[int, object]]) -> bytes:
    return packing.packb((session, acked_below, commands))


def _numbers_and_array(data: bytes, what: str) -> tuple[int, int, list[Decoded]]:
    """Unpack two integers and an array. A `match` would take ten times as long as the unpacking."""
    try:
        found: Decoded = packing.unpackb(data, strict_map_key=False)
    except packing.ERRORS as error:
        raise BadEntry(f"not msgpack: {type(error).__name__}") from None
    if type(found) is not list or len(found) != 3:  # pyright: ignore[reportUnknownArgumentType]  # the element type is unknown
        raise BadEntry(f"not {what}")
    first, second, items = found  # pyright: ignore[reportUnknownVariableType]  # checked next
    if not (isinstance(first, int) and isinstance(second, int) and type(items) is list):  # pyright: ignore[reportUnknownArgumentType]
        raise BadEntry(f"not {what}")
    return int(first), int(second), items  # pyright: ignore[reportUnknownVariableType]


def decode_entry(data: bytes) -> CommandBatch:
    """Decode a log entry into a `CommandBatch`, whose groups of commands stay encoded, or raise
    `BadEntry`."""
    lt, wt, groups = _numbers_and_array(data, "[lt, wt, groups]")
    if not (0 <= lt <= INSTANT_MAX and 0 <= wt <= INSTANT_MAX):
        raise BadEntry("times out of bounds")
    for group in groups:
        if type(group) is not bytes:
            raise BadEntry("a group is not bytes")
    batch: CommandBatch = new_tuple(CommandBatch, (lt, wt, groups))
    return batch


def decode_group(data: bytes) -> CommandGroup:
    """Return the commands of one session."""
    session, acked_below, commands = _numbers_and_array(data, "[session, acked_below, commands]")
    if not (0 <= session <= INT64_MAX and 0 <= acked_below <= SEQUENCE_MAX):
        raise BadEntry("session or sequence out of bounds")
    group: CommandGroup = new_tuple(CommandGroup, (session, acked_below, commands))
    return group


def decode_command(data: bytes) -> Decoded:
    """Return the unchecked wire form of one packed command, or None if it is not msgpack."""
    try:
        return packing.unpackb(data, strict_map_key=False)
    except packing.ERRORS:
        return None


def decode_numbered(commands: list[Decoded]) -> list[Decoded]:
    """Check that each command is a pair of sequence number and wire form, and return the pairs."""
    item: Decoded
    for item in commands:
        if type(item) is not list or len(item) != 2:  # pyright: ignore[reportUnknownArgumentType]  # the element type is unknown
            raise BadEntry("not [sequence, command]")
        seq = item[0]  # pyright: ignore[reportUnknownVariableType]  # checked next
        if type(seq) is not int or not 0 <= seq <= SEQUENCE_MAX:  # pyright: ignore[reportUnknownArgumentType]
            raise BadEntry("a sequence out of bounds")
    return commands
