"""The finding about jobs that all workers leave."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.store import JobStore
from quorker_core.member.left_jobs import SAMPLE_JOBS, TIMES_ENOUGH
from quorker_core.member.store_health import store_findings
from tests.support.lone_store import LoneStore

DAY_MS = 86_400_000


def reported(store):
    return [each.subject for each in store_findings(store, store.wt) if each.code == "jobs_left_by_workers"]


def add_worker(lone, name, slots=1, queue="default", **options):
    session = lone.open(name, ttl_ms=DAY_MS)
    lone.do(c.Subscribe((queue,), slots, **options), session)
    return session


def leave(lone, job_id):
    lone.do(c.ReleaseJob(job_id, lone.job(job_id).token, 1000))


@pytest.fixture
def lone():
    return LoneStore()


@pytest.fixture
def left(lone):
    add_worker(lone, "old")
    (job_id,) = lone.enqueue(c.NewJob("refund"))
    assert reported(lone.store) == []
    leave(lone, job_id)
    return job_id


def test_job_is_reported_until_a_worker_runs_it(lone, left):
    assert reported(lone.store) == reported(JobStore.restore(lone.store.snapshot().chunks())) == ["refund"]
    lone.pass_time(1000)
    lone.do(c.FailJob(left, lone.job(left).token, "Error", "", "", False))
    assert reported(lone.store) == []


def test_job_is_not_reported_while_a_worker_has_not_tried_it(lone, left):
    add_worker(lone, "new")
    assert reported(lone.store) == []


def test_workers_that_cannot_get_the_job_do_not_hide_it(lone, left):
    add_worker(lone, "other queue", queue="other")
    add_worker(lone, "other task", tasks=("other",))
    add_worker(lone, "paused")
    lone.do(c.SetServerPaused("paused", paused=True))
    assert reported(lone.store) == ["refund"]


def test_job_that_is_left_again_and_again_is_reported_although_a_busy_worker_never_gets_it(lone):
    add_worker(lone, "busy")
    lone.enqueue(c.NewJob("long"))
    add_worker(lone, "old")
    (left,) = lone.enqueue(c.NewJob("refund"))
    leave(lone, left)
    for _ in range(TIMES_ENOUGH - 1):
        assert reported(lone.store) == []
        lone.pass_time(1000)
        leave(lone, left)
    assert reported(lone.store) == ["refund"]


def test_delayed_jobs_do_not_hide_it_and_a_check_reads_few_jobs(lone, monkeypatch):
    add_worker(lone, "old", slots=500)
    lone.enqueue(*[c.NewJob("soon", delay_ms=500)] * 500)
    for job_id in lone.enqueue(*[c.NewJob("refund")] * 500):
        leave(lone, job_id)
    lone.enqueue(*[c.NewJob("late", delay_ms=DAY_MS)] * 500)
    reads = []
    read = JobMap.__getitem__
    monkeypatch.setattr(JobMap, "__getitem__", lambda jobs, key: reads.append(key) or read(jobs, key))
    assert reported(lone.store) == ["refund"]
    assert 0 < len(reads) <= 4 * SAMPLE_JOBS
