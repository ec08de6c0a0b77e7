"""A busy store keeps the jobs that it needs soon as objects, which changes no result."""

from collections import Counter
from contextlib import contextmanager
from random import Random

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.kernel import job_table
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.records import job_formats, job_map
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.cases.knobs import SizeKnobs
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.workloads.store_alone.traffic import apply_item
from tests.support.drawn_logs import drawn_log, drawn_store
from tests.support.lone_store import LoneStore

SLICE = 8
SPARED_MAX = job_table.SPARED_SLICES * SLICE
JOB = c.NewJob("send", bytes(200), timeout_ms=600_000, retry=c.RetryPolicy(3))


@pytest.fixture
def work(monkeypatch):
    """Lower the sizes, and count the jobs that are encoded and decoded."""
    counts = Counter()

    def pack_bodies(jobs):
        counts["encoded"] += len(jobs)
        return job_formats.pack_bodies(jobs)

    def unpack_job(*stored, **how):
        counts["decoded"] += 1
        return job_formats.unpack_job(*stored, **how)

    monkeypatch.setattr(job_map, "pack_bodies", pack_bodies)
    monkeypatch.setattr(job_map, "unpack_job", unpack_job)
    monkeypatch.setattr("quorker_core.self_checks.ON", False)  # The checks read jobs.
    monkeypatch.setattr(job_table, "RECENT_MAX", SLICE)
    return counts


def busy_store(*, waiting, memory_jobs=100):
    """Return a store whose worker has `SLICE` jobs, while `waiting` more are in its queue."""
    lone = LoneStore(careful=False)
    lone.do(c.ConfigureHistory(memory_jobs=memory_jobs))
    worker = lone.worker(slots=SLICE)
    lone.enqueue(*[JOB] * (SLICE + waiting))
    return lone, worker


def run_jobs(lone, worker, rounds, *, enqueues=True, pause_ms=1):
    for _ in range(rounds):
        lone.advance(pause_ms)
        tokens = tuple(grant.token for grant in lone.take_grants())
        lone.do(c.CompleteJobs(tokens, (b"done",) * len(tokens)), worker)
        if enqueues:
            lone.enqueue(*[JOB] * SLICE)


def objects_of(store):
    return sum(isinstance(each, Job) for each in store.jobs.frozen_jobs()())


def test_job_of_a_short_queue_is_encoded_only_for_the_history(work):
    lone, worker = busy_store(waiting=40)
    run_jobs(lone, worker, 100)
    assert lone.store.history.last > 600
    assert work == {"encoded": lone.store.history.last}


def test_job_of_a_backlog_is_also_packed_and_decoded_once_while_it_waits(work):
    lone, worker = busy_store(waiting=992)
    run_jobs(lone, worker, 125, enqueues=False)
    assert lone.store.history.last > 800
    assert work == {"encoded": 992 + lone.store.history.last, "decoded": 992}


def test_jobs_of_a_queue_without_workers_are_packed(work):
    lone = LoneStore(careful=False)
    lone.enqueue(*[JOB] * 2 * SLICE)
    lone.entry()
    assert objects_of(lone.store) == 0


@pytest.mark.parametrize(
    "setting", [{"max_bytes": 0}, {"paused": True}, {"memory_jobs": SPARED_MAX}], ids=str
)
def test_finished_jobs_that_stay_in_memory_are_packed(work, setting):
    lone, worker = busy_store(waiting=0)
    lone.do(c.ConfigureHistory(**setting))
    run_jobs(lone, worker, 20)
    assert objects_of(lone.store) <= 3 * SLICE


def test_jobs_with_many_states_are_packed(work):
    """As objects, their states would need several times the memory."""
    lone, worker = busy_store(waiting=4 * SLICE)
    for _ in range(5 * SLICE):
        for grant in lone.take_grants():
            lone.do(c.ReleaseJob(grant.job_id, grant.token), worker)
    run_jobs(lone, worker, 5, enqueues=False)
    assert [job for job in lone.store.jobs._spared.values() if len(job.states) > 4] == []
    assert max(len(job.states) for job in lone.store.jobs.values()) > 4


