"""A task that keeps failing is a finding, and a task whose retries succeed is not."""

from contextlib import closing
from random import Random

import pytest

from quorker_core.history.archive import Archive
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    ConfigureHistory,
    FailJob,
    NewJob,
    ReleaseJob,
    RetryPolicy,
)
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.member import failing_tasks
from quorker_transport.history.sqlite import SqliteDatabase
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


class Traffic:
    """Runs the jobs of one task, with the default retries."""

    def __init__(self, **limits):
        self.lone = LoneStore(StoreLimits(**limits), careful=False)
        self.worker = self.lone.worker(ttl_ms=600_000)

    def findings(self):
        return [*failing_tasks.failing_task_findings(self.lone.store, 10)]

    def attempt(self, grant, fails):
        job = grant.job_id, grant.token
        self.lone.do(FailJob(*job, "OSError", "secret", "") if fails else CompleteJob(*job, b""), self.worker)

    def run(self, seconds, fails, jobs_a_second=1):
        """Return, for each second, whether the task is reported."""
        reported = []
        for _ in range(seconds):
            self.lone.pass_time(1000)
            if jobs_a_second:
                self.lone.enqueue(*[NewJob("pay")] * jobs_a_second)
            while grants := self.lone.take_grants():
                self.attempt(grants[0], fails(grants[0]))
            reported.append(bool(self.findings()))
        return reported


class BusyTraffic(Traffic):
    """Another task pushes each success to the disk within a few seconds."""

    def __init__(self, archive):
        super().__init__()
        self.archive, apply = archive, self.lone.apply

        def apply_and_store(data):
            if (outcome := apply(data)).records:
                archive.add(outcome.records)
            return outcome

        self.lone.apply = apply_and_store
        self.lone.do(ConfigureHistory(memory_jobs=40))

    def confirms(self, suspect):
        return self.archive.perform(lambda archive: failing_tasks.confirm_in_history(archive, [suspect]))

    def findings(self):
        self.lone.enqueue(*[NewJob("other")] * 10)
        return [*failing_tasks.failing_task_findings(self.lone.store, 10, self.confirms)]

    def attempt(self, grant, fails):
        super().attempt(grant, fails and grant.task == "pay")


@pytest.fixture
def busy(tmp_path):
    with closing(SqliteDatabase(tmp_path / "history")) as database:
        yield BusyTraffic(Archive(database))


def test_finding_begins_after_ten_failures_and_ends_when_the_task_works_again():
    traffic = Traffic()
    assert not any(traffic.run(50, lambda _: False))
    assert traffic.run(60, lambda _: True) == [False] * 9 + [True] * 51
    (finding,) = traffic.findings()
    assert finding.summary == "task 'pay' keeps failing, most often with 'OSError'"
    assert not any(traffic.run(10, lambda _: False)[6:])
    assert len(traffic.lone.store.index.retries) > 20


@pytest.mark.parametrize("limits", [{}, {"succeeded_ttl_ms": 1000}])
def test_task_that_sometimes_fails_is_not_reported_until_it_always_does(limits):
    traffic, random = Traffic(**limits), Random(0)
    assert not any(traffic.run(120, lambda _: random.random() < 0.2, jobs_a_second=3))
    traffic.run(10, lambda _: True)
    assert traffic.run(150, lambda _: True, jobs_a_second=0)[-1]


def test_task_that_needs_two_attempts_is_not_reported_once_its_retries_succeed():
    assert not any(Traffic().run(150, lambda grant: grant.attempt == 1)[60:])


def test_single_job_is_reported_after_five_failures_unless_other_jobs_succeed():
    for others in (0, 1):
        traffic = Traffic()
        bad = traffic.lone.enqueue(NewJob("pay"))
        reported = traffic.run(460, lambda grant, bad=bad: grant.job_id in bad, others)
        assert (any(reported[:150]), any(reported)) == (False, not others)


