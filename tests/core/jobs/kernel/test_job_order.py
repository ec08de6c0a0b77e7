"""Jobs stay findable and in order of creation, also if their ids have another order.

The storage API can replace a job, which gives a new job an old id.
"""

from itertools import permutations

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history.moving import load_record, move_surplus
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store
from tests.support.lone_store import LoneStore


def with_replaced_job():
    """Return a store and the ids of its jobs in order of creation. The last id is the lowest."""
    lone = LoneStore(careful=False)
    replaced, *others = lone.enqueue(*[c.NewJob("task")] * 3)
    lone.do(c.CreateJob(replaced, "other", b"", "default", (), 60_000))
    return lone, [*others, replaced]


def move_to_history(lone, job_ids):
    lone.do(c.DeleteJobs(tuple(job_ids)))
    lone.store.history.memory_jobs = 0
    move_surplus(lone.store, len(job_ids))
    return {record.job_id: record.data for record in lone.store.outcome.records}


def restarted(store):
    return JobStore.restore(store.snapshot().chunks())


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize("packs_each", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_jobs_return_from_the_history_in_any_order(order, packs_each, restarts):
    lone, job_ids = with_replaced_job()
    records, store = move_to_history(lone, job_ids), lone.store
    assert len(store.jobs) == 0
    for position in order:
        load_record(store, records[job_ids[position]])
        if packs_each:
            store.jobs.pack()
        if restarts:
            store = restarted(store)
    digest = store.digest()
    store.jobs.pack()
    assert [store.jobs[each].id for each in job_ids] == [*store.jobs] == job_ids
    assert store.digest() == digest
    check_store(store)


def test_job_that_has_returned_from_the_history_can_be_replaced():
    lone, (first, second, third) = with_replaced_job()
    load_record(lone.store, move_to_history(lone, [first])[first])
    lone.store.jobs.pack()
    lone.do(c.CreateJob(first, "other", b"", "default", (), 60_000))
    lone.store.jobs.pack()
    assert [*lone.store.jobs] == [second, third, first]


def test_snapshot_with_jobs_in_the_order_of_their_ids_is_loaded_whole(monkeypatch):
    """Versions 0.3.0 and 0.4.0 wrote such a snapshot after a replaced job had returned."""
    lone, job_ids = with_replaced_job()
    by_id = [lone.store.jobs[each] for each in sorted(job_ids)]
    with monkeypatch.context() as patched:
        patched.setattr(JobMap, "frozen_jobs", lambda _: by_id.__iter__)
        chunks = [*lone.store.snapshot().chunks()]
    store = JobStore.restore(chunks)
    assert [store.jobs[each].id for each in job_ids] == [*store.jobs] == job_ids
    assert store.digest() == lone.store.digest()
