"""Recurring jobs with a start date and an end date have no slots outside of them."""

import pytest

from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    NewJob,
    PauseRecurring,
    ScheduleStep,
    SetDatedRecurring,
    SetRecurring,
)
from tests.support.lone_store import FIRST_WT, LoneStore

SECOND = 1000
TICK = NewJob("tick")
BY_INTERVAL, BY_CRON = {"every_ms": SECOND}, {"cron": "* * * * * *"}
both_kinds = pytest.mark.parametrize("when", [BY_INTERVAL, BY_CRON], ids=["interval", "cron"])


def dated(start_ms, end_ms, **fields):
    start_wt, end_wt = (ms and FIRST_WT + ms for ms in (start_ms, end_ms))
    return SetDatedRecurring("r", TICK, start_wt=start_wt, end_wt=end_wt, **fields)


def declared(command):
    lone = LoneStore()
    lone.do(command)
    lone.maintain()
    return lone


def run(lone, seconds):
    for _ in range(seconds):
        lone.pass_time(SECOND)


def slots(lone):
    return sorted(int(dict(job.spec.headers)["quorker-slot"]) - FIRST_WT for job in lone.store.jobs.values())


def row(lone):
    return lone.store.query("recurring:get", {"id": "r"})


@both_kinds
def test_schedule_fires_only_from_its_start_date_to_its_end_date_inclusive(when):
    lone = declared(dated(3000, 5000, **when))
    assert (row(lone)["next_wt"], row(lone)["ended"]) == (FIRST_WT + 3000, False)
    run(lone, 8)
    assert slots(lone) == [3000, 4000, 5000]
    assert (row(lone)["next_wt"], row(lone)["ended"], row(lone)["error"]) == (None, True, "")
    assert lone.store.next_due()[1] is None, "an ended schedule does not wake the leader"


def test_interval_counts_from_a_start_date_in_the_past():
    lone = declared(dated(-10_300, 0, misfire="all", **BY_INTERVAL))
    run(lone, 2)
    assert slots(lone) == [700, 1700]


@both_kinds
@pytest.mark.parametrize(("misfire", "fired"), [("once", [3000]), ("all", [1000, 2000, 3000]), ("skip", [])])
def test_outage_across_the_end_date_catches_up_only_on_slots_before_it(when, misfire, fired):
    lone = declared(dated(0, 3500, misfire=misfire, grace_ms=SECOND, **when))
    lone.pass_time(10 * SECOND)
    assert slots(lone) == fired
    assert row(lone)["ended"]


def test_declaring_an_ended_schedule_again_changes_nothing_unless_the_dates_change():
    lone = declared(dated(0, 1000, **BY_INTERVAL))
    run(lone, 3)
    assert lone.do(dated(0, 1000, **BY_INTERVAL)) is False
    assert lone.do(dated(0, 4000, **BY_INTERVAL)) is True
    lone.maintain()
    run(lone, 2)
    assert lone.do(SetRecurring("r", TICK, **BY_INTERVAL)) is True
    lone.maintain()
    run(lone, 1)
    assert slots(lone) == [1000, 4000, 6000]
    assert row(lone)["end_wt"] is None


@both_kinds
def test_resuming_keeps_the_dates(when):
    lone = declared(dated(3000, 4000, **when))
    for _ in range(2):
        lone.do(PauseRecurring("r", True))
        lone.do(PauseRecurring("r", False))
        lone.maintain()
        run(lone, 5)
    assert slots(lone) == [3000, 4000]


@both_kinds
def test_start_date_is_kept_when_the_clock_is_set_back(when):
    lone = declared(dated(3000, 0, **when))
    lone.wt -= 2 * SECOND
    lone.maintain()
    run(lone, 6)
    assert slots(lone) == [3000, 4000]


@both_kinds
def test_schedule_that_a_wrong_clock_has_ended_continues_when_the_clock_is_corrected(when):
    lone = declared(dated(0, 60_000, misfire="skip", grace_ms=SECOND, **when))
    lone.wt += 3600 * SECOND
    lone.maintain()
    assert row(lone)["ended"]
    lone.wt -= 3600 * SECOND
    lone.entry()
    lone.maintain()
    run(lone, 3)
    assert not row(lone)["ended"]
    assert slots(lone)


def test_schedule_advance_with_a_slot_after_the_end_date_has_no_effect():
    lone = declared(dated(0, 1000, misfire="all", **BY_INTERVAL))
    lone.advance(2 * SECOND)
    first = FIRST_WT + SECOND
    step = ScheduleStep("r", row(lone)["revision"], first, (first, first + SECOND), first + 2 * SECOND)
    assert lone.do(AdvanceRecurring((step,))) == ()


def test_end_before_the_start_is_refused():
    assert LoneStore().reply(dated(2000, 1000, **BY_CRON))[1] == "bad_schedule"


@pytest.mark.parametrize("level", [3, 4])
def test_dates_are_refused_until_the_level_is_raised_and_stored_schedules_keep_firing(level):
    lone = LoneStore(level=level)
    lone.do(SetRecurring("r", TICK, **BY_CRON))
    lone.maintain()
    assert lone.reply(dated(0, 3000, **BY_CRON))[1] == "bad_command"
    run(lone, 1)
    lone.raise_level(5)
    run(lone, 1)
    assert lone.do(dated(0, 3000, **BY_CRON)) is True
    lone.maintain()
    run(lone, 2)
    assert slots(lone) == [1000, 2000, 3000]
