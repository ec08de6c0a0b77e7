"""Enqueueing: ids, delays, unique keys and limits. A command creates all its jobs or none."""

import pytest

from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.catalogue import (
    AddToSet,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueJobs,
    FailJob,
    IncrementCounter,
    ReleaseJob,
    RequeueJob,
    SetJobParameter,
    SetJobState,
)
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import FIRST_WT, LoneStore

DAY = 24 * 3600 * 1000


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def test_ids_have_fixed_width_and_sort_by_creation(lone: LoneStore) -> None:
    ids = [*lone.enqueue(NewJob("a"), NewJob("b")), *lone.enqueue(NewJob("c"))]
    assert ids == sorted(ids)
    assert {len(job_id) for job_id in ids} == {13}
    assert list(lone.store.jobs) == ids


def test_job_keeps_all_enqueued_fields(lone: LoneStore) -> None:
    spec = NewJob("t", b"args", "low", 3, 500, RetryPolicy(2), headers=(("a", "b"),), tags=("x", "x", "y"))
    (job_id,) = lone.enqueue(spec)
    job = lone.job(job_id)
    assert job.spec == spec
    assert (job.state, job.created_wt) == ("Enqueued", FIRST_WT)
    assert lone.store.index.tags["x"].page(0, 5) == [job_id]
    assert lone.store.index.tasks["t"].page(0, 5) == [job_id]


def test_delay_and_start_time_of_a_job_are_measured_by_the_wall_clock(lone: LoneStore) -> None:
    delayed, at, past = lone.enqueue(
        NewJob("t", delay_ms=1000), NewJob("t", at_wt=FIRST_WT + 500), NewJob("t", at_wt=FIRST_WT)
    )
    assert [lone.state(each) for each in (delayed, at, past)] == ["Scheduled", "Scheduled", "Enqueued"]
    assert lone.store.next_due()[1] == FIRST_WT + 500
    lone.pass_time(499)
    assert lone.state(at) == "Scheduled"
    lone.pass_time(1)
    assert [lone.state(at), lone.state(delayed)] == ["Enqueued", "Scheduled"]
    lone.pass_time(500)
    assert lone.state(delayed) == "Enqueued"


