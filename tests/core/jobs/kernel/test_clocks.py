"""A wall clock that was ahead, or is set back, delays nothing once it is right again.

All of it is about level 4. At level 3 wall time never goes back, so everything waits until real
time has caught up with the wrong clock.
"""

from collections import Counter
from itertools import pairwise
from typing import Any

import pytest

from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    DeleteJob,
    EnqueueJobs,
    FailJob,
    PauseRecurring,
    ReleaseJob,
    RescheduleJob,
    SetRecurring,
)
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.clocks import STRETCHES_MAX
from tests.support.lone_store import FIRST_WT, SECOND, TICK, LoneStore, every, slots

pytestmark = pytest.mark.slow

MINUTE, HOUR = 60 * SECOND, 3600 * SECOND
DAY = 24 * HOUR
YEAR = 365 * DAY
LAG = CLOCK_ERROR_MS + SECOND
AHEAD = [3 * SECOND, HOUR, YEAR]


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore(level=NEWEST)


def by_cron(cron: str = "* * * * *", **fields: Any) -> SetRecurring:
    return SetRecurring("r", TICK, cron, **fields)


def run(lone: LoneStore, ms: int, step_ms: int = SECOND) -> None:
    """Time passes, and the leader reads its clocks once a second."""
    for _ in range(0, ms, step_ms):
        lone.pass_time(step_ms)


# Delays and retries -------------------------------------------------------------------------------


def delayed(lone: LoneStore) -> str:
    return lone.enqueue(NewJob("t", delay_ms=MINUTE))[0]


def continued(lone: LoneStore) -> str:
    parent, child = lone.enqueue(NewJob("t"), NewJob("t", parent_id="#0", on="any", delay_ms=MINUTE))
    lone.do(DeleteJob(parent))
    return child


def reported(lone: LoneStore, report: type[FailJob | ReleaseJob]) -> str:
    worker = lone.worker(ttl_ms=DAY)
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(3, (MINUTE,))))
    token = lone.take_grant().token
    if report is FailJob:
        lone.do(FailJob(job_id, token, "Error", "why", ""), worker)
    else:
        lone.do(ReleaseJob(job_id, token, MINUTE), worker)
    return job_id


def retried(lone: LoneStore) -> str:
    return reported(lone, FailJob)


def postponed(lone: LoneStore) -> str:
    return reported(lone, ReleaseJob)


def rescheduled(lone: LoneStore) -> str:
    (job_id,) = lone.enqueue()
    lone.do(RescheduleJob(job_id, None, MINUTE))
    return job_id


DELAYS = [delayed, continued, retried, postponed, rescheduled]


@pytest.mark.parametrize("ahead", AHEAD)
@pytest.mark.parametrize("plan", DELAYS)
def test_delay_planned_while_the_clock_was_ahead_ends_on_time(lone: LoneStore, plan, ahead: int) -> None:
    lone.wt += ahead
    job_id = plan(lone)
    lone.wt -= ahead
    run(lone, MINUTE - SECOND)
    assert lone.state(job_id) == "Scheduled"
    run(lone, LAG)
    assert lone.state(job_id) in ("Enqueued", "Processing")


def test_job_rescheduled_for_now_does_not_wait_for_a_clock_that_is_set_back(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue()
    lone.do(RescheduleJob(job_id))
    lone.wt -= HOUR
    run(lone, LAG)
    assert lone.state(job_id) == "Enqueued"


@pytest.mark.parametrize("plan", DELAYS)
def test_delay_planned_before_the_clock_is_set_back_ends_in_time(lone: LoneStore, plan) -> None:
    job_id = plan(lone)
    lone.wt -= HOUR
    run(lone, MINUTE + LAG)
    assert lone.state(job_id) in ("Enqueued", "Processing")


@pytest.mark.parametrize("ahead", AHEAD)
@pytest.mark.parametrize("plan", DELAYS)
def test_delay_planned_at_level_3_while_the_clock_was_ahead_ends_on_time(plan, ahead: int) -> None:
    """This is the case in a directory of 0.1.0, whose wall time stays that of the wrong clock."""
    lone = LoneStore(level=3)
    lone.wt += ahead
    job_id = plan(lone)
    lone.wt -= ahead
    lone.raise_level(NEWEST)
    run(lone, MINUTE - SECOND)
    assert lone.state(job_id) == "Scheduled"
    run(lone, LAG)
    assert lone.state(job_id) in ("Enqueued", "Processing")


@pytest.mark.parametrize("level", [3, NEWEST])
def test_job_scheduled_for_an_absolute_time_waits_for_it_even_if_the_clock_is_set_back(level: int) -> None:
    """An instant refers to the wall clock, so only a correct clock may release the job."""
    lone = LoneStore(level=level)
    lone.wt += HOUR
    (job_id,) = lone.enqueue(NewJob("t", at_wt=FIRST_WT + 2 * HOUR))
    (other,) = lone.enqueue()
    lone.do(RescheduleJob(other, FIRST_WT + 2 * HOUR))
    lone.wt -= HOUR
    if level < NEWEST:
        lone.raise_level(NEWEST)
    run(lone, 2 * HOUR - MINUTE, MINUTE)
    assert lone.state(job_id) == "Scheduled"
    assert level < NEWEST or lone.state(other) == "Scheduled"
    run(lone, MINUTE)
    assert (lone.state(job_id), lone.state(other)) == ("Enqueued", "Enqueued")


def test_delay_ends_when_the_wall_clock_has_passed_it_during_an_outage(lone: LoneStore) -> None:
    """After the cluster was down for an hour, the delays have passed."""
    job_id = delayed(lone)
    lone.wt += HOUR
    lone.maintain()
    assert lone.state(job_id) == "Enqueued"
    assert lone.store.next_due() == (None, None)


def test_delayed_jobs_become_due_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=10), level=NEWEST, careful=False)
    ids = lone.do(EnqueueJobs((NewJob("t", delay_ms=MINUTE),) * 35))
    lone.wt -= HOUR
    run(lone, MINUTE + LAG)
    assert {lone.state(each) for each in ids} == {"Enqueued"}


