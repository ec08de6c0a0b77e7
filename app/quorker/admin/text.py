"""Formats the values that more than one front end displays."""

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass
from typing import Final, cast

from quorker.admin.rows import JobView, WorkerRow, json_fields
from quorker.records import instant, result_value
from quorker.recurring import zone_of
from quorker.values.checks import shortened
from quorker.values.exact import needs_exact_form, text_of
from quorker.values.hidden import shown_keys, shown_values
from quorker.values.printable import with_joiners
from quorker_core.jobs.queries.rows import CallRow, LockRow, ProgressRow, RecurringRow, ReplyRow, RetryRow
from quorker_core.jobs.records.lifecycle import FAILED
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_core.jobs.schedules.cron import BadSchedule, explain, slots
from quorker_transport.clock import wall_ms

CALL_CHARS: Final = 60
SLOTS_COUNTED_MAX: Final = 100  # Each slot of a cron expression has to be computed.
_UNSEEN: Final = re.compile(r"[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Control, line-break and bidirectional characters that JSON allows in text."""
# The cron expression `*/N * * * *` means "every N minutes" only if N divides 60.
_EACH_MINUTES: Final = re.compile(r"\*/(2|3|4|5|6|10|12|15|20|30)( \*){4}")
_UNITS: Final = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms"))


def json_text(value: object, indent: int | None = None, is_ascii: bool = False) -> str:
    """Return JSON in which invisible characters are escaped."""
    text = json.dumps(jsonable(value), ensure_ascii=is_ascii, indent=indent)
    return _UNSEEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def jsonable(value: object) -> object:
    """Convert a value to JSON's types. Bytes become `{"bytes": hex}`, and infinities become
    text."""
    if isinstance(value, ReplyRow):
        return jsonable(json_fields(value))
    if is_dataclass(value):
        return {each.name: jsonable(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, Mapping):
        return {
            _key_text(key): jsonable(item) for key, item in cast("Mapping[object, object]", value).items()
        }
    if isinstance(value, (list, tuple)):
        return [jsonable(item) for item in cast("Sequence[object]", value)]
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if needs_exact_form(type(value)):
        return text_of(value)
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return value if value is None or isinstance(value, (bool, int, float, str)) else repr(value)


def _key_text(key: object) -> str:
    return text_of(key) if needs_exact_form(type(key)) else str(key)


def count_text(count: int, noun: str) -> str:
    """Return a number with its noun: `1 job`, `3 jobs`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def duration_text(ms: int) -> str:
    """Format a duration in its largest whole unit: 350 ms, 12 s, 4 min, 3 h, 2 d."""
    size, unit = next((each for each in _UNITS if ms >= each[0]), _UNITS[-1])
    return f"{ms // size} {unit}"


def exact_duration_text(ms: int) -> str:
    """Format a duration in the largest unit that divides it: 90 s."""
    size, unit = next(each for each in _UNITS if ms % each[0] == 0)
    return f"{ms // size} {unit}"


def instant_text(wall_ms: int | None, zone: str = "") -> str:
    """Format a wall time in UTC and append `zone`. Returns "" for no time."""
    at = instant(wall_ms)
    return f"{at:%Y-%m-%d %H:%M:%S}{zone}" if at else ""


def iso_text(wall_ms: int | None) -> str:
    """Format a wall time in ISO 8601. Returns "" for no time."""
    at = instant(wall_ms)
    return at.isoformat(timespec="milliseconds") if at else ""


def age_text(since_wt: int | None) -> str:
    """Return the time since `since_wt` as text, such as `4 min`, or "" if no time is given."""
    return duration_text(max(0, wall_ms() - since_wt)) if since_wt else ""


def value_text(value: object) -> str:
    """Return a user's value as Python would write it."""
    return with_joiners(repr(value))


# Jobs -------------------------------------------------------------------------------------------


def row_call(row: CallRow) -> str:
    """Return a job's task and arguments as text, shortened to fit a row of a list."""
    return shortened(call_text(row) if row.has_all_arguments else row.task, CALL_CHARS)


def call_text(row: CallRow) -> str:
    """Return the call of a job as Python would write it: `send_welcome(42, subject='x')`."""
    args, kwargs = shown_values(row)
    if args is None or kwargs is None:
        return f"{row.task}(<{row.args_size} bytes that cannot be shown>)"
    shown = [*map(value_text, args)] + [f"{name}={value_text(value)}" for name, value in kwargs.items()]
    return f"{row.task}({', '.join(shown)})"


def _attempts_text(job: JobView) -> str:
    """A requeue resets the count of failures, but not the job's earlier states."""
    is_requeued = any(each.reason == "requeued by hand" for each in job.history)
    has_earlier = sum(each.name == FAILED for each in job.history) > job.failures
    since = " since the requeue" if is_requeued and has_earlier else ""
    return f"{job.failures} failed{since}, {job.deliveries} started"


def detail_fields(job: JobView) -> dict[str, str]:
    """Return what is known about a job besides its states and its log, as text."""
    lease = job.lease
    parent = job.parent
    reason = job.reason
    return {
        "job": job.id,
        "call": call_text(job),
        "state": (job.state or "none") + (reason and f" ({reason})"),
        "result": "" if job.result is None else value_text(result_value(job.result)),
        "queue": f"{job.queue}, priority {job.priority}",
        "attempts": _attempts_text(job),
        "retries": retries_text(job.retry),
        "timeout": duration_text(job.timeout_ms) if job.timeout_ms else "",
        "created": instant_text(job.created_wt, " UTC"),
        "due": instant_text(job.due_wt, " UTC"),
        "runs at": lease.worker if lease else "",
        "progress": _progress_text(job.progress),
        "after": f"{parent.id} ({parent.state or 'gone'})" if parent else "",
        "recurring": _recurring_text(job.headers),
        "limit": shown_keys(job).get("limit_key", "") + (", waiting for it" if job.waits_for_limit else ""),
        "tenant": job.tenant,
        "order": job.ordered and (f"behind job {job.behind}" if job.behind else f"{job.ordered} on failure"),
        "expires": instant_text(job.start_by_wt, " UTC"),
        "batch": job.batch or "",
        "unique": shown_keys(job).get("unique_key", ""),
        "tags": ", ".join(job.tags),
        "kept": (job.expires_wt and f"until {instant_text(job.expires_wt)} UTC") or "",
    }


def retries_text(policy: RetryRow | None) -> str:
    """Describe a retry policy in words: how often a job is retried, and after which delays. Return
    "" for a job without a policy of its own."""
    if policy is None:
        return ""
    then = "; then it is deleted" if policy.on_exceed == "delete" else ""
    if not policy.attempts:
        return "none" + then
    waits = ", ".join(map(duration_text, policy.delays_ms))
    if policy.base_ms:
        cap = f" up to {duration_text(policy.cap_ms)}" if policy.cap_ms else ""
        waits = f"{duration_text(policy.base_ms)}, doubled each time{cap}"
    return f"at most {policy.attempts}" + (f", after {waits}" if waits else "") + then


def _progress_text(progress: ProgressRow | None) -> str:
    """Format the progress of a job: `30 of 120 (25%): images`."""
    if progress is None:
        return ""
    done = progress.done
    total = progress.total
    message = progress.message
    share = f" of {total:g} ({100 * done / total:.0f}%)" if total else ""
    return f"{done:g}{share}" + (message and f": {message}")


def _recurring_text(headers: Mapping[str, str]) -> str:
    """Describe which recurring job enqueued the job with these headers, and for which scheduled
    time. Return "" for any other job."""
    recurring_id = headers.get(RECURRING_HEADER, "")
    slot = headers.get(SLOT_HEADER, "")
    when = f"slot {instant_text(int(slot))} UTC" if re.fullmatch("[0-9]{1,18}", slot) else "triggered"
    return recurring_id and f"{recurring_id}, {when}"


# Workers, locks and recurring jobs --------------------------------------------------------------


def queue_shares(row: WorkerRow) -> str:
    """Return the queues of a worker, each with its slots or weight if it has one."""
    shares = {**row.weights, **row.slots_by_queue}
    return ", ".join(f"{name}={shares[name]}" if name in shares else name for name in row.queues)


def lock_end(row: LockRow) -> str:
    left_ms = row.expires_in_ms
    return "with its session" if left_ms is None else f"in {duration_text(max(0, left_ms))}"


def dates_text(row: RecurringRow) -> str:
    """Return `from 2027-01-01 00:00:00+01:00 until ...`, or "" for a schedule without dates."""
    dates = {"from": zoned_text(row, row.start_wt), "until": zoned_text(row, row.end_wt)}
    return " ".join(f"{word} {date}" for word, date in dates.items() if date)


def in_words(row: RecurringRow) -> str:
    """Describe the cron expression of a recurring job in words. Return "" if the job runs at an
    interval instead."""
    try:
        return explain(row.cron)
    except BadSchedule:
        return ""


def schedule_words(row: RecurringRow) -> str:
    """Return when a recurring job runs, in words."""
    if found := _EACH_MINUTES.fullmatch(row.cron):
        return f"Every {found[1]} minutes"
    return in_words(row) or row.cron or f"Every {exact_duration_text(row.every_ms)}"


def skipped_slots(row: RecurringRow) -> str:
    """Return how many slots a recurring job has skipped, such as `12 slots`. It has skipped at
    least the last one, even if its schedule has changed since."""
    assert row.skipping is not None
    since_wt = row.skipping.since_wt
    last_wt = row.last_slot_wt or 0
    if row.every_ms:
        return count_text(max(1, math.ceil((last_wt - since_wt) / row.every_ms)), "slot")
    try:
        count = len(slots(row.cron, row.zone, since_wt, last_wt, SLOTS_COUNTED_MAX + 1))
    except BadSchedule:  # This machine does not know the zone.
        return "slots"
    return (
        f"over {SLOTS_COUNTED_MAX} slots" if count > SLOTS_COUNTED_MAX else count_text(max(1, count), "slot")
    )


def skipping_text(row: RecurringRow) -> str:
    """Say which slots a recurring job has skipped and why, as a sentence without its subject."""
    assert row.skipping is not None
    found = row.skipping
    why = f"waits for a retry at {zoned_text(row, found.until_wt)}" if found.until_wt else "is quarantined"
    return (
        f"has skipped {skipped_slots(row)} since {zoned_text(row, found.since_wt)}, "
        f"because job {found.job_id} holds its unique key and {why}"
    )


def zoned_text(row: RecurringRow, at_wt: int | None) -> str:
    """Return a time in the zone of a recurring job, or "" for none."""
    at = instant(at_wt, zone_of(row))
    return at.isoformat(" ", "seconds") if at else ""
