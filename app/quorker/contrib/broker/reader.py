"""Receives messages for a worker, and holds them until the worker reports their outcome.

A session runs in its own thread, so its lease is renewed even while a task blocks the worker.
If a task keeps the GIL, the lease keeper renews it (`keeper.py`).

Reports of completed jobs are delayed briefly and sent together, so that they share one log entry.
Waking the session's thread costs more than a short task, so the worker's threads record outcomes
under a lock, and wake it only when it has to send something or to start its timer.

Nothing stops a running task when its lease ends. If the cluster grants its job to this worker
again, the running task takes the new lease, and the worker does not get the message a second time.
"""

import os
import threading
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from typing import Final, NamedTuple

import trio

from quorker.client.gateway import LoopGateway
from quorker.connection_context import NO_MEMBERS, Former, LoopThread, OpenConnection
from quorker.contrib.broker.client import open_session
from quorker.contrib.broker.keeper import open_keeper
from quorker.contrib.broker.messages import failed, with_token
from quorker.errors import NotConnected
from quorker.runtime.environment import ClientSettings
from quorker.values.failure import describe
from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.commands.bounds import QUEUES_PER_COMMAND_MAX, SESSION_SLOTS_MAX
from quorker_core.jobs.commands.catalogue import (
    AddJobState,
    Command,
    CompleteJob,
    JobGrant,
    KeepAlive,
    ReleaseJob,
    SlotAllocation,
)
from quorker_transport.client.client import Client
from quorker_transport.client.session_driver import JobReceiver
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import keep_running

log = get_logger("quorker.broker")

ACKNOWLEDGED: Final = "Acknowledged"
"""An entry with this name in a job's state history says that the job's task has started and must
not start again."""
SETTLE_SECONDS: Final = 0.1
"""A new prefetch count applies after this time, as Celery raises it briefly for each ETA task."""
COALESCE_SECONDS: Final = 0.01  # An acknowledgement waits this long for others, to be sent together.
RESUBSCRIBE_SECONDS: Final = 5.0
CLOSE_SECONDS: Final = 2.0
FAILURES_MAX: Final = 3
_NOT_HELD: Final = frozenset(
    {"lease_lost", "not_found", "wrong_state", "precondition_failed", "session_expired"}
)


class Prefetch(NamedTuple):
    """Limits how many messages a session holds, in all or from each queue. The queues take turns
    unless `in_order` is set."""

    total: int = SESSION_SLOTS_MAX
    by_queue: Mapping[str, int] | None = None
    in_order: bool = False


@dataclass(slots=True, eq=False)
class JobLease:
    """Represents a job that a worker holds. Its methods work in any thread and do not wait.

    If the cluster takes the job back, `lost_reason` is set and `on_lost` is called in the session's
    thread. The worker must still report the job's outcome, because the session may have survived.

    The worker sets `has_started` when the task starts. From then on, a new grant of the job clears
    `lost_reason`. The worker goes on using `grant`, and the session reports with `latest`.
    """

    grant: JobGrant
    _session: _Session
    has_started: bool = False
    later_grants: tuple[JobGrant, ...] = ()
    lost_reason: str = ""
    on_lost: Callable[[], None] | None = field(default=None, repr=False)

    @property
    def is_cancelled(self) -> bool:
        return self.lost_reason == "deleted"

    @property
    def latest(self) -> JobGrant:
        return self.later_grants[-1] if self.later_grants else self.grant

    def can_continue_with(self, grant: JobGrant) -> bool:
        """Return whether a new grant of the same job id belongs to the running task. It does not if
        the task was cancelled, or if the job was edited or its id reused after a restore."""
        is_newer = bool(self.lost_reason) or grant.token > self.latest.token
        return is_newer and self.has_started and not self.is_cancelled and grant.args == self.grant.args

    def report(self, outcome: Command, then: Command | None = None) -> None:
        """End the lease with `outcome`, and send the command `then` directly after it."""
        self.on_lost = None
        if self._session.is_in_this_process:
            self._session.add_report(_Report(self, outcome, then))

    def release(self, delay_ms: int = 0) -> None:
        """Return the job to the head of its queue, or to the end after a delay."""
        self.report(ReleaseJob(self.grant.job_id, self.grant.token, delay_ms))

    def acknowledge_early(self) -> None:
        """Record that the message was acknowledged before its task ended. The job then no longer
        counts toward the prefetch limit."""
        if self._session.is_in_this_process:
            self._session.add_acknowledgement(self)


