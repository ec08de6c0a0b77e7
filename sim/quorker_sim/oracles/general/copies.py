"""Checks a store by what copies of it do.

*A restarted member decides exactly as a running one.*
A snapshot has only the records. Loading it recounts everything that is derived from them, such as
indexes and the counts of tenants. So the loaded store must have the same derived state as the
running one, give the same outcome for each later entry, and arrive at the same digest.

*A snapshot does not change while it is written.*
A member encodes a snapshot piece by piece, and applies later entries meanwhile. So a snapshot must
give the same bytes when it is encoded again after those entries.

*Moving finished jobs to the history changes no answer.*
A copy of the store moves every job that it may move after each entry, and recalls jobs when a
command needs them. Its clients must get the same replies and notices as those of the store that
keeps the jobs in memory.

The two stores may differ once the number of jobs in memory decides something: when a store is
full, when maintenance removes jobs in pieces, or when a batch is cancelled in pages. The comparison
ends there, and begins again with a new copy.

*A store whose jobs have all gone holds nothing.*
An operator deletes every job and undoes every setting in a copy of the store, and then every time
to live passes. Whatever is left in a table has leaked.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest
from operator import attrgetter
from typing import Any, Final

from quorker_core.history.archive import Found
from quorker_core.history.recalls import Recall
from quorker_core.jobs.capacity import has_capacity
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, encode_entry, encode_group
from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.jobs.history.failures import stays_in_history
from quorker_core.jobs.history.moving import can_move_now, load_record, move_surplus, record_evicted
from quorker_core.jobs.history.recall import jobs_on_disk
from quorker_core.jobs.kernel.store import DEFERRED
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import FAILED, FINAL, FINISHED, TAKEABLE
from quorker_core.jobs.storage_api.notes import API_GUESS_ROW
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cases.units import is_list
from quorker_sim.cluster.stories.words import format_record, jobs_in
from quorker_sim.oracles.general.job_groups import JobGroups
from quorker_sim.oracles.store_invariants import require_invariants
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation

# ---------------------------------------------------------------------- loaded from a snapshot

CONTINUES: Final = "a loaded store continues identically"
_PARTS: Final = ("replies", "notices", "finished", "evicted", "deferred", "records", "faults")


def first_difference(actual: Iterable[object], expected: Iterable[object]) -> str:
    """Describe the first items that differ, or return "" if there are none."""
    pairs = (pair for pair in zip_longest(actual, expected) if pair[0] != pair[1])
    return next(
        (f"{format_record(one):.400} instead of {format_record(other):.400}" for one, other in pairs), ""
    )


def outcome_difference(actual: ApplyResult, expected: ApplyResult) -> str:
    """Describe the first difference between two outcomes of an entry, or return ""."""
    for part in _PARTS:
        if difference := first_difference(getattr(actual, part), getattr(expected, part)):
            return f"its list `{part}` has {difference}"
    return ""


def copy_miscounts(running: JobStore, loaded: JobStore) -> None:
    """Excuse a known fault of format level 5, which can never change: its quotas miscount durable
    jobs that woke up, and a snapshot does not have that error. Later levels have no such counts."""
    if not running.at_level.has_exact_quotas:
        loaded.queues.tenants.miscounts.update(running.queues.tenants.miscounts)


class Reloaded:
    """Holds a store that was loaded from `chunks`, a snapshot of `running`."""

    def __init__(self, running: JobStore, *, keeps_history: bool) -> None:
        self._snapshot = running.snapshot()
        self.chunks = [*self._snapshot.chunks()]
        self.store = JobStore.restore(self.chunks)
        self._name = f"a store that was loaded from a snapshot of entry {running.applied_index}"
        require_invariants("the store", running, self.store)
        copy_miscounts(running, self.store)
        if not keeps_history:
            self.store.history.assume_empty()

    def follow(self, index: int, data: bytes, expected: ApplyResult) -> None:
        """Apply an entry, whose outcome in the running store was `expected`."""
        outcome = self.store.apply(index, data)
        if difference := outcome_difference(outcome, expected):
            raise Violation(
                CONTINUES, f"{self._name} applies entry {index} differently: {difference}", entry=index
            )

    def compare(self, running: JobStore) -> None:
        if [*self._snapshot.chunks()] != self.chunks:
            raise Violation(
                CONTINUES,
                f"later entries have changed the snapshot of {self._name}",
                entry=running.applied_index,
            )
        if self.store.digest() != running.digest():
            difference = first_difference(self.store.snapshot().rows(), running.snapshot().rows())
            raise Violation(
                CONTINUES,
                f"{self._name} differs after entry {running.applied_index}: it has the row {difference}",
                entry=running.applied_index,
            )


# ---------------------------------------------------------------------- with jobs on disk

SAME_ANSWERS: Final = "jobs on disk get the same answers"
RECALLS_MAX: Final = 10  # One command may load jobs from disk this often, as one job can need another.
_PARTS_OF_A_JOB: Final = ("job_journal", "job_steps", "job_signals")
_DEPEND_ON_MEMORY: Final = (c.CancelBatch.OP, c.ConfigureHistory.OP, c.RecallJobs.OP)
# These refusals depend on the sizes of the jobs in memory: of a recall, and of a tenant's jobs.
_NEARLY_FULL: Final = ("when it has room", "% of the store")
_REVIVING: Final = (c.SetJobState, c.RequeueJob, c.RescheduleJob)


class MovingStore(JobStore):
    """A job store that keeps its history in the dict `disk`, by job id. It recalls jobs from there
    within the log entry that needs them, because a separate entry would change ids and tokens,
    which depend on the log index."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.disk: dict[str, Record] = {}
        self._first_expiry_lt = math.inf  # No record on disk expires earlier.
        self.is_comparable = True
        self.late_reports: set[tuple[int, int]] = set()  # by session and sequence number
        self._is_recalling = False

    def move(self, most: int, *, moves_failures: bool = True) -> dict[str, Record]:
        """Move up to `most` succeeded and deleted jobs, and the failed jobs that may move. Return
        the records of this entry's moves by job id."""
        self.history.memory_jobs = self.history.cursor = 0
        move_surplus(self, most)
        failed_ids = self.index.states[FAILED].values() if moves_failures else ()
        failed = sorted(map(self.jobs.__getitem__, failed_ids), key=attrgetter("created"))
        for job in [*filter(self._is_movable_failure, failed)]:
            record_evicted(self, [job])
            self.evict(job)
        records = {record.job_id: record for record in self.outcome.records if record.job_id}
        self.disk.update(records)
        self._first_expiry_lt = min([self._first_expiry_lt, *(each.expires_lt for each in records.values())])
        return records

    def _is_movable_failure(self, job: Job) -> bool:
        """Return whether a failed job would move to the history if its retention ended now. A
        durable job is left out, because its children could then expire."""
        if not stays_in_history(self, job) or not can_move_now(self, job) or job.id in self.steps:
            return False
        is_awaited = job.id in self.continuations.children or job.id in self.unresolved
        is_held = self.index.is_pinned(job) or self.queues.entries_of(job) or self.unique_keys.held_by(job)
        return not is_awaited and not is_held

    def has_expired_record(self, lt: int) -> bool:
        return self._first_expiry_lt <= lt and any(each.expires_lt <= lt for each in self.disk.values())

    def perform(self, seq: int, wire: Decoded) -> Reply:
        if self._is_recalling:
            return super().perform(seq, wire)
        self.is_comparable &= not (is_list(wire) and wire and wire[0] in _DEPEND_ON_MEMORY)
        session = self.session
        reply = super().perform(seq, wire)
        for _ in range(RECALLS_MAX):
            if reply is not DEFERRED:
                break
            reply = self._recall()
        self.session = session
        if session and reply[:2] == (1, "not_found") and hasattr(c.decode(wire), "token"):
            self.late_reports.add((session.id, seq))
        return reply

    def handle(self, command: c.Command, wire: Decoded) -> Reply:
        # A page of `CancelBatch` includes the finished members that are in memory, so its count and
        # cursor differ between the stores. That is also so if a durable job records it as a step.
        if isinstance(command, c.WriteStep) and isinstance(command.command, c.CancelBatch):
            self.is_comparable = False
        if self.session is None and jobs_on_disk(self, command):  # Only sessions can wait for recalls.
            self.is_comparable = False
        if not self.at_level.recalls_parents and self._revives_child_of_moved_job(command):
            self.is_comparable = False  # a known fault of format level 5, which can never change
        if any(map(self._keeps_expiry_of_moved_failure, _calls_of(command))):
            self.is_comparable = False  # D6 names this exception.
        return super().handle(command, wire)

    def _keeps_expiry_of_moved_failure(self, call: c.Command) -> bool:
        """A failed job has no expiry in the history, so it returns with a new one. All other
        changes of its state replace that expiry."""
        if not isinstance(call, c.SetJobState) or call.job_id not in self.disk:
            return False
        return (self.jobs.get(call.job_id) or self.disk[call.job_id]).state == FAILED

    def _revives_child_of_moved_job(self, command: c.Command) -> bool:
        jobs = [self.jobs.get(each.job_id) for each in _calls_of(command) if isinstance(each, _REVIVING)]
        return any(job and job.spec.parent_id in self.disk.keys() - self.jobs.keys() for job in jobs)

    def _recall(self) -> Reply:
        """Recall from disk the jobs that the last deferred command needs, as a member does, and
        return the command's reply."""
        recall = Recall(self, self.outcome.deferred[-1])
        answered = len(self.outcome.replies)
        found = Found([self.disk[job_id] for job_id in recall.job_ids if job_id in self.disk], True)
        self.session = None
        self._is_recalling = True
        super().perform(0, c.encode(recall.command([found])))
        self._is_recalling = False
        return self.outcome.replies.pop()[2] if len(self.outcome.replies) > answered else DEFERRED


