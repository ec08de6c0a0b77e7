"""Models recurring jobs, and decides whether a step that the leader proposes is still valid.

`oracles.schedules` judges which slots exist.
"""

import itertools
from collections.abc import Callable, Container
from dataclasses import dataclass, field, replace
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.packing import Decoded

SHOWN: Final = (
    "revision", "next_wt", "last_slot_wt", "fired", "last_job_id", "paused", "suspended", "error", "ended",
)  # fmt: skip


@dataclass
class ModelEntry:
    """Holds one recurring job.

    `since` is when it was last declared, paused or resumed. From format level 4 on, it also
    advances with the slots that fired or were skipped. `slots` maps each fired cron slot to its job
    id, or to an empty string.
    """

    declared: c.SetRecurring
    since: int
    revision: int = 0
    next_wt: int | None = None  # None until the leader has planned a slot
    last_slot_wt: int | None = None
    fired: int = 0
    last_job_id: str = ""
    paused: bool = False
    suspended: bool = False
    error: str = ""
    slots: dict[int, str] = field(default_factory=dict[int, str])

    @property
    def dates(self) -> range:
        """Return the instants at which the schedule may have slots."""
        start, end = c.dates_of(self.declared)
        return range(start, (end or INSTANT_MAX) + 1)

    def shown(self, name: str) -> object:
        return None if name == "next_wt" and (self.ended or self.suspended) else getattr(self, name)

    @property
    def ended(self) -> bool:
        return (self.next_wt or 0) >= self.dates.stop