class _Report(NamedTuple):
    lease: JobLease
    outcome: Command
    then: Command | None


class QueueReader:
    """Receives jobs from any number of queues. It opens one cluster session for every 64 queues.

    `on_arrival` is called in the threads of the sessions. If this process `runs_tasks`, each
    session gets a lease keeper.

    If an unexpected error ends a session, its leases are lost and a new session subscribes. From
    `FAILURES_MAX` failures in a row on, `on_broken` gets each error, so that a worker can exit.
    """

    def __init__(
        self,
        settings: ClientSettings,
        on_arrival: Callable[[list[JobLease]], None],
        on_broken: Callable[[NotConnected], None],
        *,
        runs_tasks: bool,
    ) -> None:
        self._on_broken = on_broken
        self._runs_tasks = runs_tasks
        self._settings = settings
        self._on_arrival = on_arrival
        self._sessions: list[_Session] = []

    def subscribe(self, queues: tuple[str, ...], prefetch: Prefetch, *, at_once: bool = True) -> None:
        """Replace the queues and the prefetch limit. The worker keeps the messages that it has
        already received."""
        size = QUEUES_PER_COMMAND_MAX
        for session in self._sessions:
            session.change(queues[:size], prefetch, at_once=at_once)
            queues = queues[size:]
        for own in batched(queues, size, strict=False):
            self._sessions.append(
                _Session(
                    self._settings,
                    own,
                    prefetch,
                    self._on_arrival,
                    self._on_broken,
                    runs_tasks=self._runs_tasks,
                )
            )

    def close(self) -> None:
        """Send the pending reports, and return all other messages to their queues."""
        while self._sessions:
            self._sessions.pop().close()


