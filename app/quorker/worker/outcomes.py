"""Decides the outcome of an attempt with the filters, and reports it to the store."""

from __future__ import annotations

import logging
from typing import Any, Final

import trio

from quorker.client.gateway import Submit
from quorker.client.operations import run_operation
from quorker.client.step_records import read_steps
from quorker.context import JobContext
from quorker.errors import ResultNotStored
from quorker.filters import (
    HOOK_ERRORS,
    Applied,
    CallHooks,
    Delete,
    Election,
    Fail,
    FilterChain,
    GiveBack,
    Outcome,
    Succeed,
    call_hook,
    call_hooks,
    log_error,
)
from quorker.telemetry import sentry
from quorker.telemetry.task_logging import log_failure
from quorker.values.failure import RECORDED, Failure, describe, qualified_name
from quorker.worker.children import Done
from quorker.worker.reloaders import WorkerGateway
from quorker.worker.step_watch import PROCESS_DIED
from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import (
    AddJobState,
    CancelJob,
    Command,
    CompleteJob,
    ExpireJob,
    FailJob,
    IncrementCounter,
    JobGrant,
    LeaseHeld,
    ReleaseJob,
    SetJobState,
    StepRecord,
    StorageCall,
    Transaction,
    WriteStep,
)
from quorker_core.jobs.records.lifecycle import DELETED, ENQUEUED, FAILED, SCHEDULED, SUCCEEDED, UNFINISHED
from quorker_transport.client.session_driver import LEVEL_HINT, needs_higher_level

logger = logging.getLogger("quorker.worker")

_STATES: Final[dict[type, str]] = {Succeed: SUCCEEDED, Delete: DELETED, GiveBack: ENQUEUED}
REASON_CHARS_MAX: Final = 1000


def fail(failure: Failure) -> Fail:
    """Return the outcome for a failure. A job is not retried only because its result was not
    stored, nor after an error that its step records would repeat."""
    return Fail(
        failure, may_retry={qualified_name(ResultNotStored), RECORDED}.isdisjoint(failure.error_types)
    )


async def elect(
    chain: FilterChain, grant: JobGrant, job: JobContext, ended: Done | Failure | Delete, bytes_max: int
) -> Outcome:
    """Return the outcome of the attempt, as the filters decide. A hook that raises does not
    count."""
    if isinstance(ended, Done):
        election = Election(grant, job, Succeed(ended.result), bytes_max)
    else:
        election = Election(grant, job, fail(ended) if isinstance(ended, Failure) else ended, bytes_max)
    for hook in chain.electing:
        before = election.outcome
        try:
            await call_hook(hook, election)
        except HOOK_ERRORS:
            log_error(hook)
            election.outcome = before
    return election.outcome


async def call_applied_hooks(
    chain: FilterChain, job: JobContext, outcome: Outcome, value: Any, error: QuorkerError | None
) -> None:
    """Call the `applied` hooks. For a failed job, `value` is the state that the store has given
    it."""
    state = "" if error is not None else _STATES.get(type(outcome)) or str(value)
    if state == ENQUEUED and isinstance(outcome, GiveBack) and outcome.delay_ms:
        state = SCHEDULED
    await call_hooks(CallHooks(chain.applied, Applied(job, outcome, state, error), is_after=True))


def command_of(outcome: Outcome, grant: JobGrant) -> Command:
    """Return the command that reports the outcome. With the token of the attempt, the store refuses
    it if another worker has the job."""
    match outcome:
        case Succeed():  # to take it apart here would cost more than the command
            return CompleteJob(grant.job_id, grant.token, bytes(outcome.packed))
        case Fail(failure, may_retry, delay_ms):
            error = failure.kind, failure.message, failure.trace
            return FailJob(grant.job_id, grant.token, *error, final=not may_retry, delay_ms=delay_ms)
        case Delete(reason, after):
            return _deletion(grant, reason, after)
        case GiveBack(delay_ms):
            return ReleaseJob(grant.job_id, grant.token, delay_ms)


