"""Handles wall clocks that are set back. From level 4 on, nothing waits for a time that a wrong
clock once showed.

* A delay has also passed when log time says so, which no clock moves.
* An interval continues where it was: its slots move with the clock.
* A cron expression is planned anew. `fired_slots` keeps a slot from firing twice.

Cron slots are instants, so those that fired too early do not fire again at their true time.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.jobs.records.jobs import Job, StateData, StateRecord
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_core.jobs.schedules.table import Recurring, Stretches
from quorker_core.jobs.tables import Tables

CLOCK_ERROR_MS: Final = 1000
"""The clocks of two leaders often differ by less than this, which changes no plan."""
STRETCHES_MAX: Final = 32
NOT_PLANNED: Final = 0
INSTANT_DIGITS: Final = len(str(INSTANT_MAX))


def due_data(tables: Tables, due_wt: int, delay_ms: int | None) -> StateData:
    """Return the state data of a scheduled job. `delay_ms` is None if the job waits for an
    instant."""
    due: StateData = (("due_wt", due_wt),)
    if delay_ms is None or not tables.at_level.follows_clock:
        return due
    return (*due, ("due_lt", max(1, tables.lt + delay_ms)))


def next_delay(tables: Tables) -> int | None:
    """Return the earliest log time at which a delay has passed, whatever the wall clock says."""
    first, wait = tables.index.delays.head, tables.steps.by_lt.head
    if wait and (not first or wait[0] < first[0]):
        return wait[0] + CLOCK_ERROR_MS
    return first[0] + CLOCK_ERROR_MS if first else None


def set_back_ms(tables: Tables, lt: int, wt: int) -> int:
    """Return by how much the leader's clock was set back since the last entry; 0 for the usual
    error."""
    if not tables.at_level.follows_clock:
        return 0
    by_ms = tables.wt + max(0, lt - tables.lt) - wt
    return by_ms if by_ms > CLOCK_ERROR_MS else 0


def replan(tables: Tables, by_ms: int) -> None:
    """Adjust recurring jobs after the clock was set back.

    Intervals move by whole seconds and 1 ms, so that their slots differ from those that have fired.
    Other schedules get a new revision, as the leader may just have planned them by the wrong clock.
    """
    by_ms -= (by_ms - 1) % 1000
    wt = tables.wt
    for entry in list(tables.recurring.values()):
        back_ms = min(by_ms, entry.next_wt - wt) if entry.every_ms else 0
        if entry.start_wt:  # no slot moves to the start date, where one has fired, or before it
            back_ms = min(back_ms, entry.next_wt - entry.start_wt - 1)
        if back_ms > 0:
            entry = entry._replace(
                anchor_wt=entry.anchor_wt - back_ms,
                plan_wt=entry.plan_wt - back_ms,
                next_wt=entry.next_wt - back_ms,
            )
        elif entry.plan_wt > wt:
            entry = entry._replace(plan_wt=wt, next_wt=NOT_PLANNED, revision=tables.applied_index)
        else:
            continue
        tables.recurring.put(entry)


# Slots of cron expressions ------------------------------------------------------------------------


def has_fired(stretches: Stretches, slot: int) -> bool:
    return any(begin < slot <= end for begin, end in stretches)


def advance_plan(tables: Tables, entry: Recurring, slots: tuple[int, ...], next_wt: int) -> Recurring:
    """Return the recurring job with its plan moved past the slots that have just fired or were
    skipped."""
    if not tables.at_level.follows_clock or entry.next_wt == NOT_PLANNED:
        return entry
    if not slots:
        return entry._replace(plan_wt=max(entry.plan_wt, min(tables.wt, next_wt - 1)))
    if entry.cron:
        begin = entry.plan_wt if slots[0] == entry.next_wt else slots[0] - 1
        known = tables.recurring.fired_slots.get(entry.id, ())
        tables.recurring.fired_slots[entry.id] = _joined((*known, (begin, slots[-1])), slots[-1])
    return entry._replace(plan_wt=slots[-1])


def _joined(stretches: Iterable[tuple[int, int]], now_wt: int) -> Stretches:
    """Merge overlapping stretches. If too many remain, close the smallest gaps (the latest of equal
    ones), but never the gap with the next slots."""
    joined: list[tuple[int, int]] = []
    for begin, end in sorted(stretches):
        if joined and begin <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], end)
        else:
            joined.append((begin, end))
    surplus = len(joined) - STRETCHES_MAX
    if surplus <= 0:
        return tuple(joined)
    gaps = sorted(
        (after[0] - before[1], -after[0])
        for before, after in pairwise(joined)
        if not before[1] <= now_wt < after[0]
    )
    closed = {-begin for _, begin in gaps[:surplus]}
    begins = [begin for begin, _ in joined if begin not in closed]
    ends = [before[1] for before, after in pairwise(joined) if after[0] not in closed]
    return tuple(zip(begins, [*ends, joined[-1][1]], strict=True))


# What level 3 has planned -------------------------------------------------------------------------


def carry_over(tables: Tables) -> None:
    """Derive what level 3 did not store: the log time of delays, the fired slots, and the progress
    of plans. The wall time of level 3 may be years ahead."""
    ahead = tables.lt - tables.wt
    for due_wt, order, job_id in tables.index.schedule:
        job = tables.jobs[job_id]
        if due_wt != job.spec.at_wt and job.current is not None:
            due_lt = max(1, due_wt + ahead)
            tables.jobs[job_id] = _with_due_lt(job, job.current, due_lt)
            tables.index.delays.add((due_lt, order, job_id))
            tables.jobs.pack_if_due()
    slots = _slots_of_jobs(tables) if tables.recurring else {}
    for entry in list(tables.recurring.values()):
        plan_wt = max(entry.plan_wt, entry.last_slot_wt, min(tables.wt, entry.next_wt - 1))
        tables.recurring.put(entry._replace(plan_wt=plan_wt))
        if entry.cron and entry.last_slot_wt:
            fired = {*slots.get(entry.id, ()), entry.last_slot_wt}
            tables.recurring.fired_slots[entry.id] = _joined(((slot - 1, slot) for slot in fired), tables.wt)


def _slots_of_jobs(tables: Tables) -> dict[str, list[int]]:
    """Return the slots in the headers of stored jobs, by recurring id. Clients can set such headers
    too."""
    slots: dict[str, list[int]] = {}
    for job in tables.jobs.with_header(SLOT_HEADER):
        headers = dict(job.spec.headers)
        slot = headers[SLOT_HEADER]
        if slot.isascii() and slot.isdecimal() and len(slot) <= INSTANT_DIGITS:
            slots.setdefault(headers.get(RECURRING_HEADER, ""), []).append(int(slot))
    return slots


def _with_due_lt(job: Job, old: StateRecord, due_lt: int) -> Job:
    """Return the job with a due log time in its current state. Its size does not change."""
    new = old._replace(data=(*old.data, ("due_lt", due_lt)))
    history = tuple([new if record is old else record for record in job.history])
    return job._replace(current=new, history=history)
