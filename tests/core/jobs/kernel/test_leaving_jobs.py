"""A busy store keeps finished jobs as objects until they move to the history. That saves time,
takes a bounded amount of memory, and changes no result."""

from unittest.mock import patch

import pytest

from quorker_core import self_checks
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.kernel import job_table
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.records import job_map
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.store.traffic import apply_item
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore

AT_ONCE = 50
SMALL = c.NewJob("send", bytes(200), timeout_ms=600_000, retry=c.RetryPolicy(3))


@pytest.fixture(autouse=True)
def small_table(monkeypatch):
    monkeypatch.setattr(job_table, "RECENT_MAX", 10)


def drain(rounds, job=SMALL, pause_ms=10, **history):
    """Return a store that has run `AT_ONCE` jobs in each round, and the ids of these jobs."""
    lone = LoneStore(careful=False)
    lone.do(c.ConfigureHistory(**history))
    ids = lone.enqueue(*[job] * (rounds * AT_ONCE))
    worker = lone.worker(slots=AT_ONCE)
    for _ in range(rounds):
        lone.advance(pause_ms)
        tokens = tuple(grant.token for grant in lone.take_grants())
        lone.do(c.CompleteJobs(tokens, (b"done",) * len(tokens)), worker)
    lone.do(c.KeepAlive(), worker)
    return lone, ids


def objects_of(store):
    """Return the ids of the jobs that the store holds as objects."""
    return {each.id for each in store.jobs.frozen_jobs()() if isinstance(each, Job)}


def test_job_is_decoded_only_for_its_grant_and_not_for_its_move(monkeypatch):
    monkeypatch.setattr(self_checks, "ON", False)  # They read each job again.
    with patch.object(job_map, "unpack_job", wraps=job_map.unpack_job) as unpack:
        lone, ids = drain(12, memory_jobs=100)
    assert lone.store.history.last >= 400
    assert sorted(call.args[0] for call in unpack.call_args_list) == [*ids]
    check_store(lone.store)


@pytest.mark.parametrize(
    "case",
    [
        {"pause_ms": job_table.BUSY_MS + 1},
        {"max_bytes": 0},
        {"paused": True},
        {"memory_jobs": 10_001},
        {"job": SMALL._replace(args=bytes(job_table.LEAVING_BYTES_MAX))},
    ],
    ids=["not busy", "no history", "paused history", "many jobs stay in memory", "large jobs"],
)
def test_finished_jobs_are_packed_if_objects_would_not_pay(case):
    assert not objects_of(drain(4, **case)[0].store)


def test_job_with_a_long_past_is_packed():
    lone, ids = drain(2)
    for _ in range(job_table.LEAVING_STATES_MAX):
        lone.entry(*[(0, c.AddJobState(job_id, "Note", "", ())) for job_id in ids[:20]])
    lone.do(c.ExpireRecords())
    assert objects_of(lone.store) == {*ids[20:]}


def test_number_of_objects_is_bounded():
    lone, ids = drain(8)
    assert len(objects_of(lone.store)) == job_table.LEAVING_PER_RECENT * job_table.RECENT_MAX < len(ids)
    check_store(lone.store)


def test_object_is_the_only_copy_of_its_job():
    """Its packed version from the time when it waited would be wasted memory."""
    lone, ids = drain(4)
    assert objects_of(lone.store) == {*ids}
    assert not any(isinstance(each, job_map.PackedRows) and each for each in vars(lone.store.jobs).values())


def test_snapshot_keeps_objects_that_change_or_move_later():
    lone, ids = drain(4)
    view, before = lone.store.snapshot(), [*lone.store.snapshot().chunks()]
    lone.entry(*[(0, c.RequeueJob(job_id)) for job_id in ids[:80]])
    assert JobStore.restore(lone.store.snapshot().chunks()).jobs[ids[0]].state == "Processing"
    lone.do(c.ConfigureHistory(memory_jobs=0))
    lone.enqueue(*[SMALL] * 200)
    assert lone.store.history.last == 120
    assert lone.job(ids[79]).state == "Enqueued"
    assert [*view.chunks()] == before
    check_store(lone.store)


@pytest.mark.slow
@pytest.mark.parametrize("level", LEVELS)
def test_drawn_logs_have_the_same_results_with_objects(monkeypatch, level):
    monkeypatch.setattr(job_table, "RECENT_MAX", 1)
    monkeypatch.setattr(job_table, "BUSY_MS", 2**62)
    set_aside = set()
    for seed in range(3):
        store, packed = JobStore(level=level), JobStore(level=level)
        store.jobs.expect_removals(are_soon=True)
        for item in drawn_log(seed, store, 100):
            packed.jobs.pack()
            assert apply_item(packed, item) == store.outcome
            assert packed.digest() == store.digest()
            set_aside |= objects_of(store) - store.jobs.recent.keys()
        check_store(store)
    assert set_aside
