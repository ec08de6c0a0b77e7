"""Recurring jobs that fire wrong slots are rejected, and lawful ones accepted."""

import re
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.oracles.schedules import ScheduleChecks
from quorker_sim.workloads.job_requests import spread_ms
from quorker_sim.world.violation import Violation, plain_name

DECLARED = 50
"""The wall time of the declaration. With a period of 100 the slots are 150, 250, 350, ..."""


class Log:
    """What was applied, with wall time and term."""

    def __init__(self) -> None:
        self.notes: Counter[str] = Counter()
        self.schedules = ScheduleChecks(lambda what: self.notes.update([what]))
        self.term = 1
        self._jobs = 0

    def declare(
        self, wt: int = DECLARED, *, cron: str = "", misfire: Any = "once", grace_ms: int = 0
    ) -> None:
        every_ms = 0 if cron else 100
        command = c.SetRecurring("r", c.NewJob("t"), cron, "UTC", every_ms, misfire, grace_ms)
        self.schedules.on_command(command, (0, True), wt, self.term)

    def pause(self, wt: int, *, paused: bool) -> None:
        self.schedules.on_command(c.PauseRecurring("r", paused), (0, True), wt, self.term)

    def fire(self, *slots: int, at: int, found: int = 0) -> None:
        """Applies one entry. `found`: how many more slots the leader had found."""
        fired: list[tuple[str, int, str]] = []
        for slot in slots:
            self._jobs += 1
            fired.append(("r", slot, f"J{self._jobs}"))
        step = c.ScheduleStep("r", 1, 1, (*slots, *[at] * found), at + 100)
        self.schedules.on_command(c.AdvanceRecurring((step,)), (0, tuple(fired)), at, self.term)

    def grant(self, job_id: str, **headers: str) -> None:
        shown = tuple((f"quorker-{name}", value) for name, value in headers.items())
        self.schedules.on_granted(JobGrant(job_id, 1, "default", "t", b"", 1, 0, 0, 1, shown))


@pytest.fixture
def log() -> Log:
    return Log()


def rejects(oracle: str, act: Callable[[], object]) -> None:
    with pytest.raises(Violation, match=f"^{re.escape(plain_name(oracle))}: "):
        act()


def test_oracle_accepts_a_schedule_that_fires_at_its_scheduled_times(log: Log) -> None:
    log.declare()
    log.fire(150, at=150)
    log.fire(450, at=460)
    log.grant("J1", recurring="r", slot="150")
    assert log.notes == Counter({"missed slots made up for": 1})
    log.term = 3
    log.fire(550, at=551)
    assert log.notes["slot fired by the next leader"] == 1


def test_triggered_job_must_have_the_declared_headers(log: Log) -> None:
    job = c.NewJob("t", headers=(("quorker-kind", "report"),))
    log.schedules.on_command(c.SetRecurring("r", job, "", "UTC", 100), (0, True), DECLARED, 1)
    log.schedules.on_command(c.TriggerRecurring("r"), (0, "J1"), 60, 1)
    log.schedules.follow_wall({"J1"})
    log.grant("J1", kind="report", recurring="r")
    rejects("only slots of its schedule", lambda: log.grant("J1", recurring="r"))


def test_slot_that_fires_twice_is_rejected(log: Log) -> None:
    log.declare()
    log.fire(150, at=150)
    rejects("a slot fires once", lambda: log.fire(150, at=160))


def test_slot_that_fires_after_a_later_one_is_rejected(log: Log) -> None:
    log.declare(misfire="skip", grace_ms=1000)
    log.fire(150, 250, at=250)
    rejects("a slot fires once", lambda: log.fire(150, at=251))


def test_slot_that_fires_again_after_its_schedule_is_recreated_is_rejected(log: Log) -> None:
    log.declare()
    log.fire(150, at=150)
    log.schedules.on_command(c.RemoveRecurring("r"), (0, True), 150, 1)
    log.declare(50)
    rejects("a slot fires once", lambda: log.fire(150, at=160))


@pytest.mark.parametrize("slot", [151, 200, 50])
def test_oracle_rejects_a_schedule_that_fires_at_an_unscheduled_time(log: Log, slot: int) -> None:
    log.declare()
    rejects("only slots of its schedule", lambda: log.fire(slot, at=250))


