"""The oracle of bounded work rejects an entry that does too much."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.levels import NEWEST
from quorker_sim.oracles.bounds import MeteredStore
from quorker_sim.oracles.byte_limit import ByteLimitedStore
from quorker_sim.oracles.checks import Violation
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


def enqueue_batch_with_callback(lone):
    lone.do(c.EnqueueBatch("batch", (c.NewJob("task", bytes(500)),), (c.NewJob("callback"),)))


def fire_ten_slots(lone):
    lone.advance(10_000)
    lone.pass_time(1)


@pytest.mark.parametrize("fill", [enqueue_batch_with_callback, fire_ten_slots])
def test_command_that_fills_the_store_may_evict_an_ended_job_for_its_last_jobs(fill):
    lone = LoneStore(careful=False)
    lone.store = ByteLimitedStore()
    lone.store.raise_level(1, NEWEST)
    (ended,) = lone.enqueue(c.NewJob("task", bytes(5_000)))
    lone.do(c.DeleteJob(ended))
    declare(lone, every(misfire="all"))
    limits = replace(lone.store.limits, max_state_bytes=lone.store.state_bytes + 1_000)
    lone.do(c.SetLimits(limits.values()))
    fill(lone)
    assert ended not in lone.store.jobs


def test_batch_with_a_callback_may_not_evict_from_a_store_that_has_room(monkeypatch):
    lone = LoneStore(careful=False)
    lone.store = ByteLimitedStore()
    lone.store.raise_level(1, NEWEST)
    (ended,) = lone.enqueue()
    lone.do(c.DeleteJob(ended))
    monkeypatch.setattr("quorker_core.jobs.capacity.has_capacity", lambda *_: False)
    with pytest.raises(Violation, match="evicts"):
        lone.store.perform(1, c.encode(c.EnqueueBatch("batch", (c.NewJob("task"),), (c.NewJob("callback"),))))
