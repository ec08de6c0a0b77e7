"""Recurring jobs: options for their timing, their definition, and the record that users read."""

from dataclasses import fields
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final, NamedTuple, TypedDict

from quorker.options import Misfire
from quorker.records import instant
from quorker.retry import MANAGED
from quorker.values.aliases import UserFunction
from quorker.values.checks import Duration, checked_option, instant_ms, milliseconds
from quorker.values.payload import call_values
from quorker.values.references import refuse_large
from quorker_core.errors import InvalidInput
from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import NewJob, decode, encode
from quorker_core.jobs.queries.rows import RecurringRow
from quorker_core.jobs.schedules.commands import EVERY_MIN_MS, RECURRING_ID, SetDatedRecurring, SetRecurring
from quorker_core.packing import UserValue
from quorker_transport.loggers import get_logger
lazy from quorker_core.jobs.schedules import cron as cron_calendar

logger = get_logger("quorker.recurring")

MISFIRES: Final = ("once", "all", "skip")
GRACE_SECONDS: Final = 60.0


class TimingOptions(TypedDict, total=False):
    """When a recurring job fires, besides its cron expression."""

    every: Duration | None
    """The time between two jobs, instead of a cron expression."""
    tz: str | tzinfo | None
    """The time zone of the cron expression: a name such as "Europe/Berlin", or a `ZoneInfo`.
    Default: UTC. In Berlin, the hour after 02:00 is skipped on one day in spring, and repeated on
    one day in autumn. `30 2 * * *` then runs at 03:00, and at the first 02:30. `*/30 2 * * *` runs
    once at 03:00 in spring, and four times in autumn. If the hour field starts with `*`, the
    skipped times are left out, and the repeated times run twice."""
    start_date: date | None
    """The job is never due before this datetime, or before the beginning of this date in `tz`. The
    interval `every` counts from this time. A datetime needs a time zone, here and in `end_date`."""
    end_date: date | None
    """The job is never due after this datetime, or after the end of this date in `tz`."""
    misfire: Misfire
    """What happens to due times (slots) that passed while the cluster was down. "once" (the
    default) makes one job for all of them, and "all" makes one job for each. "skip" makes a job
    only for each slot that is at most `grace` late."""
    grace: Duration | None
    """With `misfire="skip"`, a missed due time still gets its job if it is at most this late.
    Default: a minute."""


class RecurringTiming(NamedTuple):
    """The fields of `SetDatedRecurring` that say when a recurring job fires."""

    cron: str
    zone: str
    every_ms: int
    misfire: Misfire
    grace_ms: int
    start_wt: int = 0
    end_wt: int = 0


class Declaration(NamedTuple):
    """A recurring job that code declares, and the function of its task."""

    command: SetRecurring
    function: UserFunction


def read_timing(
    cron: str | None,
    every: Duration | None = None,
    tz: str | tzinfo | None = None,
    misfire: Misfire = "once",
    grace: Duration | None = None,
    start_date: date | None = None,
    end_date: date | None = None,
) -> RecurringTiming:
    """Check and convert the timing options. Raises `InvalidInput` with the wrong field and a
    remedy."""
    if misfire not in MISFIRES:
        raise InvalidInput(f"misfire={misfire!r}: write one of {', '.join(MISFIRES)}")
    if grace is not None and misfire != "skip":
        raise InvalidInput(f'grace={grace!r} needs misfire="skip": it limits how late a slot may fire')
    grace_ms = milliseconds(GRACE_SECONDS if grace is None else grace, "grace")
    if (cron is None) == (every is None):
        raise InvalidInput(
            'give either a cron expression ("0 3 * * *") or every= (a duration, such as "10m")'
        )
    if every is None:
        return _with_dates(
            RecurringTiming(*_checked_cron(cron, tz), 0, misfire, grace_ms), start_date, end_date
        )
    if tz is not None:
        raise InvalidInput(f"tz={tz!r} belongs to a cron expression: every= counts elapsed time, in no zone")
    every_ms = milliseconds(every, "every")
    if every_ms < EVERY_MIN_MS:
        raise InvalidInput(f"every={every!r}: give at least {EVERY_MIN_MS / 1000} seconds")
    return _with_dates(RecurringTiming("", "UTC", every_ms, misfire, grace_ms), start_date, end_date)


