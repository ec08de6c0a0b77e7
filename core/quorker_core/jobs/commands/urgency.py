"""Finds the urgency of commands that are already encoded. `declaration.Urgency` has the rules."""

from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import BadEntry, decode_group
from quorker_core.packing import Decoded


def _at_least(urgency: c.Urgency) -> frozenset[int]:
    return frozenset(op for op, each in c.COMMANDS.items() if urgency <= each.URGENCY)


_OVERTAKING_OPS: Final = _at_least(c.Urgency.REPORT)
_URGENT_OPS: Final = _at_least(c.Urgency.SESSION)
_NEEDING_NO_SPACE_OPS: Final = _at_least(c.Urgency.CLEANUP)
_SMALL_OPS: Final = _NEEDING_NO_SPACE_OPS - _URGENT_OPS | _OVERTAKING_OPS
_RENEWAL_OPS: Final = frozenset({c.KeepAlive.OP})
_RENEWAL_BYTES_MAX: Final = 32


def may_overtake(op: int) -> bool:
    """Return whether the command may be sent ahead of older commands of its session."""
    return op in _OVERTAKING_OPS


def needs_no_space(op: int) -> bool:
    """Return whether the command is a cleanup or a report, which a nearly full disk accepts."""
    return op in _SMALL_OPS


def is_urgent(group: bytes) -> bool:
    """Return whether an overloaded leader accepts every command of the group."""
    return _has_only(_URGENT_OPS, group)


def is_renewal(group: bytes) -> bool:
    """Return whether the group only renews its session, so that no caller waits for it."""
    return len(group) <= _RENEWAL_BYTES_MAX and _has_only(_RENEWAL_OPS, group)


def fits_full_disk(group: bytes) -> bool:
    """Return whether a member whose disk is nearly full accepts every command of the group."""
    return _has_only(_NEEDING_NO_SPACE_OPS, group)


def _has_only(ops: frozenset[int], group: bytes) -> bool:
    try:
        decoded = decode_group(group)
    except BadEntry:
        return False
    return all(_is_one_of(ops, numbered) for numbered in decoded.commands)


def _is_one_of(ops: frozenset[int], numbered: Decoded) -> bool:
    match numbered:
        case [_, [int(op), *_]]:
            return op in ops
        case _:
            return False
