"""Finds which slots of recurring jobs are due, in bounded steps, by the leader's wall clock.

Schedules are evaluated here, so nothing that is applied may use this module: members compare the
numbers of a step. A recurring job without a plan is planned first; a slot fires when its instant
has come.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from quorker_core.jobs.capacity import fits_next_entry
from quorker_core.jobs.commands.bounds import INSTANT_MAX, REASON_CHARS_MAX
from quorker_core.jobs.schedules import cron
from quorker_core.jobs.schedules.clocks import NOT_PLANNED, has_fired
from quorker_core.jobs.schedules.commands import SLOTS_MAX, STEPS_MAX, ScheduleStep
from quorker_core.jobs.schedules.cron import BadSchedule
from quorker_core.jobs.schedules.handlers import has_capacity
from quorker_core.jobs.schedules.table import Recurring, Stretches
from quorker_core.jobs.tables import Tables

EVALUATIONS_MAX: Final = 200  # cron evaluations in one go; each can block the leader for 0.1 ms
SLOTS_PER_STEP_MAX: Final = 50

After: TypeAlias = Callable[[int], int]
"""A function that returns a schedule's first slot (due time) after an instant."""


class _EvaluationCounter:
    """Counts how often a schedule is evaluated."""

    def __init__(self) -> None:
        self.spent = 0

    def of(self, entry: Recurring) -> After:
        if entry.every_ms:
            return lambda instant: _next_of_interval(entry.anchor_wt, entry.every_ms, instant)
        return lambda instant: self._evaluate(entry, instant)

    def _evaluate(self, entry: Recurring, instant: int) -> int:
        self.spent += 1
        return cron.next_slot(entry.cron, entry.zone, instant)


def _next_of_interval(anchor_wt: int, every_ms: int, instant: int) -> int:
    """Return the first slot after `instant`. Slots are whole intervals before or after the
    anchor."""
    found = anchor_wt + ((instant - anchor_wt) // every_ms + 1) * every_ms
    if found > INSTANT_MAX:
        raise BadSchedule(f"every {every_ms} ms: the next one is beyond the end of time")
    return found


def next_slot_due(tables: Tables) -> int | None:
    """Return the earliest wall time at which a recurring job must be advanced, or None. A recurring
    job is left out while the store has no room for the job that it would create."""
    is_full = tables.recurring.plan.head is not None and not fits_next_entry(tables, 1)
    for next_wt, recurring_id in tables.recurring.plan:
        if next_wt == NOT_PLANNED:
            return next_wt
        if is_full:
            return None
        if has_capacity(tables, tables.recurring[recurring_id], 1):
            return next_wt
    return None


def due_steps(tables: Tables, wt: int) -> tuple[ScheduleStep, ...]:
    """Return the `ScheduleStep` of each recurring job that is due at wall time `wt`, the most
    overdue first, for the leader to propose."""
    first = tables.recurring.plan.head
    if first is None or first[0] > wt:
        return ()
    evaluations = _EvaluationCounter()
    steps = list[ScheduleStep]()
    budget = _job_budget(tables)
    for next_wt, recurring_id in tables.recurring.plan:
        if next_wt > wt or len(steps) >= STEPS_MAX or evaluations.spent >= EVALUATIONS_MAX:
            break
        entry = tables.recurring[recurring_id]
        if next_wt != NOT_PLANNED:
            if budget <= 0:
                break
            if not has_capacity(tables, entry, 1):
                continue
        fired = tables.recurring.fired_slots.get(recurring_id, ())
        step = _step(entry, wt, min(budget, SLOTS_PER_STEP_MAX), evaluations.of(entry), fired)
        budget -= len(step.slots)
        steps.append(step)
    return tuple(steps)


def _job_budget(tables: Tables) -> int:
    """Return how many jobs one command may make now."""
    most = min(tables.limits.piece, SLOTS_MAX)
    free = tables.limits.max_jobs - len(tables.jobs)
    return next((jobs for jobs in (most, free, 1) if 0 < jobs <= most and fits_next_entry(tables, jobs)), 0)


def _step(entry: Recurring, wt: int, limit: int, after: After, fired: Stretches) -> ScheduleStep:
    try:
        slots, next_wt = _due(entry, wt, limit, after, fired)
    except BadSchedule as error:
        return ScheduleStep(
            entry.id, entry.revision, entry.next_wt, (), NOT_PLANNED, str(error)[:REASON_CHARS_MAX]
        )
    return ScheduleStep(entry.id, entry.revision, entry.next_wt, slots, next_wt)


def _due(
    entry: Recurring, wt: int, limit: int, after: After, fired: Stretches
) -> tuple[tuple[int, ...], int]:
    """Return the slots to fire now, and the slot that comes after them."""

    def unfired(instant: int) -> int:
        slot = after(instant)
        for begin, end in fired:
            if begin < slot <= end:
                slot = after(end)
        return slot

    if entry.next_wt == NOT_PLANNED:
        return (), unfired(max(entry.plan_wt, entry.start_wt - 1))
    until_wt = min(wt, entry.end_wt or wt)
    if entry.misfire == "once":
        latest = _latest(entry.next_wt, until_wt, after)
        return () if has_fired(fired, latest) else (latest,), unfired(latest)
    first = entry.next_wt
    if entry.misfire == "skip" and first < wt - entry.grace_ms:
        first = unfired(wt - entry.grace_ms - 1)
    return _each(first, until_wt, limit, unfired)


def _latest(first: int, wt: int, after: After) -> int:
    """Return the last slot (due time) up to `wt`. Bisection finds it in about 25 steps, even if a
    schedule that is due every second is a year behind."""
    following = after(first)
    if following > wt:
        return first
    latest = following
    low = following
    high = wt
    while low < high:
        middle = (low + high) // 2
        following = after(middle)
        if following > wt:
            high = middle
        else:
            latest = low = following
    return latest


def _each(first: int, wt: int, limit: int, after: After) -> tuple[tuple[int, ...], int]:
    slots: list[int] = []
    while first <= wt and len(slots) < limit:
        slots.append(first)
        first = after(first)
    return tuple(slots), first
