"""Holds the model's jobs, sessions, batches and locks in lists that are scanned and sorted."""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from quorker_core.jobs.commands.catalogue import NewJob, PrefetchJobs, StartOptions
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_core.jobs.records.jobs import number_of
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.packing import Decoded

DAY_MS: Final = 24 * 3600 * 1000
LOST_MAX: Final = 10
ENDED: Final = ("Succeeded", "Deleted", "Failed", "Quarantined")
WAITING: Final = ("Awaiting", "Scheduled", "Enqueued")
RUNNABLE: Final = ("Enqueued", "Scheduled", "Processing")  # dispatch skips other queued jobs
RELEASES: Final = {
    "success": ("Succeeded",),
    "failure": ("Failed", "Quarantined"),
    "deleted": ("Deleted",),
    "any": ENDED,
}
BATCH: Final = "batch#"
PENDING: Final = "Pending"
CLOCK_ERROR_MS: Final = 1000  # the clocks of healthy members may differ by this much
NO_OPTIONS: Final = StartOptions()
# The text, tenant and group of a unique key. Without a group, the key is global.
KeyName: TypeAlias = tuple[str, str, str]
QueueEntry: TypeAlias = tuple[int, int, str]  # the negated priority, the position and the job id


@dataclass
class ModelJob:
    id: str
    spec: NewJob
    parent: str
    created: int
    term: int = 0  # the Raft term in which the job was created
    by_slot: bool = False  # true if a recurring job created this job
    state: str = ""
    entered: int = 0
    entered_lt: int = 0
    failures: int = 0
    deliveries: int = 0
    lost: int = 0
    due_wt: int = 0
    due_lt: int = 0  # the log time at which its delay ends, from format level 4 on
    expires: int = 0
    token: int = 0  # the token of its lease, while the job is Processing
    reported: int = 0  # This is the lease token of the worker's report that led to the current state, or 0.
    start_by: int = 0  # latest wall time of its first start
    waited: bool = False  # true if its concurrency limit was reached when the job was created
    # The job's `start_by` before its last start, and whether it then held its unique key.
    gave_up: tuple[int, bool] = (0, False)
    taken_from: str = ""  # the queue that it was last granted from
    # If no worker has the job's task: the log index of each postponement, and the log time of the
    # first one.
    deferred: dict[int, int] = field(default_factory=dict[int, int])
    # the log indexes at which it was delayed as a suspected worker killer
    isolated_at: set[int] = field(default_factory=set[int])
    # This is true if the storage API has added a transition without changing the job's state.
    has_extra_transition: bool = False
    former_due: tuple[int, int] = (0, 0)  # `due_wt` and `due_lt` of its previous state
    former_start_by: int = 0  # `start_by` when it was deleted
    deleted_with_parent: bool = False
    # From level 10 on: it was deleted after its success, or has kept its state since a cancel of
    # its batch began.
    had_succeeded: bool = False
    is_being_cancelled: bool = False
    # From level 9 on: whether the store has noted that the storage API created the job, the last
    # queue of such a job, and the expiry that the storage API has given to any other job.
    is_of_api: bool = False
    last_queue: str = ""
    api_expires: int = 0
    has_reusable_id: bool = False  # its caller chose an id that is not random
    created_wt: int = 0
    # This gives the job's position among the jobs of its ordered key. It is 0 if the job has none.
    in_line_since: int = 0
    # This is the item of `transitions` that the job's last debounced call added.
    debounce_record: tuple[str, int] | None = None
    transitions: list[tuple[str, int]] = field(default_factory=list[tuple[str, int]])  # (state, log index)
    parameters: dict[str, str | None] = field(default_factory=dict[str, str | None])
    progress: tuple[int | float | str | None, ...] | None = None
    log_lines: list[tuple[int, str | None]] = field(default_factory=list[tuple[int, str | None]])

    @property
    def outcome(self) -> str:
        return "Succeeded" if self.had_succeeded else self.state


