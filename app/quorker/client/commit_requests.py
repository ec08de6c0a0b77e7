"""Sends the requests of one commit under one deadline, and joins consecutive enqueues.

The deadline counts only the time of requests that got no answer. So an outage costs a commit one
timeout, while a slow cluster, a long list of jobs or a slow callback of the user loses no job. Each
cluster has its own count, which an answer resets.

Joined enqueues become one command, which the store applies whole or not at all. If it refuses the
command, each half is sent in turn. So the jobs keep their order, and only the refused ones fail.
"""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from copy import copy
from functools import partial
from typing import Any, Final, NoReturn

from quorker.client.deferred_calls import DeferredCall
from quorker.client.enqueueing import fits_one_command
from quorker.client.gateway import ENQUEUING, Gateway, LoopGateway, QueryRequest, SubmitOne
from quorker.client.operations import Operation, OperationRequest, run_operation_sync
from quorker.filters import CallHooks, call_hooks_blocking
from quorker.values.folders import FolderUnavailable
from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import EnqueueJobs, EnqueueUnique, NewJob
from quorker_core.packing import Decoded
from quorker_core.timing import CALL_SECONDS
from quorker_transport.clock import monotonic_ms

LAST_SHARE: Final = 0.1
"""A request is not sent if less than this share of its timeout is left. Its outcome would only be
unknown."""


class CommitRequests:
    """Answers the requests of the calls of one commit."""

    def __init__(self) -> None:
        self._silent_seconds: dict[Gateway, float] = {}
        self._folder_errors: dict[object, FolderUnavailable] = {}  # by the App

    def answer(self, call: DeferredCall, request: OperationRequest) -> Decoded:
        """Return the answer to one request of a call, or raise its error."""
        if isinstance(request, CallHooks):
            return (call.call_hooks or call_hooks_blocking)(request)
        if isinstance(request, Future):
            return self._wait_for_folder(call, request)
        gateway = call.gateway_at_commit()
        request = self._within_deadline(call, gateway, request)
        began_ms = monotonic_ms()
        try:
            value = run_operation_sync(_asking(request), gateway)
        except NotApplied, Unknown:
            waited = (monotonic_ms() - began_ms) / 1000
            self._silent_seconds[gateway] = self._silent_seconds.get(gateway, 0.0) + waited
            raise
        self._silent_seconds.pop(gateway, None)
        return value

    def first_answers(self, calls: Sequence[DeferredCall]) -> Iterator[Callable[[], Decoded]]:
        """Send the commands of calls that `can_join` together. For each call, yield a function that
        returns its answer or raises its error."""
        try:
            reply = self._send_joined(calls)
        except Exception as error:  # noqa: BLE001  # raised again inside the operations
            failure = error
        else:
            yield from (partial(_return, part) for part in _parts_of(reply, calls))
            return
        if len(calls) > 1 and isinstance(failure, Rejected | InvalidInput):
            half = len(calls) // 2
            yield from self.first_answers(calls[:half])
            yield from self.first_answers(calls[half:])
        else:
            copies = [copy(failure) for _ in calls[1:]]  # Each error gets its own traceback.
            yield from (partial(_raise, each) for each in (failure, *copies))

    def _send_joined(self, calls: Sequence[DeferredCall]) -> Decoded:
        command = _joined([_command_of(call) for call in calls])
        if len(calls) > 1 and not fits_one_command(command):
            raise InvalidInput(f"these {len(command.jobs)} jobs do not fit into one command")
        patient = max(calls, key=lambda call: _own_timeout(call) or _enqueue_seconds(call))
        request = SubmitOne(command, _own_timeout(patient))
        return patient.in_context(partial(self.answer, patient, request))

    def _within_deadline(
        self, call: DeferredCall, gateway: Gateway, request: OperationRequest
    ) -> OperationRequest:
        """Return the request with the time that is left. Raises `NotApplied` if none is."""
        silent = self._silent_seconds.get(gateway, 0.0)
        limit = _enqueue_seconds(call)
        if isinstance(request, SubmitOne) and type(request.command) in ENQUEUING:
            if not silent:
                return request
            limit = request.timeout or limit
        elif isinstance(request, SubmitOne):
            limit = min(request.timeout or limit, limit)
        if limit - silent < limit * LAST_SHARE:
            raise NotApplied(
                f"the request was not sent, because this commit has waited {silent:.1f} s for the cluster already"
            )
        if isinstance(request, QueryRequest):
            return QueryRequest(request.name, request.args, request.consistency, limit - silent)
        return SubmitOne(request.command, limit - silent) if isinstance(request, SubmitOne) else request

    def _wait_for_folder(self, call: DeferredCall, writing: Future[Any]) -> Decoded:
        """Wait until a large argument is written, unless its folder has failed in this commit."""
        if call.host in self._folder_errors:
            raise copy(self._folder_errors[call.host])
        try:
            return writing.result()
        except FolderUnavailable as error:
            self._folder_errors[call.host] = error
            raise


def can_join(call: DeferredCall) -> bool:
    """Return whether a call is one command, whose jobs the store treats the same among other jobs.

    The store compares a job that has a unique key with the holder of that key, if the job also has
    a parent or a batch. It does so before any job of the command exists.
    """
    command = call.only_command()
    if command is None:
        return False
    return not any(job.unique_key and (job.parent_id or job.batch_id) for job in command.jobs)


def _return(value: Decoded) -> Decoded:
    return value


def _raise(error: Exception) -> NoReturn:
    raise error


def _asking(request: OperationRequest) -> Operation[Decoded]:
    return (yield request)


def _own_timeout(call: DeferredCall) -> float | None:
    assert isinstance(call.request, SubmitOne)
    return call.request.timeout


def _enqueue_seconds(call: DeferredCall) -> float:
    """Return how long an enqueue without its own timeout waits. A worker process does not know the
    timeout of its worker's connection."""
    if isinstance(call.gateway, LoopGateway):
        return call.gateway.enqueue_seconds
    return getattr(call.host, "enqueue_seconds", None) or CALL_SECONDS


def _command_of(call: DeferredCall) -> EnqueueJobs:
    command = call.only_command()
    assert command is not None
    return command


def _joined(commands: Sequence[EnqueueJobs]) -> EnqueueJobs:
    jobs: list[NewJob] = []
    for command in commands:
        start = len(jobs)
        jobs += [_moved(job, start) for job in command.jobs]
    has_keys = EnqueueUnique in map(type, commands)
    return EnqueueUnique(tuple(jobs)) if has_keys else EnqueueJobs(tuple(jobs))


def _moved(job: NewJob, start: int) -> NewJob:
    """Return a job whose chain begins at `start`. It names its parent by position."""
    if not job.parent_id.startswith("#"):
        return job
    return job._replace(parent_id=f"#{start + int(job.parent_id[1:])}")


def _parts_of(reply: Decoded, calls: Sequence[DeferredCall]) -> Iterator[Decoded]:
    """Divide the reply to a joined command into the reply that each call would have got."""
    commands = [_command_of(call) for call in calls]
    ids, existed = reply if EnqueueUnique in map(type, commands) else (reply, ())
    start = 0
    for command in commands:
        part = slice(start, start + len(command.jobs))
        start = part.stop
        yield (ids[part], existed[part]) if type(command) is EnqueueUnique else ids[part]