def test_check_reads_few_jobs_and_sees_through_a_backlog(monkeypatch):
    traffic, read, load = Traffic(), [], failing_tasks._load
    traffic.lone.enqueue(*[NewJob("pay")] * 1000)
    for _ in range(800):
        traffic.attempt(traffic.lone.take_grant(), fails=True)
    monkeypatch.setattr(failing_tasks, "_load", lambda *args: read.extend(jobs := load(*args)) or jobs)
    assert traffic.findings()
    assert len(read) < 150


def test_few_bad_jobs_of_a_batch_are_not_reported_and_do_not_hide_an_outage():
    traffic = Traffic()
    bad = traffic.lone.enqueue(*[NewJob("pay")] * 200)[::20]
    assert not any(traffic.run(300, lambda grant: grant.job_id in bad, jobs_a_second=0))
    assert traffic.run(20, lambda _: True)[-1]


def test_successes_are_seen_behind_delayed_jobs_and_a_busier_task():
    traffic = Traffic()
    bad, *_ = traffic.lone.enqueue(*[NewJob("pay")] * 20, *[NewJob("other")] * 40)
    traffic.lone.enqueue(*[NewJob("pay", delay_ms=10**9)] * 20)
    assert not any(traffic.run(460, lambda grant: grant.job_id == bad, jobs_a_second=0))


def test_successes_on_disk_clear_a_task_and_do_not_hide_an_outage(busy):
    bad = busy.lone.enqueue(*[NewJob("pay")] * 200)[::20]
    assert not any(busy.run(150, lambda grant: grant.job_id in bad, jobs_a_second=0))
    assert Traffic.findings(busy), "the memory alone would report the task"
    assert all(busy.run(40, lambda _: True)[19:])


@pytest.mark.parametrize(("jobs", "delays_ms"), [(10, (10**7,)), (1, (5000, 5000, 5000, 5000, 10**7))])
def test_failures_that_are_older_than_all_successes_in_memory_stay_reported(busy, jobs, delays_ms):
    busy.run(10, lambda _: False)
    busy.lone.enqueue(*[NewJob("pay", retry=RetryPolicy(9, delays_ms))] * jobs)
    assert all(busy.run(60, lambda _: True, jobs_a_second=0)[25:])


@pytest.mark.parametrize("backlog", ["pay", "other"])
@pytest.mark.parametrize("delay_ms", [0, 1000])
def test_finding_lasts_while_due_retries_wait_inside_a_backlog(backlog, delay_ms):
    traffic = Traffic()
    traffic.lone.enqueue(*[NewJob("pay", retry=RetryPolicy(9, (delay_ms,)))] * 10, *[NewJob(backlog)] * 300)
    for _ in range(10):
        traffic.attempt(traffic.lone.take_grant(), fails=True)
    traffic.lone.pass_time(2000)
    traffic.lone.enqueue(*[NewJob(backlog)] * 300)
    assert not traffic.lone.store.index.retries
    assert traffic.findings()
    for _ in range(6):
        traffic.attempt(traffic.lone.take_grant(), fails=False)
    assert bool(traffic.findings()) == (backlog == "other")
    assert traffic.run(1, lambda _: False) == [False]
    assert not traffic.lone.store.index.due_retries


def test_finding_lasts_while_a_retry_runs_but_not_after_it_has_postponed_itself():
    traffic = Traffic()
    traffic.lone.enqueue(NewJob("pay", retry=RetryPolicy(9, (1000,))))
    for _ in range(5):
        traffic.attempt(traffic.lone.take_grant(), fails=True)
        traffic.lone.pass_time(2000)
    grant = traffic.lone.take_grant()
    assert traffic.findings()
    traffic.lone.do(ReleaseJob(grant.job_id, grant.token, 1000), traffic.worker)
    traffic.lone.pass_time(2000)
    assert traffic.lone.take_grant()
    assert not traffic.findings()
