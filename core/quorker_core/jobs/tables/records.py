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
from quorker_core.jobs.tables.turns import Offer, Turns

StateData: TypeAlias = tuple[tuple[str, str | int | None], ...]

RECURRING_BYTES: Final = 2000
PARKED: Final = "waits"
"""A durable job that is Awaiting between two runs has the number of its waits under this key."""
WOKEN: Final[StateData] = (("woken", 1),)
"""A durable job that is Enqueued after a wait has this data. The storage API cannot set numbers."""


class StateRecord(NamedTuple):
    """Records a state that a job entered at the log entry `log_index`.

    The keys of `data` depend on the state. Enqueued has none. Scheduled has `due_wt`, and from
    level 4 on also `due_lt` if the job waits for a delay. Processing has `worker` (the session's
    name) and `token`. Failed has `error_type`, `message`, `trace`, `token` and `attempt`. Awaiting
    has `parent_id` and `on`. Succeeded has `latency_ms`, `duration_ms` and `token`. The latency
    ends when the job starts. It counts from the job's creation at level 3, and from when the job
    could start at later levels.
    """

    name: str
    reason: str
    at_wt: int
    data: StateData
    log_index: int = 0


class Job(NamedTuple):
    """Holds one job. `current` is None until a state is set, and need not be last in `history`.

    `order` is the running number of the last state change, so that the jobs of a state can be
    listed by time. `failures` counts failed attempts, `deliveries` counts grants, and `lost` counts
    deliveries whose worker vanished. `token` identifies the lease of a running job.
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
        """Return the name of the current state, or "" if the job has no state."""
        return self.current.name if self.current else ""

    @property
    def is_parked(self) -> bool:
        """Return whether this is a durable job that waits between two runs."""
        return self.current is not None and type(dict(self.current.data).get(PARKED)) is int

    @property
    def is_woken(self) -> bool:
        return self.current is not None and self.current.data == WOKEN

    @property
    def due_lt(self) -> int:
        """Return the log time at which the job's delay ends; 0 if it has no delay, or was scheduled
        below level 4."""
        data = self.current.data if self.current and self.due_wt else ()
        name, due_lt = data[1] if len(data) > 1 else ("", 0)
        return due_lt if name == "due_lt" and isinstance(due_lt, int) else 0


class LeaseKind(IntEnum):
    """Says how a session got a job."""

    DISPATCHED = 0  # to a free slot of a subscribed session
    PULLED = 1  # by FetchJobs; takes no slot
    FETCHED = 2  # by a storage API call; the state stays, and it must be renewed
    PREFETCHED = 3  # by PrefetchJobs, beyond the slots of the session


BUSY_KINDS: Final = frozenset({LeaseKind.DISPATCHED, LeaseKind.PREFETCHED})
"""Leases of these kinds count in `Session.busy`."""


class Lease(NamedTuple):
    """Records that a session holds a job. `session` is 0 for a fetch outside any session.

    `since_lt` is the time of the grant or the last renewal. The job times out unless it is reported
    by `deadline_lt`, which is 0 without a timeout. `limit_key` is the key whose limit the job
    counts against, or "". `start_by_wt` is the job's start deadline, and `had_key` says whether the
    start freed its unique key. Both are restored if the worker postpones the job. `lent_to` is
    the token of the last job that started in the place of this one.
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


