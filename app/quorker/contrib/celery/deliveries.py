"""Gives each job the outcome of its task, and stops the task of a cancelled job.

An acknowledgement says nothing about the outcome. Celery acknowledges failed and revoked tasks too,
and by default it acknowledges a task before running it. So a job stays Processing until its message
is acknowledged and its task has ended, in either order.

The signals for success and failure are sent in the pool's processes, which do not hold the job. The
worker's main process learns the outcome only through the callbacks of Celery's `Request`, so
`_RequestObserver` wraps those on each request. Projects keep their own `Request` classes.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import os
import re
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Final
from weakref import WeakValueDictionary

import celery.exceptions  # type: ignore[import-untyped]
import celery.signals  # type: ignore[import-untyped]
import kombu.transport.virtual

from quorker.admin import reads
from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import REJECTED, discarded, failed, forgotten, quarantined, requeued
from quorker.contrib.broker.reader import ACKNOWLEDGED, JobLease
from quorker.contrib.celery import Untyped
from quorker.contrib.celery.messages import REPLY_TASK
from quorker.values.failure import Failure, describe
from quorker_core.errors import OperationError
from quorker_core.jobs.commands.bounds import TRACE_CHARS_MAX
from quorker_core.jobs.commands.catalogue import Command, CompleteJob, JobGrant, ReleaseJob
from quorker_core.jobs.queries.rows import StateRow
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.signatures import signature_of
from quorker_transport.assumptions import assumption

_errors: Untyped = celery.exceptions
_virtual: Untyped = kombu.transport.virtual

INTERRUPTED: Final = Failure(
    ("WorkerLost",),
    "the worker ended or lost its connection after the task had started, so the outcome is unknown. "
    "Celery runs such a task again only with acks_late",
    "",
)
_CELERY_FRAME: Final = re.compile(r'  File "[^"]*celery/app/trace\.py".*\n(?:    .*\n)*')
_by_task: Final[WeakValueDictionary[tuple[str, int], Delivery]] = WeakValueDictionary()
"""Celery's signals find a delivery here, by task id and delivery tag."""


class Delivery:
    """Tracks one received message, and reports its outcome to the cluster exactly once. Pool
    threads and the consumer's thread both call its methods.

    A message from `basic_get` has no `lease`, and reporting its outcome blocks until the cluster
    replies. `parts` refers to the body of a large message.
    """

    parts: Untyped = None

    def __init__(self, grant: JobGrant, lease: JobLease | None, channel: Untyped) -> None:
        self.grant = grant
        self.lease = lease
        self.channel = channel
        self._lock = threading.RLock()
        self._outcome: Command | None = None
        self._crash: Failure | None = None
        self._holds = 0
        self._is_running = self._is_acknowledged = self._is_reported = False

    def receive(self, message: Untyped, callback: Callable[[Untyped], object]) -> None:
        """Pass the message to its consumer."""
        if "task" not in message.headers:
            callback(message)
            return
        _by_task[str(message.headers.get("id")), self.grant.token] = self
        with self.holding_report():
            callback(message)

    @contextmanager
    def holding_report(self) -> Generator[None]:
        """Postpone reporting the job's outcome until the block ends, because Celery acknowledges a
        revoked task first and says why later."""
        with self._lock:
            self._holds += 1
        try:
            yield
        finally:
            with self._lock:
                self._holds -= 1
                self._report_if_done()

    def start(self) -> None:
        with self._lock:
            self._is_running = self._outcome is None

    def finish(self, outcome: Command, crash: Failure | None = None) -> None:
        """Record the outcome of the task, unless one is already recorded. If the task's process
        crashed, `crash` says why."""
        with self._lock:
            self._outcome = self._outcome or outcome
            self._crash = crash
            self._is_running = False
            self._report_if_done()

    def acknowledge(self) -> None:
        with self._lock:
            self._is_acknowledged = True
            if self._is_running and self.lease is not None and not self._is_reported:
                self.lease.acknowledge_early()
            self._report_if_done()

    def reject(self, *, requeue: bool) -> None:
        """Fail the job, or put it at the end of its queue. Repeated crashes quarantine it."""
        if self._is_acknowledged:
            return
        if not requeue:
            self.report(self._outcome or failed(self.grant, REJECTED))
        elif self._crash is None:
            self.report(requeued(self.grant))
        elif _is_last_attempt(self.channel.cluster, self.grant):
            self.report(quarantined(self.grant, self._crash))
        else:
            self.report(failed(self.grant, self._crash, retry_ms=0))

    def close(self) -> None:
        """End this delivery because its channel is closing. An acknowledged message gets its
        outcome reported, and an unacknowledged message returns to its queue."""
        if self._is_acknowledged:
            self.report(failed(self.grant, INTERRUPTED) if self._is_running else self._final_outcome())
        elif self.lease is None:
            self.report(ReleaseJob(self.grant.job_id, self.grant.token))

    def _report_if_done(self) -> None:
        if self._is_acknowledged and not self._is_running and not self._holds:
            self.report(self._final_outcome())

    def _final_outcome(self) -> Command:
        if self.grant.task == REPLY_TASK:
            return forgotten(self.grant)
        return self._outcome or CompleteJob(self.grant.job_id, self.grant.token)

    def report(self, outcome: Command) -> None:
        with self._lock:
            if not self._is_reported:
                self._is_reported = True
                self.channel.end_delivery(self, outcome)


