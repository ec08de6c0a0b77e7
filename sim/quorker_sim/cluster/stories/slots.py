"""Follows the slots of an App's schedules, so that each slot has its job or the reason why it has
none.

A slot is an instant at which a schedule is due. The store keeps no record of a slot without a job.
So the slots that a schedule's plan has moved past are compared with those that the leader has
fired.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from quorker_core.jobs.options.unique_keys import holder_for
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.schedules.clocks import has_fired
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER, ScheduleStep
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.store import JobStore

SLOTS_MAX: Final = 1_000_000  # of one cron expression, after one jump of the clock


class NoJob(StrEnum):
    """Says why a slot has no job."""

    KEY_HELD = "an earlier job held the unique key"
    ONLY_LATEST = 'the schedule fired late, and `misfire="once"` makes up only for the latest slot'
    TOO_LATE = 'the schedule fired late, and `misfire="skip"` makes up for no slot beyond its grace'
    SUSPENDED = "the schedule was suspended, as the running version of the App does not declare it"
    CHANGED = "the schedule was changed or removed first"
    NOT_FIRED = "no leader fired the schedule before the story ended"


class Slots(NamedTuple):
    """Describes slots of one schedule, by their wall times. Either there is one, for which `job`
    was made, or they have no job for a `reason`. Then `job` is the holder of the unique key, or
    ""."""

    schedule: str
    times_wt: Sequence[int]
    job: str = ""
    reason: NoJob | None = None


def slot_of(job: Job) -> tuple[str, int] | None:
    """Return the schedule that has made a job of an App, and the slot."""
    headers = dict(job.spec.headers)
    return (headers[RECURRING_HEADER], int(headers[SLOT_HEADER])) if SLOT_HEADER in headers else None


def passed_slots(
    before: Recurring, store: JobStore, steps: Sequence[ScheduleStep], new_jobs: Sequence[Job]
) -> Iterator[Slots]:
    """Yield the slots that one entry has settled. `before` is the schedule before that entry."""
    after = store.recurring.get(before.id)
    if after is not None and after.next_wt == before.next_wt:
        return
    planned = before.id, before.next_wt, after and after.next_wt
    step = next((each for each in steps if (each.recurring_id, each.from_wt, each.next_wt) == planned), None)
    if step is None:
        yield from _unfired(before, store, store.wt, NoJob.SUSPENDED if before.suspended else NoJob.CHANGED)
        return
    late = NoJob.ONLY_LATEST if before.misfire == "once" else NoJob.TOO_LATE
    yield from _unfired(before, store, min((*step.slots, step.next_wt)) - 1, late)
    made = {slot_of(job): job.id for job in new_jobs}
    for slot in step.slots:
        if job_id := made.get((before.id, slot)):
            yield Slots(before.id, [slot], job_id)
        else:
            yield Slots(before.id, [slot], holder_for(store, before.job) or "", NoJob.KEY_HELD)


def overdue_slots(store: JobStore, until_wt: int) -> Iterator[Slots]:
    """Yield the slots up to `until_wt` that no entry has settled."""
    for entry in store.recurring.values():
        yield from _unfired(entry, store, until_wt, NoJob.SUSPENDED if entry.suspended else NoJob.NOT_FIRED)


def _unfired(entry: Recurring, store: JobStore, until_wt: int, reason: NoJob) -> Iterator[Slots]:
    """Yield the slots from the planned one to `until_wt`, if there are any."""
    from quorker_core.jobs.schedules import cron  # late, because the playground lacks its library

    if not entry.next_wt:
        return
    until_wt = min(until_wt, entry.end_wt or until_wt)
    times: Sequence[int]
    if entry.every_ms:
        times = range(entry.next_wt, until_wt + 1, entry.every_ms)
    else:
        fired = store.recurring.fired_slots.get(entry.id, ())  # before the clock was set back
        slots = cron.slots(entry.cron, entry.zone, entry.next_wt - 1, until_wt, SLOTS_MAX)
        times = [slot for slot in slots if not has_fired(fired, slot)]
    if times:
        yield Slots(entry.id, times, reason=reason)
