"""Defines the record of a job, its size and its id.

These records are replaced instead of changed, so a copy of a table is a consistent
snapshot. `order` and `created` come from a running number that rises with every change.
`*_lt` is log time, `*_wt` wall time, both in milliseconds; 0 means "none".
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from quorker_core.frozen import constructor_of
from quorker_core.jobs.commands.bounds import Headers, Pairs
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.records.lifecycle import DELETED, NO_STATE, NO_WORKER, SUCCEEDED
from quorker_core.jobs.records.table import FIRST_WEIGHTS, Weights

StateData: TypeAlias = tuple[tuple[str, str | int | None], ...]

HAD_SUCCEEDED: Final = ("had_succeeded", 1)
"""From level 10 on, this is in the data of a job that was deleted after its success."""
PARKED: Final = "waits"
"""In the state data of a durable job that is Awaiting between two runs, this key holds how many
things the job waits for."""
WOKEN: Final[StateData] = (("woken", 1),)
"""A durable job that is Enqueued after a wait has this state data. The storage API cannot forge it,
because that API cannot store numbers in state data."""


class StateRecord(NamedTuple):
    """Records a state that a job entered at the log entry `log_index`.

    The keys of `data` depend on the state. Enqueued has none. Scheduled has `due_wt`, and from
    format level 4 on also `due_lt` if the job waits for a delay. Processing has `worker` (the
    session's name) and `token`. Failed has `error_type`, `message`, `trace`, `token` and `attempt`.
    Awaiting has `parent_id` and `on`. Succeeded has `latency_ms`, `duration_ms` and `token`. The
    latency ends when the job starts. It counts from the job's creation at level 3, and from when
    the job could start at later levels.
    """

    name: str
    reason: str
    at_wt: int
    data: StateData
    log_index: int = 0


States: TypeAlias = tuple[StateRecord, ...]
_new_grant: Final = constructor_of(JobGrant)


@dataclass(slots=True)
class Job:
    """Holds one job. `current` is None until a state is set, and need not be last in `states`.

    `order` is the running number of the last state change, so that the jobs of a state can be
    listed by time. `failures` counts failed attempts, `deliveries` counts grants, and `lost` counts
    deliveries whose worker vanished. `token` identifies the lease of a running job.

    Never change a job that is in the store, because snapshots and indexes share it. Change a
    `copy`, and store that.
    """

    id: str
    spec: NewJob
    created: int
    created_wt: int
    current: StateRecord | None
    states: States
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

    def copy(self) -> Job:
        """Return a copy, in a quarter of the time that the constructor takes with keywords."""
        new = object.__new__(Job)
        new.id = self.id
        new.spec = self.spec
        new.created = self.created
        new.created_wt = self.created_wt
        new.current = self.current
        new.states = self.states
        new.order = self.order
        new.failures = self.failures
        new.deliveries = self.deliveries
        new.lost = self.lost
        new.token = self.token
        new.due_wt = self.due_wt
        new.expires_lt = self.expires_lt
        new.result = self.result
        new.parameters = self.parameters
        new.size = self.size
        return new

    @property
    def state(self) -> str:
        """Return the name of the current state, or "" if the job has no state."""
        return self.current.name if self.current else ""

    @property
    def outcome(self) -> str:
        """Return the state that counts for the job's batch and its continuations. Deleting a
        succeeded job removes its result, but not its success."""
        current = self.current
        if current is None:
            return NO_STATE
        return SUCCEEDED if current.name == DELETED and HAD_SUCCEEDED in current.data else current.name

    @property
    def is_parked(self) -> bool:
        """Return whether this is a durable job that waits between two runs."""
        return self.current is not None and type(dict(self.current.data).get(PARKED)) is int

    @property
    def is_woken(self) -> bool:
        return self.current is not None and self.current.data == WOKEN

    def as_grant(self, queue: str, more_headers: Headers, *, is_prefetched: bool) -> JobGrant:
        """Describe this running job to its worker."""
        spec = self.spec
        return _new_grant(
            job_id=self.id,
            token=self.token,
            queue=queue,
            task=spec.task,
            args=spec.args,
            attempt=self.failures + 1,
            timeout_ms=spec.timeout_ms,
            created_wt=self.created_wt,
            deliveries=self.deliveries,
            headers=spec.headers + more_headers,
            batch_id=spec.batch_id,
            parent_id=spec.parent_id,
            is_prefetched=is_prefetched,
        )

    @property
    def due_lt(self) -> int:
        """Return the log time at which the job's delay ends; 0 if it has no delay, or was scheduled
        below format level 4."""
        data = self.current.data if self.current and self.due_wt else ()
        name, due_lt = data[1] if len(data) > 1 else ("", 0)
        return due_lt if name == "due_lt" and isinstance(due_lt, int) else 0


ALPHABET: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
ID_CHARS: Final = 13
_PAIRS: Final = tuple(high + low for high in ALPHABET for low in ALPHABET)
_DIGITS: Final = bytes(b"0123456789abcdefghijklmnopqrstuv?"[ALPHABET.find(chr(code))] for code in range(256))


def job_id_of(token: int) -> str:
    """Return the job id that encodes this token (0 <= token < 2**65)."""
    return _head(token >> 15) + ALPHABET[token >> 10 & 31] + _PAIRS[token & 1023]


def job_ids_of(tokens: range) -> list[str]:
    """Return the ids for a range of tokens, five times faster than `job_id_of`."""
    ids: list[str] = []
    while tokens:
        first = tokens[0]
        head = _head(first >> 15) + ALPHABET[first >> 10 & 31]
        low = first & 1023
        ids += [head + pair for pair in _PAIRS[low : low + len(tokens)]]
        tokens = tokens[1024 - low :]
    return ids


def number_of(job_id: str) -> int:
    """Return the token that `job_id_of` encoded in this id, or 0 if the id has another form."""
    try:
        return int(job_id.encode().translate(_DIGITS), 32) if len(job_id) == ID_CHARS else 0
    except ValueError:
        return 0


def index_of(token: int, token_offset: int = 0) -> int:
    """Return the index of the log entry that made this token, in a cluster with this
    `Kernel.token_offset`. A token below the offset was made before the offset was set."""
    position = token >> 16
    return (position - token_offset if position > token_offset else position) & (1 << 39) - 1


@lru_cache(maxsize=16)
def _head(high: int) -> str:
    """Return the first ten characters of a job id, which are the same for all ids of one log
    entry."""
    pairs = _PAIRS
    first = pairs[high >> 40 & 1023] + pairs[high >> 30 & 1023] + pairs[high >> 20 & 1023]
    return first + pairs[high >> 10 & 1023] + pairs[high & 1023]


STILL_WAITING: Final = -1
STARTED: Final = -2


def could_start_wt(job: Job, at: int = STILL_WAITING) -> int:
    """Return the wall time at which a job became ready to start. A job that was postponed because
    no worker had its task counts as ready during that time. `at` is the index in `job.states` of
    the waiting state: STILL_WAITING, or STARTED for a job that has left it."""
    states = job.states
    behind = len(states) + at
    if behind < 0:
        return job.created_wt
    since_wt = states[at].at_wt
    if behind and states[at - 1].reason == NO_WORKER:
        data = dict(states[at - 1].data)  # `routing.defer` writes this data.
        since_lt = data.get("since_lt")
        due_lt = data.get("due_lt")
        due_wt = data.get("due_wt")
        if type(since_lt) is int and type(due_lt) is int and type(due_wt) is int:
            return min(since_wt, since_lt + due_wt - due_lt)
    return since_wt


class QueueEntry(NamedTuple):
    """Says where a job id is in a queue. `key` is the limit key under which it waits, if any."""

    queue: str
    priority: int
    position: int
    key: str = ""
    tenant: str = ""


def spec_size(weights: Weights, spec: NewJob) -> int:
    size = len(spec.args) + len(spec.unique_key)
    for header, value in spec.headers:
        size += weights.header + len(header) + len(value)
    for tag in spec.tags:
        size += weights.tag + len(tag)
    if spec.start:
        size += len(spec.start.tenant)
    return size + weights.link if spec.parent_id or spec.batch_id or spec.start else size


def state_size(weights: Weights, record: StateRecord) -> int:
    size = weights.state + len(record.reason)
    for _, value in record.data:
        if type(value) is str:
            size += len(value)
    return size