def test_oracle_rejects_firing_at_a_time_that_the_cron_expression_does_not_match(log: Log) -> None:
    log.declare(cron="*/2 * * * * *")
    log.fire(2000, at=2100)
    rejects("only slots of its schedule", lambda: log.fire(3000, at=3100))


def test_oracle_rejects_firing_a_cron_expression_that_matches_no_time(log: Log) -> None:
    log.declare(cron="61 * * * *")
    rejects("only slots of its schedule", lambda: log.fire(2000, at=2100))


def test_oracle_rejects_firing_a_slot_of_a_schedule_that_was_replaced(log: Log) -> None:
    log.declare()
    log.declare(100)
    rejects("only slots of its schedule", lambda: log.fire(150, at=150))


def test_slot_of_an_unknown_schedule_is_rejected(log: Log) -> None:
    rejects("only slots of its schedule", lambda: log.fire(150, at=150))
    log.declare()
    log.schedules.on_command(c.RemoveRecurring("r"), (0, True), 140, 1)
    rejects("only slots of its schedule", lambda: log.fire(150, at=150))


def test_slot_of_a_paused_schedule_is_rejected(log: Log) -> None:
    log.declare()
    log.pause(140, paused=True)
    rejects("only slots of its schedule", lambda: log.fire(150, at=150))


def test_slot_that_passed_during_a_pause_is_rejected(log: Log) -> None:
    log.declare(misfire="all")
    log.pause(140, paused=True)
    log.pause(260, paused=False)
    rejects("only slots of its schedule", lambda: log.fire(250, at=260))
    log.fire(350, at=350)


def test_paused_schedule_stays_paused_when_it_is_declared_again(log: Log) -> None:
    log.declare()
    log.pause(60, paused=True)
    log.declare(70)
    rejects("only slots of its schedule", lambda: log.fire(170, at=170))


def test_slot_that_fires_before_its_time_is_rejected(log: Log) -> None:
    log.declare()
    rejects("no slot before it is due", lambda: log.fire(150, at=149))


def test_misfire_all_that_omits_a_slot_is_rejected(log: Log) -> None:
    log.declare(misfire="all")
    log.fire(150, 250, at=260)
    rejects("missed slots as declared", lambda: log.fire(450, at=460))


def test_misfire_once_that_fires_an_old_slot_is_rejected(log: Log) -> None:
    log.declare(misfire="once")
    rejects("missed slots as declared", lambda: log.fire(150, at=250))


def test_misfire_skip_that_fires_a_late_slot_is_rejected(log: Log) -> None:
    log.declare(misfire="skip", grace_ms=150)
    log.fire(150, at=300)
    rejects("missed slots as declared", lambda: log.fire(250, at=401))


def test_misfire_skip_that_omits_a_recent_slot_is_rejected(log: Log) -> None:
    log.declare(misfire="skip", grace_ms=150)
    rejects("missed slots as declared", lambda: log.fire(250, at=300))
    log.fire(350, at=420)


def test_interval_schedule_may_restart_at_any_time_after_the_clock_was_set_back(log: Log) -> None:
    log.schedules.wall_follows = True
    log.declare(5_000, misfire="all")
    log.fire(5_100, at=5_150)
    log.schedules.on_set_back()
    log.fire(333, at=340)
    rejects("only slots of its schedule", lambda: log.fire(450, at=460))
    log.fire(433, at=460)
    log.schedules.on_command(c.RemoveRecurring("r"), (0, True), 200, 1)
    log.declare(200, misfire="all")
    log.fire(300, at=350)


def test_cron_slot_that_fires_again_after_the_clock_was_set_back_is_rejected(log: Log) -> None:
    log.schedules.wall_follows = True
    log.declare(cron="* * * * * *")
    log.fire(2_000, at=2_000)
    log.fire(9_000, at=9_000)
    log.schedules.on_set_back()
    rejects("a slot fires once", lambda: log.fire(2_000, at=2_100))
    log.schedules.on_set_back()
    log.fire(3_000, at=3_100)
    log.fire(8_000, at=8_100)
    log.fire(10_000, at=10_000)