class PriorityLevel:
    """Holds a queue's jobs of one priority. The jobs in `front` were returned to the head of the
    queue, and start before the appended jobs in `back`."""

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
    """Holds one queue of job ids.

    `levels` has its entries by priority, and `priorities` lists these, most urgent first. `fetched`
    has its leased jobs by token, and `ready` the sessions with a free slot, in turn. `length`
    includes the `limited` jobs, which have a limit key or a tenant and are not in `levels`.
    `open_limits` has the offers of the limit queues without a tenant, and `turns` all other offers.
    `tenant_leases` counts the leased jobs that have a tenant.

    `limited_rows` has all `limited` jobs in order, so that a page visits no keys and no tenants.
    """

    __slots__ = (
        "author",
        "fetched",
        "length",
        "levels",
        "limited",
        "limited_rows",
        "name",
        "open_limits",
        "paused",
        "paused_wt",
        "priorities",
        "ready",
        "reason",
        "tenant_leases",
        "turns",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.levels: dict[int, PriorityLevel] = {}
        self.priorities: list[int] = []
        self.length = self.limited = self.tenant_leases = 0
        self.turns: Turns[Offer] = Turns((name, ""))
        self.open_limits: OrderedRows[Offer] = OrderedRows()
        self.limited_rows: OrderedRows[Offer] = OrderedRows()
        self.fetched: dict[int, str] = {}
        self.ready: dict[int, None] = {}
        self.paused = False
        self.reason = self.author = ""
        self.paused_wt = 0

    @property
    def has_next(self) -> bool:
        """Return whether an entry can be taken from the queue now."""
        return self.length > self.limited or (self.open_limits.head or self.turns.ranks.head) is not None


class Waiter(NamedTuple):
    """Describes a session that waits for a lock."""

    ticket: int
    session: int
    ttl_ms: int


class Lock:
    """Describes a lock that is held. `owner` is empty unless a storage API call took it.
    `expires_lt` is 0 if the lock ends with its session. `ticket` is that of the waiter that got it,
    or 0."""

    __slots__ = ("expires_lt", "granted_wt", "owner", "resource", "session", "ticket", "token", "waiters")

    def __init__(self, resource: str) -> None:
        self.resource = resource
        self.token = self.ticket = self.session = self.expires_lt = self.granted_wt = 0
        self.owner = ""
        self.waiters: dict[int, Waiter] = {}


class Session:
    """Holds the store's state for one client. `replies` has its unacknowledged replies.

    `asked` is the number of slots that the client requested. `slots` equals `asked`, but is 0 while
    the session is paused or `suspended`. A session is suspended from the loss of its connection
    until its next command. `busy` counts its dispatched and prefetched jobs, and `turn` is its
    position in the rotation of dispatch. `shares` divides the slots among its queues, or is None
    for strict order. `tasks` names the tasks that it can run, and is empty if they are unknown.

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
        self.task_set: frozenset[str] = frozenset()  # the same, to look into
        self.versions: dict[str, int] = {}  # of its durable tasks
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
    """Records who paused a worker, why and when. The pause covers all sessions with its name."""

    reason: str
    author: str
    since_wt: int


class JobBatch(NamedTuple):
    """Counts the jobs of a batch by state. A job still counts after it has been evicted.

    `pending` counts the unfinished jobs. `completed_wt` is when the last job ended, or 0 while any
    is pending. `callbacks` has the ids of the jobs that wait for the batch. An ended batch is kept
    for `retention_ms`, or as long as jobs are if that is 0.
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
        """Return the parent id of jobs that wait for this batch. No job has such an id."""
        return BATCH_REFERENCE + self.id

    @property
    def state(self) -> str:
        """Return Pending while a job is unfinished, then Succeeded if all jobs succeeded, and
        otherwise Failed. The state changes again if a job is retried."""
        if self.pending:
            return PENDING
        return SUCCEEDED if self.succeeded == self.total else FAILED


PENDING: Final = "Pending"


class UniqueKey(NamedTuple):
    """Records which job holds a unique key. The key is held until `expires_lt`, or, if that is 0,
    until the job ends or starts."""

    key: str
    job_id: str
    expires_lt: int


Stretches: TypeAlias = tuple[tuple[int, int], ...]
"""Holds periods of wall time as (begin, end), ascending and without overlap. A period includes its
end but not its beginning."""


class Recurring(NamedTuple):
    """Holds a job template with its schedule. A slot is an instant at which the schedule is due.

    `revision` is the index of the log entry that declared the schedule or set the clock back. An
    interval counts from `anchor_wt`, which is initially the start date or the time of the
    declaration. No slot up to `plan_wt` fires any more. `next_wt` is the next slot, or 0 if it is
    not planned yet. After an `error`, no slot fires until the schedule is declared again.

    `last_slot_wt` is the last slot that fired. `last_fired_wt`, `last_job_id` and `fired` also
    cover jobs that were triggered by hand. There are no slots before `start_wt` or after `end_wt`.
    Each is 0 for no limit, which is always the case below level 5.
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
        """Return the estimated bytes that count against the store's memory limit."""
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
    """Return the token that `job_id_of` encoded in this id, or 0 if the id has another form."""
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
    """Divides the slots of a session among its queues. Each attribute is a dict by queue.

    `weights` is empty if the queues are served in strict order. `slots` is empty if only the
    session's total is limited. `credit` says what each queue is owed, and sums to 0. `busy` counts
    the dispatched jobs.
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