class ModelRecurring:
    """Holds the recurring jobs. `make` creates a job and returns its id and whether it is new."""

    def __init__(self, make: Callable[[c.NewJob, str], tuple[str, bool]]) -> None:
        self._make = make
        self.follows_clock = False
        self.entries: dict[str, ModelEntry] = {}

    def is_declared(self, command: c.SetRecurring) -> bool:
        entry = self.entries.get(command.recurring_id)
        if entry is None or entry.error or entry.suspended:
            return False
        return c.encode(entry.declared)[1:] == c.encode(command)[1:]

    def declare(self, command: c.SetRecurring, index: int, wt: int, level: int) -> bool:
        name = command.recurring_id
        entry = self.entries.get(name, ModelEntry(command, wt))
        if self.is_declared(command):
            return False
        entry.suspended = False
        with_new_job = replace(entry.declared, job=command.job)
        has_same_timing = c.encode(with_new_job)[1:] == c.encode(command)[1:]
        if level >= 7 and name in self.entries and has_same_timing and not entry.error:
            self.entries[name] = replace(entry, declared=command, revision=index)
            return True
        slots = entry.slots if command.cron else {}
        self.entries[name] = replace(
            entry, declared=command, since=wt, revision=index, next_wt=None, error="", slots=slots
        )
        return True

    def remove(self, name: str) -> bool:
        return self.entries.pop(name, None) is not None

    def pause(self, name: str, *, paused: bool, wt: int) -> bool:
        entry = self.entries[name]
        if entry.paused == paused:
            return False
        entry.paused = paused
        entry.since = wt
        entry.next_wt = None
        return True

    def suspend(self, name: str, revision: int, index: int) -> bool:
        entry = self.entries.get(name)
        if entry is None or entry.suspended or entry.revision != revision:
            return False
        entry.suspended = True
        entry.revision = index
        return True

    def trigger(self, name: str, job_id: str) -> str:
        return self._fire(self.entries[name], job_id)[0]

    def advance(self, step: c.ScheduleStep, wt: int, job_ids: list[str]) -> list[tuple[str, int, str]]:
        """Advance a recurring job by the leader's `step`, and return the slots that fire. Their job
        ids are taken from the front of `job_ids`."""
        entry = self.entries.get(step.recurring_id)
        if entry is None or not self.counts(entry, step, wt):
            return []
        fired: list[tuple[str, int, str]] = []
        for slot in step.slots:
            job_id, is_new = self._fire(entry, job_ids.pop(0) if job_ids else f"untold {slot}")
            entry.last_slot_wt = slot
            if entry.declared.cron:
                entry.slots[slot] = job_id if is_new else ""
            fired.append((step.recurring_id, slot, job_id))
        if self.follows_clock and entry.next_wt and not step.error:
            entry.since = step.slots[-1] if step.slots else max(entry.since, min(wt, step.next_wt - 1))
        entry.next_wt, entry.error = (None, step.error) if step.error else (step.next_wt, "")
        return fired

    def counts(self, entry: ModelEntry, step: c.ScheduleStep, wt: int) -> bool:
        """Return whether the leader's `step`, which advances this recurring job, is valid for the
        job's current state."""
        if entry.paused or entry.suspended or entry.error or step.revision != entry.revision:
            return False
        if entry.ended or any(slot not in entry.dates for slot in step.slots):
            return False
        if step.from_wt != (entry.next_wt or 0) or (step.slots and step.error):
            return False
        if step.error:
            return step.next_wt == 0
        if entry.next_wt is None:
            last = 0 if self.follows_clock else entry.last_slot_wt or 0
            return not step.slots and step.next_wt > max(entry.since, last)
        if entry.declared.misfire == "once" and len(step.slots) > 1:
            return False
        if self.follows_clock and entry.declared.cron and not entry.slots.keys().isdisjoint(step.slots):
            return False
        line = [*step.slots, step.next_wt]
        ascends = all(earlier < later for earlier, later in itertools.pairwise(line))
        is_late_enough = step.next_wt > entry.next_wt and line[0] >= entry.next_wt
        return ascends and is_late_enough and all(slot <= wt for slot in step.slots)

    def carry_over(self, jobs: Container[str], wt: int) -> None:
        """Convert the recurring jobs from format level 3 to 4. The slots known to have fired are
        the last one and those whose jobs still exist."""
        for entry in self.entries.values():
            entry.since = max(entry.since, entry.last_slot_wt or 0, min(wt, (entry.next_wt or 0) - 1))
            known = [slot for slot, job_id in entry.slots.items() if job_id in jobs]
            entry.slots = dict.fromkeys([*known, entry.last_slot_wt or 0], "") if entry.declared.cron else {}

    def set_back(self, by_ms: int, wt: int, index: int) -> None:
        """Adjust the schedules after the wall clock went back by `by_ms`. Interval schedules move
        back with the clock, by whole seconds plus 1 ms. Other schedules that are ahead of the clock
        are planned again."""
        whole_ms = (by_ms - 1) // 1000 * 1000 + 1
        for entry in self.entries.values():
            earliest = max(wt, entry.dates.start + 1) if entry.dates.start else wt
            if entry.declared.every_ms and (entry.next_wt or 0) > earliest:
                back_ms = min(whole_ms, (entry.next_wt or 0) - earliest)
                entry.since = entry.since - back_ms
                entry.next_wt = (entry.next_wt or 0) - back_ms
            elif entry.since > wt:
                entry.since = wt
                entry.next_wt = None
                entry.revision = index

    def _fire(self, entry: ModelEntry, job_id: str) -> tuple[str, bool]:
        job_id, is_new = self._make(entry.declared.job, job_id)
        if is_new:
            entry.fired = entry.fired + 1
            entry.last_job_id = job_id
        return job_id, is_new

    def rows(self) -> dict[str, object]:
        """Return the fields that the store must show for each recurring job."""
        return {name: [entry.shown(each) for each in SHOWN] for name, entry in sorted(self.entries.items())}


def actual_rows(rows: list[dict[str, Decoded]]) -> dict[str, object]:
    """Return the store's rows in the form of `ModelRecurring.rows`."""
    return {row["id"]: [row[each] for each in SHOWN] for row in rows}
