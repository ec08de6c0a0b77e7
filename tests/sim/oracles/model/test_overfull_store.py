"""The model predicts what a store does while follow-up jobs hold it above its limit."""

import pytest

from quorker_core.jobs.capacity import LEAST_RETENTION, SETTINGS_KEY
from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import RestartingPair


@pytest.mark.parametrize("has_ended_job", [False, True])
@pytest.mark.parametrize("growing", ["schedule", "arguments", "log", "set"])
def test_overfull_store_refuses_growing_a_record_unless_it_can_evict_a_job(growing, has_ended_job):
    pair = RestartingPair()
    pair.set_limits(max_jobs=4)
    running, waiting, *_, last = pair.do(c.EnqueueFollowUps((c.NewJob("t"),) * 5))
    session = pair.worker(1)
    if has_ended_job:
        pair.do(c.DeleteJob(last))
    commands = {
        "schedule": c.SetRecurring("tick", c.NewJob("t"), every_ms=100),
        "arguments": c.EditJob(waiting, b"longer"),
        "log": c.WriteJournal(running, pair.token(running), None, ("line",), 0),
        "set": c.AddToSet("one", "a", 0.0),
    }
    is_refused = pair.do(commands[growing], session=session) == "store_full"
    assert is_refused == (not has_ended_job and growing != "set")


@pytest.mark.parametrize(("before_ms", "after_ms", "is_evicted"), [(1, 300, True), (3_000, 1, False)])
def test_model_accepts_either_minimum_retention_right_after_it_has_changed(before_ms, after_ms, is_evicted):
    pair = RestartingPair()
    pair.set_limits(max_jobs=1)
    pair.do(c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(before_ms)),)))
    pair.worker(1)
    pair.lt = 10
    pair.complete(*pair.jobs(1))
    pair.lt = 50
    pair.do(c.SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(after_ms)),)))
    assert (pair.do(c.EnqueueJobs((c.NewJob("t"),))) != "store_full") == is_evicted
