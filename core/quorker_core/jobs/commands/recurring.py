"""The commands for recurring jobs, numbers 84 to 88 and 104: declare, remove, trigger, pause, and
advance plans.

A recurring job is a template with a schedule: a cron expression in a time zone, or an interval.
Only the leader evaluates schedules, when it proposes, because time zone data may differ between
members. `AdvanceRecurring` carries what it found as numbers, which all members compare.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, NamedTuple, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Author, Duration, Instant, Reason, Token, refuse
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.new_job import NewJob, new_job_from_wire
from quorker_core.jobs.commands.wire_form import from_wire

RECURRING_HEADER: Final = "quorker-recurring"
"""On every job made from an entry: its id."""
SLOT_HEADER: Final = "quorker-slot"
"""On every job made for a slot: the slot's instant, in ms since the epoch."""

OWN_HEADERS: Final = (RECURRING_HEADER, SLOT_HEADER)
CRON_CHARS_MAX: Final = 200
EVERY_MIN_MS: Final = 10
STEPS_MAX: Final = 500
SLOTS_MAX: Final = 1000
"""Jobs that one command may make for slots."""

RECURRING_ID: Final = bounds.matching("recurring id", "[A-Za-z0-9_.:-]", 200)
ZONE: Final = bounds.matching("zone", "[A-Za-z0-9_+/-]", 64)
RecurringId: TypeAlias = Annotated[str, RECURRING_ID]


def _every(value: Any) -> int:
    """0: the schedule is a cron expression."""
    if type(value) is int and value == 0:
        return value
    return bounds.whole("every", EVERY_MIN_MS, bounds.DURATION_MAX)(value)


def _template(value: Any) -> NewJob:
    """The template of a recurring job: the schedule says when it runs, and it waits for nothing."""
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


class Step(NamedTuple):
    """The next step of one plan: `slots` are due and become jobs, `next_wt` is the slot after them.

    Valid only for the `revision` that the leader saw, planned for `from_wt` (0: not planned yet).
    `error`: why the schedule has no next instant; then `next_wt` is 0 and no more slots fire.
    """

    recurring_id: RecurringId
    revision: Token
    from_wt: Instant
    slots: Annotated[tuple[int, ...], bounds.many("slots", bounds.INSTANT, 0, SLOTS_MAX)]
    next_wt: Instant
    error: Annotated[str, bounds.text("error", 0, bounds.REASON_CHARS_MAX)] = ""


def step_from_wire(value: Any) -> Step:
    """A `Step` out of its array. Raises `BadCommand`."""
    return from_wire(Step, bounds.array("step", value))


class RecurringCommand(Command):
    __slots__ = ()


@declare(84)
class SetRecurring(RecurringCommand):
    """Declare a recurring job, or change it. Value: did it change. Needs one of `cron` and
    `every_ms`.

    The same declaration changes nothing, except after an error: then the schedule is tried again. A
    change starts a new revision, planned from now on; history and pause stay. `misfire`: for slots
    that passed while no leader fired them, make one job, one for each, or none for those older than
    `grace_ms`.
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
    """Return the start and the end of a declaration, each 0 if it has none."""
    return (command.start_wt, command.end_wt) if isinstance(command, SetDatedRecurring) else (0, 0)


@declare(85, urgency=Urgency.CLEANUP)
class RemoveRecurring(RecurringCommand):
    """Value: was it there. Jobs that it has made stay."""

    recurring_id: RecurringId


@declare(86, makes_tokens=True)
class TriggerRecurring(RecurringCommand):
    """Make its job now, whatever the schedule says, even while it is paused. Value: the job's
    id."""

    recurring_id: RecurringId


@declare(87, urgency=Urgency.CLEANUP)
class PauseRecurring(RecurringCommand):
    """While paused no slot fires, and those that pass are skipped. Value: did it change."""

    recurring_id: RecurringId
    paused: Annotated[bool, bounds.flag("paused")]
    reason: Reason = ""
    author: Author = ""


@declare(88, makes_tokens=True)
class AdvanceRecurring(RecurringCommand):
    """What the leader found to be due. Value: (recurring id, slot, job id) of each slot that fired.

    A step that came second has no effect.
    """

    steps: Annotated[tuple[Step, ...], bounds.many("steps", step_from_wire, 1, STEPS_MAX)]