def _is_last_attempt(cluster: ClusterClient, grant: JobGrant) -> bool:
    with suppress(OperationError):
        return grant.attempt >= cluster.run(reads.store_limits()).max_lost_deliveries
    return False


def has_started(states: Iterable[StateRow]) -> bool:
    """Return whether an earlier delivery was acknowledged, and nobody has requeued the job by hand
    since then. `states` has the newest state first."""
    for state in states:
        if state.name in ENDED or state.reason.endswith("by hand"):
            return False
        if state.name == ACKNOWLEDGED:
            return True
    return False


def worker_state() -> Untyped:
    """Return Celery's module with the revoked and reserved tasks. Only workers need to load it."""
    return import_module("celery.worker.state")


class Message(_virtual.Message):  # type: ignore[misc]
    """This kombu message marks its job as failed if the body cannot be decoded. Celery itself only
    acknowledges an undecodable message."""

    delivery: Delivery | None = None

    def decode(self) -> Untyped:
        try:
            return super().decode()
        except Exception as error:
            if self.delivery is not None:
                self.delivery.finish(failed(self.delivery.grant, describe(error)))
            raise


class _RequestObserver:
    """Wraps the callbacks of one Celery `Request` until its task ends, to learn the task's outcome
    and to stop the task if its job is cancelled."""

    WRAPPED: Final = ("revoked", "on_accepted", "on_success", "on_failure")

    def __init__(self, request: Untyped, pool: Untyped, delivery: Delivery, lease: JobLease) -> None:
        self._request = request
        self._pool = pool
        self._delivery = delivery
        self._lease = lease
        self._consumer_thread = threading.get_ident()
        self._original = {name: getattr(request, name) for name in self.WRAPPED}
        request.__dict__.update({name: getattr(self, name) for name in self.WRAPPED})
        lease.on_lost = partial(delivery.channel.call_soon, self._terminate_if_cancelled)

    def _detach(self) -> None:
        """Break the reference cycle, so that the message is freed at once."""
        self._lease.on_lost = None
        for name in self.WRAPPED:
            self._request.__dict__.pop(name, None)

    def revoked(self) -> bool:
        with self._delivery.holding_report():
            return self._original["revoked"]() or self._skip_if_lost()

    def _skip_if_lost(self) -> bool:
        """Drop a prefetched task if the cluster has taken back its job. Return whether the task was
        dropped."""
        if not self._lease.lost_reason:
            return False
        self._detach()
        self._delivery.report(ReleaseJob(self._lease.grant.job_id, self._lease.grant.token))
        if self._lease.is_cancelled:
            self._request._announce_revoked("cancelled", False, None, False)
        else:
            worker_state().task_ready(self._request)
        return True

    def _terminate_if_cancelled(self) -> None:
        has_process = self._request.worker_pid not in (None, os.getpid())
        if self._lease.is_cancelled and has_process and self._lease.on_lost is not None:
            self._request.terminate(self._pool)

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        """Record that the task starts. A task may have waited inside the thread pool, so check once
        more that the worker still holds its job."""
        in_pool_thread = pid == os.getpid() and threading.get_ident() != self._consumer_thread
        if in_pool_thread and self._skip_if_lost():
            raise _errors.TaskRevokedError(self._request.id)
        self._lease.has_started = True
        self._delivery.start()
        self._original["on_accepted"](pid, time_accepted)
        self._terminate_if_cancelled()

    def on_success(self, returned: Untyped, **kwargs: object) -> Untyped:
        """Record the outcome of a finished task. Despite the name, the pool also calls this method
        for a task that raised an exception."""
        self._detach()
        has_failed, value, _ = (True, returned, 0) if hasattr(returned, "exception") else returned
        if has_failed:
            self._finish_with(value)
        else:
            self._delivery.finish(CompleteJob(self._lease.grant.job_id, self._lease.grant.token))
        return self._original["on_success"](returned, **kwargs)

    def on_failure(self, info: Untyped, *args: Untyped, **kwargs: object) -> Untyped:
        self._detach()
        self._finish_with(info)
        return self._original["on_failure"](info, *args, **kwargs)

    def _finish_with(self, info: Untyped) -> None:
        grant = self._lease.grant
        error = _unwrapped(info.exception)
        if isinstance(error, _errors.Ignore):
            self._delivery.finish(CompleteJob(grant.job_id, grant.token))
        elif isinstance(error, _errors.Retry):
            failure = _failure(_unwrapped(error.exc or error), info)
            self._delivery.finish(discarded(grant, "retried as a new job with the same tag", failure))
        else:
            failure = _failure(error, info)
            is_crash = isinstance(error, _errors.WorkerLostError | _errors.TimeLimitExceeded | SystemExit)
            self._delivery.finish(failed(grant, failure), failure if is_crash else None)


