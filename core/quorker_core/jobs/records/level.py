"""Describes a level: a version of the store's behaviour, on which the members agree."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import TypeAlias

from quorker_core.jobs.commands.declaration import Command
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.table import FIRST_WEIGHTS, Weights

Decode: TypeAlias = Callable[[object, Mapping[int, type[Command]]], Command]


@dataclass(frozen=True, slots=True)
class Level:
    """Describes one format level: a version of the log and snapshot formats, and of the store's
    behaviour. The fields with a default say how the level differs from level 3, the first one."""

    level: int
    since: str  # the first version of quorker that supports the level
    mark: tuple[int, ...]  # the values with which a snapshot of this level begins
    commands: Mapping[int, type[Command]]  # by wire number
    handlers: Mapping[int, Callable[..., Reply]]  # by wire number
    decode: Decode  # checks a command against the level's bounds
    untaken_ms: int = 0  # the default of `StoreLimits.untaken_ms`
    rows: frozenset[str] = frozenset()  # the kinds of snapshot rows that were added after level 3
    weights: Weights = FIRST_WEIGHTS  # the estimated sizes of records
    follows_clock: bool = False  # the store's wall time goes back if the leader's clock is set back
    makes_room: bool = False  # a full store evicts ended jobs for new ones
    knows_waits: bool = False  # latency counts from when a job could start
    keeps_unique_jobs: bool = False  # a job is kept for as long as it holds its unique key
    has_history: bool = False  # finished jobs move to disk
    evicts_results: bool = False  # a full store evicts the results of Celery and Dramatiq
    # Failed jobs are evicted last, and only while they fill more than half of the store.
    evicts_failed_last: bool = False
    isolates_suspects: bool = False  # jobs that often lost their worker run on different workers
    records_deleted_deadlines: bool = False  # a deleted job keeps its start deadline, in case it is restored
    # Neither a durable job that wakes up nor a batch lets a tenant enqueue more than its quota.
    has_exact_quotas: bool = False
    # A store that has used up its memory reserve still records membership changes.
    accepts_member_rows: bool = False
    # A debounced enqueue merges into its own tenant's debounced job, whichever job holds the unique
    # key. It does not overtake jobs of an ordered key, and it renews the job's start deadline.
    separates_debounces: bool = False
    # A member that was offline when the history was deleted deletes its copy later.
    remembers_deleted_history: bool = False
    recalls_parents: bool = False  # a requeued continuation brings its parent back from the history
    bounds_dispatch: bool = False  # one entry takes a bounded number of jobs from the queues
    deletes_children: bool = False  # deleting a durable job cancels its children
    # A full store evicts jobs before it adds a batch, whose size could make the eviction fail.
    evicts_before_batches: bool = False
    has_identity: bool = False  # the entry that raises the level gives the cluster an identity
    # A changed recurring job keeps its interval, and its next slot if only its job has changed.
    keeps_schedule_timing: bool = False
    # A quota counts a job that gets its unique key because an earlier job of the same command, a
    # continuation, is deleted at once.
    counts_freed_keys: bool = False
    # A chain is refused if a job of it is a duplicate, although its parent is new or has not ended.
    keeps_chains_whole: bool = False
    spares_shared_children: bool = False  # a child that another caller has enqueued too is not cancelled
    scopes_keys: bool = False  # the unique key of a job with `UNIQUE_HEADER` has a group and a tenant
    # A failed job or batch stays while a job waits for it. Other failed jobs move to the history.
    keeps_failures: bool = False
    # A job of the storage API moves to the history, and returns to the queue that it was in.
    follows_api_jobs: bool = False
    # Results of Celery and Dramatiq are evicted only while they fill more than half of the store.
    evicts_results_last: bool = False
    releases_signal_keys: bool = False  # a signal that its job skips gives up its unique key
    knows_api_jobs: bool = False  # only a note says that the storage API has created a new job
    # A chain is refused if a job of it is a duplicate that does not wait for its parent, even if
    # that parent is a duplicate too.
    orders_duplicates: bool = False
    spares_awaited_batches: bool = False  # a shared child also protects the batches that it waits for
    keeps_successes: bool = False  # a succeeded job still counts as succeeded after it was deleted
    cancels_whole_batches: bool = False  # cancelling a batch starts none of its own continuations

    def add_limits(self, limits: StoreLimits) -> StoreLimits:
        """Return the limits with defaults for those that this level adds."""
        return limits if limits.untaken_ms else replace(limits, untaken_ms=self.untaken_ms)

    def wall_time(self, known: int, latest: int) -> int:
        """Return the store's wall time after an entry whose wall time is `latest`."""
        return latest if self.follows_clock else max(known, latest)
