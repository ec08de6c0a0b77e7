"""A full store evicts failed jobs last, and can always be freed by deleting jobs."""

import pytest

from quorker_core.jobs.capacity import LEAST_RETENTION, PASSED_OVER_MAX, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore
from tests.support.store_and_model import RestartingPair

ONE_MORE = c.EnqueueJobs((c.NewJob("t", queue="runaway"),))
HOUR_MS = 3600_000


def kept(pair, ids):
    return [job_id in pair.store.jobs for job_id in ids]


def evictions(pair):
    health = pair.store.query("health", {})
    return health["failed_evicted"], health["failed_evicted_recently"]


@pytest.mark.parametrize(("level", "is_kept"), [(4, False), (5, True)])
def test_full_store_refuses_jobs_of_an_overflowing_queue_instead_of_evicting_failed_jobs(level, is_kept):
    pair = RestartingPair(level)
    pair.set_limits(max_jobs=6)
    failed = pair.failed_jobs(3)
    assert pair.do(*[ONE_MORE] * 7) == "store_full"
    assert kept(pair, failed) == [is_kept] * 3
    assert evictions(pair) == (0, 0)


def test_failed_job_outlasts_a_job_that_would_expire_later():
    pair = RestartingPair(4)
    pair.set_limits(max_jobs=4, failed_ttl_ms=1000)
    failed = pair.failed_jobs(3)
    pair.raise_level(5)
    pair.worker(1)
    (succeeded,) = pair.jobs(1)
    pair.complete(succeeded)
    pair.do(ONE_MORE)
    assert kept(pair, (*failed, succeeded)) == [True, True, True, False]
    pair.lt = 1000
    pair.do(c.ExpireRecords())
    assert not any(kept(pair, failed))
    assert evictions(pair) == (0, 0)


def test_full_store_evicts_the_oldest_failed_jobs_of_the_queue_that_has_the_most():
    pair = RestartingPair()
    pair.set_limits(max_jobs=8)
    billing, noisy = pair.failed_jobs(2, queue="billing"), pair.failed_jobs(6, queue="noisy")
    assert pair.do(c.EnqueueJobs(ONE_MORE.jobs * 5)) == "store_full"
    assert evictions(pair) == (0, 0)
    pair.jobs(3)
    assert pair.do(ONE_MORE, ONE_MORE) == "store_full"
    assert all(kept(pair, billing))
    assert kept(pair, noisy) == [False] * 4 + [True] * 2
    assert evictions(pair) == (4, 4)
    pair.lt = HOUR_MS
    pair.do(c.ExpireRecords())
    assert evictions(pair) == (4, 0)


def end_jobs(lone, count, report):
    session = lone.open()
    for chunk in (count // 2, count - count // 2):
        lone.enqueue(*[c.NewJob("t")] * chunk)
        grants = map(c.grant_from_wire, lone.do(c.FetchJobs(("default",), chunk), session))
        lone.entry(*[(0, report(grant.job_id, grant.token)) for grant in grants])


def fail(job_id, token):
    return c.FailJob(job_id, token, "Error", "", "x" * 10_000, final=True)


def test_failed_jobs_that_fill_the_memory_do_not_block_new_jobs():
    lone = LoneStore(StoreLimits(max_state_bytes=80_000))
    end_jobs(lone, 8, fail)
    lone.do(ONE_MORE)
    assert 4 <= lone.store.query("statistics", {})["failed"] < 8


@pytest.mark.parametrize("report", [c.CompleteJob, fail])
@pytest.mark.slow
def test_deleting_frees_a_store_that_is_full_of_protected_jobs(report):
    protected = PASSED_OVER_MAX + 1100
    lone = LoneStore(StoreLimits(max_jobs=protected + 1, failed_ttl_ms=HOUR_MS), careful=False)
    lone.do(c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(HOUR_MS)),)))
    for _ in range(2):
        end_jobs(lone, protected // 2, report)
    (unwanted,) = lone.do(ONE_MORE)
    assert lone.reply(ONE_MORE)[1] == "store_full"
    lone.do(c.DeleteJob(unwanted))
    lone.do(ONE_MORE)
    assert lone.outcome.evicted == [unwanted]


def test_deleted_job_behind_too_many_recent_jobs_is_evicted_unless_it_is_fetched(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.capacity.PASSED_OVER_MAX", 2)
    monkeypatch.setattr("quorker_core.jobs.capacity.SURPLUS_MAX", 0)
    lone = LoneStore(StoreLimits(max_jobs=7))
    lone.do(c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(HOUR_MS)),)))
    lone.pass_time(1)
    (early,) = lone.enqueue(c.NewJob("t", retention_ms=HOUR_MS))
    lone.do(c.DeleteJob(early))
    recent = lone.enqueue(*[c.NewJob("t")] * 4)
    lone.do(c.FetchJobs(("default",), 4), lone.open())
    lone.entry(*[(0, c.CompleteJob(each, lone.job(each).token)) for each in recent])
    fetched, behind = lone.enqueue(c.NewJob("t"), c.NewJob("t"))
    lone.do(c.FetchNext(("default",)))
    lone.do(c.DeleteJobs((fetched, behind)))
    lone.do(c.EnqueueJobs((c.NewJob("t"), c.NewJob("t"))))
    assert kept(lone, (early, fetched, behind, *recent)) == [False, True, False, *[True] * 4]