class _Session:
    """Receives the jobs of some queues over one cluster session, in its own thread. It does nothing
    in a forked child process."""

    def __init__(
        self,
        settings: ClientSettings,
        queues: tuple[str, ...],
        prefetch: Prefetch,
        on_arrival: Callable[[list[JobLease]], None],
        on_broken: Callable[[NotConnected], None],
        *,
        runs_tasks: bool,
    ) -> None:
        self._on_broken = on_broken
        self._runs_tasks = runs_tasks
        self._leases: dict[int, JobLease] = {}  # The key is the token of the latest grant.
        self._by_job: dict[str, JobLease] = {}  # It has the newest lease of each job id.
        self._settings = settings
        self._wanted = queues, prefetch
        self._on_arrival = on_arrival
        self._lock = threading.RLock()  # Reentrant, because Celery's signal handlers report outcomes too.
        self._is_timer_running = False
        self._reports: list[_Report] = []
        self._report_at = 0.0
        self._acknowledged: set[JobLease] = set()  # These running tasks were acknowledged early.
        # Maps a lease to the time at which its early acknowledgement is due to be sent.
        self._unrecorded: dict[JobLease, float] = {}
        self._extra_slots = 0
        self._slots_max = SESSION_SLOTS_MAX
        self._changed = trio.Event()
        self._has_pending = trio.Event()
        self._client: Client
        self._receiver: JobReceiver
        self._process = os.getpid()
        self._thread = LoopThread(self._open, self._open, self._on_failure)
        self._thread.start()

    @property
    def is_in_this_process(self) -> bool:
        return os.getpid() == self._process

    def change(self, queues: tuple[str, ...], prefetch: Prefetch, *, at_once: bool) -> None:
        self._wanted = queues, prefetch
        self.call_soon(self._subscribe if at_once else lambda: self._changed.set())

    def close(self) -> None:
        if self.is_in_this_process:
            self._thread.stop()

    def call_soon(self, function: Callable[..., object], *args: object) -> None:
        if self.is_in_this_process:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(function, *args)

    def add_acknowledgement(self, lease: JobLease) -> None:
        """Record that a task has acknowledged its message while it still runs. The session gets an
        extra slot, so that this message does not count toward the prefetch limit. The next task
        that acknowledges early reuses that slot. The acknowledgement is stored only if the task
        runs longer than `COALESCE_SECONDS`."""
        with self._lock:
            self._acknowledged.add(lease)
            self._unrecorded[lease] = time.monotonic() + COALESCE_SECONDS
            self._start_timer()
            if len(self._acknowledged) > self._extra_slots:
                self._extra_slots += 1
                self.call_soon(self._subscribe)

    def add_report(self, report: _Report) -> None:
        """Queue a job's outcome for sending. Successes are held briefly to be sent together, unless
        they occupy half of the slots. Other outcomes are sent at once."""
        lease = report.lease
        with self._lock:
            self._leases.pop(lease.latest.token, None)
            if self._by_job.get(lease.grant.job_id) is lease:
                del self._by_job[lease.grant.job_id]
            self._unrecorded.pop(lease, None)
            if lease not in self._acknowledged and self._extra_slots:
                self._extra_slots = len(self._acknowledged)
                self.call_soon(self._subscribe)
            self._acknowledged.discard(lease)
            if not self._reports:
                self._report_at = time.monotonic() + COALESCE_SECONDS
            self._reports.append(report)
            has_slots = 2 * len(self._reports) < self._fewest_slots - self._extra_slots
            if isinstance(report.outcome, CompleteJob) and has_slots:
                self._start_timer()
            else:
                self.call_soon(self._send_reports, self._take_reports())

    def _take_reports(self) -> list[_Report]:
        with self._lock:
            reports, self._reports = self._reports, []
        return reports

    def _start_timer(self) -> None:
        if not self._is_timer_running:
            self._is_timer_running = True
            self.call_soon(lambda: self._has_pending.set())

    @property
    def _fewest_slots(self) -> int:
        _, slots, allocation = self._subscribed
        return min(allocation.slots_by_queue, default=slots)

    # ------------------------------------------------------------------ in the session's thread

    @asynccontextmanager
    async def _open(self, former: Former | None = None) -> AsyncGenerator[OpenConnection]:
        self._token = trio.lowlevel.current_trio_token()
        queues, slots, allocation = self._subscribed = self._subscription()
        async with (
            open_session(self._settings, former) as self._client,
            open_keeper(self._client, self._settings) if self._runs_tasks else nullcontext() as self._keeper,
            self._client.worker(queues, slots, self._on_lost, allocation) as self._receiver,
            trio.open_nursery() as nursery,
        ):
            self._receiver.on_arrival = self._on_grants
            if former is None:
                await self._client.submit(KeepAlive())  # Wait until the store has applied the subscription.
            nursery.start_soon(keep_running, "updating the subscription", self._keep_subscribed)
            nursery.start_soon(self._send_when_due)
            yield OpenConnection(LoopGateway(self._client, nursery, NO_MEMBERS), "", 0)
            self._send_reports(self._take_reports())
            with trio.move_on_after(CLOSE_SECONDS):
                await self._receiver.wait_reported()
            nursery.cancel_scope.cancel()

    def _on_failure(self, error: NotConnected, in_a_row: int) -> None:
        with self._lock:
            for lease in (*self._leases.values(), *[each.lease for each in self._reports]):
                lease.lost_reason = lease.lost_reason or "its connection has failed"
        self._changed = trio.Event()
        self._has_pending = trio.Event()
        self._has_pending.set()  # The request to start the timer may have been dropped.
        if in_a_row >= FAILURES_MAX:
            self._on_broken(error)

    def _subscription(self) -> tuple[tuple[str, ...], int, SlotAllocation]:
        queues, prefetch = self._wanted
        if prefetch.by_queue is not None:
            limits = tuple([min(prefetch.by_queue[queue], SESSION_SLOTS_MAX) for queue in queues])
            return queues, min(sum(limits), self._slots_max), SlotAllocation(slots_by_queue=limits)
        weights = () if prefetch.in_order or len(queues) == 1 else (1,) * len(queues)
        return queues, min(prefetch.total + self._extra_slots, self._slots_max), SlotAllocation(weights)

    def _subscribe(self) -> None:
        if (wanted := self._subscription()) != self._subscribed:
            self._subscribed = wanted
            self._receiver.change(*wanted)

    async def _keep_subscribed(self) -> None:
        """Apply a new prefetch limit, and repeat a subscription that the store has refused."""
        while True:
            if not self._receiver.takes_jobs:
                with suppress(OperationError):
                    limits = (await self._client.query("store_limits", {})).value
                    self._slots_max = limits["max_session_leases"]
                    self._subscribed = self._subscription()
                    self._receiver.change(*self._subscribed)
            with trio.move_on_after(RESUBSCRIBE_SECONDS):
                await self._changed.wait()
            await trio.sleep(SETTLE_SECONDS)
            self._changed = trio.Event()
            self._subscribe()

    def _on_grants(self, grants: list[JobGrant]) -> None:
        if self._keeper is not None:
            self._keeper.before_tasks()
        arrived: list[JobLease] = []
        with self._lock:
            for grant in grants:
                lease = self._by_job.get(grant.job_id)
                if lease is not None and lease.can_continue_with(grant):
                    self._continue(lease, grant)
                else:
                    lease = JobLease(grant, self)
                    self._by_job[grant.job_id] = lease
                    arrived.append(lease)
                self._leases[grant.token] = lease
        if arrived:
            self._on_arrival(arrived)

    def _continue(self, lease: JobLease, grant: JobGrant) -> None:
        """Give a new grant to the task that still runs its job."""
        self._leases.pop(lease.latest.token, None)
        lease.later_grants += (grant,)
        lease.lost_reason = ""
        if lease in self._acknowledged:  # The record may have been lost with the former session.
            self.add_acknowledgement(lease)
        self.call_soon(log.info, "job %s has come back, and its running task continues", grant.job_id)

    def _on_lost(self, token: int, reason: str) -> None:
        if (lease := self._leases.get(token)) is not None:
            log.warning("the cluster took back job %s: %s", lease.grant.job_id, reason)
            lease.lost_reason = reason
            if on_lost := lease.on_lost:
                on_lost()

    async def _send_when_due(self) -> None:
        while True:
            await self._has_pending.wait()
            while (deadline := self._next_deadline()) is not None:
                await trio.sleep(max(0, deadline - time.monotonic()))
                self._send_due(time.monotonic())
            self._has_pending = trio.Event()

    def _next_deadline(self) -> float | None:
        """Return when the next report or acknowledgement is due. If there is none, mark the timer
        as stopped and return None."""
        with self._lock:
            deadlines = [*self._unrecorded.values(), *([self._report_at] if self._reports else [])]
            self._is_timer_running = bool(deadlines)
            return min(deadlines, default=None)

    def _send_due(self, now: float) -> None:
        if now >= self._report_at:
            self._send_reports(self._take_reports())
        with self._lock:
            for lease in [lease for lease, due in self._unrecorded.items() if due <= now]:
                del self._unrecorded[lease]
                record = AddJobState(lease.grant.job_id, ACKNOWLEDGED, "the task has started", ())
                self._client.submit_nowait(record, _log_refusal)

    def _send_reports(self, reports: list[_Report]) -> None:
        """Send reports together. If all are successes and the worker has free slots, allow the
        leader to delay them briefly, so that they can share a log entry with other commands."""
        may_wait = len(reports) > 1 and self._receiver.held < self._fewest_slots
        for report in reports:
            self._send_outcome(report.lease, report.outcome)
            if report.then is not None and not report.lease.lost_reason:
                self._client.submit_nowait(report.then, _log_refusal)
        if may_wait and all(isinstance(report.outcome, CompleteJob) for report in reports):
            self._client.send_deferrable()

    def _send_outcome(self, lease: JobLease, outcome: Command) -> None:
        """Send an outcome under the job's latest grant, and end its former grants."""
        on_reported = partial(self._on_reported, lease)
        if not lease.later_grants:
            self._receiver.report_nowait(lease.grant, outcome, on_reported)
            return
        self._receiver.report_nowait(lease.latest, with_token(outcome, lease.latest.token), on_reported)
        for former in (lease.grant, *lease.later_grants[:-1]):
            self._receiver.release_nowait(former)

    def _on_reported(self, lease: JobLease, _: object, error: Exception | None) -> None:
        """Release or fail a job whose outcome the cluster did not store, so that the job does not
        keep its slot."""
        if error is None:
            return
        grant = lease.latest
        reason = error.reason if isinstance(error, Rejected) else ""
        if not lease.lost_reason:
            log.warning("the outcome of job %s was not confirmed: %s", grant.job_id, error)
        if reason == "bad_command":
            self.call_soon(self._client.submit_nowait, failed(grant, describe(error)), _log_refusal)
        elif reason not in _NOT_HELD:
            self.call_soon(
                self._client.submit_nowait, ReleaseJob(grant.job_id, grant.token, 1000), _log_refusal
            )


def _log_refusal(_: object, error: Exception | None) -> None:
    if error is not None:
        log.warning("a change of a message's job was not confirmed: %s", error)