def test_absolute_start_time_overrides_a_delay(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", delay_ms=1000, at_wt=FIRST_WT))
    assert lone.state(job_id) == "Enqueued"


# --- idempotency keys ---


def test_unique_key_is_held_until_its_job_finishes(lone: LoneStore) -> None:
    worker = lone.worker()
    (first,) = lone.enqueue(NewJob("t", unique_key="k"))
    assert lone.enqueue(NewJob("t", unique_key="k")) == (first,)
    assert len(lone.store.jobs) == 1
    grant = lone.take_grant()
    assert lone.enqueue(NewJob("t", unique_key="k")) == (first,)
    lone.do(CompleteJob(first, grant.token), worker)
    assert lone.enqueue(NewJob("t", unique_key="k")) != (first,)


def test_unique_key_is_held_during_retries_and_freed_by_the_last_failure(
    lone: LoneStore,
) -> None:
    worker = lone.worker()
    spec = NewJob("t", unique_key="k", retry=RetryPolicy(1, (10,)))
    (first,) = lone.enqueue(spec)
    lone.do(FailJob(first, lone.take_grant().token, "E", "", ""), worker)
    assert lone.enqueue(spec) == (first,)
    lone.pass_time(10)
    lone.do(FailJob(first, lone.take_grant().token, "E", "", ""), worker)
    assert lone.state(first) == "Failed"
    assert lone.enqueue(spec) != (first,)


def test_requeued_job_takes_its_unique_key_back_if_it_is_free(lone: LoneStore) -> None:
    (first,) = lone.enqueue(NewJob("t", unique_key="k"))
    lone.do(DeleteJob(first))
    assert lone.store.unique_keys == {}
    lone.do(RequeueJob(first))
    assert lone.enqueue(NewJob("t", unique_key="k")) == (first,)
    lone.do(DeleteJob(first))
    (second,) = lone.enqueue(NewJob("t", unique_key="k"))
    lone.do(RequeueJob(first))
    assert lone.enqueue(NewJob("t", unique_key="k")) == (second,)


def test_unique_key_with_a_time_window_is_held_after_its_job_ends(lone: LoneStore) -> None:
    spec = NewJob("t", unique_key="k", unique_ms=1000)
    (first,) = lone.enqueue(spec)
    lone.do(DeleteJob(first))
    lone.pass_time(999)
    assert lone.enqueue(spec) == (first,)
    lone.pass_time(1)
    assert lone.store.unique_keys == {}
    assert lone.enqueue(spec) != (first,)


def test_unique_window_ends_on_time_without_maintenance(lone: LoneStore) -> None:
    spec = NewJob("t", unique_key="k", unique_ms=1000)
    (first,) = lone.enqueue(spec)
    lone.advance(1000)
    assert lone.enqueue(spec) != (first,)


def test_unique_key_held_until_start_is_free_when_its_job_starts(lone: LoneStore) -> None:
    """Neither a retry nor a requeue takes the key back."""
    spec = NewJob("t", unique_key="k", unique_ms=UNTIL_START, retry=RetryPolicy(attempts=1, delays_ms=(0,)))
    first, again = lone.enqueue(spec, spec)
    assert first == again
    worker = lone.worker()
    (second,) = lone.enqueue(spec)
    assert second != first
    assert lone.enqueue(spec) == (second,)
    lone.do(FailJob(first, lone.take_grant().token, "E", "m", "t"), worker)
    assert [lone.state(first), lone.state(second)] == ["Enqueued", "Processing"]
    (third,) = lone.enqueue(spec)
    lone.do(DeleteJob(first))
    lone.do(RequeueJob(first))
    assert lone.enqueue(spec) == (third,)


@pytest.mark.parametrize("is_taken", [False, True], ids=["free", "taken by another"])
def test_job_released_without_running_takes_its_unique_key_back_if_it_is_free(
    lone: LoneStore, is_taken: bool
) -> None:
    spec = NewJob("t", unique_key="k", unique_ms=UNTIL_START)
    worker = lone.worker()
    (first,) = lone.enqueue(spec)
    others = lone.enqueue(spec) if is_taken else ()
    lone.do(ReleaseJob(first, lone.take_grant().token, 2000), worker)
    if is_taken:
        assert (lone.take_grant().job_id,) == others, "it has started, so that nobody waits under the key"
        assert len({first, *others, *lone.enqueue(spec)}) == 3
    else:
        assert lone.enqueue(spec) == (first,)


def test_unique_key_held_until_start_is_free_when_its_job_is_deleted(lone: LoneStore) -> None:
    spec = NewJob("t", unique_key="k", unique_ms=UNTIL_START, delay_ms=1000)
    (first,) = lone.enqueue(spec)
    lone.do(DeleteJob(first))
    assert lone.store.unique_keys == {}
    lone.do(RequeueJob(first))
    assert lone.enqueue(spec) != (first,)


def test_unique_key_held_until_start_is_freed_when_the_storage_api_starts_the_job(lone: LoneStore) -> None:
    (first,) = lone.enqueue(NewJob("t", unique_key="k", unique_ms=UNTIL_START))
    lone.do(SetJobState(first, "Processing", "", ()))
    assert lone.store.unique_keys == {}


def test_two_jobs_with_one_unique_key_in_the_same_command_create_one_job(lone: LoneStore) -> None:
    first, second, third = lone.enqueue(
        NewJob("t", unique_key="k"), NewJob("t", unique_key="k"), NewJob("t", unique_key="other")
    )
    assert first == second != third
    assert len(lone.store.jobs) == 2


def test_repeated_request_gets_the_old_reply_and_enqueues_nothing(lone: LoneStore) -> None:
    session = lone.open()
    first = lone.group(session, 0, [(1, EnqueueJobs((NewJob("t"),)))])
    assert lone.group(session, 0, [(1, EnqueueJobs((NewJob("t"),)))]) == first
    assert len(lone.store.jobs) == 1


# --- all or none ---


def test_unknown_parent_refuses_the_whole_command(lone: LoneStore) -> None:
    reply = lone.reply(EnqueueJobs((NewJob("a"), NewJob("b", parent_id="ghost"))))
    assert reply[1] == "not_found"
    assert lone.store.jobs == {}


@pytest.mark.parametrize("parent", ["#1", "#2", "#", "#x", "#-1", "##0"])
def test_parent_in_the_same_command_must_come_first(lone: LoneStore, parent: str) -> None:
    assert lone.reply(EnqueueJobs((NewJob("a"), NewJob("b", parent_id=parent))))[1] == "not_found"
    assert lone.store.jobs == {}


# --- limits ---


def test_full_store_refuses_new_jobs_but_completes_running_ones() -> None:
    lone = LoneStore(StoreLimits(max_jobs=2))
    worker = lone.worker()
    first, _ = lone.enqueue(NewJob("a"), NewJob("b"))
    assert lone.reply(EnqueueJobs((NewJob("c"),)))[1] == "store_full"
    assert lone.reply(CreateJob("", "t", b"", "default", (), 5))[1] == "store_full"
    lone.do(CompleteJob(first, lone.take_grant().token, b"result"), worker)
    assert lone.state(first) == "Succeeded"
    assert lone.take_grant().task == "b"


def test_command_beyond_the_job_limit_creates_no_job() -> None:
    lone = LoneStore(StoreLimits(max_jobs=2))
    assert lone.reply(EnqueueJobs((NewJob("a"), NewJob("b"), NewJob("c"))))[1] == "store_full"
    assert lone.store.jobs == {}


def test_full_store_accepts_jobs_after_others_expired_at_level_3() -> None:
    lone = LoneStore(StoreLimits(max_jobs=1), level=3)
    (job_id,) = lone.enqueue(NewJob("a"))
    lone.do(DeleteJob(job_id))
    assert lone.reply(EnqueueJobs((NewJob("b"),)))[1] == "store_full"
    lone.pass_time(DAY)
    assert len(lone.enqueue(NewJob("b"))) == 1


def test_bytes_are_counted_and_limited() -> None:
    lone = LoneStore(StoreLimits(max_state_bytes=20_000))
    before = lone.store.state_bytes
    (job_id,) = lone.enqueue(NewJob("a", b"x" * 10_000))
    assert lone.store.state_bytes - before > 10_000
    lone.enqueue(NewJob("a", b"x" * 10_000))
    assert lone.reply(EnqueueJobs((NewJob("c"),)))[1] == "store_full"
    assert lone.do(DeleteJob(job_id)) is True


def test_collections_may_exceed_the_byte_limit_only_by_the_store_reserve() -> None:
    lone = LoneStore(StoreLimits(max_state_bytes=1000, reserve_percent=200))
    assert lone.do(AddToSet("k", "x" * 1000)) is True
    assert lone.reply(CreateJob("", "t", b"", "default", (), 5))[1] == "store_full"
    lone.do(AddToSet("k", "y" * 1000))
    assert lone.reply(AddToSet("k", "z"))[1] == "store_full"
    assert lone.reply(SetJobParameter("j", "k", "v"))[1] == "store_full"
    assert lone.do(IncrementCounter("still", 1)) == 1


def test_number_of_queues_is_limited() -> None:
    lone = LoneStore(StoreLimits(max_queues=2))
    lone.enqueue(NewJob("a", queue="one"), NewJob("a", queue="two"))
    assert lone.reply(EnqueueJobs((NewJob("a", queue="three"),)))[1] == "store_full"
    assert len(lone.enqueue(NewJob("a", queue="one"))) == 1
