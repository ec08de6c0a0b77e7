"""Defines `Connection`, through which apps reach the job store: at a member, over a client or in
memory.

Implemented by `member/node.py`, `client/client.py` and `member/memory.py`.
"""

from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeAlias

from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands.catalogue import STRICT_ORDER, Command, JobGrant, PrefetchJobs, SlotAllocation
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
lazy from quorker_transport.lock_waits import LockWaits

Consistency: TypeAlias = Literal["local", "linearizable"]


def is_linearizable(consistency: Consistency) -> bool:
    """Return whether a read must be linearizable. Raises `InvalidInput` for an unknown word,
    because a misspelling must not weaken a read."""
    if consistency not in ("local", "linearizable"):
        raise InvalidInput(f'consistency is {consistency!r}: give "local" or "linearizable"')
    return consistency == "linearizable"


@dataclass(frozen=True, slots=True)
class QueryResult:
    """Holds the `value` of a query as of log index `applied_index`. The value reflects all writes
    older than `age_ms`, which is -1 if unknown."""

    value: Decoded
    applied_index: int
    age_ms: int


@dataclass(frozen=True, slots=True)
class Status:
    """Describes the health of one member. Times are in milliseconds, and None where unknown.

    `role` is "leader", "follower", "candidate" or "pre-candidate". `leader` is a node id, or 0
    without a leader. `lag` counts the log entries that the member has not applied, and is None
    without a leader. `faulted` says why the member has stopped working, or is "". `contradiction`
    says where the states of members have recently differed. `rejoining` names the data that the
    member may have lost, which keeps it from voting.

    At the leader, `followers` pairs each node id with the number of entries that the follower is
    not known to hold. `unreachable` pairs the id of each unreachable member with the reason.
    """

    node_id: int
    cluster_id: str
    role: str
    term: int
    leader: int
    members: tuple[int, ...]
    commit_index: int
    applied_index: int
    last_index: int
    lag: int | None
    leader_contact_age_ms: int | None
    faulted: str
    version: str = ""
    state_machine: int = 0  # the format level that this member's data needs; peers must support it
    contradiction: str = ""
    rejoining: str = ""
    learners: tuple[int, ...] = ()  # members without a vote
    followers: tuple[tuple[int, int], ...] = ()
    addresses: tuple[tuple[int, str], ...] = ()  # (node, "host:port" or "") of all members
    connected: tuple[int, ...] = ()  # members that this one can reach
    awaiting_vote: tuple[int, ...] = ()  # learners that get a vote once they have caught up
    unreachable: tuple[tuple[int, str], ...] = ()
    level: int = 0  # the format level at which this member applies the log
    # (node, highest format level) for this member and each connected member.
    supports: tuple[tuple[int, int], ...] = ()
    clocks: tuple[tuple[int, int], ...] = ()  # (node, ms that its wall clock is ahead of the leader's)
    raise_in_ms: int | None = None  # time until the leader raises the format level; None at the newest level
    raise_waits_for: str = ""  # what must happen before the format level can rise
    wall_ms: int = 0  # the member's clock
    disk_free_bytes: int = 0
    settings: tuple[tuple[str, str], ...] = ()  # (name, value) of settings that all members should share
    # Tells this cluster from others of the same name. It is "" below level 7, and in a new member.
    cluster_identity: str = ""
    last_term: int = 0  # the term of the entry at `last_index`
    code_version: int = 0  # that of a user's state machine, once this member needs no other one
    # (node, versions) for each member of a state machine: the versions of its classes, as in "1 2".
    code_versions: tuple[tuple[int, str], ...] = ()
    met: tuple[int, ...] = ()  # other members whose directory this one remembers
    moved: tuple[int, ...] = ()  # members whose entries in `addresses` come from --moved, and are not stored
    is_log_blocked: bool = False  # whether a write to the log waits for disk space
    lacks_inodes: bool = False  # whether the disk is full because it has no inode for a further file


OnRefused: TypeAlias = Callable[[JobGrant, bytes, QuorkerError], None]
LENT_MAX: Final = 64


