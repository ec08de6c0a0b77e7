"""A deleted job returns to the state that it had. The reference model checks every step."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.member.job_counts import JobCounts
from tests.support.store_and_model import Pair, RestartingPair


@pytest.fixture
def pair():
    return RestartingPair()


def undo(pair, job_id):
    assert pair.do(c.DeleteJob(job_id)) is True
    return pair.do(c.RestoreJob(job_id))


def state_at(pair, lt, job_id):
    pair.lt = lt
    pair.do(c.ReleaseDue())
    return pair.store.jobs[job_id].state


@pytest.mark.parametrize("when", [{"delay_ms": 5000}, {"at_wt": 5000}])
def test_restored_scheduled_job_keeps_its_due_time(pair, when):
    (job_id,) = pair.jobs(1, **when)
    for pair.lt in (1000, 2000):
        assert undo(pair, job_id) == ("Scheduled", ())
    assert state_at(pair, 4999, job_id) == "Scheduled"
    assert state_at(pair, 5000, job_id) == "Enqueued"
    assert pair.store.query("statistics", {})["deleted"] == 0


def test_restored_running_job_runs_again_with_the_attempts_that_it_had(pair):
    pair.worker(1)
    (job_id,) = pair.jobs(1)
    pair.do(c.FailJob(job_id, pair.token(job_id), "Error", "", "", delay_ms=0))
    revoked = pair.token(job_id)
    assert undo(pair, job_id) == ("Enqueued", ())
    assert pair.do(c.CompleteJob(job_id, revoked)) == "lease_lost"
    assert pair.do(c.FailJob(job_id, pair.token(job_id), "Error", "", "")) == "Failed"


def test_metrics_do_not_count_a_restored_failure():
    pair, counts = Pair(), JobCounts()
    (job_id,) = pair.failed_jobs(1)
    undo(pair, job_id)
    counts.on_applied(pair.store)
    assert pair.store.outcome.finished == [job_id]
    assert not counts.ended


def test_restored_failed_job_keeps_its_error_and_is_not_counted_again(pair):
    (job_id,) = pair.failed_jobs(1)
    assert undo(pair, job_id) == ("Failed", ())
    assert dict(pair.store.query("state", {"job_id": job_id})["data"])["message"] == "why"
    assert pair.store.query("counter", {"key": "stats:failed"}) == 1


def test_reply_names_the_continuations_that_were_deleted_with_their_parent(pair):
    (parent,) = pair.jobs(1)
    child, unwanted = pair.jobs(2, parent_id=parent)
    (grandchild,) = pair.jobs(1, parent_id=child)
    pair.do(c.DeleteJob(unwanted), c.DeleteJob(parent))
    assert pair.do(c.RestoreJob(child)) == "parent_deleted"
    assert pair.do(c.RestoreJob(parent)) == ("Enqueued", (child,))
    assert pair.do(c.RestoreJob(child)) == ("Awaiting", (grandchild,))
    assert pair.do(c.RestoreJob(grandchild)) == ("Awaiting", ())
    pair.worker(1)
    for job_id in (parent, child, grandchild):
        assert pair.complete(job_id) is None


def test_restored_continuation_reacts_to_how_its_parent_ended_meanwhile(pair):
    pair.worker(1)
    (parent,) = pair.jobs(1, retention_ms=10)
    child, orphan = pair.jobs(2, parent_id=parent, queue="other")
    (on_failure,) = pair.jobs(1, parent_id=parent, on="failure")
    pair.do(c.DeleteJob(child), c.DeleteJob(orphan))
    pair.complete(parent)
    assert pair.do(c.RestoreJob(child)) == ("Enqueued", ())
    assert pair.do(c.RestoreJob(on_failure)) == "not_restorable"
    pair.lt = 10
    pair.do(c.DeleteJob(child), c.ExpireRecords())
    assert pair.do(c.RestoreJob(orphan)) == "not_restorable"


def test_cancelled_batch_can_still_succeed_after_a_restore(pair):
    batch, (member,), (callback,) = pair.do(c.EnqueueBatch("b", (c.NewJob("t"),), (c.NewJob("t"),)))
    pair.lt = 1
    pair.do(c.CancelBatch(batch))
    pair.do(c.RestoreJob(member))
    pair.worker(1)
    pair.complete(member)
    assert pair.store.jobs[callback].state == "Processing"


@pytest.mark.parametrize("unique_ms", [0, UNTIL_START])
def test_restore_does_not_duplicate_a_unique_job(pair, unique_ms):
    unique = {"unique_key": "k", "unique_ms": unique_ms}
    (first,) = pair.jobs(1, **unique)
    pair.do(c.DeleteJob(first))
    (second,) = pair.jobs(1, **unique)
    assert pair.do(c.RestoreJob(first)) == "key_held"
    assert pair.do(c.DeleteJob(second), c.RestoreJob(first)) == ("Enqueued", ())
    assert pair.jobs(1, **unique) == (first,)


def test_restored_job_still_expires_on_time(pair):
    (job_id,) = pair.jobs(1, start=c.StartOptions(within_ms=100))
    pair.lt = 50
    undo(pair, job_id)
    assert state_at(pair, 99, job_id) == "Enqueued"
    assert state_at(pair, 100, job_id) == "Deleted"
    assert pair.do(c.RestoreJob(job_id)) == "not_restorable"


def test_restore_is_refused_if_the_job_has_no_earlier_state_to_return_to(pair):
    pair.worker(1)
    succeeded, forgotten = pair.jobs(2)
    pair.complete(succeeded)
    assert pair.do(c.RestoreJob("unknown")) == "not_found"
    assert pair.do(c.RestoreJob(succeeded)) == "wrong_state"
    assert undo(pair, succeeded) == "not_restorable"
    pair.set_limits(history_max=1)
    assert undo(pair, forgotten) == "not_restorable"


def test_job_that_was_deleted_before_the_upgrade_is_restored_after_it():
    pair = RestartingPair(level=4)
    (job_id,) = pair.jobs(1, delay_ms=5000)
    (child,) = pair.jobs(1, parent_id=job_id)
    assert undo(pair, job_id) == "bad_command"
    pair.raise_level(5)
    assert pair.do(c.RestoreJob(job_id)) == ("Scheduled", (child,))
    assert pair.store.jobs[job_id].due_wt == 5000


def test_bulk_delete_skips_jobs_in_other_states_and_can_be_undone(pair):
    scheduled, (enqueued,) = pair.jobs(2, delay_ms=5000), pair.jobs(1)
    assert pair.do(c.DeleteJobs((*scheduled, *scheduled, enqueued, "unknown"), ("Scheduled",))) == 2
    assert pair.store.jobs[enqueued].state == "Enqueued"
    assert [pair.do(c.RestoreJob(job_id)) for job_id in scheduled] == [("Scheduled", ())] * 2


def test_bulk_delete_accepts_a_mix_of_running_waiting_and_already_deleted_jobs(pair):
    pair.worker(2)
    *doomed, deleted, survivor = pair.jobs(5)
    doomed += pair.jobs(1, parent_id=doomed[0])
    pair.do(c.DeleteJob(deleted))
    assert pair.do(c.DeleteJobs((*doomed, deleted, *doomed))) == 4
    assert [*pair.store.index.states["Deleted"].values()] == [deleted, *doomed]
    assert pair.store.jobs[survivor].state == "Processing"


def test_quarantined_job_does_not_run_when_it_is_edited_or_restored(pair):
    pair.set_limits(max_lost_deliveries=1)
    pair.worker(1)
    (job_id,) = pair.jobs(1)
    pair.do(c.ReplaceSessions(), session=pair.worker(1))
    assert pair.do(c.EditJob(job_id, b"smaller")) is None
    assert undo(pair, job_id) == ("Quarantined", ())


def test_restored_job_takes_back_a_unique_key_whose_other_holder_has_just_expired(pair):
    (first,) = pair.jobs(1, unique_key="k")
    pair.do(c.DeleteJob(first))
    pair.jobs(1, unique_key="k", unique_ms=10)
    pair.lt += 10
    assert pair.do(c.RestoreJob(first)) == ("Enqueued", ())
    assert pair.jobs(1, unique_key="k") == (first,)
