"""If finished jobs wait as bytes until they move to the history, a move decodes only their
outlines."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history.moving import decode_record
from quorker_core.jobs.kernel import job_table
from quorker_core.jobs.records.job_map import as_outline
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store
from tests.support.lone_store import LoneStore

AT_ONCE = 50
JOB = c.NewJob("send", bytes(200), timeout_ms=600_000, retry=c.RetryPolicy(3), tags=("mail",))


def drain(rounds, memory_jobs=None):
    """Return a store that has run `AT_ONCE` jobs in each round, and the ids of these jobs."""
    lone = LoneStore(careful=False)
    lone.do(c.ConfigureHistory(memory_jobs=memory_jobs))
    ids = lone.enqueue(*[JOB] * (rounds * AT_ONCE))
    worker = lone.worker(slots=AT_ONCE)
    for _ in range(rounds):
        lone.advance(10)
        tokens = tuple(grant.token for grant in lone.take_grants())
        lone.do(c.CompleteJobs(tokens, (b"done",) * len(tokens)), worker)
    return lone, ids


def test_busy_store_keeps_few_finished_jobs_as_objects_unless_they_move_soon():
    """An object needs about five times the memory of a packed job."""
    lone, ids = drain(20, memory_jobs=100_000)
    objects = [each for each in lone.store.jobs.frozen_jobs()() if isinstance(each, Job)]
    assert len(objects) <= job_table.RECENT_MAX + 2 * AT_ONCE < len(ids)


def test_history_gets_the_whole_job_although_the_move_reads_only_its_outline():
    lone, ids = drain(2)
    lone.do(c.AddJobState(ids[0], "Note", "after the end", (("by", "an operator"),)))
    lone.store.jobs.pack()
    jobs = {job_id: lone.job(job_id) for job_id in ids}
    outline = as_outline(lone.store.jobs.stored(ids[1]))
    assert [(each.name, each.data) for each in outline.states] == [("Succeeded", ())]

    lone.do(c.ConfigureHistory(memory_jobs=0))
    lone.enqueue(*[JOB] * 200)
    records = lone.store.outcome.records
    assert {each.job_id: decode_record(each.data)[0] for each in records} == jobs
    assert {(each.state, each.labels) for each in records} == {("Succeeded", ("tag:mail",))}
    check_store(lone.store)


@pytest.mark.parametrize("change", [{"size": 1}, {"order": 1}, {"current": None}, {"states": ()}], ids=str)
def test_removing_an_outdated_outline_is_noticed(change):
    lone, ids = drain(1)
    lone.store.jobs.pack()
    with pytest.raises(AssertionError, match="outdated copy"):
        lone.store.jobs.remove([replace(as_outline(lone.store.jobs.stored(ids[0])), **change)])


def test_snapshot_keeps_finished_jobs_that_change_or_move_later():
    lone, ids = drain(4)
    lone.store.jobs.pack()
    view, before = lone.store.snapshot(), [*lone.store.snapshot().chunks()]
    lone.entry(*[(0, c.RequeueJob(job_id)) for job_id in ids[:80]])
    assert JobStore.restore(lone.store.snapshot().chunks()).jobs[ids[0]].state == "Processing"
    lone.do(c.ConfigureHistory(memory_jobs=0))
    lone.enqueue(*[JOB] * 200)
    assert lone.store.history.last == 120
    assert [*view.chunks()] == before
    check_store(lone.store)
