"""Which commands are accepted when new work is refused: those that finish or renew what exists.

Refusing a completion or a renewal would make jobs run twice; refusing a new job only makes its
caller wait. An overloaded leader accepts urgent commands; one whose disk is nearly full also those
that delete jobs or let workers finish them.
"""

from __future__ import annotations

from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import BadEntry, decode_group

OVERTAKING: Final = (c.KeepAlive, c.CompleteJob, c.CompleteJobs, c.FailJob, c.ReleaseJob, c.ReleaseLock)
"""They answer something that has arrived, so they may overtake older commands of their session."""

NEEDING_NO_SPACE: Final = (
    *OVERTAKING,
    *(c.DeleteJob, c.Subscribe, c.FetchJobs, c.RemoveRecurring, c.PauseRecurring),
    *(c.FetchNext, c.RenewFetched, c.AckFetched, c.RequeueFetched, c.ExpireJob),
    *(c.Unlock, c.Heartbeat, c.RemoveServer, c.RemoveTimedOutServers),
    *(c.ExpireHash, c.ExpireList, c.ExpireSet),
    *(c.RemoveHash, c.RemoveSet, c.RemoveFromSet, c.RemoveFromList, c.TrimList),
)
"""Small, and they store nothing that stays: a nearly full disk has room for them."""

_SESSIONS: Final = (c.OpenSession, c.ReplaceSessions, c.CloseSession, c.SuspendSessions)
_OVERTAKING_OPS: Final = frozenset(each.OP for each in OVERTAKING)
_RENEWAL_OPS: Final = frozenset({c.KeepAlive.OP})
_RENEWAL_BYTES_MAX: Final = 32
_SMALL_OPS: Final = frozenset(each.OP for each in NEEDING_NO_SPACE)
_URGENT_OPS: Final = frozenset(each.OP for each in (*OVERTAKING, *_SESSIONS))
_NEEDING_NO_SPACE_OPS: Final = frozenset(each.OP for each in (*NEEDING_NO_SPACE, *_SESSIONS))


def may_overtake(op: int) -> bool:
    """Whether commands of this kind are in `OVERTAKING`."""
    return op in _OVERTAKING_OPS


def needs_no_space(op: int) -> bool:
    """Whether commands of this kind are in `NEEDING_NO_SPACE`."""
    return op in _SMALL_OPS


def is_urgent(group: bytes) -> bool:
    """Whether every command of the group outranks new work."""
    return _has_only(_URGENT_OPS, group)


def is_renewal(group: bytes) -> bool:
    """Whether it only renews its session, so that no caller waits for it."""
    return len(group) <= _RENEWAL_BYTES_MAX and _has_only(_RENEWAL_OPS, group)


def fits_full_disk(group: bytes) -> bool:
    """Whether a member whose disk is nearly full accepts every command of the group."""
    return _has_only(_NEEDING_NO_SPACE_OPS, group)


def _has_only(ops: frozenset[int], group: bytes) -> bool:
    try:
        decoded = decode_group(group)
    except BadEntry:
        return False
    return all(_is_one_of(ops, numbered) for numbered in decoded.commands)


def _is_one_of(ops: frozenset[int], numbered: Any) -> bool:
    match numbered:
        case [_, [int(op), *_]]:
            return op in ops
        case _:
            return False