def test_objects_and_the_work_of_an_entry_are_bounded_if_the_guess_is_wrong(work, monkeypatch):
    monkeypatch.setattr(JobStore, "is_needed_soon", lambda *_: True)
    lone, worker = busy_store(waiting=0)
    lone.do(c.ConfigureHistory(paused=True))
    for _ in range(60):
        work.clear()
        run_jobs(lone, worker, 1)
        assert work["encoded"] <= 2 * SLICE
    assert SPARED_MAX <= objects_of(lone.store) <= SPARED_MAX + 3 * SLICE < len(lone.store.jobs)


def test_store_packs_its_objects_in_slices_once_it_is_not_busy(work):
    lone, worker = busy_store(waiting=0)
    run_jobs(lone, worker, 12)
    lone.do(c.KeepAlive(), worker)
    assert objects_of(lone.store) > 10 * SLICE
    lone.advance(job_table.BUSY_MS + 1)
    for _ in range(14):
        work.clear()
        lone.do(c.KeepAlive(), worker)
        assert work["encoded"] <= SLICE
    assert objects_of(lone.store) == len(lone.store.jobs.recent) <= 2 * SLICE


def test_store_with_few_jobs_a_second_keeps_few_objects(work):
    lone, worker = busy_store(waiting=0)
    for _ in range(12):
        run_jobs(lone, worker, 1)
        lone.advance(job_table.BUSY_MS + 1)
        for _ in range(3):
            lone.do(c.KeepAlive(), worker)
        assert objects_of(lone.store) <= 3 * SLICE


def test_spared_job_does_not_keep_its_arguments_twice(work):
    lone, worker = busy_store(waiting=80)
    run_jobs(lone, worker, 11, enqueues=False)
    lone.do(c.KeepAlive(), worker)
    jobs = lone.store.jobs
    assert len(jobs._numbered) <= len(jobs.recent) <= SLICE < objects_of(lone.store)


@contextmanager
def packing_at_random(random):
    """Let a store pack after few changes, and spare any jobs."""
    with pytest.MonkeyPatch.context() as patched, resized(SizeKnobs(chunk_items=3, option_sets=3)):
        patched.setattr(job_table, "RECENT_MAX", random.choice([1, 2, 5]))
        patched.setattr(job_table, "SPARED_SLICES", random.choice([1, 4, 32]))
        patched.setattr(job_table, "BUSY_MS", random.choice([0, 1000, 10**9]))
        patched.setattr(JobStore, "is_needed_soon", lambda *_: random.random() < 0.7)
        yield


@pytest.mark.slow
@settings(max_examples=settings().max_examples // 16 + 1)
@given(st.integers(0, 2**32), st.sampled_from([*LEVELS]))
def test_state_and_snapshots_do_not_depend_on_which_jobs_are_packed(seed, level):
    store, other = JobStore(level=level), JobStore(level=level)
    random = Random(seed)
    for item in drawn_log(seed, store, 150):
        view, frozen, before = other.snapshot(), other.jobs.frozen_map(), dict(other.jobs)
        chunks = [*view.chunks()]
        with packing_at_random(random):
            assert apply_item(other, item) == store.outcome
        assert other.outcome.records == store.outcome.records
        assert other.chain == store.chain
        assert [*other.snapshot().chunks()] == [*store.snapshot().chunks()]
        assert [*other.jobs.items()] == [*store.jobs.items()]
        assert [*view.chunks()] == chunks
        assert {job_id: frozen[job_id] for job_id in before} == before
    check_store(other)


@settings(max_examples=settings().max_examples // 16 + 1)
@given(st.integers(0, 2**32))
def test_body_is_usual_msgpack_and_does_not_depend_on_the_job_before(seed):
    jobs = [*drawn_store(seed, 60).jobs.values()]
    Random(seed).shuffle(jobs)
    for job, body in zip(jobs, job_formats.pack_bodies(jobs), strict=True):
        assert [body] == job_formats.pack_bodies([job])
        assert msgpack.packb(msgpack.unpackb(body)) == body
        assert job_formats.unpack_job(job.id, job_formats.shared_options(job.spec), job.created, body) == job