@dataclass
class ModelSession:
    id: int
    ttl: int
    expires: int
    name: str = ""
    queues: tuple[str, ...] = ()
    slots: int = 0
    requested: int = 0  # the slots that it asked for; `slots` is 0 during a pause
    suspended: bool = False  # its connection is gone
    weights: tuple[int, ...] = ()  # one for each queue; if empty, earlier queues come first
    slots_by_queue: tuple[int, ...] = ()
    tasks: tuple[str, ...] = ()
    # each queue's credit in the weighted round robin
    owed: dict[str, int] = field(default_factory=dict[str, int])
    dispatched: list[str] = field(default_factory=list[str])  # job ids that take a slot
    held: list[str | int] = field(default_factory=list[str | int])
    """Lists what the session holds, in order: the ids of granted jobs and the tokens of fetched
    jobs."""
    had_leases: bool = False  # true if the session held leases when it ended


@dataclass
class ModelLock:
    session: int
    token: int
    ticket: int
    expires: int
    granted: int
    waiters: list[tuple[int, int, int]] = field(default_factory=list[tuple[int, int, int]])
    """Lists the ticket, the session and the time to live of each waiter."""
    owner: str = ""  # Only locks of the storage API have an owner.


@dataclass
class Fetched:
    """Holds a job that `FetchNext` returned. `session` is 0 for a caller without a session. The
    limit key and the tenant stay in use even if `CreateJob` replaces the job."""

    job_id: str
    queue: str
    session: int
    renewed: int
    limit_key: str
    tenant: str


def counted(state: str) -> str:
    return state if state in ENDED else PENDING


@dataclass
class ModelBatch:
    """Holds one batch.

    `making` is true while its jobs are being created. `fates` has the last states of evicted
    members. `cuts` maps each cursor of `CancelBatch` to the last member before it. `has_failed`
    stays true even if members are retried.
    """

    id: str
    name: str
    retention: int = 0
    members: list[ModelJob] = field(default_factory=list[ModelJob])
    making: bool = True
    fates: dict[str, str] = field(default_factory=dict[str, str])
    expires: int = 0
    cuts: dict[int, int] = field(default_factory=dict[int, int])
    has_failed: bool = False
    cancel_began: int = 0  # the change at which its last cancel of several commands began

    @property
    def reference(self) -> str:
        return BATCH + self.id

    def states(self) -> list[str]:
        return [self.fates.get(job.id, counted(job.outcome)) for job in self.members]

    def state(self) -> str:
        states = self.states()
        if PENDING in states or self.making:
            return PENDING
        return "Succeeded" if all(state == "Succeeded" for state in states) else "Failed"


def _are_one_key(one: KeyName, other: KeyName) -> bool:
    return one == other or (one[0] == other[0] and not (one[2] and other[2]))