def test_slots_from_before_the_upgrade_fire_again_only_if_the_store_forgot_them(log: Log) -> None:
    log.declare(cron="* * * * * *", misfire="skip", grace_ms=1_000)
    log.fire(1_000, at=1_000)
    log.fire(2_000, at=2_000)
    log.fire(7_000, at=7_100)
    log.schedules.follow_wall({"J2"})
    log.schedules.on_set_back()
    log.fire(1_000, at=1_100)
    rejects("a slot fires once", lambda: log.fire(2_000, at=2_100))
    log.fire(3_000, at=3_000)
    log.fire(8_000, at=8_000)


def test_pause_after_the_clock_was_set_back_begins_at_the_new_time(log: Log) -> None:
    log.schedules.wall_follows = True
    log.declare(5_050)
    log.fire(5_150, at=5_150)
    log.pause(100, paused=True)
    log.pause(110, paused=False)
    log.fire(150, at=150)


def test_oracle_rejects_a_recurring_job_that_is_granted_with_a_wrong_slot_time(log: Log) -> None:
    log.declare()
    log.fire(150, at=150)
    rejects("only slots of its schedule", lambda: log.grant("J1", recurring="r", slot="250"))
    rejects("only slots of its schedule", lambda: log.grant("J1"))
    log.schedules.on_command(c.TriggerRecurring("r"), (0, "J9"), 160, 1)
    rejects("only slots of its schedule", lambda: log.grant("J9", recurring="r", slot="150"))
    log.grant("J9", recurring="r")


def test_outdated_schedule_advance_is_noted_for_coverage(log: Log) -> None:
    log.declare()
    log.fire(at=150, found=1)
    assert log.notes == Counter({"step of a schedule that no longer fits": 1})


def test_refused_commands_change_no_schedule(log: Log) -> None:
    log.schedules.on_command(c.PauseRecurring("r", True), (1, "not_found", ""), 10, 1)
    log.schedules.on_command(c.SetRecurring("r", c.NewJob("t")), (1, "bad_schedule", ""), 10, 1)
    assert log.schedules.owed(10**6, 0) == []


def test_schedule_that_stops_firing_is_reported_as_overdue(log: Log) -> None:
    log.declare()
    assert log.schedules.owed(60, 50) == ["r after 0"], "it has not fired since then"
    log.fire(150, at=150)
    assert log.schedules.owed(749, 149) == []
    assert log.schedules.owed(750, 149) == ["r after 150"]
    assert log.schedules.owed(200, 150) == ["r after 150"]
    log.pause(760, paused=True)
    assert log.schedules.owed(10**6, 10**6) == []


@pytest.mark.parametrize(("grace_ms", "is_owed"), [(0, False), (1000, True)])
def test_misfire_skip_must_fire_slots_only_if_it_has_a_grace_period(
    log: Log, grace_ms: int, is_owed: bool
) -> None:
    log.declare(misfire="skip", grace_ms=grace_ms)
    assert bool(log.schedules.owed(10_000, 50)) is is_owed


def test_clock_spread_is_the_sum_of_offsets_and_all_jumps() -> None:
    jumps = (Fault(0, FaultKind.WALL_JUMP, 1, amount=-30), Fault(0, FaultKind.CLIENT_WALL_JUMP, 1, amount=12))
    other = (Fault(0, FaultKind.CRASH, 1, amount=999),)
    case = Case(BareRaft(), 1, clocks=(ClockKnobs(0, -5), ClockKnobs(0, 3)), plan=jumps + other)
    assert spread_ms(case) == 50
    assert spread_ms(Case(BareRaft(), 1)) == 0


@pytest.mark.parametrize("misfire", ["once", "all"])
def test_changed_schedule_must_keep_its_interval_from_level_7_on(log, misfire):
    log.schedules.level = 7
    log.declare()
    log.declare(120, misfire=misfire)
    log.fire(150, at=150)
    with pytest.raises(Violation, match="only slots of its schedule"):
        log.fire(220, at=220)


def test_job_that_replaced_the_job_of_a_slot_needs_no_headers() -> None:
    log, grant = Log(), JobGrant("J1", 1, "default", "t", b"", 1, 0, 0, 1)
    log.declare()
    log.fire(150, at=150)
    with pytest.raises(Violation):
        log.schedules.on_granted(grant)
    replacing = c.Transaction((), (c.CreateJob("J1", "t", b"", "default", (), 1000),))
    log.schedules.on_command(replacing, (0, ("J1",)), 150, log.term)
    log.schedules.on_granted(grant)