class OnDisk:
    """Compares the store `running` with a copy that moves finished jobs to the history. The copy is
    loaded from `chunks`, a snapshot of `running`."""

    def __init__(self, running: JobStore, chunks: Sequence[bytes], note: Callable[[str], None]) -> None:
        store = MovingStore.restore(chunks)
        assert isinstance(store, MovingStore)
        copy_miscounts(running, store)
        self._store = store
        self._running = running
        self._note = note
        self._takeable = JobGroups(store, TAKEABLE, attrgetter("spec.parent_id"))
        self._move_all()

    def follow(self, index: int, data: bytes, expected: ApplyResult) -> bool:
        """Apply an entry, whose outcome in the running store was `expected`. Return False if the
        two stores cannot be compared any more."""
        store = self._store
        lt = max(store.lt, decode_entry(data).lt)
        if _depends_on_memory(expected) or store.has_expired_record(lt):
            return False
        outcome = store.apply(index, data)
        refusals = " ".join(str(reply) for *_, reply in outcome.replies if reply[0])
        is_full = any(words in refusals for words in _NEARLY_FULL)
        # A full store may accept a command because it could evict jobs that the copy has moved.
        is_full |= _refuses_for_room(outcome) and not has_capacity(self._running, 0)
        if not store.is_comparable or is_full:
            return False
        if any(record.replaces for record in outcome.records):
            self._note("job recalled from the history")
        if difference := first_difference(self._told(outcome), self._told(expected)):
            raise Violation(
                SAME_ANSWERS,
                f"a store whose ended jobs are on disk answers entry {index} with {difference}",
                entry=index,
            )
        self._move_all()
        return True

    def check_invariants(self) -> None:
        require_invariants("the store with jobs on disk", self._store)

    def _move_all(self) -> None:
        """Move jobs to the history, and check that each history record has all that clients can
        read of its job."""
        if not (records := self._store.move(len(self._store.jobs))):
            return
        for reader, job_id in self._still_read():
            if job_id in records:
                raise Violation(
                    SAME_ANSWERS, f"job {job_id} moves to the history, but {reader} may read it", job=job_id
                )
        loaded = JobStore(level=self._running.level)
        for job_id, record in records.items():
            load_record(loaded, record.data)
            if difference := first_difference(_readable(loaded, job_id), _readable(self._running, job_id)):
                raise Violation(
                    SAME_ANSWERS, f"the history's record of job {job_id} has {difference}", job=job_id
                )

    def _still_read(self) -> Iterator[tuple[str, str]]:
        """Yield a continuation that may run with its parent, and each unfinished durable job with
        its children. Those must stay in memory, because the history may drop them."""
        store = self._store
        self._takeable.update()
        yield from ((next(iter(children)), parent) for parent, children in self._takeable.groups.items())
        for job_id in store.steps:
            if (job := store.jobs.get(job_id)) and job.state not in FINISHED:
                records = store.steps.of(job_id).records.values()
                yield from ((job_id, child) for record in records for child in record.children)

    def _told(self, outcome: ApplyResult) -> list[object]:
        """Return what clients learn from a log entry. For a worker's report that comes too late,
        the reason of the refusal is left out: such a report recalls no job from disk, so the reason
        may differ between the two stores."""
        late = self._store.late_reports
        replies = [
            (to, seq, reply[0] if (to, seq) in late else reply) for to, seq, reply in outcome.replies if to
        ]
        return [*replies, *outcome.notices, *outcome.finished, *outcome.faults]


