"""Defines the records of the store: jobs, leases, locks, sessions, queues, batches, recurring jobs.

`Job`, `StateRecord` and `Lease` are immutable and replaced on change, so a copy of a table is a
consistent snapshot. `order` and `created` come from a running number that rises with every change.
`*_lt` is log time, `*_wt` wall time, both in milliseconds; 0 means "none".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands.bounds import MISFIRE, Pairs
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE, NewJob
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.ordered import OrderedRows, Timeline
from quorker_core.jobs.tables.lifecycle import FAILED, SUCCEEDED
from quorker_core.jobs.tables.table import FIRST_WEIGHTS

StateData: TypeAlias = tuple[tuple[str, str | int | None], ...]

RECURRING_BYTES: Final = 2000


class StateRecord(NamedTuple):
    """A state that a job entered, at the log entry `log_index`. `data` of the store's own states:

    Enqueued: none. Scheduled: `due_wt`, and from level 4 on `due_lt` if it waits for a delay.
    Processing: `worker` (session name), `token`. Succeeded: `latency_ms` (to the start: at level 3
    from the creation, then from when it could start), `duration_ms`. Failed: `error_type`,
    `message`, `trace`, `attempt`. Awaiting: `parent_id`, `on`.
    """

    name: str
    reason: str
    at_wt: int
    data: StateData
    log_index: int = 0


class Job(NamedTuple):
    """One job. `current` is None until a state is set; it need not be the last of `history`.

    `order`: of the last change of state, so that jobs of a state are listed by time. `failures`:
    attempts spent; `deliveries`: grants; `lost`: deliveries whose worker vanished. `token`: the
    lease of a dispatched job.
    """

    id: str
    spec: NewJob
    created: int
    created_wt: int
    current: StateRecord | None
    history: tuple[StateRecord, ...]
    order: int
    failures: int = 0
    deliveries: int = 0
    lost: int = 0
    token: int = 0
    due_wt: int = 0
    expires_lt: int = 0
    result: bytes | None = None
    parameters: Pairs = ()
    size: int = FIRST_WEIGHTS.job

    @property
    def state(self) -> str:
        """The name of the current state, "" when there is none."""
        return self.current.name if self.current else ""

    @property
    def due_lt(self) -> int:
        """The log time at which the job's delay ends; 0 if it has no delay, or was scheduled below
        level 4."""
        data = self.current.data if self.current and self.due_wt else ()
        name, due_lt = data[1] if len(data) > 1 else ("", 0)
        return due_lt if name == "due_lt" and isinstance(due_lt, int) else 0


class LeaseKind(IntEnum):
    """How a session got a job."""

    DISPATCHED = 0  # to a free slot of a subscribed session
    PULLED = 1  # by FetchJobs; takes no slot
    FETCHED = 2  # by a storage API call; the state stays, and it must be renewed
    PREFETCHED = 3  # by PrefetchJobs, beyond the slots of the session


BUSY_KINDS: Final = frozenset({LeaseKind.DISPATCHED, LeaseKind.PREFETCHED})
"""Leases of these kinds count in `Session.busy`."""


class Lease(NamedTuple):
    """A session's lease of a job. `session` is 0 for a fetch outside any session; `since_lt` moves
    with a renewal. `deadline_lt`: when an unreported job has failed by timeout; 0 without one.
    `limit_key`: the key that it counts under; "" for none. `start_by_wt`, `had_key`: the job's
    latest start and whether it had its unique key, to restore both if its worker postpones it."""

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


class PriorityLevel:
    """The jobs of one priority in a queue: those returned to the head, then those appended."""

    __slots__ = ("back", "front")

    def __init__(self) -> None:
        self.front: dict[int, str] = {}  # negative positions, the newest is the head
        self.back = Timeline()

    def __len__(self) -> int:
        return len(self.front) + len(self.back)

    def head(self, most: int) -> list[tuple[int, str]]:
        """Return (position, job id) of one to `most` of the first entries."""
        return [*(islice(reversed(self.front.items()), most) if self.front else self.back.head(most))]

    def drop_head(self, count: int) -> None:
        """Remove the first `count` of the entries that `head` has just returned."""
        if not self.front:
            self.back.drop_head(count)
            return
        for _ in range(count):
            self.front.popitem()

    def remove(self, position: int) -> None:
        if position > 0:
            self.back.remove(position)
        else:
            del self.front[position]


class Queue:
    """One queue of job ids.

    `levels` has its entries by priority, and `priorities` lists these, most urgent first. `fetched`
    has its leased jobs by token, and `ready` the sessions with a free slot, in turn. `length`
    includes the `limited` jobs, which wait in limit queues. `open_limits` has (-priority, position,
    key) of the first job of each limit queue that may start.
    """

    __slots__ = (
        "author",
        "fetched",
        "length",
        "levels",
        "limited",
        "name",
        "open_limits",
        "paused",
        "paused_wt",
        "priorities",
        "ready",
        "reason",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.levels: dict[int, PriorityLevel] = {}
        self.priorities: list[int] = []
        self.length = self.limited = 0
        self.open_limits: OrderedRows[tuple[int, int, str]] = OrderedRows()
        self.fetched: dict[int, str] = {}
        self.ready: dict[int, None] = {}
        self.paused = False
        self.reason = self.author = ""
        self.paused_wt = 0

    @property
    def has_next(self) -> bool:
        """Whether an entry can be taken from the queue now."""
        return self.length > self.limited or self.open_limits.head is not None


class Waiter(NamedTuple):
    """A session that waits for a lock."""

    ticket: int
    session: int
    ttl_ms: int


class Lock:
    """A lock that is held. `owner` is empty unless a storage API call took it. `expires_lt` is 0 if
    the lock ends with its session. `ticket` is that of the waiter that got it, or 0."""

    __slots__ = ("expires_lt", "granted_wt", "owner", "resource", "session", "ticket", "token", "waiters")

    def __init__(self, resource: str) -> None:
        self.resource = resource
        self.token = self.ticket = self.session = self.expires_lt = self.granted_wt = 0
        self.owner = ""
        self.waiters: dict[int, Waiter] = {}


class Session:
    """A client's numbered commands and its heartbeat. `replies`: of the sequences in the window.
    `busy` counts dispatched jobs; `turn` is its position in the rotation of dispatch. `leases`,
    `locks` (token to resource, without those with a ttl) and `waits` (ticket to resource) end with
    it. `asked`: the slots it wants; `slots` is 0 while it is paused. `shares`: how its queues share
    them, None for strict order. `tasks`: names of the tasks that it can run; empty if unknown.
    `suspended`: its connection is gone, so `slots` is 0 until it sends a command."""

    __slots__ = (
        "acked_below", "asked", "busy", "expires_lt", "id", "leases", "locks", "name", "nonce", "opened_wt", "queues",
        "replies", "shares", "slots", "suspended", "task_set", "tasks", "ttl_ms", "turn", "waits",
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
        self.task_set: frozenset[str] = frozenset()  # the same, to look into
        self.slots = self.asked = self.busy = self.turn = 0
        self.suspended = False
        self.shares: Shares | None = None
        self.leases: dict[int, None] = {}
        self.locks: dict[int, str] = {}
        self.waits: dict[int, str] = {}

    def declare(self, tasks: tuple[str, ...]) -> None:
        self.tasks, self.task_set = tasks, frozenset(tasks)

    def may_have(self, task: str) -> bool:
        return not self.tasks or task in self.task_set


class ServerPause(NamedTuple):
    """Who paused the sessions of a name, why and since when."""

    reason: str
    author: str
    since_wt: int


class JobBatch(NamedTuple):
    """Jobs that were enqueued together, and how many of them are in which state. An evicted member
    still counts.

    An unfinished member is `pending`. `completed_wt`: since when none is, 0 while some are.
    `callbacks`: ids of the jobs that wait for the batch. `retention_ms`: how long it is kept then,
    0 as long as jobs.
    """

    id: str
    name: str
    created: int
    created_wt: int
    pending: int
    succeeded: int = 0
    failed: int = 0
    deleted: int = 0
    quarantined: int = 0
    completed_wt: int = 0
    expires_lt: int = 0
    callbacks: tuple[str, ...] = ()
    retention_ms: int = 0

    @property
    def total(self) -> int:
        return self.pending + self.succeeded + self.failed + self.deleted + self.quarantined

    @property
    def reference(self) -> str:
        """The parent id of jobs that wait for this batch. No job has such an id."""
        return BATCH_REFERENCE + self.id

    @property
    def state(self) -> str:
        """Succeeded when all members have, else Failed when none is pending; members may be
        retried."""
        if self.pending:
            return PENDING
        return SUCCEEDED if self.succeeded == self.total else FAILED


PENDING: Final = "Pending"


class UniqueKey(NamedTuple):
    """The job that holds an idempotency key: until `expires_lt`, or with 0 until the job ends or
    starts."""

    key: str
    job_id: str
    expires_lt: int


Stretches: TypeAlias = tuple[tuple[int, int], ...]
"""Stretches of wall time, ascending and apart: (begin, end], without the instant of the begin."""


class Recurring(NamedTuple):
    """A job template with a schedule. `revision`: the index of the log entry that declared it, or
    that set the clock back; `anchor_wt`: when it was declared, from where an interval counts.

    `plan_wt`: no slot up to then fires any more. `next_wt`: the next slot, 0 if not planned yet.
    After an `error` no slot fires until it is declared again. `last_slot_wt`: the last slot that
    fired; `last_fired_wt`, `last_job_id`, `fired`: of all its jobs, also triggered ones. There are
    no slots before `start_wt` or after `end_wt`; both are 0 for no limit, and below level 5.
    """

    id: str
    job: NewJob
    cron: str = ""
    zone: str = "UTC"
    every_ms: int = 0
    misfire: MISFIRE = "once"
    grace_ms: int = 0
    revision: int = 0
    created_wt: int = 0
    anchor_wt: int = 0
    plan_wt: int = 0
    next_wt: int = 0
    last_slot_wt: int = 0
    last_fired_wt: int = 0
    last_job_id: str = ""
    fired: int = 0
    paused: bool = False
    paused_wt: int = 0
    reason: str = ""
    author: str = ""
    error: str = ""
    start_wt: int = 0
    end_wt: int = 0

    def is_live(self) -> bool:
        """Return whether its slots fire: it is not paused, has no error and has not ended."""
        return not self.paused and not self.error and not self.has_ended()

    def has_ended(self) -> bool:
        """Return whether the next slot is after the end date. The slot stays planned, so that the
        schedule continues if a wall clock that was ahead is corrected."""
        return 0 < self.end_wt < self.next_wt

    def is_within_dates(self, slot: int) -> bool:
        return self.start_wt <= slot and not 0 < self.end_wt < slot

    def stored_fields(self) -> tuple[object, ...]:
        """Return the fields of its row in a snapshot. Dates are left out if there are none, because
        the rows of levels 3 and 4 have no such fields."""
        return self if self.start_wt or self.end_wt else self[: self._fields.index("start_wt")]

    @property
    def size(self) -> int:
        """Bytes that count against the limits."""
        job = self.job
        texts = (self.id, job.args, self.cron, self.reason, self.error, job.unique_key)
        own = sum(len(name) + len(value) + 100 for name, value in job.headers)
        return RECURRING_BYTES + sum(map(len, texts)) + own + sum(len(tag) + 100 for tag in job.tags)


ALPHABET: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
ID_CHARS: Final = 13
_PAIRS: Final = tuple(high + low for high in ALPHABET for low in ALPHABET)
_DIGITS: Final = bytes(b"0123456789abcdefghijklmnopqrstuv?"[ALPHABET.find(chr(code))] for code in range(256))


def job_id_of(token: int) -> str:
    """Return the id of the job created under this token (0 <= token < 2**65)."""
    return _head(token >> 15) + ALPHABET[token >> 10 & 31] + _PAIRS[token & 1023]


def job_ids_of(tokens: range) -> list[str]:
    """Return the ids for a range of tokens, five times faster than `job_id_of`."""
    ids: list[str] = []
    while tokens:
        first = tokens[0]
        head, low = _head(first >> 15) + ALPHABET[first >> 10 & 31], first & 1023
        ids += [head + pair for pair in _PAIRS[low : low + len(tokens)]]
        tokens = tokens[1024 - low :]
    return ids


def number_of(job_id: str) -> int:
    """Return the token of which `job_id_of` makes this id; 0 if there is none."""
    try:
        return int(job_id.encode().translate(_DIGITS), 32) if len(job_id) == ID_CHARS else 0
    except ValueError:
        return 0


def index_of(token: int) -> int:
    """Return the index of the log entry that made this token."""
    return token >> 16 & (1 << 39) - 1


@lru_cache(maxsize=16)
def _head(high: int) -> str:
    """Return the first ten characters, which all ids of one log entry share."""
    pairs = _PAIRS
    first = pairs[high >> 40 & 1023] + pairs[high >> 30 & 1023] + pairs[high >> 20 & 1023]
    return first + pairs[high >> 10 & 1023] + pairs[high & 1023]


class Shares:
    """How a session's slots are shared. `weights` by queue, empty for strict order; `slots` by
    queue, empty where only their sum counts. `credit`: what each queue is owed, 0 in sum; `busy`:
    dispatched jobs by queue."""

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
        """Return one of these non-empty queues: the first, or by weight, as evenly as whole jobs
        can be.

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