def _checked_cron(cron: object, tz: object) -> tuple[str, str]:
    """Check a cron expression, and return it with the name of its time zone. Raises `InvalidInput`,
    which names the wrong field and its valid values."""
    if not isinstance(cron, str) or not isinstance(tz, str | tzinfo | None):
        raise InvalidInput(f'cron={cron!r}, tz={tz!r}: write text, as in "0 3 * * *" and "Europe/Berlin"')
    zone = cron_calendar.zone_name(UTC if tz is None else tz)
    cron_calendar.check(cron, zone)
    return cron, zone


def _with_dates(timing: RecurringTiming, start: date | None, end: date | None) -> RecurringTiming:
    """Return the timing with its start and end dates. An end in the past is allowed, because code
    stays deployed after that date."""
    zone = cron_calendar.zone_of(timing.zone)
    start_wt = 0 if start is None else _date_ms("start_date", start, time.min, zone)
    end_wt = 0 if end is None else _date_ms("end_date", end, time(23, 59, 59, 999_000, fold=1), zone)
    if start_wt and end_wt:
        if end_wt < start_wt:
            raise InvalidInput(f"end_date={end} is before start_date={start}")
        if timing.cron and not cron_calendar.slots(timing.cron, timing.zone, start_wt - 1, end_wt, 1):
            raise InvalidInput(
                f"cron {timing.cron!r} has no slot from start_date={start} to end_date={end}, so it would never fire"
            )
    return timing._replace(start_wt=start_wt, end_wt=end_wt)


def _date_ms(option: str, value: object, time_of_day: time, zone: tzinfo) -> int:
    """Return the instant of a datetime, or that of `time_of_day` on a date."""
    if not isinstance(value, date):
        raise InvalidInput(
            f"{option}={value!r}: write a date, as in date(2027, 1, 1), or a datetime with a time zone"
        )
    if value.year >= date.max.year:
        raise InvalidInput(
            f"{option}={value}: give one before the year {date.max.year}, or None for no limit"
        )
    moment = value if isinstance(value, datetime) else datetime.combine(value, time_of_day, zone)
    return instant_ms(moment, option) or 1  # 0 means that there is no limit


def definition(recurring_id: str, job: NewJob, timing: RecurringTiming) -> SetRecurring:
    """Return the command that stores a recurring job. Raises `InvalidInput` for what the store
    would refuse."""
    if job.at_wt is not None or job.delay_ms or job.parent_id or (job.start and job.start.debounce):
        raise InvalidInput(
            f"recurring job {recurring_id!r}: its schedule decides when its jobs run, so the call cannot have delay=, at= "
            f"or after=, and cannot be debounced"
        )
    refuse_large(job.args, f"recurring job {recurring_id!r}")
    command: SetRecurring = SetDatedRecurring(recurring_id, job, **timing._asdict())
    # Without dates, use the shorter `SetRecurring`.
    if not timing.start_wt and not timing.end_wt:
        command = SetRecurring(**{each.name: getattr(command, each.name) for each in fields(SetRecurring)})
    try:
        decode(encode(command))
    except BadCommand as error:
        raise InvalidInput(f"recurring job {recurring_id!r}: {error.reason}") from None
    # The store accepts such an expression, because stored schedules may have one.
    for mistake in cron_calendar.mistakes(timing.cron):
        raise InvalidInput(f"recurring job {recurring_id!r}: {mistake}")
    return command


def declaration(
    recurring_id: str, job: NewJob, timing: RecurringTiming, app: str, function: UserFunction
) -> Declaration:
    """Return the `Declaration` of a recurring job that the code of `app` declares. Its jobs get a
    header with the app's name. Raises `InvalidInput`."""
    marked = job._replace(headers=(*job.headers, (MANAGED, app)))
    return Declaration(definition(checked_id(recurring_id), marked, timing), function)


def checked_id(recurring_id: object) -> str:
    """Return the id of a recurring job if it is valid. Raises `InvalidInput`."""
    return checked_option("recurring id", recurring_id, RECURRING_ID)