def _calls_of(command: c.Command) -> Sequence[c.Command]:
    return command.ops if isinstance(command, c.Transaction) else (command,)


def _readable(store: JobStore, job_id: str) -> list[object]:
    parts = [store.query(name, {"job_id": job_id}) for name in _PARTS_OF_A_JOB]
    job = store.jobs.get(job_id)
    if job and job.state == FAILED:
        job = replace(job, expires_lt=0)  # A failed job has no expiry in the history.
    return [job, store.api_notes.get(job_id), *parts]


def _depends_on_memory(outcome: ApplyResult) -> bool:
    return bool(_refuses_for_room(outcome) or outcome.evicted or outcome.records or outcome.deferred)


def _refuses_for_room(outcome: ApplyResult) -> bool:
    return any(reply[0] and reply[1] in ("store_full", "over_quota") for _, _, reply in outcome.replies)


# ---------------------------------------------------------------------- drained

DRAINED: Final = "a drained store holds nothing"
ENTRIES_MAX: Final = 5_000
# Maintenance runs this late, so that much is due at once and draining takes few entries.
LATE_MS: Final = 3_600_000


def check_drains(running: JobStore) -> None:
    """Clean up a copy of the store and let everything in it expire. Raise `Violation` if the copy
    still holds something."""
    store = JobStore.restore(running.snapshot().chunks())
    store.history.assume_empty()
    _apply(store, 0, [c.encode(command) for command in _cleanup(store)])
    for _ in range(ENTRIES_MAX):
        deadlines = zip(store.next_due(), (store.lt, store.wt), strict=True)
        waits = [max(0, at - now) for at, now in deadlines if at is not None]
        if not waits:
            break
        after_ms = min(waits) + LATE_MS
        _apply(store, after_ms, store.due(store.lt + after_ms, store.wt + after_ms))
    else:
        raise Violation(
            DRAINED,
            f"maintenance is still due after {ENTRIES_MAX} entries",
            blames=LOG,
            entry=running.applied_index,
        )
    _apply(store, 0, [c.encode(c.Maintain(0))])  # This maintenance command drops the unused queues.
    require_invariants("the drained store", store)
    for table in store.all_tables:
        rows = [row for row in table.freeze()() if row[0] != API_GUESS_ROW]
        if (rows or table.size()) and table is not store.collections and table is not store.history:
            raise Violation(
                DRAINED,
                f"the store should be empty after everything has expired, "
                f"but its table `{type(table).__name__}` counts {table.size()} bytes and has {format_record(rows[:3])}",
                blames=LOG,
                job=jobs_in(rows[:1]),
                entry=running.applied_index,
            )


