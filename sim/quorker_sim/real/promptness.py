"""Checks that a healthy worker is not left waiting [A4], in true time.

The oracle compares what a process does with the committed log, as a user would: a job waits
although the worker has a free slot, a task runs although its job was cancelled, or a caller waits
for a lock or a job that is there. It does not know how a member finds the worker.

A wait counts only while `Conditions` shows the premise. Whenever the process starts something, its
waits for new work begin again, so a backlog that is being worked off is no violation.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Final

from quorker_core.jobs.commands.catalogue import AcquireLock, FetchNext, Subscribe
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.queries.jobs import has_waiting
from quorker_core.jobs.records.lifecycle import ENQUEUED
from quorker_core.jobs.records.sessions import BUSY_KINDS, LeaseKind
from quorker_core.jobs.store import JobStore
from quorker_sim.cases.case import QUEUES, OpKind
from quorker_sim.cases.wait_trials import LATE_WORK
from quorker_sim.cluster.clients.scripts import OFFERED, resource_of
from quorker_sim.real.commands import RealClient
from quorker_sim.real.deployment import Deployment
from quorker_sim.real.phrase import Phrase
from quorker_sim.real.worker import TaskRunner
from quorker_sim.world.violation import Violation

ORACLE: Final = "nobody is left waiting [A4]"
# These figures are those of the manual. Decision 145 derives them from the product's timeouts.
SETTLE_SECONDS: Final = 30
WAIT_SECONDS: Final = 2
FAST_SECONDS: Final = 0.05  # for a packet or a sync
LOOK_SECONDS: Final = 0.1  # the least time between two looks at the waits
NO_RULES: Final = ("workers_busy", "workers_offline", "no_worker")
"""These blockers say what the store believes about its workers, which is what the oracle tests."""


class Promptness:
    """Follows the waits of each client of a run with plain commands."""

    def __init__(self, deployment: Deployment, clients: Mapping[int, RealClient]) -> None:
        self._deployment = deployment
        self._site = deployment.site
        self._clients = clients
        self._conditions = deployment.conditions
        self._looked_at = 0.0
        self._since: dict[tuple[Phrase, int], float] = {}  # by the wait, and the starts before it
        self._starts: dict[TaskRunner, int] = {}  # of the processes that the last look has judged

    def check(self, _: float) -> None:
        """Look at the run before its clock jumps."""
        now = self._site.seconds()
        if now < self._looked_at + LOOK_SECONDS or self._site.violation:
            return
        self._looked_at = now
        judged = [client.holder for client in self._clients.values() if self._is_judged(client)]
        self._note_starts(judged)
        waits = [wait for holder in judged for wait in self._waits(holder)]
        self._since = {wait: self._since.get(wait, now) for wait in waits}
        for (what, _starts), since in self._since.items():
            if now - since > WAIT_SECONDS:
                premise = f"has been healthy and connected to a majority for over {SETTLE_SECONDS} s"
                problem = f"for over {WAIT_SECONDS} s, {what}, although this worker {premise}"
                self._site.fail(Violation(ORACLE, problem, **what.about))

    def _is_judged(self, client: RealClient) -> bool:
        conditions = self._conditions
        name = client.holder.process.name
        return (
            client.is_running
            and conditions.steady_seconds(name) >= SETTLE_SECONDS
            and conditions.reaches_majority(name)
            and conditions.slowest_seconds(name) <= FAST_SECONDS
        )

    def _note_starts(self, judged: list[TaskRunner]) -> None:
        before = self._starts
        self._starts = {holder: len(holder.begun) for holder in judged}
        if self._site.struck and any(
            before.get(each, starts) < starts for each, starts in self._starts.items()
        ):
            self._site.note(LATE_WORK)

    def _waits(self, holder: TaskRunner) -> Iterator[tuple[Phrase, int]]:
        store = self._deployment.log.store
        for grant in holder.running:
            if self._deployment.leases.beliefs.is_revoked(grant.token):
                what = f"{holder.lane} runs {grant.job_id}, which was cancelled"
                yield Phrase(what, job=grant.job_id, token=grant.token), 0
        for wait in _waits_for_locks(store, holder):
            yield wait, 0
        if holder.name not in store.paused_workers:
            for wait in (*_waits_for_jobs(store, holder), *_waits_for_fetches(store, holder)):
                yield wait, len(holder.begun)


def _waits_for_jobs(store: JobStore, holder: TaskRunner) -> Iterator[Phrase]:
    if not holder.has_free_slot or Subscribe in holder.sent_past:
        return
    job_id = _unbegun_job(store, holder, BUSY_KINDS) or _startable_job(store)
    if job_id:
        yield Phrase(f"{job_id} waits beside a free slot of {holder.lane}", job=job_id, who=holder.lane)


def _startable_job(store: JobStore) -> str:
    """Return a job that waits in a queue of the workers and that no rule holds back, or ""."""
    if not has_waiting(store, QUEUES):
        return ""
    for job in store.jobs.values():
        is_queued = job.state == ENQUEUED and any(
            each.queue in QUEUES for each in store.queues.entries_of(job)
        )
        if is_queued and all(each.code in NO_RULES for each in job_blockers(store, job.id) or ()):
            return job.id
    return ""


def _unbegun_job(store: JobStore, holder: TaskRunner, kinds: Container[LeaseKind]) -> str:
    """Return a job that the store has given to this process, which has not begun it, or ""."""
    for token, lease in store.leases.items():
        if lease.session == holder.session_id and lease.kind in kinds and token not in holder.begun:
            return lease.job_id
    return ""


def _waits_for_fetches(store: JobStore, holder: TaskRunner) -> Iterator[Phrase]:
    if FetchNext in holder.sent_past or all(op.kind is not OpKind.FETCH for op in holder.waits.values()):
        return
    if has_waiting(store, (OFFERED,)) or _unbegun_job(store, holder, (LeaseKind.FETCHED,)):
        yield Phrase(f"{holder.lane} waits to fetch a job that is there", who=holder.lane)


def _waits_for_locks(store: JobStore, holder: TaskRunner) -> Iterator[Phrase]:
    if AcquireLock in holder.sent_past:
        return
    for op in holder.waits.values():
        if op.kind is not OpKind.LOCK:
            continue
        resource = resource_of(op)
        lock = store.locks.get(resource)
        if lock is None or (lock.session == holder.session_id and lock.token not in holder.begun):
            what = f"{holder.lane} waits for the lock on {resource}, which nobody uses"
            yield Phrase(what, lock=resource, who=holder.lane)