def test_duration_of_a_job_is_never_negative(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    lone.wt -= HOUR
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert dict(lone.job(job_id).states[-1].data)["duration_ms"] == 0


# Recurring jobs -----------------------------------------------------------------------------------

SCHEDULES = [
    every(MINUTE),
    by_cron(),
    every(MINUTE, misfire="all"),
    by_cron(misfire="all"),
    every(MINUTE, misfire="skip", grace_ms=10 * SECOND),
    by_cron(misfire="skip", grace_ms=10 * SECOND),
]


def fired(lone: LoneStore) -> list[int]:
    """Return the fired slots in ms after the start, and check that none fired twice or early."""
    found = slots(lone)
    assert max(Counter(found).values(), default=1) == 1
    assert all(
        slot + FIRST_WT <= job.created_wt for slot, job in zip(found, lone.store.jobs.values(), strict=True)
    )
    return found


@pytest.mark.parametrize("ahead", AHEAD)
@pytest.mark.parametrize("schedule", [each for each in SCHEDULES if each.misfire != "all"])
def test_recurring_job_keeps_firing_after_a_clock_was_ahead(
    lone: LoneStore, ahead: int, schedule: SetRecurring
) -> None:
    lone.careful = False
    lone.do(schedule)
    run(lone, 2 * MINUTE)
    lone.wt += ahead
    run(lone, 10 * SECOND)
    lone.wt -= ahead
    before = len(fired(lone))
    run(lone, 5 * MINUTE)
    assert len(fired(lone)) - before in (4, 5, 6)


@pytest.mark.parametrize("schedule", SCHEDULES)
def test_interval_schedule_keeps_firing_when_the_clock_is_set_back_but_cron_waits(
    lone: LoneStore, schedule: SetRecurring
) -> None:
    """The schedule has run for two hours, so the slots of the hour that comes again have fired. A
    cron expression waits for new ones, and an interval continues."""
    lone.careful = False
    lone.do(schedule)
    run(lone, 2 * HOUR + 30 * SECOND, 10 * SECOND)
    before = len(fired(lone))
    assert before == 120
    for _ in range(2):
        lone.wt -= HOUR
        run(lone, HOUR, 10 * SECOND)
    assert len(fired(lone)) - before == (0 if schedule.cron else 120)
    run(lone, 10 * MINUTE + LAG)
    assert len(fired(lone)) - before == (10 if schedule.cron else 130)


@pytest.mark.parametrize("schedule", SCHEDULES[2:4])
def test_schedule_slots_skipped_by_a_clock_jump_forward_fire_only_once(
    lone: LoneStore, schedule: SetRecurring
) -> None:
    """The leader cannot tell a clock that was set from an hour without a cluster."""
    lone.careful = False
    lone.do(schedule)
    run(lone, MINUTE)
    for _ in range(3):
        lone.wt += HOUR
        run(lone, 10 * SECOND)
        lone.wt -= HOUR
        run(lone, 10 * SECOND)
    assert len(fired(lone)) in ((61, 62) if schedule.cron else (181, 182))


@pytest.mark.parametrize("schedule", SCHEDULES[:2])
def test_schedule_slots_fired_while_the_clock_was_a_year_ahead_do_not_fire_again(
    schedule: SetRecurring,
) -> None:
    lone = LoneStore(level=NEWEST, careful=False)
    lone.do(schedule)
    lone.wt += YEAR
    run(lone, 5 * MINUTE)
    lone.wt -= YEAR
    run(lone, 5 * MINUTE)
    lone.pass_time(YEAR - 10 * MINUTE)
    run(lone, 10 * MINUTE)
    fired(lone)


@pytest.mark.parametrize("ahead", AHEAD)
@pytest.mark.parametrize("schedule", SCHEDULES[:2])
def test_recurring_job_from_level_3_keeps_firing_after_a_clock_was_ahead(
    ahead: int, schedule: SetRecurring
) -> None:
    lone = LoneStore(careful=False, level=3)
    lone.do(schedule)
    run(lone, 2 * MINUTE)
    lone.wt += ahead
    run(lone, 5 * MINUTE)
    lone.wt -= ahead
    run(lone, MINUTE)
    lone.raise_level(NEWEST)
    before = len(fired(lone))
    run(lone, 5 * MINUTE + LAG)
    assert len(fired(lone)) - before >= 4


def test_schedule_advanced_by_a_fast_clock_at_level_3_fires_again_after_the_upgrade() -> None:
    """The clock was ahead, and the slots until then were too old for their grace."""
    lone = LoneStore(careful=False, level=3)
    lone.do(by_cron(misfire="skip", grace_ms=SECOND))
    lone.wt += HOUR + 30 * SECOND
    lone.pass_time(SECOND)
    assert fired(lone) == []
    lone.raise_level(NEWEST)
    lone.wt -= HOUR + 30 * SECOND
    run(lone, 2 * MINUTE + LAG)
    assert len(fired(lone)) >= 2


def test_schedule_slots_fired_at_level_3_do_not_fire_again_after_the_upgrade() -> None:
    lone = LoneStore(careful=False, level=3)
    lone.do(by_cron())
    run(lone, 2 * HOUR, MINUTE)
    lone.raise_level(NEWEST)
    before = len(fired(lone))
    lone.wt -= HOUR
    run(lone, HOUR - MINUTE, MINUTE)
    assert len(fired(lone)) == before
    run(lone, 10 * MINUTE)
    assert len(fired(lone)) == before + 9


def test_schedule_changed_from_interval_to_cron_keeps_firing_after_a_clock_was_ahead() -> None:
    """Level 3 cannot tell the slots of the two schedules apart, and there are too many to
    remember."""
    lone = LoneStore(careful=False, level=3)
    lone.do(every(2 * DAY, misfire="all"))
    run(lone, 3 * STRETCHES_MAX * DAY, DAY)
    lone.do(by_cron())
    lone.raise_level(NEWEST)
    lone.wt -= 3 * STRETCHES_MAX * DAY
    before = len(fired(lone))
    run(lone, 10 * MINUTE)
    assert len(fired(lone)) >= before + 9


@pytest.mark.parametrize("header", ["", "x", "-1", "²", "9" * 5000])
def test_invalid_recurring_headers_on_a_job_do_not_prevent_raising_the_level(header: str) -> None:
    lone = LoneStore(level=3)
    lone.do(by_cron())
    run(lone, 2 * MINUTE)
    lone.enqueue(NewJob("t", headers=(("quorker-recurring", "r"), ("quorker-slot", header[:250]))))
    lone.raise_level(NEWEST)
    lone.maintain()


@pytest.mark.parametrize("schedule", SCHEDULES[:2])
def test_schedule_that_is_paused_or_changed_after_a_clock_was_ahead_fires(
    lone: LoneStore, schedule: SetRecurring
) -> None:
    lone.do(schedule)
    lone.wt += YEAR
    run(lone, 2 * MINUTE)
    lone.do(PauseRecurring("r", paused=True))
    lone.wt -= YEAR
    lone.do(PauseRecurring("r", paused=False))
    before = len(fired(lone))
    run(lone, MINUTE + LAG)
    assert len(fired(lone)) == before + 1
    lone.wt += YEAR
    run(lone, 2 * MINUTE)
    lone.wt -= YEAR
    lone.do(SetRecurring("r", NewJob("other"), schedule.cron, every_ms=schedule.every_ms))
    before = len(fired(lone))
    run(lone, MINUTE + LAG)
    assert len(fired(lone)) == before + 1


def test_small_difference_between_clocks_does_not_replan_schedules(lone: LoneStore) -> None:
    lone.do(every(MINUTE))
    lone.do(SetRecurring("cron", TICK, "* * * * *"))
    run(lone, MINUTE)
    before = dict(lone.store.recurring)
    lone.wt -= CLOCK_ERROR_MS
    assert lone.store.due(lone.lt, lone.wt) == []
    lone.enqueue()
    assert lone.store.recurring == before


def test_idle_leader_replans_schedules_when_the_clock_is_set_back(lone: LoneStore) -> None:
    """Otherwise an idle cluster would wait for the time that the clock showed."""
    lone.do(every(MINUTE))
    run(lone, MINUTE)
    lone.wt -= HOUR
    assert lone.maintain() > 0
    assert lone.store.recurring["r"].next_wt <= lone.wt + MINUTE + CLOCK_ERROR_MS


def test_fired_schedule_slots_are_remembered_in_a_bounded_number_of_ranges(lone: LoneStore) -> None:
    """When there are too many gaps between fired slots, the shortest gaps count as fired."""
    lone.careful = False
    lone.do(by_cron())
    for nth in range(2 * STRETCHES_MAX):
        lone.pass_time((nth + 2) * 10 * MINUTE)
    stretches = lone.store.recurring.fired_slots["r"]
    assert len(stretches) == STRETCHES_MAX
    gaps = [after[0] - before[1] for before, after in pairwise(stretches)]
    assert min(gaps) > STRETCHES_MAX * 10 * MINUTE
