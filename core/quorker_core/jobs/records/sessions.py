"""Defines the records of a client's session, and of the leases under which it holds jobs."""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.table import Row, without_defaults

LEASE_ROW: Final = 5


class LeaseKind(IntEnum):
    """Says how a session got a job."""

    DISPATCHED = 0  # granted to a free slot of a subscribed session
    PULLED = 1  # taken by `FetchJobs`; uses no slot
    FETCHED = 2  # taken by a storage API call; keeps the job's state, and must be renewed
    PREFETCHED = 3  # taken by `PrefetchJobs`, in addition to the slots of the session


BUSY_KINDS: Final = frozenset({LeaseKind.DISPATCHED, LeaseKind.PREFETCHED})
"""Leases of these kinds count in `Session.busy`."""


class Lease(NamedTuple):
    """Records that a session holds a job. `session` is 0 for a fetch outside any session.

    `since_lt` is the time of the grant or the last renewal. The job times out unless it is reported
    by `deadline_lt`, which is 0 without a timeout. `limit_key` is the key whose limit the job
    counts against, or "". `start_by_wt` is the job's start deadline, and `had_key` says whether the
    start freed its unique key. Both are restored if the worker postpones the job. `lent_to` is the
    token of the last job that borrowed this job's share of a concurrency limit.
    """

    token: int
    job_id: str
    queue: str
    session: int
    kind: LeaseKind
    since_lt: int
    since_wt: int
    deadline_lt: int = 0
    limit_key: str = ""
    start_by_wt: int = 0
    had_key: bool = False
    tenant: str = ""
    lent_to: int = 0


class Session:
    """Holds the store's state for one client. `replies` has its unacknowledged replies.

    `asked` is the number of slots that the client requested. `slots` equals `asked`, but is 0 while
    the session is paused or `suspended`. A session is suspended from the loss of its connection
    until its next command. `busy` counts its dispatched and prefetched jobs, and `turn` is its
    position in the order in which sessions get jobs. `shares` divides the slots among its queues,
    or is None if the queues are served in strict order. `tasks` names the tasks that it can run,
    and is empty if they are unknown.

    `leases`, `locks` (token to resource, except for locks with a ttl) and `waits` (ticket to
    resource) end with the session.
    """

    __slots__ = (
        "acked_below", "asked", "busy", "expires_lt", "id", "leases", "locks", "name", "nonce", "opened_wt", "queues",
        "replies", "shares", "slots", "suspended", "task_set", "tasks", "ttl_ms", "turn", "versions", "waits",
    )  # fmt: skip

    def __init__(self, session_id: int, name: str, nonce: int, ttl_ms: int, lt: int, wt: int) -> None:
        self.id = session_id
        self.name = name
        self.nonce = nonce
        self.ttl_ms = ttl_ms
        self.expires_lt = lt + ttl_ms
        self.opened_wt = wt
        self.acked_below = 0
        self.replies: dict[int, Reply] = {}
        self.queues: tuple[str, ...] = ()
        self.tasks: tuple[str, ...] = ()
        self.task_set: frozenset[str] = frozenset()  # the same task names as a set, for fast lookups
        self.versions: dict[str, int] = {}  # the version of each of the session's durable tasks
        self.slots = self.asked = self.busy = self.turn = 0
        self.suspended = False
        self.shares: Shares | None = None
        self.leases: dict[int, None] = {}
        self.locks: dict[int, str] = {}
        self.waits: dict[int, str] = {}

    def declare(self, tasks: tuple[str, ...], versions: Iterable[tuple[str, int]]) -> None:
        self.tasks = tasks
        self.task_set = frozenset(tasks)
        self.versions = dict(versions)

    def may_have(self, task: str) -> bool:
        return not self.tasks or task in self.task_set


class ServerPause(NamedTuple):
    """Records who paused a worker, why and when. The pause covers all sessions with its name."""

    reason: str
    author: str
    since_wt: int


class Shares:
    """Divides the slots of a session among its queues. Each attribute is a dict by queue.

    `weights` is empty if the queues are served in strict order. `slots` is empty if only the
    session's total is limited. `credit` has each queue's balance in the weighted round robin of
    `choose`, and sums to 0. `busy` counts the dispatched jobs.
    """

    __slots__ = ("busy", "credit", "slots", "weights")

    def __init__(self, queues: Sequence[str], weights: Iterable[int], slots: Iterable[int]) -> None:
        self.weights = dict(zip(queues, weights, strict=False))
        self.slots = dict(zip(queues, slots, strict=False))
        self.credit = dict.fromkeys(self.weights, 0)
        self.busy: dict[str, int] = {}

    def has_capacity(self, queue: str) -> bool:
        return not self.slots or self.busy.get(queue, 0) < self.slots[queue]

    def count(self, queue: str, change: int) -> None:
        """Count that a job of this queue was dispatched (1), or that its lease ended (-1)."""
        busy = self.busy.get(queue, 0) + change
        if busy:
            self.busy[queue] = busy
        else:
            del self.busy[queue]

    def choose(self, queues: Sequence[str]) -> str:
        """Return the queue that gets the next slot, out of these non-empty queues. Without weights
        it is the first queue. With weights, the choices are spread as evenly as possible.

        Smooth weighted round robin: each queue gets its weight as credit, the one with the most is
        chosen and pays for all. Empty queues neither get nor pay, so they cannot save up.
        """
        if not self.weights:
            return queues[0]
        total = 0
        for queue in queues:
            self.credit[queue] += self.weights[queue]
            total += self.weights[queue]
        chosen = max(queues, key=self.credit.__getitem__)
        self.credit[chosen] -= total
        return chosen


def lease_row(lease: Lease) -> Row:
    return (LEASE_ROW, *without_defaults(lease, "limit_key", "start_by_wt", "tenant", "lent_to"))
