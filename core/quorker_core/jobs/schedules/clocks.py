"""Keeps schedules right when the wall clock is set back, from level 4 on.

An interval schedule keeps its remaining wait: its slots move with the clock. A cron expression is
planned anew, and `fired_slots` keeps a slot from firing twice. Cron slots are instants, so those
that fired too early do not fire again at their true time.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_core.jobs.schedules.table import Recurring, Stretches
from quorker_core.jobs.tables import Tables

STRETCHES_MAX: Final = 32
NOT_PLANNED: Final = 0
INSTANT_DIGITS: Final = len(str(INSTANT_MAX))


def replan(tables: Tables, by_ms: int) -> None:
    """Adjust recurring jobs after the clock was set back.

    Interval schedules move back by a whole number of seconds plus 1 ms, so that their new slots
    (due times) differ from the slots that have already fired. Other schedules get a new revision,
    as the leader may just have planned them by the wrong clock.
    """
    by_ms -= (by_ms - 1) % 1000
    wt = tables.wt
    for entry in list(tables.recurring.values()):
        back_ms = min(by_ms, entry.next_wt - wt) if entry.every_ms else 0
        if entry.start_wt:  # a slot must not move back to the start date, or before it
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


def has_fired(stretches: Stretches, slot: int) -> bool:
    return any(begin < slot <= end for begin, end in stretches)


def advance_plan(tables: Tables, entry: Recurring, slots: tuple[int, ...], next_wt: int) -> Recurring:
    """Return the recurring job with `plan_wt` moved past the slots (due times) that have just fired
    or were skipped."""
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
    """Merge overlapping periods of time. If more than `STRETCHES_MAX` remain, also merge across the
    smallest gaps, later ones first. The gap that contains `now_wt` stays, so that the next slots
    can fire."""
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


def _slots_of_jobs(tables: Tables) -> dict[str, list[int]]:
    """Return the slots (due times) that the headers of stored jobs name, by recurring id. The
    values may be malformed, because clients can set these headers too."""
    slots: dict[str, list[int]] = {}
    for job in tables.jobs.with_header(SLOT_HEADER):
        headers = dict(job.spec.headers)
        slot = headers[SLOT_HEADER]
        if slot.isascii() and slot.isdecimal() and len(slot) <= INSTANT_DIGITS:
            slots.setdefault(headers.get(RECURRING_HEADER, ""), []).append(int(slot))
    return slots


def derive_fired_slots(tables: Tables) -> None:
    """Fill in `fired_slots` and each recurring job's `plan_wt`, which format level 3 did not
    store."""
    slots = _slots_of_jobs(tables) if tables.recurring else {}
    for entry in list(tables.recurring.values()):
        plan_wt = max(entry.plan_wt, entry.last_slot_wt, min(tables.wt, entry.next_wt - 1))
        tables.recurring.put(entry._replace(plan_wt=plan_wt))
        if entry.cron and entry.last_slot_wt:
            fired = {*slots.get(entry.id, ()), entry.last_slot_wt}
            tables.recurring.fired_slots[entry.id] = _joined(((slot - 1, slot) for slot in fired), tables.wt)