class ModelState:
    """Holds the data that the rules in the other modules change, and answers simple lookups."""

    def __init__(self, note: Callable[[str], None]) -> None:
        self.note = note  # reports situations, for coverage
        self.lt = self.wt = self.index = self.term = 0  # the log time and wall time of the current entry
        self.level = 3
        self.follows_clock = False  # true if wall time may go back with the leader's clock
        self.lost_max = LOST_MAX
        self.transitions_max = 50
        self.takes_left = 0  # how many more queue entries may be removed
        self.chunk_size = 500  # records that one maintenance command handles
        self.grace_ms = 30_000  # how long after its timeout a job may still be reported
        # How long a job whose task no worker has may wait before it is quarantined. If 0, workers
        # also get jobs whose task they lack.
        self.untaken_ms = 0
        self.changes = 0
        self.guessed_until = math.inf  # the value of `changes` when the level became 10
        self.jobs: dict[str, ModelJob] = {}
        self.queues: dict[str, list[QueueEntry]] = defaultdict(list)
        self.paused: set[str] = set()
        self.paused_workers: set[str] = set()
        self.sessions: dict[int, ModelSession] = {}
        # These are the sessions with a free slot, in the order in which they get jobs.
        self.turns: list[int] = []
        self.unique: dict[KeyName, tuple[str, int]] = {}
        self.locks: dict[str, ModelLock] = {}
        self.deadlines: dict[str, int] = {}
        # Ended jobs and batches whose continuations are not yet released or deleted.
        self.unresolved: list[str] = []
        self.parents = {""}  # whatever any job has ever had as its parent
        self.stats = {"succeeded": 0, "failed": 0, "deleted": 0}
        # the default retention of each final state
        self.kept = {"Succeeded": DAY_MS, "Deleted": DAY_MS, "Failed": 7 * DAY_MS}
        self.batches: dict[str, ModelBatch] = {}
        # This maps each limit key to the time in µs until which earlier job starts have used up its
        # rate limit.
        self.used_until: dict[str, int] = {}
        self.shut: set[str] = set()  # the limit keys whose rate limit currently blocks starts
        self.wakes: dict[str, int] = {}  # by key: when its rate is checked again
        self.too_late: set[str] = set()  # jobs that expired before they started
        self.rules: dict[tuple[str, str], dict[str, Any]] = {}  # settings by kind and name
        # A running job can lend its share of a concurrency limit to another job. This maps the
        # lender's token to the token of its last borrower.
        self.lent: dict[int, int] = {}
        self.has_tenants = False
        self.tenants_by_key: dict[str, set[str]] = defaultdict(set)  # the tenants that have used each key
        # The ids of the jobs that the store chose in this entry, as tenants and limit keys took
        # turns, and that the model has not yet replayed.
        self.taken_in_turn: list[str] = []
        self.passed: dict[str, dict[tuple[str, str, QueueEntry], Counter[str]]] = defaultdict(dict)
        """Counts, by queue, how often each tenant has passed a (tenant, shared key, entry)."""
        self.evicts = False
        self.history_is_paused = False
        self.prolonged: set[str] = set()  # failed jobs and batches that have outlived their retention
        self.wt_of_entry: dict[int, int] = {}
        self.reserve_percent = DEFAULT_LIMITS.reserve_percent
        self.jobs_max = DEFAULT_LIMITS.max_jobs
        self.locks_max = DEFAULT_LIMITS.max_locks
        self.least_ms = self.least_since = 0  # the minimum retention, and since when it applies
        self.least_changed_lt = 0  # when one minimum retention last replaced another
        self.outlived_until = -1  # Jobs that ended by this time have outlived a former minimum retention.
        self.evicted: Iterator[str] = iter(())  # the jobs that the store evicted in this entry
        # The fetched jobs by lease token, ordered by the last renewal of their leases.
        self.fetched: dict[int, Fetched] = {}
        self.foreign: dict[str, None] = {}  # jobs whose state a storage API call has changed
        self.call_value: Decoded = None  # the value that the store returned for the current storage API call
        self.caller = 0
        self.on_failed_evicted: Callable[[], None] = lambda: None
        self.begin_entry()

    def begin_entry(self) -> None:
        """Clear what belongs to one entry: notices and changed jobs."""
        self.cancelled: list[tuple[int, str]] = []
        self.lock_granted: list[tuple[int, str]] = []
        self.closed: dict[int, ModelSession] = {}
        self.touched: dict[str, None] = {}
        self.archived: dict[str, int] = {}  # jobs that must enter the history, with their expiry or 0
        self.ended: Counter[str] = Counter()  # how many jobs have ended, by the keys of `stats`
        self.commands: set[type] = set()  # the classes of the commands applied so far
        self.prefetches: dict[int, PrefetchJobs] = {}

    def change(self) -> int:
        self.changes += 1
        return self.changes

    def is_of_api(self, job: ModelJob) -> bool:
        """Return whether a job counts as created by the storage API. Without a note, the store can
        only judge by what it keeps of the job."""
        if job.is_of_api or self.level < 9 or job.created > self.guessed_until:
            return job.is_of_api
        if job.deliveries or job.spec != NewJob(job.spec.task, job.spec.args, job.spec.queue):
            return False
        if not job.transitions or not number_of(job.id):
            return True
        is_whole = len(job.transitions) < self.transitions_max
        return is_whole and self.wt_of_entry[job.transitions[0][1]] != job.created_wt

    def note_queue(self, job: ModelJob, queue: str) -> None:
        if self.is_of_api(job):
            job.is_of_api = True
            job.last_queue = queue
            job.api_expires = 0

    def is_queued(self, job_id: str) -> bool:
        return any(entry[2] == job_id for entries in self.queues.values() for entry in entries)

    def state_of(self, parent_id: str) -> str | None:
        if not parent_id.startswith(BATCH):
            return self.jobs[parent_id].state if parent_id in self.jobs else None
        batch = self.batch_of(parent_id)
        return None if batch is None else batch.state()

    def outcome_of(self, parent_id: str) -> str | None:
        return self.jobs[parent_id].outcome if parent_id in self.jobs else self.state_of(parent_id)

    def children(self, parent_id: str) -> list[ModelJob]:
        jobs = self.jobs.values() if parent_id in self.parents else ()
        waiting = [job for job in jobs if job.state == "Awaiting" and job.parent == parent_id]
        return sorted(waiting, key=lambda job: job.entered)

    def leave_unresolved(self, parent_id: str) -> None:
        if parent_id not in self.unresolved:
            self.unresolved.append(parent_id)

    def holder(self, job_id: str) -> ModelSession | None:
        return next((session for session in self.sessions.values() if job_id in session.held), None)

    def token_of(self, held: str | int) -> int:
        return self.jobs[held].token if isinstance(held, str) else held

    def job_with(self, token: int) -> str:
        """Return the id of the granted job that has this token, or an empty string."""
        granted = (
            each for session in self.sessions.values() for each in session.held if isinstance(each, str)
        )
        return next((each for each in granted if self.token_of(each) == token), "")

    def batch_of(self, reference: str) -> ModelBatch | None:
        return self.batches.get(reference.removeprefix(BATCH))

    def is_callback(self, job: ModelJob) -> bool:
        return job.parent.startswith(BATCH)

    def key_name(self, spec: NewJob) -> KeyName:
        """Return the name under which a job takes its unique key. Level 9 brings scopes."""
        groups = [value for name, value in spec.headers if name == UNIQUE_HEADER and value]
        if self.level < 9 or not groups:
            return spec.unique_key, "", ""
        return spec.unique_key, (spec.start or NO_OPTIONS).tenant, groups[0]

    def share_key(self, one: NewJob, other: NewJob) -> bool:
        return bool(one.unique_key) and _are_one_key(self.key_name(one), self.key_name(other))

    def remoteness(self, spec: NewJob, name: KeyName) -> tuple[bool, bool, bool, KeyName]:
        """Order the keys that a job shares: its own, that of its task, those of its tenant."""
        tenant = (spec.start or NO_OPTIONS).tenant
        return name != self.key_name(spec), name[1:] != (tenant, spec.task), name[1] != tenant, name

    def keys_met(self, spec: NewJob) -> list[KeyName]:
        """Return the held keys that are the same as that of a job, the closest first."""
        own = self.key_name(spec)
        names = [name for name in self.unique if _are_one_key(name, own) and self.key_holder(name)]
        return sorted(names, key=lambda name: self.remoteness(spec, name))

    def key_holders(self, spec: NewJob) -> list[str]:
        return [*map(self.key_holder, self.keys_met(spec))]

    def key_holder(self, name: KeyName) -> str:
        """Return the id of the job that holds exactly this key, or an empty string."""
        holder, until = self.unique.get(name, ("", 0))
        return "" if 0 < until <= self.lt else holder

    def key_of(self, job: ModelJob) -> KeyName | None:
        """Return the key that a job holds until it starts or ends, or None."""
        names = (name for name, held in self.unique.items() if held == (job.id, 0))
        return next(names, None) if job.spec.unique_key else None

    def free_key(self, job: ModelJob) -> None:
        if name := self.key_of(job):
            del self.unique[name]

    def retake_key(self, job: ModelJob) -> None:
        if not self.key_of(job):
            self.unique.setdefault(self.key_name(job.spec), (job.id, 0))

    def own_options_of(self, job_id: str) -> StartOptions:
        """Return the start options with which a job was enqueued. No rule changes their key, their
        tenant or their order."""
        job = self.jobs.get(job_id)
        return (job and job.spec.start) or NO_OPTIONS

    def start_options_of(self, job_id: str) -> StartOptions:
        """Return the start options of a job, with the limit and the rate that rules have set."""
        options = self.own_options_of(job_id)
        if not self.rules or not options.key:
            return options
        rate, rate_ms, burst = self.setting("limit", options.key, "rate") or (
            options.rate,
            options.rate_ms,
            options.burst,
        )
        limit = self.setting("limit", options.key, "concurrency") or options.limit
        return options._replace(limit=limit, rate=rate, rate_ms=rate_ms, burst=burst)

    def setting(self, kind: str, name: str, what: str) -> Any:
        """Return the setting `what` of a tenant or limit key. Fall back to the default for all
        tenants or to the key's group, and then to 0."""
        if not name or not self.rules:
            return 0
        wider = "*" if kind == "tenant" else name.split("/", maxsplit=1)[0]
        return (self.rules.get((kind, wider), {}) | self.rules.get((kind, name), {})).get(what, 0)

    @property
    def has_all_locks(self) -> bool:
        return len(self.locks) >= self.locks_max
