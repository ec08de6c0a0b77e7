"""Defines what the clients and the operator of quorker's cluster are asked to do in a run.

Each kind of operation has a record with only its own options. `quorker sim keys --all` lists each
option once, with the comment of the first record that has it.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from enum import StrEnum
from typing import Final, Self, TypeAlias

from quorker_sim.cases.fields import DRAW_MAX, HOUR_MS, MANY, FieldValues, one_of, within

PATIENCE_MS: Final = 10_000
HOLD_MS: Final = 50
QUEUES: Final = ("default", "other")
ACTIONS: Final = (
    "enqueue", "workflow", "chain", "batch", "burst", "revise", "schedule", "change", "recall", "bulk", "limit", "retain",
    "read", "search", "monitor", "storage-api", "hand-over", "back-up", "restore", "damage-history",
    "recipe", "broadcast", "misconnect", "copy-member", "api", "fill", "restart-worker", "lock", "work", "prefetch",
    "lend", "fetch", "revoke", "free-lock", "renewed-fetch", "stop-worker", "timed-work", "session-lock", "lend-mutex",
    "eventful-fetch", "brief-locks", "brief-fetches", "storage-lock", "lock-line", "end-session", "shorten-timeouts",
    "eventful-lock", "fetch-line", "fail-jobs", "unfit-signals",
)  # fmt: skip


class OpKind(StrEnum):
    """The kind of an operation. `propose`, `read` and `reconfigure` need members without a job
    store, and the other membership changes work with any members. All other kinds need the clients
    of `[jobs]`."""

    PROPOSE = "propose"  # propose one or more entries
    READ = "read"  # a linearizable read through `node`
    ADD_VOTER = "add-voter"  # `node` becomes a voter
    ADD_LEARNER = "add-learner"  # `node` becomes a learner: it receives the log and has no vote
    ADD_MEMBER = "add-member"  # `node` becomes a learner; with [jobs], a voter once it has caught up
    REMOVE = "remove"  # `node` leaves the membership
    SWAP = "swap"  # joint consensus: `node` takes the place of a voter
    ENQUEUE = "enqueue"  # create one job
    SEND = "send"  # enqueue jobs without options, each in a separate command
    LOCK = "lock"  # acquire a lock and hold it for a while
    DELETE = "delete"  # delete a job that this client made
    REQUEUE = "requeue"  # requeue a job that this client made
    CLOSE = "close"  # the client ends its session and opens another one
    CHAIN = "chain"  # enqueue jobs that wait for each other, all or none
    BRIEF = "brief"  # enqueue a job that is evicted soon after it ended
    RESCHEDULE = "reschedule"  # delay a job that this client made by up to 127 ms
    EDIT = "edit"  # a job that this client made gets other arguments
    PAUSE_QUEUE = "pause-queue"  # pause or resume a queue
    PULL = "pull"  # fetch jobs instead of having them pushed
    COLLECT = "collect"  # write counters, sets, lists, hashes and servers in one batch
    LEASED_LOCK = "leased-lock"  # acquire a lock with a time to live
    INCREMENT = "increment"  # add 1 to a counter, which any client can read
    READ_LOCAL = "read-local"  # read a counter or the state of a job, from the member's memory
    READ_LINEAR = "read-linear"  # the same read, but linearizable
    CONTRACT = "contract"  # make storage API calls about jobs, queues and locks, in any order
    OFFER = "offer"  # create a job and enqueue it, in two storage API calls
    FETCH = "fetch"  # take an offered job and work on it; without `jobs.reliable`, act at random
    OWNED_LOCK = "owned-lock"  # acquire a lock by storage API, with an owner instead of a session
    READ_JOB = "read-job"  # read the data and parameters of a job
    RECUR = "recur"  # declare, pause, resume, trigger or remove a recurring job
    BATCH = "batch"  # enqueue jobs, and callbacks that wait for their end, all or none
    JOIN = "join"  # enqueue one more job for a batch that this client made
    CALL_OFF = "call-off"  # cancel a batch that this client made
    LIMITED = "limited"  # enqueue jobs with a concurrency limit, a rate limit or an expiry
    JOURNAL = "journal"  # report progress and log lines of a job that the client runs, or ran
    DIVIDE = "divide"  # the client allocates its slots to its queues
    PAUSE_SERVER = "pause-server"  # pause or resume this client, or the next one, as a worker
    MEDLEY = "medley"  # enqueue a batch of limited jobs with all other options of a job
    CANCEL_FETCH = "cancel-fetch"  # the client takes no jobs for a while, and releases any that arrive
    CANCEL_LOCK = "cancel-lock"  # the client waits for a lock, and stops waiting
    STRANGE = "strange"  # send the next malformed or extreme command; `draw` says where to start
    SPREAD = "spread"  # enqueue a job in each of 300 queues that no worker serves, and pull from some
    ADMINISTER = "administer"  # act as an operator on a job of this client; needs format level 5
    TENANT = "tenant"  # like `jobs`, but every job has a tenant; needs format level 5
    ORDERED = "ordered"  # like `jobs`, but every job has an ordered key; needs format level 5
    DEBOUNCE = "debounce"  # like `jobs`, but every job is debounced; needs format level 5
    SET_RULE = "set-rule"  # change the rule of a tenant or a limit; needs format level 5
    BULK = "bulk"  # enqueue jobs without options, all in one command
    BLEND = "blend"  # another name of `jobs`
    AIM = "aim"  # like `command`, for a job that has just ended, is nearly due, or is being changed
    SURVEY = "survey"  # ask a member all kinds of queries
    JOBS = "jobs"  # enqueue a few similar jobs with random options
    COMMAND = "command"  # send a few random commands about one job
    MIX_UP = "mix-up"  # report a pushed job as if the storage API had fetched it, and the reverse
    USE = "use"  # use the App of the case, as `action` says; needs `application`
    RECONFIGURE = "reconfigure"  # propose a random membership change, which may be joint or impossible


OF_MEMBERSHIP: Final = frozenset(
    {OpKind.ADD_VOTER, OpKind.ADD_LEARNER, OpKind.ADD_MEMBER, OpKind.REMOVE, OpKind.SWAP}
)


@dataclass(frozen=True, slots=True)
class Op:
    """A request to the member `node` (0: the leader), or a request by the client with that number.

    Each kind of operation takes some of the keys that follow `node`. The key `amount = N`
    encodes all these keys in one number. An operation without any of these keys is read
    as `amount = 1`, unless the scenario has `timing`.
    """

    at_ns: int
    kind: OpKind
    node: int

    def __post_init__(self) -> None:
        assert isinstance(self, RECORDS[self.kind]), self

    def of[T: Op](self, record: type[T]) -> T:
        """Return this operation, which must have that record."""
        assert isinstance(self, record), self
        return self

    def with_defaults(self) -> Self:
        """Return the operation with default options. The choice of a voter to remove is kept."""
        options = (each for each in fields(self) if each.init and each.kw_only and each.name != "replaces")
        defaults: FieldValues = {each.name: each.default for each in options}
        return replace(self, **defaults)


@dataclass(frozen=True, slots=True)
class PlainOp(Op):
    """Is a `read` or a `close`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawnOp(Op):
    """Is of any kind that has no other record."""

    draw: int = within(1, 0, DRAW_MAX)  # seeds the random details of the operation


