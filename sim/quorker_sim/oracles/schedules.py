"""Checks that recurring jobs fire the right slots [T6], with its own arithmetic.

It sees declarations, pauses and fired slots, but no plans. Slots are whole periods after the
declaration, or since the epoch for the two cron expressions that clients use. Only for the other
expressions, which the App of a scenario may have, it asks the store's calendar for the next slot.

* A slot is later than the last one fired under this name, the newest declaration and the last
  pause. If wall time can go back, a removed schedule that is declared again may repeat its slots.
* It belongs to the newest declaration, lies between its dates, and is due
  by the wall time of its entry.
* After the clock was set back, any instant may be the next slot of an interval, and any slot that
  has not fired the next one of a cron expression.
* `all` fires the next slot, `once` the latest due one, `skip` none older than its grace.
* A suspended schedule fires nothing. Its next declaration makes up for the missed slots.
* A granted job has the headers of its slot.
* At the end, each active schedule without dates has fired again, at most 500 ms late.

The reference model judges which steps count and what the store keeps.

`Punctual` checks that no due job waits longer than its lag allows [T6]. It judges from level 4 on,
once all wall clocks are right, as long as one leader stays. What was planned while clocks were
wrong counts as well.

* A job is due at its wall time. A delay that a wrong clock has planned also ends when it has passed
  on the slowest monotonic clock of the run, not counting the time without a leader.
* A recurring job is due at its next slot that has not fired.
* The leader may be late by `LAG_MS`.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    CreateJob,
    PauseRecurring,
    RemoveRecurring,
    SetRecurring,
    SuspendRecurring,
    Transaction,
    TriggerRecurring,
    dates_of,
)
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.commands.outcome import Reply
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cluster.cases.promised_times import LATE_SECONDS
from quorker_sim.cluster.stories.facts import CALL_HEADER
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.model.differences import deadline_words
from quorker_sim.oracles.store_invariants import WALL_FOLLOWS
from quorker_sim.world.clock import EPOCH_MS
from quorker_sim.world.phrases import format_duration, listed
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

ONCE: Final = "a slot fires once"
REAL: Final = "only slots of its schedule"
NOT_EARLY: Final = "no slot before it is due"
AS_DECLARED: Final = "missed slots as declared"
PERIODS_MS: Final = {"* * * * * *": 1_000, "*/2 * * * * *": 2_000}
INVALID: Final = "61 * * * *"  # Clients declare it on purpose.
NEVER_WT: Final = 1 << 47
PATIENCE_MS: Final = 500
KEEPS_TIMING: Final = 7  # the first format level at which a changed schedule keeps its interval


@dataclass(slots=True)
class Schedule:
    """Holds what the oracle knows of one recurring job.

    `period_ms` is 0 if the job never fires, or if it has a `calendar`, which is its cron expression
    and its zone. No slot up to `floor_wt` may fire, and none while the
    job is `paused`. `last` is the newest fired slot, and `anew` says that the clock was set back
    since then. `fired` has all fired slots of a cron expression.
    """

    period_ms: int
    anchor_wt: int
    misfire: str
    grace_ms: int
    floor_wt: int
    paused: bool = False
    last: int = 0
    anew: bool = False
    fired: set[int] = field(default_factory=set[int])
    start_wt: int = 0
    end_wt: int = 0
    timing: tuple[object, ...] = ()  # all that was declared, except the job
    suspended: bool = False
    resumed_wt: int = 0  # when a declaration last ended a suspension
    calendar: tuple[str, str] | None = None
    headers: tuple[tuple[str, str], ...] = ()  # of the declared job

    def is_slot(self, instant: int) -> bool:
        is_between_dates = self.start_wt <= instant <= (self.end_wt or instant)
        if self.calendar:
            return is_between_dates and self._next(instant - 1) == instant
        return is_between_dates and self.period_ms > 0 and (instant - self.anchor_wt) % self.period_ms == 0

    def after(self, instant: int) -> int:
        slot = self._next(max(instant, self.start_wt - 1))
        while slot in self.fired:
            slot = self._next(slot)
        return slot

    def _next(self, instant: int) -> int:
        if self.calendar is None:
            return instant + self.period_ms - (instant - self.anchor_wt) % self.period_ms
        from quorker_core.jobs.schedules import cron  # late, because the playground lacks its library

        return next(iter(cron.slots(*self.calendar, instant, NEVER_WT, 1)), NEVER_WT)


def _headers_of(job: NewJob) -> tuple[tuple[str, str], ...]:
    """Return the headers that each grant of a declared job has."""
    tenant = job.start.tenant if job.start else ""
    return (*job.headers, ("quorker-tenant", tenant)) if tenant else job.headers


def _firing(name: str, slot: int, wt: int) -> str:
    return f"the recurring job {name} fires for a slot due {deadline_words(slot, wt)}"


class ScheduleChecks:
    """Checks the slots that recurring jobs fire. `_last` keeps the newest fired slot of each
    schedule, even after the schedule is removed."""

    def __init__(self, note: Callable[[str], None]) -> None:
        self._note = note
        self.wall_follows = False  # true if wall time may go back with the leader's clock
        self.level = 0  # the format level of the store
        self._entries: dict[str, Schedule] = {}
        self._last: dict[str, int] = {}
        self._terms: dict[str, int] = {}
        self._made: dict[str, tuple[tuple[str, str], ...]] = {}  # the headers of each job

    # ------------------------------------------------------------------ the log, once

    def on_command(self, command: object, reply: Reply, wt: int, term: int) -> None:
        """Record a command about recurring jobs, and its reply."""
        if reply[0]:
            return
        value: Decoded = reply[1]
        match command:
            case SetRecurring() if value:
                self._on_declared(command, wt)
            case RemoveRecurring(name) if value:
                del self._entries[name]
            case PauseRecurring(name, paused) if value:
                schedule = self._entries[name]
                schedule.paused = paused
                schedule.floor_wt = wt
                schedule.last = self._last_before(schedule, wt)
            case SuspendRecurring(name) if value:
                self._entries[name].suspended = True
            case TriggerRecurring(name):
                self._made.setdefault(value, (("quorker-recurring", name), *self._entries[name].headers))
            case AdvanceRecurring(steps):
                self._on_advanced(value, wt, term)
                if len(value) < sum(len(step.slots) for step in steps):
                    self._note("step of a schedule that no longer fits")
            case CreateJob():  # It may replace the job of a slot with one that has no headers.
                self._made.pop(value, None)
            case Transaction():
                for op, result in zip(command.ops, value, strict=True):
                    self.on_command(op, (0, result), wt, term)
            case _:
                pass

    def follow_wall(self, jobs: Container[str]) -> None:
        """Record that wall time follows the leader's clock from now on. Of the slots that have
        fired, the store knows only the last one and those whose jobs it still holds, which are in
        `jobs`."""
        self.wall_follows = True
        known: dict[str, set[int]] = {}
        for job_id, made in self._made.items():
            headers = dict(made)
            if "quorker-slot" in headers and job_id in jobs:
                known.setdefault(headers["quorker-recurring"], set()).add(int(headers["quorker-slot"]))
        for name, schedule in self._entries.items():
            if schedule.last and not schedule.anchor_wt:
                schedule.fired = {schedule.last, *known.get(name, ())}

    def on_set_back(self) -> None:
        """Record that the wall time in the log has gone back."""
        for schedule in self._entries.values():
            schedule.anew = True

    def _on_declared(self, command: SetRecurring, wt: int) -> None:
        known = self._entries.get(command.recurring_id)
        period_ms = command.every_ms or PERIODS_MS.get(command.cron, 0)
        start_wt, end_wt = dates_of(command)
        timing = command.cron, command.zone, period_ms, command.misfire, command.grace_ms, start_wt, end_wt
        kept = known if self.level >= KEEPS_TIMING else None
        if kept and kept.timing == timing:
            kept.headers = _headers_of(command.job)
            if kept.suspended:
                kept.suspended = False
                kept.resumed_wt = wt
            return
        self._entries[command.recurring_id] = new = Schedule(
            period_ms,
            (start_wt or wt) if command.every_ms else 0,
            command.misfire,
            command.grace_ms,
            wt,
            known is not None and known.paused,
            0 if known is None else self._last_before(known, wt),
            fired=known.fired if known is not None and command.cron else set(),
            start_wt=start_wt,
            end_wt=end_wt,
            timing=timing,
            calendar=None if period_ms or command.cron == INVALID else (command.cron, command.zone),
            headers=_headers_of(command.job),
        )
        if kept and kept.anchor_wt and (kept.period_ms, kept.start_wt) == (command.every_ms, start_wt):
            new.anchor_wt = kept.anchor_wt
            new.anew = kept.anew

    def _on_advanced(self, fired: Decoded, wt: int, term: int) -> None:
        for name, slot, job_id in fired:
            schedule = self._entries.get(name)
            if schedule is None or schedule.paused or schedule.suspended:
                state = "removed" if schedule is None else "paused" if schedule.paused else "suspended"
                raise Violation(REAL, f"{_firing(name, slot, wt)}, although it is {state}", key=name)
            self._judge(name, schedule, slot, wt)
            self._last[name] = schedule.last = slot
            if schedule.start_wt or schedule.end_wt:
                self._note("slot of a schedule with dates")
            if self.wall_follows and not schedule.anchor_wt:
                schedule.fired.add(slot)
            if self._terms.setdefault(name, term) != term:
                self._note("slot fired by the next leader")
            self._terms[name] = term
            own = (("quorker-recurring", name), ("quorker-slot", str(slot)))
            self._made.setdefault(job_id, (*own, *schedule.headers))

    def _last_before(self, schedule: Schedule, wt: int) -> int:
        """Return the newest fired slot up to `wt`. Later slots may have fired before the clock was
        set back."""
        return min(schedule.last, wt) if self.wall_follows else schedule.last

    def _last_of(self, name: str, schedule: Schedule) -> int:
        return schedule.last if self.wall_follows else self._last.get(name, 0)

    def _judge(self, name: str, schedule: Schedule, slot: int, wt: int) -> None:
        if is_anew := schedule.anew:
            schedule.anew = False
            schedule.last = 0
            schedule.floor_wt = 0
            schedule.anchor_wt = slot if schedule.anchor_wt else 0
        last = self._last_of(name, schedule)
        if slot <= last or slot in schedule.fired:
            raise Violation(
                ONCE, f"{_firing(name, slot, wt)}, but has already fired that slot or a later one", key=name
            )
        if not schedule.is_slot(slot) or slot <= schedule.floor_wt:
            raise Violation(
                REAL, f"{_firing(name, slot, wt)}, but its current schedule has no such slot", key=name
            )
        if slot > wt:
            raise Violation(NOT_EARLY, f"{_firing(name, slot, wt)}, but should wait until then", key=name)
        first = slot if is_anew else schedule.after(max(last, schedule.floor_wt))
        if slot > first:
            self._note("missed slots made up for")
        if not _is_as_declared(schedule, first, slot, wt):
            raise Violation(
                AS_DECLARED,
                f"{_firing(name, slot, wt)}, "
                f"but its rule `{schedule.misfire}` for missed slots forbids that: its oldest open slot is due {deadline_words(first, wt)}",
                key=name,
            )

    # ------------------------------------------------------------------ jobs and the end

    def on_granted(self, grant: JobGrant) -> None:
        """Check the slot headers of a granted job, on which workers rely."""
        headers = self._made.get(grant.job_id)
        is_enqueued = CALL_HEADER in dict(grant.headers)  # It held the unique key of the slot's job.
        if headers is not None and not is_enqueued and sorted(grant.headers) != sorted(headers):
            raise Violation(
                REAL,
                f"the store grants job {grant.job_id} with the headers {format_record(grant.headers)}, "
                f"but its slot has {format_record(headers)}",
                job=grant.job_id,
            )

    def owed(self, wall_ms: int, since_wt: int) -> list[str]:
        """Return the schedules that are overdue by this wall clock, or have not fired since
        `since_wt`."""
        return [
            f"{name} after {self._last_of(name, schedule)}"
            for name, schedule in self._entries.items()
            if _must_fire(schedule) and self._is_late(name, schedule, wall_ms, since_wt)
        ]

    def late(self, wall_ms: int, since_wt: int, lag_ms: int) -> list[str]:
        """Return the schedules whose next slot after `since_wt` is overdue at `wall_ms`, the
        correct wall time."""
        return [
            name
            for name, schedule in self._entries.items()
            if _must_fire(schedule) and _next_slot(schedule, wall_ms, since_wt) + lag_ms < wall_ms
        ]

    def _is_late(self, name: str, schedule: Schedule, wall_ms: int, since_wt: int) -> bool:
        last = self._last_of(name, schedule)
        due = schedule.after(max(last, schedule.floor_wt))
        return last <= since_wt or due <= wall_ms - PATIENCE_MS


def _is_as_declared(schedule: Schedule, first: int, slot: int, wt: int) -> bool:
    """Return whether firing `slot` obeys the misfire policy. `first` is the slot after the last one
    that fired."""
    if schedule.misfire == "all":
        return slot == first
    if schedule.misfire == "once":
        return schedule.after(slot) > min(wt, schedule.end_wt or wt)
    if schedule.calendar:
        return slot >= wt - schedule.grace_ms and slot == schedule.after(
            max(first, wt - schedule.grace_ms) - 1
        )
    before = slot - schedule.period_ms
    while before in schedule.fired:
        before -= schedule.period_ms
    return slot >= wt - schedule.grace_ms and (slot == first or before < wt - schedule.grace_ms)


def _next_slot(schedule: Schedule, wall_ms: int, since_wt: int) -> int:
    """Return the latest time at which the next slot is due. The last slot may be ahead of the
    clock."""
    last_wt = schedule.last if schedule.last <= wall_ms else 0
    begin = max(since_wt, schedule.floor_wt, schedule.resumed_wt, last_wt)
    return max(schedule.after(begin), begin + schedule.period_ms)


def _must_fire(schedule: Schedule) -> bool:
    """Return whether the schedule is due every few seconds and does not skip late slots."""
    soon = 0 < schedule.period_ms <= max(PERIODS_MS.values()) and not schedule.start_wt + schedule.end_wt
    is_stopped = schedule.paused or schedule.suspended
    return soon and not is_stopped and (schedule.misfire != "skip" or schedule.grace_ms > PATIENCE_MS)


# ---------------------------------------------------------------------- due jobs

LATE: Final = "due jobs do not wait [T6]"
LAG_MS: Final = LATE_SECONDS * 1000


class Punctual:
    """Checks that due jobs are enqueued in time. `judged` is true once a check has had a chance to
    find a late job. `slow_ppm` is the error of the slowest clock."""

    def __init__(self, schedules: ScheduleChecks, slow_ppm: int = 0) -> None:
        self.judged = False
        self._schedules = schedules
        self._rate_ppm = MILLION - slow_ppm
        self._led_ms: dict[int, int] = {}  # by log index: the true time, less the time without a leader
        self._leaderless_ms = 0
        self._newest = (0, 0)  # the term and the true time of the newest entry
        self._term = 0
        self._since_ms = 0

    def on_batch(self, index: int, term: int, now_ns: int) -> None:
        """Record when an entry was created. As in T5, no member leads between two entries of
        different terms."""
        now_ms = now_ns // MS
        last_term, last_ms = self._newest
        if term != last_term:
            self._leaderless_ms += now_ms - last_ms
        self._newest = term, now_ms
        self._led_ms[index] = now_ms - self._leaderless_ms

    def check(self, now_ns: int, term: int, store: JobStore) -> None:
        """Check the leader's `store` for overdue jobs. Call this only while all wall clocks are
        right."""
        now_ms = now_ns // MS
        if store.level < WALL_FOLLOWS or term != self._term:
            self._term = term
            self._since_ms = now_ms
            return
        self.judged = self.judged or now_ms > self._since_ms + LAG_MS
        for job in store.jobs.values():
            if job.due_wt and now_ms > max(self._due_ms(job, term), self._since_ms) + LAG_MS:
                raise Violation(
                    LATE,
                    f"job {job.id} still waits {format_duration((now_ms - self._due_ms(job, term)) * MS)} after it was due, "
                    f"but may be at most {LAG_MS} ms late",
                    job=job.id,
                )
        late = self._schedules.late(EPOCH_MS + now_ms, EPOCH_MS + self._since_ms, LAG_MS)
        if late:
            raise Violation(
                LATE,
                f"the recurring jobs {listed(late)} have not fired, although they are more than {LAG_MS} ms overdue",
                key=late,
            )

    def _due_ms(self, job: Job, term: int) -> int:
        record = job.current
        assert record is not None
        by_wall_ms = job.due_wt - EPOCH_MS
        if job.due_wt == job.spec.at_wt:
            return by_wall_ms
        last_term, last_ms = self._newest
        leaderless_ms = self._leaderless_ms + (self._since_ms - last_ms if term != last_term else 0)
        delay_ms = (job.due_wt - record.at_wt) * MILLION // self._rate_ppm
        return min(by_wall_ms, self._led_ms[record.log_index] + leaderless_ms + delay_ms)
