"""An operator returns a job of the storage API to the queue that it was in."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.lone_store import LoneStore
from tests.support.store_and_model import RestartingPair


def created(pair, queue="default"):
    job_id = pair.do(c.CreateJob("", "resize", b"", queue, (), 60_000))
    pair.lt += 1
    pair.do(c.PersistJob(job_id), c.SetJobState(job_id, "Enqueued", "", ()))
    return job_id


def fetched(pair, queue="default"):
    job_id = created(pair, queue)
    return job_id, pair.do(c.AddToQueue("images", job_id), c.FetchNext(("images",)))[2]


def fail(pair, job_id, token):
    pair.do(c.AckFetched(token), c.SetJobState(job_id, "Failed", "", ()))


def queues(pair, job_id):
    return pair.store.query("job_details", {"job_id": job_id})["queues"]


@pytest.mark.parametrize(("level", "queue"), [(8, "default"), (9, "images")])
def test_requeue_uses_the_last_queue(level, queue):
    pair = RestartingPair(level)
    job_id, token = fetched(pair)
    fail(pair, job_id, token)
    assert pair.do(c.RequeueJob(job_id)) is True
    assert queues(pair, job_id) == [queue]


def test_reschedule_and_restore_use_the_last_queue():
    pair = RestartingPair()
    job_id, token = fetched(pair)
    fail(pair, job_id, token)
    pair.do(c.RescheduleJob(job_id), c.ReleaseDue())
    assert queues(pair, job_id) == ["images"]
    pair.do(c.DeleteJob(job_id), c.RestoreJob(job_id))
    assert queues(pair, job_id) == ["images"]


def test_job_that_was_in_no_queue_is_refused():
    pair = RestartingPair()
    job_id = created(pair)
    pair.do(c.DeleteJob(job_id))
    for kind in (c.RequeueJob, c.RescheduleJob, c.RestoreJob):
        assert pair.do(kind(job_id)) == "unknown_queue"


def test_jobs_from_before_the_raise_are_refused_only_if_nothing_names_their_queue():
    pair = RestartingPair(8)
    unknown, named, running = fetched(pair), fetched(pair, "images"), fetched(pair)
    (ordinary,) = pair.do(c.EnqueueJobs((c.NewJob("task"),)))
    pair.lt += 1
    pair.do(c.DeleteJob(ordinary))
    fail(pair, *unknown)
    fail(pair, *named)
    pair.raise_level(9)
    fail(pair, *running)
    assert pair.do(c.RequeueJob(unknown[0])) == "unknown_queue"
    for job_id, queue in ((named[0], "images"), (running[0], "images"), (ordinary, "default")):
        assert pair.do(c.RequeueJob(job_id)) is True
        assert queues(pair, job_id) == [queue]


@pytest.mark.parametrize(("level", "value"), [(8, True), (9, "ended")])
def test_requeue_of_a_fetched_job_says_that_the_job_has_ended(level, value):
    pair = RestartingPair(level)
    job_id, token = fetched(pair)
    assert pair.do(c.SetJobState(job_id, "Failed", "", ()), c.RequeueFetched(token)) == value
    assert not pair.store.leases


@pytest.mark.parametrize(("created_at", "is_guessed"), [(9, True), (10, False)])
def test_only_a_job_from_before_level_10_can_be_mistaken_for_one_of_the_storage_api(created_at, is_guessed):
    """A job whose timeline has lost its beginning looks as if it had no state at first."""
    lone = LoneStore(level=created_at)
    (job_id,) = lone.enqueue(c.NewJob("resize"))
    lone.raise_level(10)
    for states_max in (2, 50):
        lone.do(c.SetLimits(replace(lone.store.limits, history_max=states_max).values()))
        lone.advance(1)
        lone.reply(c.RescheduleJob(job_id, delay_ms=60_000))
        lone.do(c.DeleteJob(job_id))
    assert (lone.reply(c.RequeueJob(job_id))[1] == "unknown_queue") == is_guessed


def test_job_of_the_storage_api_from_before_level_9_is_still_recognized_at_level_10():
    lone = LoneStore(level=8)
    job_id = lone.do(c.CreateJob("", "resize", b"", "default", (), 60_000))
    lone.raise_level(10)
    assert lone.reply(c.RequeueJob(job_id))[1] == "unknown_queue"
