"""Defines the records and errors of the storage API, and exports its preconditions.

    Rejected
    └── ServerGone               heartbeat of an unknown server: announce it again
    NotApplied
    └── DistributedLockTimeout   another owner held the lock `resource` until the timeout
    InvalidInput
    └── TransactionClosed        a write transaction was used after its commit
    QuorkerError
    └── LeaseLost                another process may have the fetched job

Times: `*_wt` in ms since the epoch, `*_ms` a duration in ms.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_core.jobs.storage_api.commands import (
    HashFieldIs,
    JobInState,
    JobMissing,
    LeaseHeld,
    LockHeld,
    SetHolds,
)

__all__ = [
    "DistributedLockTimeout",
    "HashFieldIs",
    "Invocation",
    "JobData",
    "JobInState",
    "JobMissing",
    "LeaseHeld",
    "LeaseLost",
    "LockHeld",
    "ServerContext",
    "ServerGone",
    "SetHolds",
    "State",
    "TransactionClosed",
]

NO_EXPIRY_MS: Final = -1
"""This is the time to live of a missing key, or of one that does not expire."""


class DistributedLockTimeout(NotApplied):
    """Another owner held the lock until the timeout."""

    def __init__(self, resource: str) -> None:
        super().__init__(resource)
        self.resource = resource

    def __str__(self) -> str:
        return f"the lock on {self.resource!r} was not obtained in time"


class LeaseLost(QuorkerError):
    """Another process may have the fetched job `job_id`. `reason` says why the lease was lost."""

    def __init__(self, job_id: str, reason: str) -> None:
        super().__init__(job_id, reason)
        self.job_id = job_id
        self.reason = reason

    def __str__(self) -> str:
        return f"the lease of the fetched job {self.job_id} is lost: {self.reason}"


class ServerGone(Rejected):
    """The worker was removed, or never announced."""

    def __init__(self, server_id: str) -> None:
        super().__init__("server_gone", server_id)
        self.server_id = server_id


class TransactionClosed(InvalidInput):
    """A write transaction is committed at most once."""


class StateFields(Mapping[str, str | None]):
    """Holds the data fields of a job's state. Field names ignore case, and if several are equal,
    the last one wins."""

    __slots__ = ("_by_fold",)

    def __init__(self, pairs: Mapping[str, str | None]) -> None:
        self._by_fold = {name.casefold(): (name, value) for name, value in pairs.items()}

    def __getitem__(self, name: str) -> str | None:
        return self._by_fold[name.casefold()][1]

    def __iter__(self) -> Iterator[str]:
        return (name for name, _ in self._by_fold.values())

    def __len__(self) -> int:
        return len(self._by_fold)

    def __repr__(self) -> str:
        return f"StateFields({dict(self)!r})"


@dataclass(frozen=True, slots=True)
class Invocation:
    """Describes the call of a job. `args` are bytes that only your program decodes. Commands show
    `queue` as the job's queue, but only `add_to_queue` puts the job into one."""

    task: str
    args: bytes = b""
    queue: str = "default"


@dataclass(frozen=True, slots=True)
class JobData:
    """Describes a job. `state` is None until its first state is set. `created_wt` is in
    milliseconds since the epoch."""

    job_id: str
    invocation: Invocation
    state: str | None
    created_wt: int
    parameters: dict[str, str | None] = field(default_factory=dict[str, "str | None"])


@dataclass(frozen=True, slots=True)
class State:
    """Describes a state of a job. The values of `data` are text or None, and the store ignores the
    case of their names."""

    name: str
    reason: str = ""
    data: Mapping[str, str | None] = field(default_factory=dict[str, "str | None"])


@dataclass(frozen=True, slots=True)
class ServerContext:
    """Describes the capacity and the queues that a worker announces."""

    worker_count: int
    queues: tuple[str, ...]
