"""A batch makes room in a full store before it adds anything."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.limits import StoreLimits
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


@pytest.mark.parametrize(("level", "is_accepted"), [(3, False), (4, True)])
def test_ended_batch_makes_room_for_a_new_one_from_level_4_on(level, is_accepted):
    lone = LoneStore(StoreLimits(max_batches=1), level=level)
    lone.do(c.EnqueueBatch("empty", ()))
    assert (lone.reply(c.EnqueueBatch("next", ()))[0] == 0) == is_accepted


@pytest.mark.parametrize(("level", "is_accepted"), [(3, False), (4, True)])
def test_unused_queue_makes_room_for_a_new_one_from_level_4_on(level, is_accepted):
    lone = LoneStore(StoreLimits(max_queues=1), level=level)
    lone.do(c.DeleteJob(*lone.enqueue()))
    batch = c.EnqueueBatch("batch", (c.NewJob("task", queue="other"),))
    assert (lone.reply(batch)[0] == 0) == is_accepted


def test_expired_batch_is_kept_until_all_its_callbacks_are_released():
    lone = LoneStore(StoreLimits(piece=1))
    callback = c.NewJob("callback", on="any")
    batch_id, members, callbacks = lone.do(c.EnqueueBatch("batch", (c.NewJob("task"),), (callback,) * 3, 1))
    lone.do(c.DeleteJobs(members))
    lone.advance(10)
    lone.do(c.Maintain(1000))
    lone.maintain()
    assert [*map(lone.state, callbacks)] == ["Enqueued"] * 3
    assert batch_id not in lone.store.batches


def test_unused_queue_that_a_batch_needs_makes_no_room_for_another_queue():
    lone = LoneStore(StoreLimits(max_queues=1))
    lone.do(c.DeleteJob(*lone.enqueue()))
    batch = c.EnqueueBatch("batch", (c.NewJob("task"), c.NewJob("task", queue="other")))
    assert lone.reply(batch)[1] == "store_full"
