"""From level 9 on, failed work does not vanish, and jobs of the storage API reach the history."""

from functools import partial

import pytest

from quorker_core.history import limits
from quorker_core.history.archive import Archive
from quorker_core.history.recalls import Recall
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history import moving
from tests.support.archived_store import ArchivedStore

DAY = 24 * 3600 * 1000
JOB = c.NewJob("task")
RANDOM = [f"{number:032x}" for number in range(3)]


class Member(ArchivedStore):
    def fail(self, job_id):
        self.do(c.FetchJobs(("default",), 1), self.open())
        self.do(c.FailJob(job_id, self.job(job_id).token, "Error", "why", "", final=True))
        return job_id

    def failed(self, job=JOB):
        return self.fail(*self.enqueue(job))

    def finished_by_api(self, job_id, state="Succeeded"):
        calls = (
            c.CreateJob(job_id, "resize", b"", "default", (), DAY),
            c.AddToQueue("images", job_id),
            c.FetchNext(("images",)),
            c.SetJobState(job_id, state, "", ()),
        )
        self.do(c.AckFetched(self.do(c.Transaction((), calls), self.open())[2][2]))

    def call(self, command):
        replies = self.entry((self.open(), command))
        if self.outcome.deferred:
            recall = Recall(self.store, *self.outcome.deferred)
            found = self.archive.perform(partial(Archive.find, job_ids=recall.job_ids))
            replies = self.entry((0, recall.command([found])))
        return replies[0]

    def shown(self, job_id):
        self.archive.perform(lambda archive: limits.trim(archive, self.lt, 1 << 30, {}))
        row = self.query("job", job_id=job_id)
        return row and row["state"]


@pytest.fixture
def new_member(new_database):
    return lambda **options: Member(new_database(), **options)


@pytest.mark.parametrize("fails_at", [8, 9])
def test_failed_job_stays_while_a_job_waits_for_it_and_then_moves_to_the_history(new_member, fails_at):
    member = new_member(level=fails_at)
    parent = member.failed()
    (child,) = member.enqueue(JOB._replace(parent_id=parent))
    member.raise_level(9)
    for _ in range(3):
        member.pass_time(30 * DAY)
    assert (member.state(parent), member.state(child)) == ("Failed", "Awaiting")
    assert member.query("job_details", job_id=parent)["expires_in_ms"] is None
    member.do(c.DeleteJob(child))
    member.pass_time(DAY)
    assert not member.store.jobs
    assert member.shown(parent) == "Failed"


def test_level_8_removes_a_failed_job_and_deletes_the_jobs_that_wait(new_member):
    member = new_member(level=8)
    parent = member.failed()
    (child,) = member.enqueue(JOB._replace(parent_id=parent))
    member.pass_time(7 * DAY)
    assert (member.shown(parent), member.shown(child)) == (None, "Deleted")


def test_callback_of_a_failed_batch_runs_when_its_job_succeeds_a_month_later(new_member):
    member = new_member()
    batch_id, (job_id,), (callback,) = member.do(c.EnqueueBatch(name="month", jobs=(JOB,), callbacks=(JOB,)))
    member.fail(job_id)
    member.pass_time(30 * DAY)
    assert member.query("batch", batch_id=batch_id)["expires_in_ms"] is None
    member.do(c.RequeueJob(job_id))
    member.do(c.FetchJobs(("default",), 1), member.open())
    member.do(c.CompleteJob(job_id, member.job(job_id).token))
    assert member.state(callback) == "Enqueued"


def test_cancelled_batch_expires_with_its_callbacks(new_member):
    member = new_member()
    batch_id, _, (callback,) = member.do(c.EnqueueBatch(name="month", jobs=(JOB,), callbacks=(JOB,)))
    member.do(c.CancelBatch(batch_id))
    member.pass_time(7 * DAY)
    assert not member.store.batches
    assert member.state(callback) == "Deleted"


@pytest.mark.parametrize("is_evicted", [False, True])
def test_failed_job_can_be_requeued_from_the_history_years_later(new_member, is_evicted):
    member = new_member()
    job_id = member.failed()
    if is_evicted:
        member.do(c.SetLimits((1,)))
        member.enqueue(JOB._replace(queue="other"))
        assert job_id not in member.store.jobs
    member.pass_time(1000 * DAY)
    assert job_id not in member.store.jobs
    assert member.shown(job_id) == "Failed"
    assert member.call(c.RequeueJob(job_id)) == (0, True)
    assert member.state(job_id) == "Enqueued"


def test_failed_job_that_was_recalled_but_not_restarted_returns_to_the_history(new_member):
    member = new_member()
    job_id = member.failed()
    member.pass_time(7 * DAY)
    assert member.call(c.EditJob(job_id, b"new")) == (0, None)
    member.pass_time(DAY)
    assert not member.store.jobs
    assert member.query("job", job_id=job_id)["args"] == b"new"
    assert member.query("state_count", state="Failed") == 1


def test_failed_job_stays_in_memory_while_the_history_is_paused(new_member):
    member = new_member()
    job_id = member.failed()
    member.do(c.ConfigureHistory(paused=True))
    member.pass_time(7 * DAY)
    assert member.state(job_id) == "Failed"


def test_one_entry_moves_a_bounded_size_of_failed_jobs(new_member, monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.store.MOVED_BYTES_MAX", 1)
    member = new_member()
    ids = [member.failed(), member.failed()]
    assert member.pass_time(7 * DAY) > 1
    assert len(member.outcome.records) == 1
    assert [*map(member.shown, ids)] == ["Failed", "Failed"]


def test_failed_job_is_removed_at_a_time_that_its_caller_has_chosen(new_member):
    member = new_member()
    own = member.failed(JOB._replace(retention_ms=c.RetentionByEnd(failed_ms=DAY)))
    expired = member.failed()
    member.do(c.ExpireJob(expired, DAY))
    member.finished_by_api(RANDOM[0], "Failed")
    member.pass_time(DAY)
    assert [*map(member.shown, (own, expired, RANDOM[0]))] == [None] * 3


@pytest.mark.parametrize(("level", "state"), [(8, None), (9, "Succeeded")])
def test_full_store_moves_a_job_of_a_transaction_to_the_history_until_its_expiry(new_member, level, state):
    member = new_member(level=level)
    member.do(c.SetLimits((1,)))
    for job_id in RANDOM:  # A deferred creation would have no reply.
        member.finished_by_api(job_id)
    assert member.shown(RANDOM[0]) == state
    member.pass_time(DAY)
    assert member.shown(RANDOM[0]) is None


def test_job_of_the_storage_api_returns_from_the_history_to_its_queue(new_member):
    member = new_member()
    member.finished_by_api(RANDOM[0])
    member.do(c.SetLimits((1,)))
    member.finished_by_api(RANDOM[1])
    assert member.call(c.RequeueJob(RANDOM[0])) == (0, True)
    assert member.query("job_details", job_id=RANDOM[0])["queues"] == ["images"]


def test_id_that_a_caller_may_use_again_never_waits_for_the_history(new_member):
    assert not moving.is_history_id(new_member().store, "result-" + RANDOM[0])
