"""Recurring jobs: their commands, misfire policies, and a full store."""

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    DeleteJob,
    NewJob,
    PauseRecurring,
    RemoveRecurring,
    ScheduleStep,
    SetRecurring,
    TriggerRecurring,
    decode,
)
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.commands import STEPS_MAX
from quorker_core.jobs.schedules.plan import EVALUATIONS_MAX, SLOTS_PER_STEP_MAX
from tests.support.lone_store import FIRST_WT, SECOND, TICK, LoneStore, declare, every, row, slots

pytestmark = pytest.mark.slow

MINUTE = 60 * SECOND
YEAR = 365 * 24 * 60 * MINUTE


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


# Declaring ----------------------------------------------------------------------------------------


def test_declared_schedule_fires_at_its_scheduled_times(lone: LoneStore) -> None:
    declare(lone, every())
    assert row(lone)["next_wt"] == FIRST_WT + SECOND
    lone.pass_time(SECOND - 1)
    assert not lone.store.jobs
    lone.pass_time(1)
    lone.pass_time(SECOND)
    assert slots(lone) == [1000, 2000]
    assert row(lone)["next_wt"] == FIRST_WT + 3000
    assert lone.pass_time(SECOND - 1) == 0, "nothing is written but when something fires"


def test_recurring_job_is_enqueued_from_its_template_with_two_extra_headers(lone: LoneStore) -> None:
    job = NewJob("t", b"x", "mail", 5, headers=(("own", "1"),), tags=("red",))
    declare(lone, every(job=job))
    lone.pass_time(SECOND)
    (made,) = lone.store.jobs.values()
    own = (("own", "1"), ("quorker-recurring", "r"), ("quorker-slot", str(FIRST_WT + SECOND)))
    assert made.spec == job._replace(headers=own)
    assert made.state == "Enqueued"


def test_cron_slots_use_the_time_zone(lone: LoneStore) -> None:
    declare(lone, SetRecurring("r", TICK, "0 9 * * *", "Asia/Tokyo"))
    assert row(lone)["next_wt"] == FIRST_WT + 24 * 60 * MINUTE, (
        "9 o'clock there is midnight UTC, and that is now"
    )
    declare(lone, SetRecurring("r", TICK, "30 9 * * *", "Asia/Tokyo"))
    lone.pass_time(30 * MINUTE)
    assert slots(lone) == [30 * MINUTE]


def test_declaring_the_same_schedule_again_changes_nothing(lone: LoneStore) -> None:
    declare(lone, every())
    before = row(lone)
    lone.advance(500)
    assert lone.do(every()) is False
    assert lone.maintain() == 0
    assert row(lone) == before


@pytest.mark.parametrize(
    ("changed", "anchor_ms", "next_ms"),
    [
        (every(job=NewJob("tock")), 0, 2000),
        (every(2000), 1300, 3300),
        (every(misfire="all"), 0, 2000),
        (every(grace_ms=1), 0, 2000),
        (SetRecurring("r", TICK, "* * * * *"), 1300, MINUTE),
    ],
)
def test_changed_schedule_keeps_its_past_runs_and_counts_anew_only_with_a_new_interval(
    lone: LoneStore, changed: SetRecurring, anchor_ms: int, next_ms: int
) -> None:
    declare(lone, every())
    lone.pass_time(SECOND)
    before = row(lone)
    lone.advance(300)
    declare(lone, changed)
    after = row(lone)
    assert after["revision"] > before["revision"]
    assert (after["anchor_wt"], after["next_wt"]) == (FIRST_WT + anchor_ms, FIRST_WT + next_ms)
    for kept in ("created_wt", "last_slot_wt", "last_fired_wt", "last_job_id", "fired"):
        assert after[kept] == before[kept] != 0


