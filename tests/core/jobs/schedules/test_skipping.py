"""A schedule says when it skips slots because a job holds its unique key after an error."""

import pytest

from quorker.admin.text import skipped_slots
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import RecurringRow
from quorker_core.jobs.store import JobStore
from quorker_core.member.store_health import SUBJECTS_MAX, store_findings
from tests.support.lone_store import LoneStore, declare, row

MINUTE_MS = 60_000
DAY_MS = 24 * 60 * MINUTE_MS
JOB = c.NewJob("poll", unique_key="poll", retry=c.RetryPolicy(5, (DAY_MS,)))


def running(job=JOB, **when):
    """Return a store whose schedule has fired once, and the id and token of the running job."""
    lone = LoneStore()
    lone.do(c.Subscribe(("default",), 1, durable=(("flow", 1),)), lone.open(ttl_ms=DAY_MS))
    declare(lone, c.SetRecurring("r", job, **(when or {"every_ms": MINUTE_MS})))
    lone.pass_time(row(lone)["next_wt"] - lone.wt)
    grant = lone.take_grant()
    return lone, (grant.job_id, grant.token)


def pass_minutes(lone, minutes):
    for _ in range(minutes):
        lone.pass_time(MINUTE_MS)


def findings(lone):
    return [each for each in store_findings(lone.store, lone.wt) if each.code == "schedule_skipping"]


@pytest.mark.parametrize("when", [{"every_ms": MINUTE_MS}, {"cron": "* * * * *"}])
def test_slots_are_counted_while_a_run_waits_for_its_retry(when):
    lone, held = running(**when)
    lone.do(c.FailJob(*held, "OSError", "", ""))
    assert (row(lone)["skipping"], findings(lone)) == (None, [])
    pass_minutes(lone, 3)
    (found,) = map(RecurringRow.of, lone.store.query("recurring:list", {}))
    assert (found.skipping.job_id, found.skipping.until_wt) == (held[0], lone.job(held[0]).due_wt)
    assert skipped_slots(found) == "3 slots"
    assert f"for 3 minutes, because job {held[0]} holds its unique key and waits" in findings(lone)[0].summary
    assert JobStore.restore(lone.store.snapshot().chunks()).query("recurring:get", {"id": "r"}) == row(lone)
    lone.pass_time(200 * MINUTE_MS)
    assert skipped_slots(RecurringRow.of(row(lone))) == ("over 100 slots" if "cron" in when else "203 slots")
    lone.do(c.PauseRecurring("r", True))
    assert (row(lone)["skipping"], findings(lone)) == (None, [])


def test_long_run_is_not_reported_even_in_its_second_attempt():
    lone, held = running()
    pass_minutes(lone, 3)
    assert (row(lone)["fired"], findings(lone)) == (1, [])
    lone.do(c.FailJob(*held, "OSError", "", ""))
    assert findings(lone)
    lone.do(c.RequeueJob(held[0]))
    pass_minutes(lone, 3)
    assert (row(lone)["fired"], findings(lone)) == (1, [])


def test_key_with_a_fixed_window_is_not_reported():
    lone, held = running(JOB._replace(unique_ms=DAY_MS))
    lone.do(c.FailJob(*held, "OSError", "", ""))
    pass_minutes(lone, 3)
    assert (row(lone)["fired"], findings(lone)) == (1, [])


def test_run_without_retries_frees_the_key_for_the_next_slot():
    lone, held = running(JOB._replace(retry=c.RetryPolicy(0)))
    lone.do(c.FailJob(*held, "OSError", "", ""))
    pass_minutes(lone, 1)
    assert (row(lone)["fired"], findings(lone)) == (2, [])


@pytest.mark.parametrize(("kind", "cause"), [("step", "step_retry"), ("sleep", None)])
def test_durable_run_is_reported_if_it_retries_a_step_but_not_if_it_sleeps(kind, cause):
    lone, held = running(JOB._replace(task="flow"))
    lone.do(c.WriteStep(*held, c.StepRecord("wait#1", kind, state="waiting", delay_ms=DAY_MS)))
    lone.do(c.EndRun(*held, "park", ("wait#1",)))
    pass_minutes(lone, 2)
    assert lone.job(held[0]).is_parked
    assert (row(lone)["skipping"] or {}).get("cause") == cause


def test_schedules_that_share_the_key_are_reported_and_only_some_are_listed():
    lone, held = running()
    lone.do(c.FailJob(*held, "OSError", "", ""))
    for number in range(SUBJECTS_MAX + 1):
        declare(lone, c.SetRecurring(f"other-{number}", JOB, every_ms=MINUTE_MS))
    pass_minutes(lone, 1)
    assert (len(findings(lone)), findings(lone)[-1].unlisted) == (SUBJECTS_MAX, 2)
