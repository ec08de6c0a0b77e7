"""Defines what callers need to know about sessions, so that they need not import the session and
Raft."""

from collections.abc import Callable
from typing import Final, TypeAlias

from quorker_core.errors import QuorkerError
from quorker_core.packing import Decoded

LEASE_SHARE: Final = 0.8
"""A client gives up its jobs and locks after this share of the session's ttl, counted from when it
sent its last answered command (guarantee T3)."""
FETCH_RENEW_MS_MAX: Final = 10_000  # so that a holder soon notices a lowered limit, however long it was
# This timeout is so long that a command is in effect resent until the session ends.
OUTCOME_DEADLINE_MS: Final = 365 * 24 * 3600 * 1000
GROUP_BYTES_MAX: Final = 768 * 1024  # a command that is larger than this is sent in a group of its own

Resolve: TypeAlias = Callable[[Decoded, QuorkerError | None], None]
"""This callback gets the outcome of a command once, as (value, None) or (None, error)."""
