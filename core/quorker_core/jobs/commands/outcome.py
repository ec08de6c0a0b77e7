"""Defines the replies and notices that applying one log entry produces.

Every member computes the same outcome, and delivers the parts for the sessions that it hosts.
"""

from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, TypeAlias

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.records.finished import Record
from quorker_core.packing import Decoded

Reply: TypeAlias = tuple[Literal[0], Decoded] | tuple[Literal[1], str, str]
"""A reply is (0, value), or (1, reason, detail) for a refusal, which has no effect."""

OK: Final[Reply] = (0, None)
YES: Final[Reply] = (0, True)
NO: Final[Reply] = (0, False)

NoticeKind: TypeAlias = Literal["job", "lock", "cancel", "session_closed"]


class LockGrant(NamedTuple):
    """Notifies the waiter with this `ticket` that it holds the lock."""

    resource: str
    token: int
    ticket: int


class Cancellation(NamedTuple):
    """Tells a session to stop a job. The store will refuse any report that carries this token."""

    token: int
    job_id: str
    reason: str


class Notice(NamedTuple):
    """Carries an event to a session: a granted job or lock, a cancelled job, or the reason why the
    session ended."""

    session: int
    kind: NoticeKind
    payload: JobGrant | LockGrant | Cancellation | str


class DigestClaim(NamedTuple):
    """Holds the digest of the store that member `node` had after it applied log index `at`."""

    at: int
    node: int
    digest: bytes


class Deferred(NamedTuple):
    """Holds a command, in wire form, that was not applied because the jobs `job_ids` are not in
    memory and may be in the history on disk."""

    session: int
    sequence: int
    command: Decoded
    job_ids: tuple[str, ...]


class _Unrecorded:
    """Holds the fields of `ApplyResult` that flight recordings leave out."""

    __slots__ = (
        "deferred",
        "evicted",
        "records",
        "suspended",
        "taken_in_turn",
    )
    deferred: list[Deferred]
    evicted: list[str]
    records: list[Record]  # finished jobs that move to the history
    suspended: list[int]  # the sessions that lost their slots because they seemed to be disconnected
    taken_in_turn: list[str]  # for the simulator: the jobs taken from queues with limit keys or tenants


@dataclass(slots=True, init=False)
class ApplyResult(_Unrecorded):
    """Collects the outcome of one log entry.

    `finished` lists the jobs that ended, and `evicted` the jobs that were removed for new ones.
    `faults` describes input that could not be applied. `claims` has the digests to compare.
    """

    replies: list[tuple[int, int, Reply]]
    notices: list[Notice]
    finished: list[str]
    faults: list[str]
    claims: list[DigestClaim]

    def __init__(  # hand-written, because default factories would be four times as slow
        self,
        replies: list[tuple[int, int, Reply]] | None = None,
        notices: list[Notice] | None = None,
        finished: list[str] | None = None,
        faults: list[str] | None = None,
        claims: list[DigestClaim] | None = None,
    ) -> None:
        self.replies = [] if replies is None else replies
        self.notices = [] if notices is None else notices
        self.finished = [] if finished is None else finished
        self.faults = [] if faults is None else faults
        self.claims = [] if claims is None else claims
        self.evicted = []  # type: ignore[misc]  # mypy misses the slots of the base
        self.deferred = []  # type: ignore[misc]  # as for `evicted`
        self.records = []  # type: ignore[misc]  # as for `evicted`
        self.suspended = []  # type: ignore[misc]  # as for `evicted`
        self.taken_in_turn = []  # type: ignore[misc]  # as for `evicted`


def rejected(reason: str, detail: str = "") -> Reply:
    return (1, reason, detail)


def done(value: object) -> Reply:
    return (0, value)
