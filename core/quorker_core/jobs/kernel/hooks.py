"""Lists every point at which a feature changes the kernel. A test keeps the lists complete.

**Hooks.** The kernel calls the methods of `Hooks`. Here they do nothing, which leaves a plain job
queue. `JobStore` overrides each with a few calls into the features' folders. A hook that is named
`divert_*` may take over from the kernel, and says whether it did. Hooks on the path of every job
are skipped for the jobs that cannot need them, as their docstrings say.

**Overridden methods.** Features also extend the kernel's classes. These methods decide which job
runs next, and `tenants/` overrides them for limits, rates, ordered keys and tenants:

* `QueueTable.divert_entry` stores an entry outside the priority levels, under its limit or tenant.
* `Queue.has_next` is false while all entries wait for a limit.
* `QueueTable.pop_next` chooses between those entries and the priority levels.
* `QueueTable.remove_job` and `QueueTable._remove` find those entries, too.
* `QueueTable.size`, `QueueTable.freeze`, `QueueTable.readers` and `QueueTable.finish_restore`
  count, save and load those entries.

These methods keep the tables of features up to date (`tables.py`, `listings.py`):

* `Kernel.create_tables` adds the tables, and `Kernel.begin` resets their caches for a log entry.
* `Jobs.follow`, `Leases.follow` and `JobIndex.update` index the jobs and leases that have changed.
* `JobIndex.is_pinned` and `JobIndex._change_pinned` keep a job while another job may read it.
* `Kernel.evict` also removes a job's unique key, log and steps, and its place in its batch.
* `Jobs.problems`, `Leases.problems` and `QueueTable.problems` check more invariants in tests.

These methods change how the store is driven (`store.py`, `tables.py`):

* `KernelStore.handle` defers a command until its job has been read back from the history on disk.
* `KernelStore.due` and `KernelStore.next_due` add recurring jobs and the leader's limits.
* `KernelStore.sizes` adds the number of locks to the running digest.
* `KernelStore.perform` passes commands to a user's state machine (`member/machine_store.py`).

**Fields.** The kernel reads a few fields that only features set, mostly to decide whether to call a
hook: `watched`, `Queue.limited`, `Session.locks` and `Session.waits`. It also obeys the pauses that
operators set (`Queue.paused`, `Kernel.paused_workers`), and saves `Kernel.ages` for `capacity.py`.
"""

from collections.abc import Container, Iterable, Sequence

from quorker_core.jobs.commands.bounds import Headers
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.kernel.queue_table import Queue
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.retention import Expiry
from quorker_core.jobs.records.sessions import Lease, Session


class Hooks:
    """Declares the methods through which the product's features, such as limits, extend the
    kernel (the core of the job store). They are in the order in which a job reaches them."""

    watched: Container[str] = ()
    """The ids of the jobs for which the kernel must call the hooks when they are granted or end."""

    # --- a log entry ---

    def is_needed_soon(self, job: Job) -> bool:
        """Guess whether a busy store will read this job again within seconds, so that packing it
        would not pay. The answer changes no replicated state."""
        return False

    def before_commands(self, lt: int, former_lt: int, back_ms: int) -> None:
        """Update the state that depends on time, such as rate limits and due times, before an
        entry's commands are applied. `lt` is the entry's log time, and `former_lt` is the store's
        log time before the entry. `back_ms` is how far the wall clock was set back, or 0."""

    def before_dispatch(self) -> None:
        """Enqueue the jobs that the entry's commands have released."""

    def after_dispatch(self, former_order: int) -> None:
        """Do the last work of a log entry, such as prefetching and moving finished jobs to disk.
        `former_order` is the value that the store's change counter `order` had before the entry."""

    # --- enqueue ---

    def admit(self, specs: tuple[NewJob, ...]) -> Reply | None:
        """Return a refusal for new jobs, or make room for them."""
        return None

    def divert_creation(self, specs: Sequence[NewJob], ids: list[str]) -> bool:
        """Optionally create these jobs in place of the kernel, and append their ids to `ids`.
        Return whether they were created. The jobs have the same `placement_of`."""
        return False

    # --- dispatch ---

    def may_start(self, job: Job, queue: Queue) -> bool:
        """Return whether a job with start options may run. It has just left its queue, so a job
        that may not run must be ended or queued again."""
        return True

    def route(self, job: Job, queue: Queue, first_in_line: Session) -> Session | None:
        """Return the ready session that should get the job. If no session should, postpone the job
        and return None."""
        return first_in_line

    def on_start(self, job: Job, lease: Lease) -> tuple[Job, Lease]:
        """Return the job and the lease as they are to be granted. This is called if the job has
        start options or a `unique_ms`, or if the worker has declared versions of its tasks."""
        return job, lease

    def grant_headers(self, job: Job) -> Headers:
        """Return more headers for the grant of a job that has start options or is in `watched`."""
        return ()

    # --- the end of a lease ---

    def divert_end(self, job: Job, failure: StateData = (), *, will_retry: bool = False) -> str:
        """Optionally override the success or failure that a worker reported for a job in `watched`.
        Return the state to tell the worker, or "" to leave the job to the kernel."""
        return ""

    def divert_return(self, lease: Lease, reason: str, *, lost: bool) -> bool:
        """Optionally end a released or lost lease in place of the kernel. Return whether it was
        ended."""
        return False

    def undo_start(self, job: Job, lease: Lease) -> None:
        """Undo `on_start` for a job that its worker has postponed."""

    def on_session_end(self, session: Session) -> None:
        """Release what a session holds beside its leases."""

    # --- a change of state ---

    def keep_ms(self, spec: NewJob, state: str, own_ms: int, default_ms: int) -> int | None:
        """Return how long to keep a job that ends in `state`, or None to keep it until its state
        changes."""
        return own_ms or default_ms

    def queue_of(self, job: Job) -> str:
        """Return the queue to which a job returns when it is enqueued again."""
        return job.spec.queue

    def on_state_change(self, old: Job, job: Job, before: str, after: str) -> None:
        """Update the features' tables after a job has changed its state. This is called only if the
        job has ended, has been restarted, or has start options."""

    # --- the passing of time ---

    def must_continue(self) -> bool:
        """Return whether the last entry has left work that the next `ReleaseDue` continues."""
        return False

    def release_lts(self) -> tuple[int | None, ...]:
        """Return more log times at which `ReleaseDue` is due. None stands for never."""
        return ()

    def release_wts(self) -> tuple[int | None, ...]:
        """Return more wall times at which `ReleaseDue` is due. None stands for never."""
        return ()

    def before_release(self, limit: int) -> int:
        """End the jobs that are too late to start, and return how many."""
        return 0

    def after_release(self, limit: int) -> int:
        """Release the jobs that have waited for something else than a delay, and return how
        many."""
        return 0

    def reclaim_lt(self) -> int | None:
        """Return the log time at which `before_time_outs` has a lease to reclaim, or None."""
        return None

    def before_time_outs(self, invisibility_ms: int, limit: int) -> tuple[int, int, int]:
        """Do the features' part of `Maintain`. Return the numbers of reclaimed leases, expired
        locks and expired collection keys."""
        return 0, 0, 0

    def evictable(self, expired: Sequence[Expiry], limit: int) -> Iterable[str]:
        """Yield the ids of the expired jobs that may be removed now. The kernel removes each job
        before it asks for the next."""
        return (job_id for _, _, job_id in expired)

    def after_expiry(self, limit: int) -> int:
        """Remove the expired records that affect other tables, and return how many."""
        return 0
