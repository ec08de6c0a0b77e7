"""Jobs are packed and handled in lists. That saves memory and time, and changes no result."""

import gc
import tracemalloc
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from multiprocessing import get_context
from weakref import ref

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands import new_job
from quorker_core.jobs.commands.catalogue import CompleteJob, NewJob
from quorker_core.jobs.kernel import dispatch, enqueue
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.records import job_map, retention
from quorker_core.jobs.records.jobs import job_id_of, job_ids_of, number_of
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.workloads.store_alone.traffic import apply_item
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


@settings(max_examples=settings().max_examples // 8 + 1)
@given(st.integers(0, 2**32), st.sampled_from([*LEVELS]))
def test_bulk_operations_and_packing_of_jobs_do_not_change_the_stores_state(seed: int, level: int) -> None:
    store, other = JobStore(level=level), JobStore(level=level)
    for item in drawn_log(seed, store, 150):
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(enqueue, "placement_of", id)
            patched.setattr(dispatch, "_take_followers", lambda *_: [])
            patched.setattr(new_job, "all_from_wire", lambda *_: None)
            patched.setattr(job_map, "OPTION_SETS_MAX", 3)
            other.jobs.pack()
            assert apply_item(other, item) == store.outcome
        assert other.digest() == store.digest()
        assert [*other.jobs.items()] == [*store.jobs.items()]
    check_store(other)


@pytest.mark.parametrize("is_packed", [False, True])
def test_jobs_are_evicted_whether_packed_or_not(is_packed: bool) -> None:
    """A cluster that has run for a while evicts one job for each new job."""
    lone = LoneStore(StoreLimits(max_jobs=3, succeeded_ttl_ms=1000), careful=False, level=NEWEST)
    worker = lone.worker(slots=3)
    first, *_ = lone.enqueue(*[NewJob("send", b"x")] * 3)
    lone.entry(*[(worker, CompleteJob(each.job_id, each.token)) for each in lone.take_grants()])
    if is_packed:
        lone.store.jobs.pack()
    (new,) = lone.enqueue(NewJob("send", b"x"))
    assert lone.store.outcome.evicted == [first]
    lone.advance(1000)
    lone.do(c.ExpireRecords())
    assert [*lone.store.jobs] == [new]
    check_store(lone.store)


@pytest.mark.parametrize("level", LEVELS)
def test_jobs_stay_packed_in_memory_after_a_snapshot_is_restored(level: int) -> None:
    lone = LoneStore(level=level)
    worker = lone.worker(slots=1)
    ids = lone.enqueue(NewJob("one"), NewJob("two", b"x", "other"), NewJob("three"))
    lone.do(CompleteJob(ids[0], lone.take_grant().token, b"done"), session=worker)
    restored = JobStore.restore(lone.store.snapshot().chunks())
    assert restored.jobs == lone.store.jobs
    assert [*restored.jobs.recent] == [ids[2]], "only the running job is not packed"
    assert restored.queues.tracked == {}


def test_snapshot_keeps_jobs_as_they_were() -> None:
    """The snapshot shares its chunks with the store, which keeps changing."""
    lone = LoneStore(careful=False, level=NEWEST)
    for _ in range(6):
        lone.enqueue(*[NewJob("send", b"x")] * 500)
    view, before = lone.store.snapshot(), b"".join(lone.store.snapshot().chunks())
    worker = lone.worker(slots=700)
    for _ in range(3):
        lone.entry(*[(worker, CompleteJob(each.job_id, each.token)) for each in lone.take_grants()[::-1]])
    assert b"".join(view.chunks()) == before
    check_store(lone.store)


@pytest.fixture(scope="module")
def isolated():
    """Call a function in a fresh process, because tracemalloc counts all threads and caches."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        yield lambda function, *args: pool.submit(function, *args).result()


def fill(rounds: int, slots: int, is_restored: bool) -> JobStore:
    lone = LoneStore(careful=False, level=NEWEST)
    worker = lone.worker(slots=slots)
    for _ in range(rounds):
        lone.enqueue(*[NewJob("send", b"x" * 200)] * 500)
        lone.entry(*[(worker, CompleteJob(each.job_id, each.token)) for each in lone.take_grants()])
    lone.do(c.CloseSession(), session=worker)
    made = JobStore.restore(lone.store.snapshot().chunks()) if is_restored else lone.store
    made.jobs.pack()
    return made


def measure(rounds: int, slots: int, is_restored: bool) -> tuple[int, int]:
    tracemalloc.start()
    filled = fill(rounds, slots, is_restored)
    gc.collect()
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert len(filled.jobs) == 500 * rounds
    return size, len(gc.get_objects())


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(("slots", "bytes_max"), [(0, 385), (500, 500)], ids=["waiting", "succeeded"])
def test_job_with_200_bytes_of_arguments_stays_within_its_memory_budget(
    isolated, slots: int, bytes_max: int, is_restored: bool
) -> None:
    """Python's garbage collector must not have to visit the job, or its passes would grow with the
    store."""

    (small, few), (large, many) = (isolated(measure, rounds, slots, is_restored) for rounds in (2, 8))
    assert large - small < 3000 * bytes_max
    assert many - few < 500


OPTIONS = {
    "none": lambda n: {},
    "usual": lambda n: {
        "timeout_ms": 30_000,
        "retry": c.RetryPolicy(3),
        "headers": (("traceparent", f"{n:55}"),),
    },
    "delayed": lambda n: {"delay_ms": 60_000 + n},
    "unique": lambda n: {"unique_key": f"order:{n}"},
    "limited": lambda n: {"start": c.StartOptions("shop", 500)},
    "of a tenant": lambda n: {"start": c.StartOptions(tenant="acme")},
    "own tenant": lambda n: {"start": c.StartOptions(tenant=f"shop {n}")},
    "ordered": lambda n: {"start": c.StartOptions("bank", ordered="hold")},
    "own ordered key": lambda n: {"start": c.StartOptions(f"bank/{n}", ordered="hold")},
    "tagged": lambda n: {"tags": ("mail", "shop")},
    "chained": lambda n: {"parent_id": f"#{n % 256 - 1}" if n % 256 else ""},
    "large": lambda n: {"args": b"x" * 5000},
}


@cache
def bytes_per_job(kind: str, slots: int) -> tuple[float, float]:
    """Return the allocated and the counted bytes of a job. With slots, the jobs have succeeded."""
    lone, sizes = LoneStore(careful=False), []
    worker = lone.worker(slots=slots, name="web-3.example:4711:9f2c01ab")
    tracemalloc.start()
    for first in range(0, 1024, 256):
        jobs = [NewJob("shop.send", b"x" * 200)._replace(**OPTIONS[kind](first + n)) for n in range(256)]
        lone.enqueue(*jobs)
        if tokens := tuple(each.token for each in lone.take_grants()):
            lone.do(c.CompleteJobs(tokens, (b"done",) * len(tokens)), worker)
        lone.store.jobs.pack()
        gc.collect()  # also empties the free lists of tuples
        sizes.append((tracemalloc.get_traced_memory()[0], lone.store.state_bytes))
    tracemalloc.stop()
    return (sizes[3][0] - sizes[1][0]) / 512, (sizes[3][1] - sizes[1][1]) / 512


@pytest.mark.parametrize(("kind", "slots"), [*[(kind, 0) for kind in OPTIONS], ("none", 256), ("usual", 256)])
def test_counted_bytes_match_the_allocated_memory(isolated, kind: str, slots: int) -> None:
    allocated, counted = isolated(bytes_per_job, kind, slots)
    assert counted == pytest.approx(allocated, rel=0.25)


@pytest.mark.parametrize("slots", [0, 256], ids=["waiting", "succeeded"])
def test_timeout_retry_and_header_need_little_memory(isolated, slots: int) -> None:
    assert isolated(bytes_per_job, "usual", slots)[0] < 1.2 * isolated(bytes_per_job, "none", slots)[0]


def test_jobs_from_an_earlier_format_level_free_as_many_bytes_as_they_were_counted_with() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=1, history_max=2), level=4)
    lone.enqueue(NewJob("send"), NewJob("send", **OPTIONS["usual"](1)))
    lone.raise_level(NEWEST)
    worker = lone.worker(slots=2)
    lone.entry(*[(worker, CompleteJob(each.job_id, each.token)) for each in lone.take_grants()])
    lone.pass_time(1)
    assert (len(lone.store.jobs), lone.store.jobs.size()) == (0, 0)


def test_replaced_store_is_freed_without_the_garbage_collector() -> None:
    """Members freeze the collector, and replace their store when they receive a snapshot."""
    jobs = ref(JobStore.restore(LoneStore().store.snapshot().chunks()).jobs)
    assert jobs() is None


@given(st.integers(0, 2**63 - 3000), st.integers(0, 2100))
def test_job_id_converts_to_its_number_and_back(first: int, count: int) -> None:
    tokens = range(first, first + count)
    assert job_ids_of(tokens) == [*map(job_id_of, tokens)]
    assert number_of(job_id_of(first)) == first


@pytest.mark.parametrize("foreign", ["", "a", "000000000000a", "000000000000I", "00000000000_1", "é" * 13])
def test_ids_that_the_store_did_not_generate_have_no_number(foreign: str) -> None:
    assert number_of(foreign) == 0


@given(st.lists(st.lists(st.tuples(st.integers(1, 6), st.integers(1, 30)))), st.randoms())
def test_retention_index_behaves_like_a_sorted_set(batches, random) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(retention, "BUCKET_ROWS_MAX", 2)
        real, model = retention.Retention(), set()
        for batch in batches:
            rows = {(instant, created, f"j{instant}.{created}") for instant, created in batch} - model
            together = sorted(rows)[:: random.randint(1, 3)]
            real.add_all(together)
            for row in rows.difference(together):
                real.add(row)
            model |= rows
            assert real.head == min(model, default=None)
            for row in random.sample(sorted(model), len(model) // 3):
                real.remove(row)
                model.remove(row)
            together = sorted(random.sample(sorted(model), random.randint(0, len(model))))
            real.remove_all(together)
            model.difference_update(together)
            assert ([*real], real.head) == (sorted(model), min(model, default=None))
