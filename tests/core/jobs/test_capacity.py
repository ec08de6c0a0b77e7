"""Ended jobs are evicted for new ones, and names that nothing uses are forgotten."""

import pytest

from quorker_core.jobs.capacity import LEAST_RETENTION, PASSED_OVER_MAX, SETTINGS_KEY, SURPLUS_MAX
from quorker_core.jobs.commands.catalogue import (
    AddToQueue,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueBatch,
    EnqueueJobs,
    FailJob,
    FetchNext,
    NewJob,
    RequeueJob,
    RetryPolicy,
    SetLimits,
    SetRangeInHash,
    StartOptions,
    Subscribe,
    Transaction,
)
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore, declare, every, slots

pytestmark = pytest.mark.slow

HOUR = 3600_000
TASK = NewJob("task")
ONE_MORE = EnqueueJobs((TASK,))
FULL = (1, "store_full")


def store_for(jobs: int, *, careful: bool = True, **limits: int) -> LoneStore:
    return LoneStore(StoreLimits(max_jobs=jobs, **limits), careful=careful)


def run(lone: LoneStore, job: NewJob = TASK) -> str:
    """Enqueues a job and completes it, 1 ms later."""
    (job_id,) = lone.enqueue(job)
    lone.advance(1)
    complete(lone)
    return job_id


def complete(lone: LoneStore) -> None:
    grant = lone.take_grant()
    lone.do(CompleteJob(grant.job_id, grant.token, b"done"))


def keep_at_least(lone: LoneStore, ms: int) -> None:
    lone.do(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, str(ms)),)))


def test_store_for_50_jobs_runs_10000_jobs_one_after_the_other() -> None:
    lone = store_for(50, careful=False)
    lone.worker()
    done = [run(lone) for _ in range(10_000)]
    assert list(lone.store.jobs) == done[-50:]


def test_ended_jobs_free_no_capacity_at_level_3() -> None:
    lone = LoneStore(StoreLimits(max_jobs=1), level=3)
    lone.worker()
    run(lone)
    assert lone.reply(ONE_MORE) == (*FULL, "the store holds 1 jobs of 1")


def test_full_store_evicts_the_job_whose_retention_ends_first() -> None:
    lone = store_for(3)
    worker = lone.worker()
    long = run(lone, NewJob("task", retention_ms=48 * HOUR))
    short = run(lone)
    (failing,) = lone.enqueue(NewJob("task", retry=RetryPolicy(0)))
    grant = lone.take_grant()
    lone.do(FailJob(failing, grant.token, "Error", "", ""), worker)
    assert list(lone.store.jobs) == [long, short, failing]
    run(lone)
    run(lone)
    run(lone)
    assert {failing, long} < lone.store.jobs.keys()
    assert short not in lone.store.jobs


def test_refused_command_evicts_nothing() -> None:
    lone = store_for(3)
    lone.worker()
    ended = run(lone)
    lone.enqueue(TASK, TASK)
    assert lone.reply(EnqueueJobs((TASK, TASK)))[:2] == FULL
    assert ended in lone.store.jobs
    lone.enqueue()
    assert ended not in lone.store.jobs


def test_jobs_that_have_not_ended_free_no_capacity() -> None:
    lone = store_for(5)
    lone.worker(slots=1)
    running, waiting = lone.enqueue(NewJob("a"), NewJob("b"))
    lone.enqueue(NewJob("c", delay_ms=HOUR), NewJob("d", parent_id=waiting))
    lone.enqueue(NewJob("e"))
    assert lone.reply(ONE_MORE)[:2] == FULL
    assert running in lone.store.jobs


def test_deleting_frees_capacity_at_once() -> None:
    lone = store_for(2)
    keep_at_least(lone, HOUR)
    lone.pass_time(1)
    first, _ = lone.enqueue(TASK, TASK)
    assert lone.reply(ONE_MORE)[:2] == FULL
    lone.do(DeleteJob(first))
    lone.enqueue()
    assert first not in lone.store.jobs


