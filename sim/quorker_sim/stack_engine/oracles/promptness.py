"""Checks that a healthy worker is not left waiting [A4], in true time.

The oracle compares what a process does with the committed log, as a user would: a job waits
although the worker has a free slot, a task runs although its job was cancelled, or a caller waits
for a lock or a job that is there. It does not know how a member finds the worker.

A wait counts only while `Conditions` shows the premise. Other work of the process never restarts
it. A backlog is no violation nevertheless, because a queued job waits only as long as one and the
same slot stays idle, and a fetch only from when it is the oldest of its process.
"""

from collections.abc import Container, Iterator, Mapping
from typing import Final, TypeAlias

from quorker_core.jobs.commands.catalogue import AcquireLock, FetchNext, Subscribe
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.queries.jobs import has_waiting
from quorker_core.jobs.records.lifecycle import ENQUEUED
from quorker_core.jobs.records.sessions import BUSY_KINDS, Lease, LeaseKind
from quorker_core.jobs.store import JobStore
from quorker_sim.client_requests.scripts import OFFERED, resource_of
from quorker_sim.cluster.cases.coverage import LATE_WORK
from quorker_sim.cluster.cases.operations import FetchOp, LockOp
from quorker_sim.cluster.cases.promised_times import (
    FAST_SECONDS,
    SETTLE_SECONDS,
    SILENT_SETTLE_SECONDS,
    WAIT_SECONDS,
)
from quorker_sim.stack_engine.plain_commands import StackClient
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.worker import TaskRunner
from quorker_sim.world.violation import Violation

ORACLE: Final = "nobody is left waiting [A4]"
LOOK_SECONDS: Final = 0.1  # the time between two looks while nobody waits and nothing is committed
NO_LEASE: Final = 0  # stands for a slot to which the store has given no job
NO_RULES: Final = ("workers_busy", "workers_offline", "no_worker")
"""These blockers say what the store believes about its workers, which is what the oracle tests."""
Wait: TypeAlias = tuple[Phrase, int]  # The number tells waits with the same words apart.


class Promptness:
    """Follows the waits of each client of a run with plain commands."""

    def __init__(self, stack: Stack, clients: Mapping[int, StackClient]) -> None:
        self._stack = stack
        self._world = stack.world
        self._clients = clients
        self._conditions = stack.conditions
        self._looked_at = 0.0
        self._looked_index = 0
        self._since: dict[Wait, float] = {}
        self._starts: dict[TaskRunner, int] = {}  # of the processes that the last look has judged

    def check(self, _: float) -> None:
        """Look at the run before its clock jumps."""
        now = self._world.seconds()
        index = self._stack.log.commit_index
        is_due = self._since or index != self._looked_index or now >= self._looked_at + LOOK_SECONDS
        if not is_due or self._world.violation:
            return
        self._looked_at = now
        self._looked_index = index
        self._check_waits(now)
        judged = [client.holder for client in self._clients.values() if self._is_judged(client)]
        self._note_starts(judged)
        waits = [wait for holder in judged for wait in self._waits(holder)]
        self._since = {wait: self._since.get(wait, now) for wait in waits}

    def _check_waits(self, now: float) -> None:
        """Judge the waits of the last look, which have lasted until now."""
        for (what, _), since in self._since.items():
            if now - since > WAIT_SECONDS:
                premise = f"has been healthy and connected to a majority for over {SETTLE_SECONDS} s"
                problem = f"for over {WAIT_SECONDS} s, {what}, although this worker {premise}"
                self._world.fail(Violation(ORACLE, problem, **what.about))

    def _is_judged(self, client: StackClient) -> bool:
        conditions = self._conditions
        holder = client.holder
        name = holder.process.name
        if not (client.takes_jobs or holder.waits or holder.begun):  # It has nothing to wait for.
            return False
        return (
            client.is_running
            and conditions.steady_seconds(name) >= SETTLE_SECONDS
            and conditions.seconds_since_silence(name) >= SILENT_SETTLE_SECONDS
            and conditions.reaches_majority(name)
            and conditions.slowest_seconds(name) <= FAST_SECONDS
        )

    def _note_starts(self, judged: list[TaskRunner]) -> None:
        before = self._starts
        self._starts = {holder: len(holder.begun) for holder in judged}
        if self._world.struck and any(
            before.get(each, starts) < starts for each, starts in self._starts.items()
        ):
            self._world.note(LATE_WORK)

    def _waits(self, holder: TaskRunner) -> Iterator[Wait]:
        store = self._stack.log.store
        for grant in holder.running:
            if self._stack.leases.beliefs.is_revoked(grant.token):
                what = f"{holder.lane} runs {grant.job_id}, which was cancelled"
                yield Phrase(what, job=grant.job_id, token=grant.token), 0
        for wait in _waits_for_locks(store, holder):
            yield wait, 0
        if holder.name not in store.paused_workers:
            yield from _waits_for_jobs(store, holder)
            yield from _waits_for_fetches(store, holder)


def _waits_for_jobs(store: JobStore, holder: TaskRunner) -> Iterator[Wait]:
    if not holder.has_free_slot or Subscribe in holder.sent_past:
        return
    leases = _leases_of(store, holder, BUSY_KINDS)
    waiting = [(lease.job_id, token) for token, lease in leases.items() if token not in holder.begun]
    if job_id := _startable_job(store, holder.queues):
        running = {grant.token for grant in holder.running}
        waiting += [(job_id, token) for token in leases if token not in running]
        if len(leases) < holder.slots_max:
            waiting.append((job_id, NO_LEASE))
    for job_id, slot in waiting:
        what = f"{job_id} waits beside a free slot of {holder.lane}"
        yield Phrase(what, job=job_id, who=holder.lane), slot


def _startable_job(store: JobStore, queues: tuple[str, ...]) -> str:
    """Return a job that waits in a queue of the workers and that no rule holds back, or ""."""
    if not has_waiting(store, queues):
        return ""
    for job in map(store.jobs.__getitem__, store.index.states[ENQUEUED].values()):
        is_queued = any(each.queue in queues for each in store.queues.entries_of(job))
        if is_queued and all(each.code in NO_RULES for each in job_blockers(store, job.id) or ()):
            return job.id
    return ""


def _leases_of(store: JobStore, holder: TaskRunner, kinds: Container[LeaseKind]) -> dict[int, Lease]:
    """Return what the store has given to this process, by token."""
    leases = store.leases.items()
    return {token: each for token, each in leases if each.session == holder.session_id and each.kind in kinds}


def _waits_for_fetches(store: JobStore, holder: TaskRunner) -> Iterator[Wait]:
    fetches = [number for number, op in holder.waits.items() if isinstance(op, FetchOp)]
    if FetchNext in holder.sent_past or not fetches:
        return
    what = Phrase(f"{holder.lane} waits to fetch a job that is there", who=holder.lane)
    if has_waiting(store, (OFFERED,)):
        yield what, fetches[0]
    for token in _leases_of(store, holder, (LeaseKind.FETCHED,)):
        if token not in holder.begun:
            yield what, token


def _waits_for_locks(store: JobStore, holder: TaskRunner) -> Iterator[Phrase]:
    if AcquireLock in holder.sent_past:
        return
    for op in holder.waits.values():
        if not isinstance(op, LockOp):
            continue
        resource = resource_of(op)
        lock = store.locks.get(resource)
        if lock is None or (lock.session == holder.session_id and lock.token not in holder.begun):
            what = f"{holder.lane} waits for the lock on {resource}, which nobody uses"
            yield Phrase(what, lock=resource, who=holder.lane)