def _unwrapped(error: Untyped) -> Untyped:
    """Return the exception that billiard or Celery has wrapped to send it between processes."""
    if type(error).__name__ == "ExceptionWithTraceback":
        error = error.exc
    return error.restore() if type(error).__name__ == "UnpickleableExceptionWrapper" else error


def require_known_requests() -> None:
    """Raise `ConfigurationError` if the requests of this version of Celery cannot be followed."""
    _revocations_can_be_announced()
    _requests_use_their_callbacks()


@assumption(
    "how Celery announces a revoked task",
    refuses="a Celery worker",
    otherwise="the result of a cancelled task would stay PENDING",
)
def _revocations_can_be_announced() -> bool:
    announce = import_module("celery.worker.request").Request._announce_revoked
    return bool(signature_of(announce).bind(None, "cancelled", False, None, False))


@assumption(
    "the callbacks of Celery's Request",
    refuses="a Celery worker",
    otherwise="jobs would not get the outcomes of their tasks",
)
def _requests_use_their_callbacks() -> bool:
    execute = import_module("celery.worker.request").Request.execute_using_pool
    is_wrapped = execute.__globals__["__name__"] != "celery.worker.request"  # by a tracing library
    return is_wrapped or {*_RequestObserver.WRAPPED} <= {*execute.__code__.co_names}


def _failure(error: BaseException, info: Untyped) -> Failure:
    trace = _CELERY_FRAME.sub("", str(info.traceback)).encode(errors="backslashreplace").decode()
    return describe(error)._replace(trace=trace[-TRACE_CHARS_MAX:])


def _on_task_received(sender: Untyped, request: Untyped, **_: object) -> None:
    message = request.message
    if isinstance(message, Message) and (delivery := message.delivery) and delivery.lease:
        # Register the delivery here too, because Celery's message protocol 1 has no id header.
        _by_task[str(request.id), delivery.grant.token] = delivery
        _RequestObserver(request, sender.pool, delivery, delivery.lease)


def _on_task_revoked(request: Untyped, terminated: bool = False, expired: bool = False, **_: object) -> None:
    properties: dict[str, Untyped] = request.properties or {}
    if delivery := _by_task.get((str(request.id), properties.get("delivery_tag", 0))):
        if terminated:
            reason = "terminated"
        elif expired:
            reason = "expired"
        else:
            reason = "revoked"
        delivery.finish(discarded(delivery.grant, reason))


celery.signals.task_received.connect(_on_task_received)
celery.signals.task_revoked.connect(_on_task_revoked)