@dataclass(frozen=True, slots=True, kw_only=True)
class ProposeOp(Op):
    kind: OpKind = field(default=OpKind.PROPOSE, init=False)
    count: int = within(1, 1, 1_000)  # how many entries or jobs


@dataclass(frozen=True, slots=True)
class MemberOp(Op):
    """Changes the membership."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SwapOp(MemberOp):
    kind: OpKind = field(default=OpKind.SWAP, init=False)
    replaces: int = 1  # the voter that leaves


@dataclass(frozen=True, slots=True, kw_only=True)
class JobOp(Op):
    """Is a `delete`, `requeue`, `edit` or `call-off`."""

    job: int = within(1, 0, DRAW_MAX)  # which of this client's jobs or batches; wraps around


@dataclass(frozen=True, slots=True, kw_only=True)
class SendOp(Op):
    kind: OpKind = field(default=OpKind.SEND, init=False)
    count: int = within(1, 1, 1_000)
    queue: str = one_of(*QUEUES)


@dataclass(frozen=True, slots=True)
class BulkOp(SendOp):
    kind: OpKind = field(default=OpKind.BULK, init=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PullOp(Op):
    kind: OpKind = field(default=OpKind.PULL, init=False)
    count: int = within(1, 1, 1_000)
    both_queues: bool = False  # pull from the queue `other` too


@dataclass(frozen=True, slots=True, kw_only=True)
class PauseQueueOp(Op):
    kind: OpKind = field(default=OpKind.PAUSE_QUEUE, init=False)
    queue: str = one_of(*QUEUES)
    paused: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class EnqueueOp(Op):
    kind: OpKind = field(default=OpKind.ENQUEUE, init=False)
    queue: str = one_of(*QUEUES)
    priority: int = within(0, -100, 100)
    timeout: int = within(0, 0, 1_000)  # the job's timeout, in multiples of jobs.work; 0: none
    delay_ms: int = within(0, 0, HOUR_MS)
    unique: bool = False  # at most one job of this `key` at a time
    key: int = within(0, 0, DRAW_MAX)
    asks_existed: bool = False  # the reply says whether the unique job existed; needs format level 5
    jitter: bool = False  # retries wait for a random time
    padding: int = within(0, 0, MANY)  # further bytes in the arguments of the job
    poison: bool = False  # the job kills its worker, if that has a process of its own
    patience_ms: int = within(PATIENCE_MS, 0, HOUR_MS)  # how long the client waits for an answer


@dataclass(frozen=True, slots=True, kw_only=True)
class LockOp(Op):
    kind: OpKind = field(default=OpKind.LOCK, init=False)
    resource: int = within(0, 0, DRAW_MAX)  # which lock
    wait: bool = False  # wait until the lock is free; without `real`, the wait is part of `hold`
    hold_ms: int = within(HOLD_MS, 0, HOUR_MS)  # until the release; it also limits `wait`
    wait_for_ms: int = within(0, 0, HOUR_MS)  # wait so long for a lock or job; `hold` counts from the grant


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchOp(DrawnOp):
    kind: OpKind = field(default=OpKind.FETCH, init=False)
    wait_for_ms: int = within(0, 0, HOUR_MS)
    work_ms: int = within(0, 0, HOUR_MS)  # how long a fetch, or a deployment's job, takes; 0: jobs.work
    renew: bool = True  # renew the fetch during the work, and stop if it is lost
    then: str = one_of("acknowledge", "requeue", "forget")  # what follows the work on a fetched job


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterOp(DrawnOp):
    """Is a `read-local` or a `read-linear`."""

    counter: str = ""  # the name of the counter; if omitted, `draw` decides


@dataclass(frozen=True, slots=True, kw_only=True)
class IncrementOp(DrawnOp):
    kind: OpKind = field(default=OpKind.INCREMENT, init=False)
    patience_ms: int = within(PATIENCE_MS, 0, HOUR_MS)
    counter: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeasedLockOp(Op):
    kind: OpKind = field(default=OpKind.LEASED_LOCK, init=False)
    resource: int = within(0, 0, DRAW_MAX)
    wait: bool = False
    release: bool = False  # release the lock before its time to live is over
    ttl_ms: int = within(100, 0, HOUR_MS)


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelLockOp(Op):
    kind: OpKind = field(default=OpKind.CANCEL_LOCK, init=False)
    resource: int = within(0, 0, DRAW_MAX)
    after_ms: int = within(5, 0, HOUR_MS)  # how long `cancel-lock` waits for the lock


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelFetchOp(Op):
    kind: OpKind = field(default=OpKind.CANCEL_FETCH, init=False)
    for_ms: int = within(50, 0, HOUR_MS)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecurOp(Op):
    kind: OpKind = field(default=OpKind.RECUR, init=False)
    queue: str = one_of(*QUEUES)
    unique: bool = False
    name: str = one_of("tick", "tock")
    act: str = one_of("every", "cron", "pause", "resume", "trigger", "remove")  # every/cron declare the job
    interval_ms: int = within(100, 1, HOUR_MS)
    cron: str = "* * * * * *"
    misfire: str = one_of("once", "all", "skip")
    grace_ms: int = within(1_000, 0, HOUR_MS)
    start_ms: int = within(0, 0, HOUR_MS)  # the start date, from now; 0: none; needs format level 5
    end_ms: int = within(0, 0, HOUR_MS)  # the end date, from now; 0: none
    limited: bool = False  # its jobs share a mutex with other limited jobs


@dataclass(frozen=True, slots=True, kw_only=True)
class UseOp(DrawnOp):
    kind: OpKind = field(default=OpKind.USE, init=False)
    action: str = one_of(*ACTIONS)


# ---------------------------------------------------------------------- only in a deployment


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOp(EnqueueOp):
    work_ms: int = within(0, 0, HOUR_MS)
    call: str = ""  # with [cluster]: the task of its App, the arguments and the options, or a rule, as JSON


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedLockOp(LockOp):
    lock_name: str = ""  # with [cluster]: the name of the lock, instead of `resource`


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferOp(DrawnOp):
    kind: OpKind = field(default=OpKind.OFFER, init=False)
    patience_ms: int = within(PATIENCE_MS, 0, HOUR_MS)


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleOp(DrawnOp):
    kind: OpKind = field(default=OpKind.SET_RULE, init=False)
    call: str = ""


RaftOp: TypeAlias = ProposeOp | PlainOp | DrawnOp | MemberOp
AppOp: TypeAlias = UseOp | PlainOp | MemberOp
DeploymentOp: TypeAlias = (
    TaskOp | NamedLockOp | OfferOp | RuleOp | FetchOp | IncrementOp | CounterOp | MemberOp
)

K = OpKind
RECORDS: Final[Mapping[OpKind, type[Op]]] = {
    **dict.fromkeys(OpKind, DrawnOp),
    **dict.fromkeys(OF_MEMBERSHIP, MemberOp),
    **dict.fromkeys((K.DELETE, K.REQUEUE, K.EDIT, K.CALL_OFF), JobOp),
    K.READ: PlainOp, K.CLOSE: PlainOp, K.PROPOSE: ProposeOp, K.SWAP: SwapOp, K.SEND: SendOp, K.BULK: BulkOp,
    K.PULL: PullOp, K.PAUSE_QUEUE: PauseQueueOp, K.ENQUEUE: EnqueueOp, K.LOCK: LockOp, K.FETCH: FetchOp,
    K.READ_LOCAL: CounterOp, K.READ_LINEAR: CounterOp, K.INCREMENT: IncrementOp, K.LEASED_LOCK: LeasedLockOp,
    K.CANCEL_LOCK: CancelLockOp, K.CANCEL_FETCH: CancelFetchOp, K.RECUR: RecurOp, K.USE: UseOp,
}  # fmt: skip
IN_DEPLOYMENTS: Final[Mapping[OpKind, type[Op]]] = {
    **RECORDS, K.ENQUEUE: TaskOp, K.LOCK: NamedLockOp, K.OFFER: OfferOp, K.SET_RULE: RuleOp,
}  # fmt: skip


def new_op(at_ns: int, kind: OpKind, node: int) -> Op:
    """Return an operation of any kind, with default options."""
    return op_with(RECORDS[kind], {"at_ns": at_ns, "kind": kind, "node": node})


def op_with(record: type[Op], values: FieldValues) -> Op:
    """Return an operation with those of the values that this record takes."""
    return record(
        **{each.name: values[each.name] for each in fields(record) if each.init and each.name in values}
    )


def patience_of(op: Op) -> int:
    """Return how many ms the client waits for an answer."""
    return op.patience_ms if isinstance(op, EnqueueOp | IncrementOp | OfferOp) else PATIENCE_MS


@dataclass(frozen=True, slots=True)
class Move:
    """One move of a run with `[store]`. Its `name` is that of a command, such as `EnqueueJobs`, or
    one of `OTHER_MOVES` in `store_moves.py`, such as `wait`."""

    name: str
    draw: int = within(0, 0, DRAW_MAX)  # its fields are drawn from this number and the store's state
