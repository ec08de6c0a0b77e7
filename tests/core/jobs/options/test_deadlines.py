"""Jobs with a latest start: from when it counts, and when they are deleted."""

from typing import Any

import pytest

from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import (
    AddToQueue,
    CompleteJob,
    FailJob,
    FetchJobs,
    FetchNext,
    ReleaseJob,
    RequeueJob,
    RescheduleJob,
    SetJobState,
    SetQueuePaused,
    SetRecurring,
    decode,
    encode,
)
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy, StartOptions
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import FIRST_WT, LoneStore

SOON = StartOptions(within_ms=1000)
AT_ONCE = RetryPolicy(attempts=3, delays_ms=(0,))


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def reason(lone: LoneStore, job_id: str) -> tuple[str, str]:
    current = lone.job(job_id).current
    assert current is not None
    return current.name, current.reason


EXPIRED = ("Deleted", "expired: not started in time")


def test_job_not_started_in_time_is_deleted(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", start=SOON))
    assert lone.store.next_due()[1] == lone.wt + 1000
    lone.pass_time(999)
    assert lone.state(job_id) == "Enqueued"
    lone.pass_time(1)
    assert reason(lone, job_id) == EXPIRED
    assert lone.store.start_by == {}


def test_overdue_job_never_starts_even_before_maintenance(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", start=SOON))
    lone.advance(1000)
    lone.worker()
    assert lone.take_grants() == []
    assert reason(lone, job_id) == EXPIRED


def test_job_may_start_until_the_last_millisecond(lone: LoneStore) -> None:
    lone.enqueue(NewJob("t", start=SOON))
    lone.advance(999)
    lone.worker()
    assert lone.take_grant().task == "t"


def test_pulling_and_fetching_skip_overdue_jobs(lone: LoneStore) -> None:
    first, second, plain = lone.enqueue(NewJob("a", start=SOON), NewJob("b", start=SOON), NewJob("c"))
    session = lone.open()
    lone.advance(1000)
    lone.do(AddToQueue("other", first))
    assert lone.do(FetchNext(("other",))) is None
    assert lone.do(FetchJobs(("default",), 1), session)[0][0] == plain
    assert reason(lone, first) == reason(lone, second) == EXPIRED


def test_retry_may_start_after_the_start_deadline(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", start=SOON, retry=AT_ONCE))
    grant = lone.take_grant()
    lone.pass_time(5000)
    lone.do(FailJob(job_id, grant.token, "E", "m", ""), worker)
    grant = lone.take_grant()
    lone.do(ReleaseJob(job_id, grant.token), worker)
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert lone.state(job_id) == "Succeeded"


def test_start_deadline_of_a_delayed_job_counts_from_its_due_time(lone: LoneStore) -> None:
    """This holds even if the job was released late."""
    (job_id,) = lone.enqueue(NewJob("t", start=SOON, delay_ms=5000))
    lone.pass_time(5999)
    assert lone.state(job_id) == "Enqueued"
    late = LoneStore()
    (other,) = late.enqueue(NewJob("t", start=SOON, delay_ms=5000))
    late.pass_time(6000)
    assert reason(late, other) == EXPIRED


def test_start_deadline_of_a_continuation_counts_from_the_end_of_its_parent(lone: LoneStore) -> None:
    worker = lone.worker("work")
    _, child = lone.enqueue(NewJob("a", queue="work"), NewJob("b", parent_id="#0", start=SOON))
    lone.pass_time(5000)
    grant = lone.take_grant()
    lone.do(CompleteJob(grant.job_id, grant.token), worker)
    lone.pass_time(999)
    assert lone.state(child) == "Enqueued"
    lone.pass_time(1)
    assert reason(lone, child) == EXPIRED


def test_absolute_start_deadline_applies_in_every_waiting_state(lone: LoneStore) -> None:
    rules = StartOptions(by_wt=FIRST_WT + 1000)
    awaited, waiting, delayed, queued = lone.enqueue(
        NewJob("a"),
        NewJob("b", parent_id="#0", start=rules),
        NewJob("c", delay_ms=5000, start=rules),
        NewJob("d", start=rules),
    )
    lone.do(SetQueuePaused("default", paused=True))
    lone.pass_time(1000)
    assert [reason(lone, job_id) for job_id in (waiting, delayed, queued)] == [EXPIRED] * 3
    assert lone.state(awaited) == "Enqueued"


def test_earlier_of_the_relative_and_absolute_deadlines_applies(lone: LoneStore) -> None:
    first, second = lone.enqueue(
        NewJob("a", start=StartOptions(within_ms=500, by_wt=FIRST_WT + 1000)),
        NewJob("b", start=StartOptions(within_ms=1500, by_wt=FIRST_WT + 1000)),
    )
    lone.pass_time(500)
    assert (lone.state(first), lone.state(second)) == ("Deleted", "Enqueued")
    lone.pass_time(500)
    assert lone.state(second) == "Deleted"


def test_deadline_in_the_past_deletes_the_job_at_once(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", start=StartOptions(by_wt=1)))
    assert reason(lone, job_id) == EXPIRED


def test_job_waiting_for_a_limit_may_expire(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    rules = StartOptions("k", 1, within_ms=1000)
    _, second, third = lone.enqueue(
        NewJob("a", start=rules), NewJob("b", start=rules), NewJob("c", start=StartOptions("k", 1))
    )
    grant = lone.take_grant()
    lone.pass_time(1000)
    assert reason(lone, second) == EXPIRED
    lone.do(CompleteJob(grant.job_id, grant.token), worker)
    assert lone.take_grant().job_id == third


@pytest.mark.parametrize("command", [RequeueJob, RescheduleJob])
def test_requeued_and_rescheduled_jobs_may_start_at_any_time(lone: LoneStore, command: Any) -> None:
    expired, scheduled = lone.enqueue(NewJob("a", start=SOON), NewJob("b", start=SOON, delay_ms=60_000))
    lone.pass_time(1000)
    lone.do(command(expired))
    lone.do(command(scheduled))
    lone.pass_time(120_000)
    assert (lone.state(expired), lone.state(scheduled)) == ("Enqueued", "Enqueued")


def test_job_rescheduled_by_the_storage_api_does_not_expire(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", start=SOON))
    lone.do(SetJobState(job_id, "Scheduled", "", ()))
    lone.pass_time(5000)
    assert lone.state(job_id) == "Scheduled"


def test_expired_job_resolves_its_continuations(lone: LoneStore) -> None:
    _, after_success, after_all = lone.enqueue(
        NewJob("a", start=SOON), NewJob("b", parent_id="#0"), NewJob("c", parent_id="#0", on="any")
    )
    lone.pass_time(1000)
    assert (lone.state(after_success), lone.state(after_all)) == ("Deleted", "Enqueued")


def test_expired_job_frees_its_unique_key(lone: LoneStore) -> None:
    (first,) = lone.enqueue(NewJob("t", start=SOON, unique_key="once"))
    lone.pass_time(1000)
    assert lone.enqueue(NewJob("t", unique_key="once")) != (first,)


def test_job_released_without_running_can_still_expire(lone: LoneStore) -> None:
    """A worker that lacks the task releases the job. It counted as started, so it could run long
    after its `expires`, and a second job could wait under its unique key."""
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", start=SOON))
    assert lone.store.start_by == {}
    assert dict(JobStore.restore(lone.store.snapshot().chunks()).leases) == dict(lone.store.leases)
    lone.do(ReleaseJob(job_id, lone.take_grant().token, 2000), worker)
    assert lone.store.start_by == {job_id: FIRST_WT + 1000}
    lone.pass_time(1000)
    assert reason(lone, job_id) == EXPIRED


def test_retry_released_without_running_never_expires(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", start=SOON, retry=AT_ONCE))
    lone.do(FailJob(job_id, lone.take_grant().token, "E", "m", "t"), worker)
    lone.do(ReleaseJob(job_id, lone.take_grant().token, 2000), worker)
    lone.pass_time(2000)
    assert lone.state(job_id) == "Processing"


def test_overdue_jobs_are_deleted_in_chunks_earliest_first() -> None:
    lone = LoneStore(StoreLimits(piece=2))
    ids = lone.enqueue(*[NewJob("t", start=StartOptions(within_ms=100 - at)) for at in range(5)])
    lone.advance(100)
    lone.entry()
    assert lone.maintain() == 3
    assert {lone.state(job_id) for job_id in ids} == {"Deleted"}
    assert next(iter(lone.store.index.states["Deleted"]))[1] == ids[4]


def test_job_details_show_the_start_deadline(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", start=SOON))
    details: Any = lone.store.query("job_details", {"job_id": job_id})
    assert details["start_by_wt"] == lone.wt + 1000
    lone.pass_time(1000)
    details = lone.store.query("job_details", {"job_id": job_id})
    assert (details["start_by_wt"], details["data"]) == (0, {"start_by_wt": FIRST_WT + 1000})


def test_recurring_job_accepts_a_relative_start_deadline_but_no_absolute_one() -> None:
    kept = SetRecurring("nightly", NewJob("t", start=SOON), "0 0 * * *")
    assert decode(encode(kept)) == kept
    with pytest.raises(BadCommand, match="no instant at which it is too late"):
        decode(encode(SetRecurring("nightly", NewJob("t", start=StartOptions(by_wt=1)), "0 0 * * *")))
