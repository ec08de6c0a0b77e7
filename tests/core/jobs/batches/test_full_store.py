"""A batch makes room in a full store before it adds anything."""

from dataclasses import replace

from quorker_core.jobs.commands import catalogue as c
from tests.support.lone_store import LoneStore


def test_large_batch_is_accepted_by_a_full_store_that_can_evict_ended_jobs():
    lone = LoneStore()
    ended = lone.enqueue(c.NewJob("task"), c.NewJob("task"))
    lone.do(c.DeleteJobs(ended))
    full = replace(lone.store.limits, max_jobs=2, max_state_bytes=lone.store.state_bytes)
    lone.do(c.SetLimits(full.values()))
    large = c.NewJob("task", 10_000 * b"x")
    lone.do(c.EnqueueBatch("batch", jobs=(large,), callbacks=(large,)))
    assert len(lone.store.jobs) == 2