def test_slot_that_is_due_fires_although_its_job_has_just_changed(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(1300)
    assert lone.do(every(job=NewJob("tock"))) is True
    lone.maintain()
    assert row(lone)["last_slot_wt"] == FIRST_WT + SECOND


@pytest.mark.parametrize(("cron", "every_ms"), [("", 0), ("* * * * *", 1000)])
def test_declaration_needs_exactly_one_schedule(lone: LoneStore, cron: str, every_ms: int) -> None:
    with pytest.raises(Rejected, match="bad_schedule"):
        lone.do(SetRecurring("r", TICK, cron, every_ms=every_ms))
    assert not lone.store.recurring


def test_invalid_schedule_is_stopped_and_shows_its_error(lone: LoneStore) -> None:
    declare(lone, SetRecurring("r", TICK, "0 0 * * *", "Mars/Phobos"))
    entry = row(lone)
    assert "Mars/Phobos" in entry["error"]
    assert entry["next_wt"] is None
    assert lone.store.next_due() == (None, None)
    assert lone.pass_time(YEAR) == 0


def test_declaring_a_stopped_schedule_again_retries_it(lone: LoneStore) -> None:
    bad = SetRecurring("r", TICK, "61 * * * *")
    declare(lone, bad)
    first = row(lone)
    declare(lone, bad)
    assert row(lone)["revision"] > first["revision"]
    assert row(lone)["error"] == first["error"] != ""
    declare(lone, every())
    assert row(lone)["error"] == ""
    lone.pass_time(SECOND)
    assert len(slots(lone)) == 1


def test_schedule_stops_at_the_end_of_the_calendar(lone: LoneStore) -> None:
    declare(lone, every(2**40))
    lone.do(SetRecurring("cron", TICK, "* * * * *"))
    lone.wt = INSTANT_MAX
    lone.maintain()
    assert lone.store.query("recurring:get", {"id": "r"})["error"]  # type: ignore[index]  # the reply is a row
    assert lone.store.query("recurring:get", {"id": "cron"})["error"]  # type: ignore[index]  # the reply is a row


def test_number_of_recurring_jobs_is_limited() -> None:
    lone = LoneStore(StoreLimits(max_recurring=2))
    for name in ("a", "b"):
        lone.do(SetRecurring(name, TICK, every_ms=1000))
    with pytest.raises(Rejected, match="2 recurring jobs of 2"):
        lone.do(SetRecurring("c", TICK, every_ms=1000))
    assert lone.do(SetRecurring("b", TICK, every_ms=2000)) is True
    assert lone.do(RemoveRecurring("a")) is True
    assert lone.do(SetRecurring("c", TICK, every_ms=1000)) is True


def test_full_store_refuses_new_schedules() -> None:
    lone = LoneStore(StoreLimits(max_state_bytes=10_000))
    lone.enqueue(NewJob("t", b"x" * 10_000))
    with pytest.raises(Rejected, match="store_full"):
        lone.do(every())


# Removing, triggering, pausing --------------------------------------------------------------------


def test_removed_schedule_stops_firing_and_its_jobs_stay(lone: LoneStore) -> None:
    declare(lone, every())
    lone.pass_time(SECOND)
    assert lone.do(RemoveRecurring("r")) is True
    assert lone.do(RemoveRecurring("r")) is False
    assert lone.pass_time(MINUTE) == 0
    assert slots(lone) == [1000]
    assert (
        lone.store.state_bytes == sum(job.size for job in lone.store.jobs.values()) + lone.store.queues.size()
    )


def test_trigger_enqueues_a_job_and_does_not_change_the_next_run_time(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(300)
    job_id = lone.do(TriggerRecurring("r"))
    assert lone.job(job_id).spec.headers == (("quorker-recurring", "r"),)
    entry = row(lone)
    assert (entry["last_job_id"], entry["last_fired_wt"], entry["fired"]) == (job_id, FIRST_WT + 300, 1)
    assert (entry["next_wt"], entry["last_slot_wt"]) == (FIRST_WT + SECOND, None)
    lone.pass_time(700)
    assert slots(lone) == [1000]


def test_trigger_works_on_a_paused_schedule_but_is_refused_by_a_full_store(lone: LoneStore) -> None:
    declare(lone, every())
    lone.do(PauseRecurring("r", True))
    assert lone.do(TriggerRecurring("r")) in lone.store.jobs
    full = LoneStore(StoreLimits(max_jobs=1, max_queues=1))
    full.do(every(job=NewJob("t", queue="other")))
    full.enqueue()
    with pytest.raises(Rejected, match="store_full"):
        full.do(TriggerRecurring("r"))


@pytest.mark.parametrize("command", [TriggerRecurring("r"), PauseRecurring("r", True)])
def test_unknown_recurring_job_is_named_in_the_error(
    lone: LoneStore, command: TriggerRecurring | PauseRecurring
) -> None:
    with pytest.raises(Rejected, match="no recurring job r"):
        lone.do(command)


def test_paused_schedule_skips_its_slots(lone: LoneStore) -> None:
    declare(lone, every(misfire="all"))
    lone.pass_time(SECOND)
    assert lone.do(PauseRecurring("r", True, "smtp down", "ann")) is True
    entry = row(lone)
    assert (entry["paused"], entry["reason"], entry["author"]) == (True, "smtp down", "ann")
    assert (entry["paused_wt"], entry["next_wt"]) == (FIRST_WT + SECOND, None)
    assert lone.pass_time(5500) == 0
    assert lone.do(PauseRecurring("r", False)) is True
    lone.pass_time(SECOND)
    assert slots(lone) == [1000, 7000], "still on the grid of its anchor"
    entry = row(lone)
    assert (entry["paused"], entry["paused_wt"], entry["reason"], entry["author"]) == (False, None, "", "")


def test_second_pause_changes_only_reason_and_author(lone: LoneStore) -> None:
    declare(lone, every())
    assert lone.do(PauseRecurring("r", False)) is False
    assert row(lone)["next_wt"] == FIRST_WT + SECOND
    lone.do(PauseRecurring("r", True, "why"))
    lone.advance(10)
    assert lone.do(PauseRecurring("r", True, "other", "bob")) is False
    entry = row(lone)
    assert (entry["reason"], entry["author"], entry["paused_wt"]) == ("other", "bob", FIRST_WT)


def test_pause_survives_a_new_definition(lone: LoneStore) -> None:
    declare(lone, every())
    lone.do(PauseRecurring("r", True, "why"))
    declare(lone, every(500))
    assert row(lone)["paused"] is True
    assert lone.pass_time(MINUTE) == 0


# Misfire ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("late_ms", [999, 1000, 5500, 7000, YEAR])
def test_misfire_once_enqueues_one_job_for_the_latest_slot(lone: LoneStore, late_ms: int) -> None:
    declare(lone, every(7 * SECOND))
    lone.pass_time(7 * SECOND + late_ms)
    latest = (7 * SECOND + late_ms) // 7000 * 7000
    assert slots(lone) == [latest]
    assert row(lone)["next_wt"] == FIRST_WT + latest + 7000


def test_latest_cron_slot_of_a_year_is_found_in_few_steps(lone: LoneStore) -> None:
    declare(lone, SetRecurring("r", TICK, "17 * * * * *"))
    lone.advance(YEAR)
    lone.maintain()
    assert slots(lone) == [YEAR - 43 * SECOND]


def test_misfire_all_enqueues_one_job_for_each_slot_oldest_first(lone: LoneStore) -> None:
    declare(lone, every(misfire="all"))
    count = 2 * SLOTS_PER_STEP_MAX + 10
    assert lone.pass_time(count * SECOND) == 3
    assert slots(lone) == [1000 * nth for nth in range(1, count + 1)]


def test_misfire_skip_enqueues_only_slots_within_the_grace_period(lone: LoneStore) -> None:
    declare(lone, every(misfire="skip", grace_ms=2000))
    lone.pass_time(10_000)
    assert slots(lone) == [8000, 9000, 10_000]
    lone.pass_time(1000)
    assert slots(lone) == [8000, 9000, 10_000, 11_000]


def test_misfire_skip_continues_after_missing_all_slots(lone: LoneStore) -> None:
    declare(lone, every(misfire="skip", grace_ms=100))
    lone.pass_time(1500)
    assert slots(lone) == []
    assert row(lone)["next_wt"] == FIRST_WT + 2000
    lone.pass_time(600)
    assert slots(lone) == [2000]


def test_slot_is_skipped_while_its_unique_key_is_held(lone: LoneStore) -> None:
    declare(lone, every(job=NewJob("t", unique_key="u")))
    lone.pass_time(SECOND)
    lone.pass_time(SECOND)
    assert slots(lone) == [1000]
    entry = row(lone)
    assert (entry["fired"], entry["last_slot_wt"], entry["last_fired_wt"]) == (
        1,
        FIRST_WT + 2000,
        FIRST_WT + 1000,
    )
    assert lone.do(TriggerRecurring("r")) == entry["last_job_id"]


def test_schedules_due_together_go_into_one_entry(lone: LoneStore) -> None:
    for nth in range(50):
        lone.do(SetRecurring(f"r{nth}", TICK, every_ms=1000))
    lone.maintain()
    lone.advance(SECOND)
    (wire,) = lone.store.due(lone.lt, lone.wt)
    command = decode(wire)
    assert isinstance(command, AdvanceRecurring)
    assert len(command.steps) == 50


def test_one_command_evaluates_a_limited_number_of_schedules() -> None:
    lone = LoneStore(careful=False)
    count = max(EVALUATIONS_MAX, STEPS_MAX) + 10
    for nth in range(count):
        lone.do(SetRecurring(f"r{nth:04}", TICK, "* * * * *"))
    command = decode(lone.store.due(lone.lt, lone.wt)[0])
    assert isinstance(command, AdvanceRecurring)
    assert len(command.steps) == EVALUATIONS_MAX
    lone.maintain()
    lone.pass_time(MINUTE)
    assert len(lone.store.jobs) == count
    for nth in range(count):
        lone.do(SetRecurring(f"r{nth:04}", TICK, every_ms=10))
    command = decode(lone.store.due(lone.lt, lone.wt)[0])
    assert isinstance(command, AdvanceRecurring)
    assert len(command.steps) == STEPS_MAX


# A full store -----------------------------------------------------------------------------------


def test_full_store_delays_slots_and_loses_none() -> None:
    lone = LoneStore(StoreLimits(max_jobs=2, deleted_ttl_ms=0, succeeded_ttl_ms=0))
    declare(lone, every(misfire="all"))
    lone.pass_time(5000)
    assert slots(lone) == [1000, 2000]
    assert lone.store.next_due() == (None, None), "nothing to do before something changes"
    assert lone.store.due(0, lone.wt + YEAR) == []
    done = slots(lone)
    while len(done) < 5:
        finish_all(lone)
        lone.maintain()
        done += slots(lone)
    assert done == [1000, 2000, 3000, 4000, 5000]


def finish_all(lone: LoneStore) -> None:
    for job_id in list(lone.store.jobs):
        lone.do(DeleteJob(job_id))
    lone.advance(1)


def test_full_store_accepts_new_schedules_and_fires_only_those_whose_jobs_fit() -> None:
    lone = LoneStore(StoreLimits(max_queues=1))
    lone.enqueue()
    declare(lone, every(job=NewJob("t", queue="other")))
    lone.do(SetRecurring("s", TICK, every_ms=2000))
    lone.maintain()
    lone.advance(1000)
    assert lone.store.next_due()[1] == FIRST_WT + 2000, "the one before it has no queue"
    assert lone.store.due(lone.lt, lone.wt) == []
    lone.pass_time(1000)
    assert (slots(lone), slots(lone, "s")) == ([], [2000])


def test_leader_without_disk_space_fires_no_schedules(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(SECOND)
    assert lone.store.due(lone.lt, lone.wt, has_space=False) == []
    assert lone.store.next_due(has_space=False) == (None, None)
    assert lone.store.next_due() == (None, FIRST_WT + SECOND)
    assert len(lone.store.due(lone.lt, lone.wt)) == 1


def test_schedule_with_an_error_is_planned_anew_if_only_its_job_changes(lone: LoneStore) -> None:
    declare(lone, every())
    entry = lone.store.recurring["r"]
    lone.do(AdvanceRecurring((ScheduleStep("r", entry.revision, entry.next_wt, (), 0, "unknown zone"),)))
    declare(lone, every(job=NewJob("other")))
    lone.pass_time(SECOND)
    assert slots(lone) == [SECOND]