@record
class RecurringJob:
    """Describes a recurring job as of one moment. Instants are in the time zone of the cron
    expression.

    It has either `cron` (in the zone `tz`) or `every`. `start_date` and `end_date` are None for no
    limit, and `has_ended` says that no slot (due time) is left before the end date.

    `next_slot` is None while the recurring job is paused, before its first slot is planned, and if
    it has an `error`, which also says if it is suspended. `last_slot` is the last slot that was
    due, even if it made no job because its unique key was held. `last_fired` and `last_job` are the
    time and the id of the last job, including jobs triggered by hand.

    `args` and `kwargs` are None if quorker did not write them. In a list of recurring jobs, they
    are also None if they are longer than 1 KiB. `managed_by` names the app whose code declares the
    recurring job, or is empty.
    """

    id: str
    cron: str
    tz: str
    every: timedelta | None
    misfire: Misfire
    grace: timedelta
    task: str
    args: list[UserValue] | None
    kwargs: dict[str, UserValue] | None
    queue: str
    priority: int
    created: datetime
    next_slot: datetime | None
    last_slot: datetime | None
    last_fired: datetime | None
    last_job: str | None
    fired: int
    is_paused: bool
    paused_at: datetime | None
    reason: str
    author: str
    error: str
    managed_by: str
    start_date: datetime | None = None
    end_date: datetime | None = None
    has_ended: bool = False


def recurring_job(row: RecurringRow) -> RecurringJob:
    """Convert a row of the store to a `RecurringJob`."""
    zone = zone_of(row)
    args, kwargs = call_values(row)
    return RecurringJob(
        id=row.id,
        cron=row.cron,
        tz=row.zone,
        every=timedelta(milliseconds=row.every_ms) if row.every_ms else None,
        misfire=row.misfire,
        grace=timedelta(milliseconds=row.grace_ms),
        task=row.task,
        args=args,
        kwargs=kwargs,
        queue=row.queue,
        priority=row.priority,
        created=instant(row.created_wt, zone) or datetime.fromtimestamp(0, zone),
        next_slot=instant(row.next_wt, zone),
        last_slot=instant(row.last_slot_wt, zone),
        last_fired=instant(row.last_fired_wt, zone),
        last_job=row.last_job_id or None,
        fired=row.fired,
        is_paused=row.paused,
        paused_at=instant(row.paused_wt, zone),
        reason=row.reason,
        author=row.author,
        error=why_stopped(row),
        managed_by=managing_app(row),
        start_date=instant(row.start_wt, zone),
        end_date=instant(row.end_wt, zone),
        has_ended=row.ended,
    )


def coming_slots(row: RecurringRow, count: int, now_wt: int) -> list[datetime]:
    """Return the next `count` due times of a recurring job in its time zone, up to its end date.
    Return none while the recurring job is paused or suspended, or has an error.

    If the leader has not planned the next due time yet, the times are computed from now.
    """
    if row.paused or row.suspended or row.error or row.ended:
        return []
    now_wt = max(now_wt, (row.start_wt or 0) - 1)
    zone = zone_of(row)
    planned = row.next_wt
    if row.every_ms:
        first = planned or _first_interval(row, now_wt)
        found = [first + number * row.every_ms for number in range(count)]
    elif planned is None:
        found = cron_calendar.slots(row.cron, row.zone, now_wt, bounds.INSTANT_MAX, count)
    else:
        found = [planned, *cron_calendar.slots(row.cron, row.zone, planned, bounds.INSTANT_MAX, count - 1)]
    return [datetime.fromtimestamp(slot / 1000, zone) for slot in found if slot <= (row.end_wt or slot)]


def _first_interval(row: RecurringRow, now_wt: int) -> int:
    anchor = row.anchor_wt
    every = row.every_ms
    passed_ms = now_wt - anchor if row.start_wt else max(0, now_wt - anchor)
    return anchor + (passed_ms // every + 1) * every


def why_stopped(row: RecurringRow) -> str:
    """Return why a recurring job creates no jobs until it is declared again, or ""."""
    return "suspended, because the running code no longer declares it" if row.suspended else row.error


def managing_app(row: RecurringRow) -> str:
    """Return the app whose code declares a recurring job, or "" if it was made at run time."""
    return row.headers.get(MANAGED, "")


def zone_of(row: RecurringRow) -> tzinfo:
    """Return the time zone of a recurring job, or UTC if this machine does not know that zone."""
    try:
        return cron_calendar.zone_of(row.zone)
    except cron_calendar.BadSchedule:
        return UTC