def test_ended_jobs_stay_for_the_minimum_retention() -> None:
    lone = store_for(1)
    lone.worker(ttl_ms=24 * HOUR)
    run(lone)
    keep_at_least(lone, HOUR)
    lone.pass_time(1)
    kept = run(lone)  # jobs that ended before the setting was made need not stay
    for _ in range(7):
        assert lone.reply(ONE_MORE)[:2] == FULL
        lone.pass_time(HOUR // 8)
    assert kept in lone.store.jobs
    lone.pass_time(HOUR // 4)
    run(lone)
    assert kept not in lone.store.jobs
    keep_at_least(lone, 0)
    lone.pass_time(1)
    run(lone)


def test_minimum_retention_set_before_the_level_was_raised_still_holds() -> None:
    """The old level does not note when jobs end, so they count as ended at the raise."""
    lone = LoneStore(StoreLimits(max_jobs=1), level=3)
    lone.worker(ttl_ms=24 * HOUR)
    keep_at_least(lone, HOUR)
    lone.pass_time(1)
    kept = run(lone)
    lone.raise_level(NEWEST)
    for _ in range(7):
        assert lone.reply(ONE_MORE)[:2] == FULL
        lone.pass_time(HOUR // 8)
    lone.pass_time(HOUR // 4)
    run(lone)
    assert kept not in lone.store.jobs


def test_longer_minimum_retention_does_not_protect_jobs_that_were_already_evictable() -> None:
    lone = store_for(2)
    lone.worker(ttl_ms=24 * HOUR)
    keep_at_least(lone, HOUR)
    lone.pass_time(1)
    run(lone)
    lone.pass_time(2 * HOUR)
    keep_at_least(lone, 10 * HOUR)
    lone.pass_time(1)
    young = run(lone)
    lone.enqueue()
    assert next(iter(lone.store.jobs)) == young


@pytest.mark.parametrize("setting", ["", "-1", "an hour", "9" * 5000, "\u0663"])
def test_invalid_minimum_retention_has_no_effect(setting: str) -> None:
    lone = store_for(1)
    lone.worker()
    lone.do(SetRangeInHash(SETTINGS_KEY, ((LEAST_RETENTION, setting),)))
    run(lone)
    run(lone)


def test_wall_clock_jump_does_not_end_a_minimum_retention() -> None:
    lone = store_for(1)
    lone.worker()
    keep_at_least(lone, HOUR)
    lone.pass_time(1)
    run(lone)
    lone.wt += 1000 * HOUR
    lone.entry()
    assert lone.reply(ONE_MORE)[:2] == FULL


def test_job_stays_while_its_continuation_may_read_its_result() -> None:
    lone = store_for(3)
    lone.worker()
    parent = run(lone)
    other = run(lone)
    (child,) = lone.enqueue(NewJob("child", parent_id=parent, delay_ms=48 * HOUR))
    lone.enqueue()
    complete(lone)
    assert other not in lone.store.jobs
    run(lone)
    assert {parent, child} < set(lone.store.jobs)
    lone.pass_time(47 * HOUR)
    assert parent in lone.store.jobs, "it expires only after that, too"
    lone.do(DeleteJob(child))
    lone.pass_time(1)
    assert parent not in lone.store.jobs


def test_command_does_not_evict_an_ended_job_that_it_refers_to() -> None:
    lone = store_for(2)
    lone.worker()
    first, second = run(lone), run(lone)
    lone.enqueue(NewJob("child", parent_id=first))
    assert first in lone.store.jobs
    assert second not in lone.store.jobs
    complete(lone)
    calls = (CreateJob("", "task", b"", "default", (), HOUR), AddToQueue("default", first))
    lone.do(Transaction((), calls))
    assert first in lone.store.jobs


def test_failed_job_stays_while_another_waits_for_its_success() -> None:
    lone = store_for(3)
    worker = lone.worker()
    failing, waiting = lone.enqueue(NewJob("a", retry=RetryPolicy(0)), NewJob("b", parent_id="#0"))
    lone.do(FailJob(failing, lone.take_grant().token, "Error", "", ""), worker)
    run(lone)
    run(lone)
    assert lone.state(waiting) == "Awaiting"
    lone.do(RequeueJob(failing))
    complete(lone)
    assert lone.take_grant().job_id == waiting


def test_jobs_of_a_batch_are_kept_until_its_callbacks_have_ended() -> None:
    lone = store_for(6)
    worker = lone.worker()
    members, callbacks = (NewJob("m"),) * 3, (NewJob("callback", on="success"),)
    _, ids, (callback,) = lone.do(EnqueueBatch("b", members, callbacks))
    for _ in ids:
        complete(lone)
    grant = lone.take_grant()
    assert grant.job_id == callback
    lone.enqueue(NewJob("other"), NewJob("other"))
    assert lone.reply(ONE_MORE)[:2] == FULL
    assert set(ids) < set(lone.store.jobs)
    lone.do(CompleteJob(callback, grant.token, b""), worker)
    lone.enqueue()
    assert ids[0] not in lone.store.jobs


def test_ended_jobs_are_not_evicted_while_they_are_fetched_or_in_a_queue() -> None:
    """Programs that use the storage API may work on a job in any state."""
    lone = store_for(2)
    first, second = lone.enqueue(TASK, TASK)
    lone.do(DeleteJob(first))
    lone.do(DeleteJob(second))
    lone.do(AddToQueue("default", first))
    lone.do(AddToQueue("other", second))
    assert lone.do(FetchNext(("default",)))[0] == first
    assert lone.reply(ONE_MORE)[:2] == FULL


def test_store_at_its_byte_limit_also_evicts_ended_jobs() -> None:
    lone = store_for(1000, max_state_bytes=40_000)
    lone.worker()
    for _ in range(50):
        run(lone, NewJob("task", b"x" * 5000))
    assert lone.store.state_bytes < 50_000


def test_lowered_limit_refuses_nothing_while_ended_jobs_can_be_evicted() -> None:
    lone = LoneStore(careful=False)
    count = 2 * SURPLUS_MAX
    for job_id in lone.enqueue(*[TASK] * 1000) + lone.enqueue(*[TASK] * 1000):
        lone.do(DeleteJob(job_id))
    lone.do(SetLimits((10,)))
    sizes = []
    for _ in range(4):
        lone.enqueue()
        sizes.append(len(lone.store.jobs))
    assert sizes == [count - SURPLUS_MAX, 10, 10, 10]


def test_jobs_that_must_be_kept_do_not_prevent_the_eviction_of_later_jobs() -> None:
    lone = store_for(2 * PASSED_OVER_MAX, careful=False)
    lone.worker()
    parents = [run(lone) for _ in range(PASSED_OVER_MAX + 10)]
    lone.enqueue(*[NewJob("child", parent_id=parent, delay_ms=HOUR) for parent in parents[:900]])
    for _ in range(300):
        run(lone)
    assert set(parents[:900]) < set(lone.store.jobs)


def test_recurring_jobs_evict_ended_jobs_to_make_room() -> None:
    lone = store_for(2)
    lone.worker()
    run(lone)
    run(lone)
    declare(lone, every(misfire="all"))
    lone.pass_time(1000)
    assert len(slots(lone)) == 1
    complete(lone)
    lone.pass_time(5000)
    complete(lone)
    assert lone.store.next_due()[1] is not None


def test_recurring_jobs_wait_while_nothing_can_be_evicted() -> None:
    lone = store_for(1)
    lone.enqueue()
    declare(lone, every())
    lone.pass_time(10_000)
    assert lone.store.due(lone.lt, lone.wt) == []


def test_ended_batches_are_evicted_to_make_room() -> None:
    lone = store_for(100, max_batches=1)
    first = lone.do(EnqueueBatch("a", (), ()))[0]
    second = lone.do(EnqueueBatch("b", (NewJob("task"),), ()))[0]
    assert (first in lone.store.batches, second in lone.store.batches) == (False, True)
    assert lone.reply(EnqueueBatch("c", (), ()))[:2] == FULL


def test_unused_queues_are_removed_to_make_room() -> None:
    lone = store_for(100, max_queues=3)
    for number in range(20):
        worker = lone.open(f"worker {number}", ttl_ms=1000)
        lone.do(Subscribe((f"host-{number}",), 1), worker)
        (job_id,) = lone.enqueue(NewJob("task", queue=f"host-{number}"))
        lone.do(CompleteJob(job_id, lone.take_grant().token, b""), worker)
        lone.pass_time(1000)
    assert len(lone.store.queues) <= 3
    lone.enqueue(*[NewJob("task", queue=f"busy-{number}") for number in range(3)])
    assert lone.reply(EnqueueJobs((NewJob("task", queue="one-more"),)))[:2] == FULL


def test_names_of_queues_tasks_and_tags_are_forgotten_after_their_jobs_expire() -> None:
    """This covers the queues, tasks, tags, limits, unique keys and workers of expired jobs."""
    lone = store_for(100)
    lone.pass_time(40 * 24 * HOUR)
    empty = lone.store.state_bytes
    job = NewJob("task", unique_key="key", tags=("tag",), start=StartOptions("limit", 1, 1, HOUR))
    for number in range(9):
        lone.worker(f"queue-{number}", name=f"worker {number}", ttl_ms=1000)
        run(lone, replace_names(job, number))
        lone.pass_time(1000)
    lone.pass_time(40 * 24 * HOUR)
    store = lone.store
    names = store.queues, store.index.tasks, store.index.tags, store.queues.limiters.by_key, store.unique_keys
    assert [*map(len, names)] == [0] * len(names)
    assert store.state_bytes - empty < 400, "only the count of all jobs is left"


def replace_names(job: NewJob, number: int) -> NewJob:
    assert job.start is not None
    return job._replace(
        task=f"task-{number}",
        queue=f"queue-{number}",
        unique_key=f"key {number}",
        tags=(f"tag {number}",),
        start=job.start._replace(key=f"limit {number}"),
    )


@pytest.mark.parametrize("level", LEVELS)
def test_grouped_commands_evict_the_same_number_of_jobs_as_single_commands(level: int) -> None:
    stores = []
    for size in (4, 1):
        lone = LoneStore(StoreLimits(max_jobs=6), careful=False, level=level)
        worker = lone.worker()
        for _ in range(3):
            run(lone)
        jobs = [(10 + number, ONE_MORE) for number in range(8)]
        replies = [lone.group(worker, 0, jobs[at : at + size]) for at in range(0, 8, size)]
        stores.append(([reply[:2] for each in replies for reply in each if reply[0]], len(lone.store.jobs)))
    assert stores[0] == stores[1]


def test_batch_that_a_new_job_waits_for_is_not_evicted() -> None:
    lone = store_for(100, max_batches=2)
    first, second = (lone.do(EnqueueBatch(name, (), ()))[0] for name in ("a", "b"))
    member = NewJob("task", parent_id=f"batch#{first}")
    _, (job_id,), _ = lone.do(EnqueueBatch("c", (member,), ()))
    assert lone.state(job_id) == "Enqueued"
    assert first in lone.store.batches
    assert second not in lone.store.batches