def _cleanup(store: JobStore) -> Iterator[c.Command]:
    """Yield the commands that remove what never expires. Sets, lists and other collections of the
    storage API are left alone."""
    yield from map(c.RemoveRecurring, store.recurring)
    yield from (c.SetRule(kind, name, reset=True) for kind, name in store.run_rules)
    yield from (c.SetServerPaused(name, paused=False) for name in store.paused_workers)
    yield from map(c.AckFetched, store.leases.fetched)
    for job in store.jobs.values():
        if job.state not in FINAL:
            yield c.DeleteJob(job.id)
        elif not job.expires_lt:
            yield c.ExpireJob(job.id, 0)
    for name, queue in store.queues.items():
        yield c.SetQueuePaused(name, paused=False)
        # Fetching empties the queue even of unknown job ids, which the storage API can add.
        yield from [c.FetchNext((name,))] * queue.length


def _apply(store: JobStore, after_ms: int, commands: Sequence[c.Wire]) -> None:
    group = encode_group(0, 0, [(0, wire) for wire in commands])
    entry = encode_entry(store.lt + after_ms, store.wt + after_ms, [group])
    if faults := store.apply(store.applied_index + 1, entry).faults:
        raise Violation(
            "entries make sense",
            f"the store cannot apply the commands that empty it: {format_record(faults)}",
            blames=LOG,
            job=jobs_in(faults),
            entry=store.applied_index,
        )
