"""What applying one log entry leads to: replies and notices. Nothing here survives the apply.

Every member computes the same outcome and uses of it what concerns the sessions it hosts.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar, Final, Literal, NamedTuple, TypeAlias

from quorker_core.jobs.commands.new_job import JobGrant

Value: TypeAlias = Any
"""What msgpack can pack, with tuples for arrays."""

Reply: TypeAlias = tuple[Literal[0], Value] | tuple[Literal[1], str, str]
"""(0, value): done. (1, reason, detail): refused without any effect; `reason` is a stable word."""

OK: Final[Reply] = (0, None)
YES: Final[Reply] = (0, True)
NO: Final[Reply] = (0, False)

NoticeKind: TypeAlias = Literal["job", "lock", "cancel", "session_closed"]


class LockGrant(NamedTuple):
    """`ticket` is the place in the line that this grant belongs to."""

    resource: str
    token: int
    ticket: int


class Cancelled(NamedTuple):
    """A job of this session must stop: what it reports under this token will be refused."""

    token: int
    job_id: str
    reason: str


class Notice(NamedTuple):
    """To the member that hosts `session`. Payload: job: JobGrant, lock: LockGrant, cancel:
    Cancelled, session_closed: the reason."""

    session: int
    kind: NoticeKind
    payload: JobGrant | LockGrant | Cancelled | str


class DigestClaim(NamedTuple):
    """The chain of `node` after the entry `at`."""

    at: int
    node: int
    digest: bytes


class _Unrecorded:
    """What recordings of 0.1.0 lack."""

    __slots__ = ("evicted",)
    evicted: list[str]


@dataclass(slots=True, init=False)
class ApplyResult(_Unrecorded):
    """`finished`: jobs that succeeded, failed, were deleted or quarantined. `faults`: what was not
    understood and had no effect. `claims`: digests that members claim. `evicted`: ended jobs that
    made room for new ones."""

    NAME: ClassVar[str] = "Outcome"  # in recordings
    replies: list[tuple[int, int, Reply]]
    notices: list[Notice]
    finished: list[str]
    faults: list[str]
    claims: list[DigestClaim]

    def __init__(  # one for every entry: factories of fields cost four times as much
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


def rejected(reason: str, detail: str = "") -> Reply:
    return (1, reason, detail)


def done(value: Value) -> Reply:
    return (0, value)