class WorkerHandle(Protocol):
    """Receives jobs and reports outcomes. The session resends `_nowait` reports until answered."""

    async def receive(self) -> Sequence[JobGrant]:
        """Wait for at least one job. Raises `trio.EndOfChannel` once stopped and empty."""
        ...

    def complete_nowait(self, grant: JobGrant, result: bytes, on_refused: OnRefused | None = None) -> None:
        """Report a success. If the store refuses it, call `on_refused(grant, result, error)`."""
        ...

    def fail_nowait(self, grant: JobGrant, error_type: str, message: str, trace: str) -> None: ...

    def report_nowait(self, grant: JobGrant, command: Command, resolve: Resolve) -> None:
        """Report the outcome of a job with any command. `command` must carry the grant's token, so
        that the store refuses it if the lease was lost."""
        ...

    def release_nowait(self, grant: JobGrant) -> None:
        """Return the job to the head of its queue, without using up an attempt."""
        ...

    def prefetch_soon(self, make_request: Callable[[], PrefetchJobs | None]) -> None:
        """Ask the store for jobs in advance, if all slots are in use and the cluster's format level
        allows it.

        `make_request` is called shortly afterwards, so that the outcomes of jobs that have just
        finished are sent first. It returns the command, or None to send nothing. Further calls do
        nothing until then.
        """
        ...

    async def stop(self) -> None:
        """Take no more jobs. Returns once the store confirms; running jobs continue. Jobs that
        `receive` has not returned by then go back to their queues."""
        ...

    async def wait_reported(self) -> None:
        """Wait until the store has answered all reports so far."""
        ...


class Connection(Protocol):
    """Gives access to the job store through a session. Tasks of one trio loop can share it."""

    @property
    def session_id(self) -> int: ...

    @property
    def cluster_identity(self) -> str:
        """Return the last cluster identity that this connection has seen, or ""."""
        ...

    @property
    def default_timeout(self) -> float:
        """Return how many seconds a call waits for the cluster."""
        ...

    @property
    def end_reason(self) -> str:
        """Return why this connection has ended permanently, or "" while it is in use."""
        ...

    def submit(self, command: Command, *, timeout: float | None = None) -> Coroutine[Any, Any, Decoded]:
        """Apply one command exactly once; returns its value.

        `timeout` in seconds (None: the connection's default). Raises `Rejected` if the store
        refuses, `NotApplied` or `Busy` if the command has no effect, `Unknown` if it may have one,
        and `InvalidInput` if it is too large.
        """
        ...

    async def submit_followed(
        self, command: Command, resolve: Resolve, timeout: float | None = None, *, withdraws: bool = False
    ) -> Decoded:
        """Like `submit`, but also pass the outcome to `resolve`, even if the caller is cancelled.

        If the outcome at the timeout is `Unknown`, the session keeps resending the command, and
        calls `resolve` a second time with the final outcome. With `withdraws`, a cancellation drops
        a command that cannot have been applied yet.
        """
        ...

    def submit_nowait(self, command: Command, resolve: Resolve) -> None:
        """Submit a command without waiting, and keep trying until the session ends. Calls
        `resolve(value, error)` on the event loop of the connection."""
        ...

    @property
    def lease_seconds(self) -> float:
        """Return how long the session certainly lives, by this process's clock (guarantee T3)."""
        ...

    @property
    def locks(self) -> LockWaits:
        """Return the callers that wait for locks, whom this connection wakes."""
        ...

    async def query(
        self, name: str, args: dict[str, Decoded], *, consistency: Consistency = "local"
    ) -> QueryResult:
        """Run a query. A `local` read is monotonic and sees this session's own acknowledged
        writes."""
        ...

    async def status(self) -> Status: ...

    async def wait_finished(self, job_id: str, timeout: float) -> None:
        """Wait until the job is finished or unknown. Raises `trio.TooSlowError` after `timeout`."""
        ...

    def lend_slot(self, queue: str) -> AbstractContextManager[None]:
        """Give this connection's worker an extra slot for `queue` during the block.

        At most `LENT_MAX` extra slots exist at a time.
        """
        ...

    def worker(
        self,
        queues: Sequence[str],
        slots: int,
        on_cancel: Callable[[int, str], None],
        division: SlotAllocation = STRICT_ORDER,
        tasks: Sequence[str] = (),
        durable: Sequence[tuple[str, int]] = (),
    ) -> AbstractAsyncContextManager[WorkerHandle]:
        """Subscribe to queues with `slots` jobs at a time.

        The first queue is the most urgent, unless `division` says otherwise. `on_cancel(token,
        reason)` is called when a running job must stop. `tasks` has the names of the worker's
        tasks, which must pass `bounds.task_names`. `durable` has the name and version of each
        durable task.
        """
        ...
