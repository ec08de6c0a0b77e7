"""The model predicts what a store does while follow-up jobs hold it above its limit."""

import pytest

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
