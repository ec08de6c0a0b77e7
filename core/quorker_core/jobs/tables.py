"""Holds all tables of the store, with the context of the log entry that is being applied."""

from __future__ import annotations

from operator import attrgetter
from typing import Final, TypeVar

from quorker_core.jobs.batches.table import Batches
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.basic import PrefetchJobs
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.history.table import HistoryState
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.kernel.queue_table import QueueEntry, Queues
from quorker_core.jobs.kernel.session_table import Leases, PausedWorkers, Sessions
from quorker_core.jobs.locks.table import Locks
from quorker_core.jobs.options.tables import JobLogs, StartDeadlines, UniqueKeys, UnresolvedParents
from quorker_core.jobs.records.jobs import Job, job_ids_of
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.limits import Limits
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.records.table import Table
from quorker_core.jobs.schedules.table import RecurringJobs
from quorker_core.jobs.steps.table import Steps
from quorker_core.jobs.storage_api.table import Collections
from quorker_core.jobs.tenants.ordered_keys import OrderedKeys
from quorker_core.jobs.tenants.rule_table import RunRules
from quorker_core.jobs.tenants.turn_rows import TurnRows

# A token has 8 bits of epoch, 39 bits of log index, and 16 bits that count within the entry.
EPOCH_MAX: Final = 255
INDEX_MAX: Final = 2**39 - 1
ORDINALS_MAX: Final = 2**16 - 1
ORDINALS_FOR_COMMANDS: Final = 60_000  # the rest is for grants
FIRST_LEVEL: Final = bounds.FIRST_LEVEL

TableT = TypeVar("TableT", bound=Table)
_COUNTED_BYTES: Final = attrgetter("_bytes")


class Tables:
    """Holds the state that rules change and queries read. `JobStore` is its only subclass."""

    at_level: Level

    def __init__(self, limits: Limits, epoch: int) -> None:
        self.limits = limits
        self.epoch = epoch
        self.level = FIRST_LEVEL
        self.applied_index = 0
        self.chain = b""  # the digest of all applied entries
        self.lt = self.wt = 0
        self.order = 0  # the running number, which orders changes, queue entries and turns
        self.ages: list[tuple[int, int]] = []  # (lt, order); see `note_age`

        # Snapshots have the tables in this order, so a table may refer to those before it.
        self.all_tables: list[Table] = []
        self.run_rules = self._declare(RunRules())
        self.ordered_keys = self._declare(OrderedKeys())
        self.queues = self._declare(Queues(self.run_rules, self.ordered_keys))
        self.jobs = self._declare(Jobs(self.queues))
        self.paused_workers = self._declare(PausedWorkers())
        self.sessions = self._declare(Sessions(self.queues, self.paused_workers))
        self.leases = self._declare(Leases(self.queues, self.jobs, self.sessions))
        self._declare(TurnRows(self.queues, self.run_rules))
        self.locks = self._declare(Locks(self.sessions))
        self.unique_keys = self._declare(UniqueKeys())
        self.collections = self._declare(Collections())
        self.batches = self._declare(Batches(self.jobs))
        self.job_logs = self._declare(JobLogs(self.jobs))
        self.steps = self._declare(Steps(self.jobs))
        self.start_by = self._declare(StartDeadlines(self.jobs))
        self.unresolved = self._declare(UnresolvedParents())
        self.recurring = self._declare(RecurringJobs())
        self.history = self._declare(HistoryState())
        self.index = self.jobs.index

        # Every log entry needs the size and the next expiry, so tables without their own method for
        # these are not called.
        self.expiring_tables = self.tables_with("next_expiry")
        self._computing_size = self.tables_with("size")
        self._counting_size = [table for table in self.all_tables if type(table).size is Table.size]

        # These belong to the entry that is being applied.
        self.outcome = ApplyResult()
        self.session: Session | None = None  # that sent the command
        self.sequence = 0
        self.ended_counts: dict[str, int] = {}  # changes of the statistics, by state
        self.left_counts: dict[str, int] = {}
        self.failed_attempts: list[tuple[Job, str]] = []  # with the type of the error
        self.running_a_suspect: set[int] = set()  # the sessions that dispatch has found to run one
        self.made_in: list[str] = []  # the queue of each new job
        self.prefetches: dict[int, PrefetchJobs] = {}  # by session
        self._token = 0
        self._token_end = 0

    def _declare(self, table: TableT) -> TableT:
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

    # --- one apply ---

    def begin(self, index: int, outcome: ApplyResult) -> None:
        """Begin the log entry at `index`, to which the following tokens belong."""
        self.outcome = outcome
        self.queues.taken_in_turn = outcome.taken_in_turn
        self.failed_attempts = []
        self.made_in = []
        self._token = self.epoch << 55 | index << 16
        self._token_end = self._token | ORDINALS_MAX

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
        """Return whether the log entry that made this token, or would have, has been applied."""
        return token < self.first_future_token

    @property
    def first_future_token(self) -> int:
        return self.epoch << 55 | (self.applied_index + 1) << 16

    def next_order(self) -> int:
        self.order += 1
        return self.order

    def next_orders(self, count: int, step: int) -> range:
        """Take `count` running numbers that are `step` apart, and the numbers between them."""
        orders = range(self.order + 1, self.order + 1 + count * step, step)
        self.order = orders[-1]
        return orders

    def new_job_ids(self, count: int) -> list[str]:
        """Return unused ids. Callers of the storage API choose ids, which may look like ours."""
        ids: list[str] = []
        while len(ids) < count:
            ids += self.jobs.unused(job_ids_of(self.next_tokens(count - len(ids))))
        return ids

    def new_job_id(self) -> str:
        return self.new_job_ids(1)[0]

    # --- changes and reads that span tables ---

    def remove_job(self, job: Job) -> int:
        """Remove a job with all that belongs to it, and return how many queue entries it had."""
        entries = self.queues.remove_job(job)
        self.remove_unqueued_job(job)
        return entries

    def remove_unqueued_job(self, job: Job) -> None:
        if job.id in self.steps:
            self.steps.remove(job.id)
        self.jobs.remove(job)
        self.job_logs.discard(job.id)
        if job.id in self.start_by:
            self.start_by.put(job.id, 0)

    def append_to_queue(self, name: str, priority: int, job_id: str) -> None:
        self.queues.add(QueueEntry(name, priority, self.next_order()), job_id, self.jobs.get(job_id))

    def return_to_queue(self, name: str, priority: int, job_id: str) -> None:
        """Put a job id into a queue, ahead of the other jobs with its priority."""
        self.queues.add(QueueEntry(name, priority, -self.next_order()), job_id, self.jobs.get(job_id))

    def state_of_parent(self, parent_id: str) -> str | None:
        """Return the state of the job or batch that a continuation waits for; None if it does not
        exist."""
        if parent_id.startswith(BATCH_REFERENCE):
            batch = self.batches.get(parent_id[len(BATCH_REFERENCE) :])
            return None if batch is None else batch.state
        return self.jobs.state_of(parent_id)