async def undo_before_deletion(gateway: WorkerGateway, grant: JobGrant, deletion: Delete) -> Command:
    """Cancel a durable job that a filter deletes, so that its steps are undone first, and return
    the command that ends this run. A job that cannot be cancelled any more fails instead."""
    record = StepRecord(f"filter@#{grant.token}", "command")
    cancel = WriteStep(grant.job_id, grant.token, record, CancelJob(grant.job_id))
    try:
        if not await _may_need_undo(gateway, grant, deletion):
            return command_of(deletion, grant)
        is_cancelled, _ = await gateway.request(Submit(cancel))
    except QuorkerError as error:
        is_closing = grant.steps is not None and bool(grant.steps.closing)
        is_cancelled = not is_closing or not isinstance(error, Rejected)  # or else the next run decides
    if is_cancelled:
        return ReleaseJob(grant.job_id, grant.token)
    failure = deletion.after or Failure(("JobCancelled",), f"a filter deleted the job: {deletion.reason}", "")
    return command_of(Fail(failure, may_retry=False), grant)


async def _may_need_undo(gateway: WorkerGateway, grant: JobGrant, deletion: Delete) -> bool:
    """Return whether a job has undos or children, or may have begun a step without recording it."""
    if grant.deliveries > 1 or (deletion.after and deletion.after.kind in ("JobTimeout", PROCESS_DIED)):
        return True
    stored = await run_operation(read_steps(grant.job_id), gateway)
    return stored is not None and any(each.has_undo or each.children for each in stored.records)


def _deletion(grant: JobGrant, reason: str, after: Failure | None) -> Transaction:
    job_id, ops = grant.job_id, list[StorageCall]()
    if after is not None:
        data = ("error_type", after.kind), ("message", after.message), ("trace", after.trace)
        ops.append(AddJobState(job_id, FAILED, "", data))
    ops.append(SetJobState(job_id, DELETED, reason[:REASON_CHARS_MAX], (("token", str(grant.token)),)))
    ops.extend((ExpireJob(job_id, None), IncrementCounter("stats:deleted", 1)))
    return Transaction((LeaseHeld(grant.token),), tuple(ops))


class ReportReply:
    """Handles the store's reply to the reported outcome of a job, and then sets the optional event
    `arrived`. Failures are logged here, because only the store knows whether a retry follows."""

    def __init__(
        self, gateway: WorkerGateway, grant: JobGrant, outcome: Outcome, arrived: trio.Event | None
    ) -> None:
        self.arrived = arrived
        self._gateway = gateway
        self.value: Any = None
        self.error: QuorkerError | None = None
        self._grant = grant
        self._outcome = outcome

    def set(self, value: Any, error: QuorkerError | None) -> None:
        """Take the reply of the store. For a failed job, `value` is its new state."""
        self.value, self.error = value, error
        grant = self._grant
        if error is not None and isinstance(self._outcome, Succeed) and self._fail_if_too_large(error):
            return
        if error is not None:  # another worker has the job, or it was reported before
            logger.info("the store refused the outcome of job %s (%s): %s", grant.job_id, grant.task, error)
        if isinstance(self._outcome, Fail):
            if error is not None:
                log_failure(grant, self._outcome.failure, logging.WARNING, "which the store did not record")
            elif str(value) in UNFINISHED:
                log_failure(grant, self._outcome.failure, logging.WARNING, "and is tried again")
            else:
                log_failure(grant, self._outcome.failure, logging.ERROR, "for good")
        if self.arrived is not None:
            self.arrived.set()

    def _fail_if_too_large(self, error: QuorkerError) -> bool:
        """Fail the job permanently if the cluster's level refuses its result, and return whether it
        does. The job has done its work, so it must not run again."""
        grant = self._grant
        if not needs_higher_level(command_of(self._outcome, grant), error):
            return False
        why = f"the job did its work, but its result cannot be stored: {error}; {LEVEL_HINT}"
        self._outcome = Fail(describe(ResultNotStored(why)), may_retry=False)
        with sentry.job_scope(grant):
            sentry.report(self._outcome.failure)
        self._gateway.connection.submit_nowait(command_of(self._outcome, grant), self.set)
        return True
