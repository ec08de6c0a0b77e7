"""Holds the tables of the kernel, the clocks, and the counters that make ids and tokens."""

from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.hooks import Hooks
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.kernel.queue_table import Queue, QueueTable
from quorker_core.jobs.kernel.session_table import Leases, PausedWorkers, Sessions
from quorker_core.jobs.records.jobs import Job, QueueEntry, job_ids_of
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.records.table import Table

# A token is a unique, increasing number that identifies a lease, for example. It has 8 bits of
# restore epoch, 39 bits of log index, and a 16-bit ordinal that counts within the log entry. The
# first two form the entry's position, to which a cluster adds its `token_offset`.
EPOCH_MAX: Final = 255
INDEX_MAX: Final = 2**39 - 1
IDENTITY_BYTES: Final = 8
ORDINALS_MAX: Final = 2**16 - 1
ORDINALS_FOR_COMMANDS: Final = 60_000  # the remaining ordinals of a log entry are reserved for grants
_COUNTED_BYTES: Final = attrgetter("_bytes")


class Kernel(Hooks):
    """Holds the state that handlers change. `lt` and `wt` are the log time and the wall time of the
    last entry."""

    def __init__(self, level: Level, epoch: int = 0) -> None:
        self.limits = level.add_limits(DEFAULT_LIMITS)
        self.epoch = epoch  # rises with each restore of a backup
        self.identity = ""  # tells this cluster from others of the same name; see `member/founding.py`
        self.token_offset = 0  # keeps the tokens above those of an earlier cluster
        self.applied_index = 0
        self.chain = b""  # the digest of all applied entries
        self.lt = self.wt = 0
        self.order = 0  # a counter that gives changes, queue entries and sessions' turns their order
        self.ages: list[tuple[int, int]] = []  # samples of (log time, `order`), to tell how old a job is

        self.all_tables: list[Table] = []
        self.create_tables()
        self.index = self.jobs.index
        self.use_level(level)

        # The store's size and next expiry are needed for every log entry. To save time, `size` and
        # `next_expiry` are called only on the tables that override them.
        self.expiring_tables = self.tables_with("next_expiry")
        self._computing_size = self.tables_with("size")
        self._counting_size = [table for table in self.all_tables if type(table).size is Table.size]

        # These belong to the entry that is being applied.
        self.outcome = ApplyResult()
        self.session: Session | None = None  # the sender of the current command
        self.sequence = 0  # the number of the current command in its session
        self.ended_counts: dict[str, int] = {}  # how many jobs have entered each ended state
        self.left_counts: dict[str, int] = {}  # how many jobs have left each final state
        self.failed_attempts: list[tuple[Job, str]] = []  # each job with the type of its error
        self.made_in: list[str] = []  # the queue of each new job
        self.takes_left = 0  # how many more entries may be taken from the queues
        self._token = self._token_end = 0

    def create_tables(self) -> None:
        """Create the tables in the order of a snapshot. A table may refer to those before it."""
        self.queues = self.add_table(QueueTable(Queue))
        self.jobs = self.add_table(Jobs(self.queues))
        self.paused_workers = self.add_table(PausedWorkers())
        self.sessions = self.add_table(Sessions(self.queues, self.paused_workers))
        self.leases = self.add_table(Leases(self.queues, self.jobs, self.sessions))

    def use_level(self, level: Level) -> None:
        self.at_level = level
        self.level = level.level
        self.jobs.row_names = level.rows
        for table in self.all_tables:
            table.use_weights(level.weights)

    def add_table[TableT: Table](self, table: TableT) -> TableT:
        self.all_tables.append(table)
        return table

    def tables_with(self, method: str) -> list[Table]:
        """Return the tables that override a method of `Table`."""
        default = getattr(Table, method)
        return [table for table in self.all_tables if getattr(type(table), method) is not default]

    @property
    def state_bytes(self) -> int:
        """Return the estimated memory in use, which is the same on every member."""
        total: int = sum(map(_COUNTED_BYTES, self._counting_size))
        for table in self._computing_size:
            total += table.size()
        return total

    # --- tokens, running numbers and ids ---

    def begin(self, index: int, outcome: ApplyResult) -> None:
        """Begin the log entry at `index`. The tokens that are made from now on encode this
        index."""
        self.outcome = outcome
        self.failed_attempts = []
        self.made_in = []
        self._token = ((self.epoch << 39 | index) + self.token_offset) << 16
        self._token_end = self._token | ORDINALS_MAX

    def allow_takes(self, more: int = 0) -> None:
        """Let dispatch, or a command that fetches jobs, take a bounded number of queue entries."""
        self.takes_left = self.limits.dispatch_max + more if self.at_level.bounds_dispatch else INT64_MAX

    @property
    def tokens_left(self) -> int:
        return self._token_end - self._token

    @property
    def tokens_used(self) -> int:
        """Return the number of tokens that this entry has made."""
        return self._token & ORDINALS_MAX

    def next_token(self) -> int:
        """Return a token that is larger than all before it, or 0 if this entry can make no more."""
        if self._token == self._token_end:
            return 0
        self._token += 1
        return self._token

    def next_tokens(self, count: int) -> range:
        """Return `count` new tokens. The caller knows that this entry has enough left."""
        self._token += count
        return range(self._token - count + 1, self._token + 1)

    def has_come_to(self, token: int) -> bool:
        """Return whether the log entry whose index is encoded in this token has been applied."""
        return token < self.first_future_token

    @property
    def position(self) -> int:
        """Return the upper 47 bits of the tokens that the last applied entry has made."""
        return (self.epoch << 39 | self.applied_index) + self.token_offset

    @property
    def first_future_token(self) -> int:
        return (self.position + 1) << 16

    def next_order(self) -> int:
        self.order += 1
        return self.order

    def next_orders(self, count: int, stride: int) -> range:
        """Return `count` new values of the counter `order`, `stride` apart. The values between them
        are used up, too."""
        orders = range(self.order + 1, self.order + 1 + count * stride, stride)
        self.order = orders[-1]
        return orders

    def new_job_ids(self, count: int) -> list[str]:
        """Return new job ids, skipping any that a caller has already chosen for a job."""
        ids: list[str] = []
        while len(ids) < count:
            ids += self.jobs.unused(job_ids_of(self.next_tokens(count - len(ids))))
        return ids

    def new_job_id(self) -> str:
        return self.new_job_ids(1)[0]

    # --- jobs and their queue entries ---

    def append_to_queue(self, name: str, priority: int, job_id: str) -> None:
        self.queues.add(QueueEntry(name, priority, self.next_order()), job_id, self.jobs.get(job_id))

    def return_to_queue(self, name: str, priority: int, job_id: str) -> None:
        """Put a job id into a queue, ahead of the other jobs with its priority."""
        self.queues.add(QueueEntry(name, priority, -self.next_order()), job_id, self.jobs.get(job_id))

    def evict(self, job: Job) -> int:
        """Remove a job from the store, and return how many queue entries it had."""
        entries = self.queues.remove_job(job)
        self.jobs.remove([job])
        return entries
