"""The oracle of bounded work rejects an entry that does too much."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.byte_limit import ByteLimitedStore
from quorker_sim.world.violation import Violation
from tests.support.lone_store import LoneStore, declare, every


def grant_ten_jobs(*, bounds_dispatch):
    def send(session, command):
        index = store.applied_index + 1
        return store.apply(
            index, encode_entry(1, 1, [encode_group(session, 0, [(index, c.encode(command))])])
        )

    store = MeteredStore(level=NEWEST)
    store.limits = replace(store.limits, piece=2)
    store.at_level = replace(store.at_level, bounds_dispatch=bounds_dispatch)
    send(send(0, c.OpenSession("worker", 1000)).replies[0][2][1], c.Subscribe(("default",), 10))
    return send(0, c.EnqueueJobs((c.NewJob("task"),) * 10)).notices


def test_entry_that_grants_too_many_jobs_is_rejected():
    assert len(grant_ten_jobs(bounds_dispatch=True)) == 4
    with pytest.raises(Violation, match="dispatch makes 29 operations") as raised:
        grant_ten_jobs(bounds_dispatch=False)
    assert raised.value.oracle == "bounded work per entry"


def test_postponed_job_that_the_storage_api_has_queued_many_times_counts_once():
    lone = LoneStore(careful=False)
    lone.store = MeteredStore(level=NEWEST)
    lone.do(c.SetLimits(replace(lone.store.limits, piece=1).values()))
    (job_id,) = lone.enqueue()
    lone.entry(*[(0, c.AddToQueue("default", job_id))] * 9)
    lone.do(c.Subscribe(("default",), 1, tasks=("other",)), lone.open())
    assert (lone.state(job_id), lone.store.queues.total_length) == ("Scheduled", 0)


@pytest.fixture
def lone():
    lone = LoneStore(careful=False)
    lone.store = ByteLimitedStore()
    lone.store.raise_level(1, NEWEST)
    return lone


def limit(lone, **limits):
    lone.do(c.SetLimits(replace(lone.store.limits, **limits).values()))


def enqueue_batch_with_callback(lone):
    lone.do(c.EnqueueBatch("batch", (c.NewJob("task", bytes(500)),), (c.NewJob("callback"),)))


def fire_ten_slots(lone):
    lone.advance(10_000)
    lone.pass_time(1)


@pytest.mark.parametrize("fill", [enqueue_batch_with_callback, fire_ten_slots])
def test_command_that_fills_the_store_may_evict_an_ended_job_for_its_last_jobs(lone, fill):
    (ended,) = lone.enqueue(c.NewJob("task", bytes(5_000)))
    lone.do(c.DeleteJob(ended))
    declare(lone, every(misfire="all"))
    limit(lone, max_state_bytes=lone.store.state_bytes + 1_000)
    fill(lone)
    assert ended not in lone.store.jobs


def test_full_store_may_take_a_job_in_place_of_a_result(lone):
    result = c.SetRangeInHash("result", ((EVICTABLE_FIELD, "1000000"),)), c.ExpireHash("result", 10**6)
    lone.do(c.Transaction((), result))
    limit(lone, max_state_bytes=lone.store.state_bytes)
    lone.enqueue()
    assert (len(lone.store.jobs), len(lone.store.collections.hashes.evictable)) == (1, 0)


def test_store_with_the_most_jobs_may_evict_for_a_duplicate(lone):
    unique = c.NewJob("task", unique_key="key")
    ended, _ = lone.enqueue(c.NewJob("task"), unique)
    lone.do(c.DeleteJob(ended))
    limit(lone, max_jobs=2)
    lone.enqueue(unique)
    assert ended not in lone.store.jobs


def test_batch_may_evict_its_own_job_that_has_ended_at_once(lone):
    (ended,) = lone.enqueue()
    lone.do(c.DeleteJob(ended))
    limit(lone, max_state_bytes=lone.store.state_bytes + 2_000)
    child = c.NewJob("task", bytes(5_000), parent_id=ended)
    lone.do(c.EnqueueBatch("batch", (child,), (c.NewJob("callback"),)))
    assert [job.spec.task for job in lone.store.jobs.values()] == ["callback"]


def test_full_store_may_not_evict_a_waiting_job(lone, monkeypatch):
    lone.enqueue()
    limit(lone, max_state_bytes=lone.store.state_bytes)
    monkeypatch.setattr("quorker_core.jobs.capacity._candidates", lambda store, *_: store.jobs.values())
    with pytest.raises(Violation, match="only ended jobs may go"):
        lone.store.perform(1, c.encode(c.EnqueueJobs((c.NewJob("task"),))))


def test_batch_with_a_callback_may_not_evict_from_a_store_that_has_room(lone, monkeypatch):
    (ended,) = lone.enqueue()
    lone.do(c.DeleteJob(ended))
    monkeypatch.setattr("quorker_core.jobs.capacity.has_capacity", lambda *_: False)
    with pytest.raises(Violation, match="evicts"):
        lone.store.perform(1, c.encode(c.EnqueueBatch("batch", (c.NewJob("task"),), (c.NewJob("callback"),))))
