"""Builds the job that stores a message, and the commands that record how the message ended."""

import math
import re
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Final

from quorker.values.failure import Failure
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import (
    AddJobState,
    AddToQueue,
    Command,
    CompleteJob,
    ExpireJob,
    FailJob,
    IncrementCounter,
    JobGrant,
    LeaseHeld,
    NewJob,
    ReleaseJob,
    SetJobState,
    Transaction,
)
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, RetryPolicy
from quorker_core.jobs.operators.statistics import COUNTED, DAY_TTL_MS, HOUR_MS, HOUR_TTL_MS, bucket_names
from quorker_core.jobs.records.lifecycle import DELETED, ENQUEUED, FAILED, QUARANTINED
from quorker_core.jobs.storage_api.commands import StorageCall
from quorker_core.packing import Decoded, UserValue
from quorker_core.wire.records import pack
from quorker_transport.clock import wall_ms

MESSAGE_HEADER: Final = (HIDDEN_HEADER, "message")
"""This header hides the serialized message in the dashboard, and marks a job as a message."""
# Succeeded and deleted messages are kept this long, only so that the dashboard can show them.
RETENTION_MS: Final = 10 * 60 * 1000
TAG_CHARS_MAX: Final = 64
REJECTED: Final = Failure(("Rejected",), "the worker rejected this message", "")

_WORKER_DECIDES: Final = RetryPolicy(bounds.RETRIES_MAX)
_NOT_IN_TASK: Final = re.compile(r"[^A-Za-z0-9_.:-]")
_NOT_IN_QUEUE: Final = re.compile(r"[^a-z0-9]+")
_READABLE_CHARS: Final = 48
_DIGEST_CHARS: Final = 12


def stored_queue(name: str) -> str:
    """Return the name of a queue in the store. An invalid name such as `Shop Mail` becomes a
    readable name with a digest, such as `shop-mail-3f0c9a2b71d4`."""
    if bounds.is_wide_queue(name):
        return name
    readable = _NOT_IN_QUEUE.sub("-", name.lower()).strip("-")[:_READABLE_CHARS]
    return f"{readable}-{sha256(name.encode()).hexdigest()[:_DIGEST_CHARS]}".lstrip("-")


def shortened(text: str, chars_max: int = bounds.KEY_CHARS_MAX) -> str:
    """Return a key or tag as it is, or its digest of 64 characters if it is too long."""
    return text if len(text) <= chars_max else sha256(text.encode()).hexdigest()


def whole_ms(what: str, value: float) -> int:
    """Return a duration in ms as the store accepts it: rounded up, from 0 to 34 years.

    Raises `InvalidInput` if the value is not a number.
    """
    try:
        return math.ceil(min(max(value, 0), bounds.DURATION_MAX))
    except TypeError, ValueError:
        raise InvalidInput(f"{what} is {value!r}: give a number of milliseconds") from None


def message_args(owner: str, labels: Mapping[str, str], message: object) -> bytes:
    """Return the encoded arguments of the job that stores a message. The dashboard shows only
    `labels`, and hides `message`.

    Raises `InvalidInput` if the message is too large. `owner` names the task or actor in that
    error.
    """
    shown = {name: text.encode(errors="backslashreplace").decode() for name, text in labels.items()}
    args = pack(((), {**shown, "message": message}))
    if len(args) > bounds.WIDE_VALUE_MAX:
        raise InvalidInput(
            f"the message of {owner} has {len(args)} bytes, at most {bounds.WIDE_VALUE_MAX}: store large "
            "data elsewhere and pass its key"
        )
    return args


def message_job(
    task: str, args: bytes, queue: str, message_id: str, priority: UserValue, **timing: Decoded
) -> NewJob:
    """Return the job of a message, tagged with the message's id. `timing` has `NewJob` fields."""
    return NewJob(
        _NOT_IN_TASK.sub("-", task)[: bounds.TASK_CHARS_MAX],
        args,
        queue,
        priority=_priority(priority),
        retry=_WORKER_DECIDES,
        headers=(MESSAGE_HEADER,),
        tags=(shortened(message_id, TAG_CHARS_MAX),) if message_id else (),
        retention_ms=RETENTION_MS,
        **timing,
    )


def _priority(value: UserValue) -> int:
    try:
        return max(-bounds.PRIORITY_MAX, min(int(value or 0), bounds.PRIORITY_MAX))
    except OverflowError, TypeError, ValueError:
        raise InvalidInput(
            f"the priority is {value!r}: give a number, such as 9 for urgent messages"
        ) from None


# Outcomes, which the store refuses unless the worker still holds the job ------------------------


def failed(grant: JobGrant, failure: Failure, retry_ms: int | None = None) -> FailJob:
    """Return the command that fails a job permanently, or runs it again after `retry_ms`."""
    return FailJob(
        job_id=grant.job_id,
        token=grant.token,
        error_type=failure.kind,
        message=failure.message,
        trace=failure.trace,
        final=retry_ms is None,
        delay_ms=retry_ms,
    )


def discarded(grant: JobGrant, reason: str, failure: Failure | None = None) -> Transaction:
    """Return the command that ends a job in the state Deleted, so that it counts as neither
    succeeded nor failed."""
    counter = COUNTED[DELETED]
    (day, hour) = bucket_names(wall_ms() // HOUR_MS)
    return _if_held(
        grant,
        *([_failure_record(grant, failure)] if failure else []),
        SetJobState(grant.job_id, DELETED, reason, ()),
        ExpireJob(grant.job_id, None),
        IncrementCounter(counter, 1),
        IncrementCounter(f"{counter}:{day}", 1, DAY_TTL_MS),
        IncrementCounter(f"{counter}:{hour}", 1, HOUR_TTL_MS),
    )


def quarantined(grant: JobGrant, failure: Failure) -> Transaction:
    """Return the command that quarantines a job which keeps ending its worker process."""
    reason = f"lost its worker process in {grant.attempt} attempts"
    return _if_held(
        grant, _failure_record(grant, failure), SetJobState(grant.job_id, QUARANTINED, reason, ())
    )


def requeued(grant: JobGrant) -> Transaction:
    """Return the command that puts a job at the end of its queue, so that it blocks no others."""
    state = SetJobState(grant.job_id, ENQUEUED, "requeued by its worker", ())
    return _if_held(grant, state, AddToQueue(grant.queue, grant.job_id))


def forgotten(grant: JobGrant) -> Transaction:
    """Return the command that removes a job without counting it in any statistic."""
    return _if_held(grant, SetJobState(grant.job_id, "Delivered", "", ()), ExpireJob(grant.job_id, 0))


def with_token(outcome: Command, token: int) -> Command:
    """Return the same outcome for another lease of its job."""
    if isinstance(outcome, Transaction):
        return Transaction((LeaseHeld(token),), outcome.ops)
    assert isinstance(outcome, CompleteJob | FailJob | ReleaseJob)
    return replace(outcome, token=token)


def _if_held(grant: JobGrant, *calls: StorageCall) -> Transaction:
    return Transaction((LeaseHeld(grant.token),), calls)


def _failure_record(grant: JobGrant, failure: Failure) -> AddJobState:
    data = ("error_type", failure.kind), ("message", failure.message), ("trace", failure.trace)
    return AddJobState(grant.job_id, FAILED, "", data)
