"""Reads the step records of durable jobs, and makes their signals."""

from datetime import datetime
from functools import partial
from typing import Final, NamedTuple

from quorker.body_scope import tell_body
from quorker.client.conversions import reading
from quorker.client.gateway import QueryRequest
from quorker.client.large_values import load
from quorker.client.operations import Operation
from quorker.errors import BadPayload
from quorker.records import instant
from quorker.values.aliases import Annotation
from quorker.values.checks import checked_option
from quorker.values.failure import Failure
from quorker.values.marks import without_extras
from quorker.values.payload import PAYLOAD_BYTES_MAX, decode_result, stored_result
from quorker.values.typed_values import checked_value, packed_value
from quorker_core.errors import InvalidInput
from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.steps.commands import SignalJob, StepRecord
from quorker_core.packing import Decoded, UserValue
from quorker_core.replay import has_name

NOTE_PREFIX: Final = "note@#"
"""Records whose name begins like this belong to no call; see `quorker.durable.notes`."""


@record
class StepInfo:
    """Describes one recorded call of a durable job.

    Attributes:
        place: The name of the record, such as `charge#2` for the second call of the step `charge`.
            Inside `current_job.gather`, it also identifies the branch.
        kind: "step", "sleep", "receive", "job", "any", "all", "command", "commit" or "cancel".
        state: "done", "failed", "waiting", "timed_out", or "due" for a step before its next try.
        tries: How many tries of a step have been recorded.
        value: The result of a step or the value of a signal, as plain data.
        failure: Why the latest try of a step failed, or None.
        jobs: The ids of the jobs that the call has enqueued or waits for.
        started: When the call began.
        ended: When the call got its outcome, or None.
        due: When a sleep, a timeout or the delay of a retry ends, or None.
    """

    place: str
    kind: str
    state: str
    tries: int
    value: UserValue
    failure: Failure | None
    jobs: tuple[str, ...]
    started: datetime | None
    ended: datetime | None
    due: datetime | None


def step_info(step: StepRecord) -> Operation[StepInfo]:
    value = stored_result((yield from load(step.value)), as_text=True) if has_value(step) else None
    return StepInfo(
        place=step.place,
        kind=step.kind,
        state=step.state,
        tries=step.tries,
        value=without_extras(value),
        failure=failure_of(step),
        jobs=step.jobs,
        started=instant(step.started_wt),
        ended=instant(step.ended_wt),
        due=instant(step.due_wt),
    )


def has_value(step: StepRecord) -> bool:
    """Return whether the record holds the result of a step or the value of a signal."""
    return step.state == "done" and step.kind in ("step", "receive")


def failure_of(step: StepRecord) -> Failure | None:
    """Return why the latest try of a step failed, or None."""
    if step.kind != "step" or step.state == "done" or not step.value:
        return None
    error_types, message, trace = decode_result(step.value)
    return Failure(tuple(error_types), message, trace)


def stored_record(row: Decoded) -> StepRecord:
    """Decode a record from the store. Checking it again would take most of a replay's time."""
    step = StepRecord(*row)
    return step._replace(jobs=tuple(step.jobs), signals=tuple(step.signals), children=tuple(step.children))


class StoredSteps(NamedTuple):
    """The step records of a job, oldest first. `version` is 0 unless the job has started as a
    durable job."""

    version: int
    args: bytes
    records: list[StepRecord]


def read_steps(job_id: str) -> Operation[StoredSteps | None]:
    """Return all records of a job, or None if there is no such job."""
    records: list[StepRecord] = []
    generation = None
    while page := (
        yield QueryRequest("job_steps", {"job_id": job_id, "start": len(records)}, "linearizable")
    ):
        if records and page["generation"] != generation:  # The job has restarted between two pages.
            records.clear()
            continue
        generation = page["generation"]
        records += map(stored_record, page["rows"])
        if len(records) >= page["total"]:
            return StoredSteps(page["version"], page["args"], records)
    return None


def published_name(name: str) -> str:
    """Return the name of the step records that `current_job.publish` writes for `name`. Raises
    `InvalidInput`."""
    return f"publish:{checked_option('publish(name)', name, bounds.NAME)}"


def read_published(records: list[StepRecord], name: str, kind: Annotation) -> Operation[UserValue]:
    """Return the newest value that these records publish under the name, or None. Raises
    `BadPayload` if it is not of this type."""
    wanted = published_name(name)
    for step in reversed(records):
        if has_name(step.place, wanted):
            convert = partial(checked_value, wanted=kind, where=f"published({name!r})")
            return (yield from reading((yield from load(step.value)), convert))
    return None


def checked_place(place: str) -> str:
    """Check and return the name of the step record, such as "charge#2", from which a requeued job
    runs again. Raises `InvalidInput`."""
    if not place:  # The store would treat "" as a requeue that names no step.
        raise InvalidInput("the step is empty: give one that `quorker job steps` lists, such as charge#2")
    return checked_option("from_step", place, bounds.PLACE)


def new_signal(job_id: str, name: str, value: object, unique: str | None) -> SignalJob:
    """Return the command that sends a signal. Raises `InvalidInput`."""
    name = checked_option("signal(name)", name, bounds.NAME)
    key = "" if unique is None else checked_option("signal(unique)", unique, bounds.KEY)
    packed = tell_body(packed_value(value, f"signal {name}", bounds.INT64_MAX, is_signal=True), value)
    if len(packed) > PAYLOAD_BYTES_MAX:
        raise BadPayload(
            f"signal {name} has {len(packed)} bytes, at most {PAYLOAD_BYTES_MAX}: store the data elsewhere and "
            f"send its key"
        )
    return SignalJob(job_id, name, packed, key)
