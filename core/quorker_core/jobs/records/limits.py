"""Defines the limits of the store. They are replicated state, so that every member decides alike.

They change only through the log (`SetLimits`). Sizes are estimates in bytes that depend on the
records alone; times are in milliseconds.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields, replace
from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.bounds import DURATION_MAX, INT64_MAX

STATES_MAX: Final = 50
_SECOND: Final = 1000
_DAY: Final = 24 * 3600 * _SECOND


@dataclass(frozen=True, slots=True)
class StoreLimits:
    """Holds the limits and default durations of a store.

    Work that finishes jobs may use `reserve_percent` of `max_state_bytes`. A worker may report a
    job until `timeout_grace_ms` after its timeout. One maintenance command handles `piece` records.
    A job whose task no worker has is quarantined after `untaken_ms`, which is 0 at the first format
    level, where a job is granted even to a worker that lacks its task. The leader takes back a
    fetch of the storage API that was not renewed for `invisibility_ms`.
    """

    max_jobs: int = 1_000_000
    max_state_bytes: int = 3 * 2**29
    reserve_percent: int = 125
    max_lost_deliveries: int = 10
    history_max: int = STATES_MAX  # how many past states a job keeps
    succeeded_ttl_ms: int = _DAY
    deleted_ttl_ms: int = _DAY
    failed_ttl_ms: int = 7 * _DAY
    invisibility_ms: int = 300 * _SECOND
    timeout_grace_ms: int = 30 * _SECOND
    max_sessions: int = 10_000
    max_session_leases: int = 1024
    max_session_locks: int = 1024
    max_queues: int = 10_000
    max_locks: int = 100_000
    piece: int = 500
    max_recurring: int = 10_000
    max_batches: int = 100_000
    untaken_ms: int = 0

    @property
    def dispatch_max(self) -> int:
        """Return how many jobs one log entry may take from the queues. By default, that is as many
        as one command can enqueue."""
        return 2 * self.piece

    def values(self) -> tuple[int, ...]:
        """Return the limits that the store's format level supports, in the order of
        `SetLimits.values`."""
        values = _values(self)
        return values if self.untaken_ms else values[:-1]

    @classmethod
    def from_values(cls, values: Sequence[int | None], now: StoreLimits | None = None) -> StoreLimits:
        """Build limits from values. A missing value is the default, and None keeps that of `now`.
        Raises ValueError for a bad value."""
        known = fields(cls)
        if len(values) > (len(known) if now is None else len(now.values())):
            raise ValueError("more limits than this version knows")
        before = _values(now or DEFAULT_LIMITS)
        wanted = [old if value is None else value for old, value in zip(before, values, strict=False)]
        for each, value in zip(known, wanted, strict=False):
            low, high = range_of(each.name)
            if type(value) is not int or not low <= value <= high:
                raise ValueError(f"{each.name} must be from {low} to {high}")
        limits = cls(*wanted)
        return limits if limits.untaken_ms or now is None else replace(limits, untaken_ms=now.untaken_ms)


def range_of(name: str) -> tuple[int, int]:
    """Return the lowest and the highest value that a limit may have."""
    return _BOUNDS.get(name, (1, INT64_MAX))


_values: Callable[[StoreLimits], tuple[int, ...]] = attrgetter(*[each.name for each in fields(StoreLimits)])
"""Returns all fields, in a hundredth of the time of `dataclasses.astuple`."""
_BOUNDS: Final[dict[str, tuple[int, int]]] = {
    "reserve_percent": (100, 1000),
    "history_max": (1, STATES_MAX),
    "succeeded_ttl_ms": (0, DURATION_MAX),
    "deleted_ttl_ms": (0, DURATION_MAX),
    "failed_ttl_ms": (0, DURATION_MAX),
    "invisibility_ms": (1, DURATION_MAX),
    "timeout_grace_ms": (0, DURATION_MAX),
    "max_queues": (1, 1_000_000),
    "max_session_leases": (1, 1024),
    "max_session_locks": (1, 1024),
    "piece": (1, 10_000),
    "untaken_ms": (1, DURATION_MAX),
}

DEFAULT_LIMITS: Final = StoreLimits()
