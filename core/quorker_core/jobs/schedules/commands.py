"""Declares the commands that set, remove, trigger, pause, suspend and advance recurring jobs.

A recurring job is a template with a schedule: a cron expression in a time zone, or an interval.
Only the leader evaluates schedules, when it proposes, because time zone data may differ between
members. `AdvanceRecurring` carries what it found as numbers, which all members compare.
"""

from typing import Annotated, Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Author, Duration, Instant, Reason, Token, refuse
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.new_job import NewJob, new_job_from_wire
from quorker_core.jobs.commands.wire_form import from_wire

RECURRING_HEADER: Final = "quorker-recurring"
"""This header names the recurring job that created a job."""
SLOT_HEADER: Final = "quorker-slot"
"""This header holds the time for which a recurring job created the job (its slot), in milliseconds
since the epoch."""

OWN_HEADERS: Final = (RECURRING_HEADER, SLOT_HEADER)
CRON_CHARS_MAX: Final = 200
EVERY_MIN_MS: Final = 10
STEPS_MAX: Final = 500
SLOTS_MAX: Final = 1000
"""One command creates at most this many jobs from a recurring job's due times (slots)."""

RECURRING_ID: Final = bounds.matching("recurring id", "[A-Za-z0-9_.:-]", 200)
ZONE: Final = bounds.matching("zone", "[A-Za-z0-9_+/-]", 64)
RecurringId: TypeAlias = Annotated[str, RECURRING_ID]


def _every(value: object) -> int:
    """Check an interval, which is 0 if the schedule is a cron expression."""
    if type(value) is int and value == 0:
        return value
    return bounds.whole("every", EVERY_MIN_MS, bounds.DURATION_MAX)(value)


def _template(value: object) -> NewJob:
    """Check the template of a recurring job, which may have no delay, parent or batch."""
    job = new_job_from_wire(value)
    if job.start is not None and job.start.by_wt:
        refuse("job", "a recurring job has no instant at which it is too late: say how long after its slot")
    if job.at_wt is not None or job.delay_ms or job.parent_id or job.batch_id:
        refuse(
            "job",
            "a recurring job has no at_wt, no delay, no parent and no batch: its schedule says when it runs",
        )
    if len(job.headers) > bounds.HEADERS_MAX - len(OWN_HEADERS):
        refuse("headers", f"a recurring job may have {bounds.HEADERS_MAX - len(OWN_HEADERS)} of its own")
    if any(name in OWN_HEADERS for name, _ in job.headers):
        refuse("headers", f"{' and '.join(OWN_HEADERS)} are set by the store")
    return job


class ScheduleStep(NamedTuple):
    """Advances one recurring job. `slots` are its due times that have come, each of which becomes a
    job, and `next_wt` is the next slot.

    The step applies only if the schedule still has this `revision` and its planned slot is still
    `from_wt`, which is 0 if no slot is planned. If the schedule has no next slot, `error` says why,
    `next_wt` is 0, and no more slots fire.
    """

    recurring_id: RecurringId
    revision: Token
    from_wt: Instant
    slots: Annotated[tuple[int, ...], bounds.many("slots", bounds.INSTANT, 0, SLOTS_MAX)]
    next_wt: Instant
    error: Annotated[str, bounds.text("error", 0, bounds.REASON_CHARS_MAX)] = ""


def _step_from_wire(value: object) -> ScheduleStep:
    """Decode a `ScheduleStep`, or raise `BadCommand`."""
    return from_wire(ScheduleStep, bounds.array("step", value))


class RecurringCommand(Command):
    __slots__ = ()


@declare(84)
class SetRecurring(RecurringCommand):
    """Declare a recurring job with either `cron` or `every_ms`, and return whether it changed.

    Repeating a declaration changes nothing, except that a schedule with an error is tried again,
    and a suspended one resumes. A changed declaration starts a new revision, which is planned from
    now on and keeps the history and any pause.

    `misfire` handles slots that passed while no leader fired them. "once" creates one job, "all"
    creates a job for each slot, and "skip" leaves out the slots that are older than `grace_ms`.
    """

    recurring_id: RecurringId
    job: Annotated[NewJob, _template]
    cron: Annotated[str, bounds.text("cron", 0, CRON_CHARS_MAX)] = ""
    zone: Annotated[str, ZONE] = "UTC"
    every_ms: Annotated[int, _every] = 0
    misfire: Annotated[bounds.MISFIRE, bounds.misfire] = "once"
    grace_ms: Duration = 60_000


@declare(104, level=5)
class SetDatedRecurring(SetRecurring):
    """Declare a recurring job that has no slots before `start_wt` or after `end_wt`. 0 means no
    limit. An interval counts from `start_wt`. A later `SetRecurring` removes both dates."""

    start_wt: Instant = 0
    end_wt: Instant = 0


def dates_of(command: SetRecurring) -> tuple[int, int]:
    """Return the start and end dates of a recurring job's declaration, each 0 if it is not set."""
    return (command.start_wt, command.end_wt) if isinstance(command, SetDatedRecurring) else (0, 0)


@declare(85, urgency=Urgency.CLEANUP)
class RemoveRecurring(RecurringCommand):
    """Remove a recurring job, and return whether it existed. The jobs that it created stay."""

    recurring_id: RecurringId


@declare(86, makes_tokens=True)
class TriggerRecurring(RecurringCommand):
    """Create a job from a recurring job now, even while it is paused. Return the job's id."""

    recurring_id: RecurringId


@declare(87, urgency=Urgency.CLEANUP)
class PauseRecurring(RecurringCommand):
    """Pause or resume a recurring job, and return whether it changed. Paused slots are skipped."""

    recurring_id: RecurringId
    paused: Annotated[bool, bounds.flag("paused")]
    reason: Reason = ""
    author: Author = ""


@declare(109, level=9, urgency=Urgency.CLEANUP)
class SuspendRecurring(RecurringCommand):
    """Stop a recurring job until it is declared again, unless it no longer has this `revision`.
    Return whether it changed.

    Unlike a pause, this keeps the next slot, so `misfire` applies to the slots in between. It
    starts a new revision, by which a running process that declares the recurring job notices it.
    """

    recurring_id: RecurringId
    revision: Token


@declare(88, makes_tokens=True)
class AdvanceRecurring(RecurringCommand):
    """Fire the slots that the leader found due. Return (recurring id, slot, job id) for each.

    A step that was already applied has no effect.
    """

    steps: Annotated[tuple[ScheduleStep, ...], bounds.many("steps", _step_from_wire, 1, STEPS_MAX)]
