"""Reports of workers: fenced by tokens, with all their effects in the same entry."""

import pytest

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.catalogue import (
    CloseSession,
    Command,
    CompleteJob,
    DeleteJob,
    EnqueueJobs,
    FailJob,
    ReleaseJob,
    RequeueJob,
)
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd, RetryPolicy
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import FIRST_WT, LoneStore

DAY = 24 * 3600 * 1000


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def fail(lone: LoneStore, message: str = "broken", *, final: bool = False) -> str:
    grant = lone.take_grant()
    return str(lone.do(FailJob(grant.job_id, grant.token, "ValueError", message, "trace", final)))


def test_completion_stores_the_result_and_frees_the_slot(lone: LoneStore) -> None:
    worker = lone.worker()
    lone.advance(10)
    (job_id,) = lone.enqueue()
    grant = lone.take_grant()
    lone.advance(25)
    assert lone.do(CompleteJob(job_id, grant.token, b"result"), worker) is None
    job = lone.job(job_id)
    assert (job.state, job.result, job.expires_lt) == ("Succeeded", b"result", 35 + DAY)
    assert job.states[-1].data == (("latency_ms", 0), ("duration_ms", 25), ("token", grant.token))
    assert lone.outcome.finished == [job_id]
    assert lone.store.leases == {}
    assert lone.store.sessions[worker].busy == 0


def test_each_transition_records_its_log_index(lone: LoneStore) -> None:
    """Jobs of one entry share its index, and so do the effects of the entry."""
    first, second = lone.enqueue(NewJob("t"), NewJob("t", retry=RetryPolicy(attempts=0)))
    made = lone.store.applied_index
    worker = lone.worker()
    granted = lone.store.applied_index
    lone.do(CompleteJob(first, lone.take_grant().token), worker)
    completed = lone.store.applied_index
    fail(lone)
    third = lone.enqueue()[0]
    entries = {job_id: [record.log_index for record in lone.job(job_id).states] for job_id in lone.store.jobs}
    assert made < granted < completed
    assert entries == {
        first: [made, granted, completed],
        second: [made, completed, completed + 1],
        third: [completed + 2, completed + 2],
    }


def test_latency_is_the_time_from_creation_to_start(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue()
    lone.advance(40)
    worker = lone.worker()
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert ("latency_ms", 40) in lone.job(job_id).states[-1].data


@pytest.mark.parametrize(("level", "latency_ms"), [(FIRST_LEVEL, 10_040), (NEWEST, 40)])
def test_latency_of_a_delayed_job_counts_from_its_due_time(level: int, latency_ms: int) -> None:
    lone = LoneStore(level=level)
    (job_id,) = lone.enqueue(NewJob("t", delay_ms=10_000))
    lone.pass_time(10_000)
    lone.advance(40)
    worker = lone.worker()
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert lone.job(job_id).states[-1].data[0] == ("latency_ms", latency_ms)


@pytest.mark.parametrize("report", [CompleteJob, ReleaseJob])
def test_stale_token_is_refused_and_changes_nothing(lone: LoneStore, report: type[CompleteJob]) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    stale = lone.take_grant().token
    lone.do(ReleaseJob(job_id, stale), worker)
    current = lone.take_grant().token
    assert lone.reply(report(job_id, stale), worker)[1] == "lease_lost"
    assert (lone.state(job_id), lone.job(job_id).token) == ("Processing", current)


def test_lease_token_of_another_job_is_refused(lone: LoneStore) -> None:
    worker = lone.worker(slots=2)
    first, second = lone.enqueue(NewJob("a"), NewJob("b"))
    tokens = [grant.token for grant in lone.take_grants()]
    assert lone.reply(CompleteJob(first, tokens[1]), worker)[1] == "lease_lost"
    assert lone.reply(FailJob(second, tokens[0], "", "", ""), worker)[1] == "lease_lost"


def test_report_of_an_unknown_job_is_refused(lone: LoneStore) -> None:
    assert lone.reply(CompleteJob("0000000000000", 5))[1] == "not_found"
    assert lone.reply(FailJob("ghost", 5, "", "", ""))[1] == "not_found"


def test_completing_a_job_twice_with_one_token_is_refused(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    token = lone.take_grant().token
    lone.do(CompleteJob(job_id, token), worker)
    assert lone.reply(CompleteJob(job_id, token))[1:] == ("wrong_state", "Succeeded")


def test_another_session_may_report_with_the_right_token(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue()
    lone.do(CompleteJob(job_id, lone.take_grant().token), lone.open("other"))
    assert lone.state(job_id) == "Succeeded"


def test_released_job_returns_to_the_head_of_its_queue_and_spends_no_attempt(lone: LoneStore) -> None:
    worker = lone.worker()
    first, _ = lone.enqueue(NewJob("a"), NewJob("b"))
    lone.do(ReleaseJob(first, lone.take_grant().token), worker)
    grant = lone.take_grant()
    assert (grant.job_id, grant.attempt, grant.deliveries) == (first, 1, 2)
    assert lone.job(first).lost == 0


def test_failed_job_is_retried_after_its_delay(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(2, (100, 200))))
    assert fail(lone, "first") == "Scheduled"
    job = lone.job(job_id)
    assert (job.failures, job.due_wt) == (1, FIRST_WT + 100)
    assert [record.name for record in job.states] == ["Enqueued", "Processing", "Failed", "Scheduled"]
    assert job.states[2].data[:3] == (("error_type", "ValueError"), ("message", "first"), ("trace", "trace"))
    assert job.states[3].reason == "retry 1 of 2: first"
    assert list(lone.store.index.retries) == [(FIRST_WT + 100, job.order, job_id)]
    lone.pass_time(100)
    grant = lone.take_grant()
    assert (grant.job_id, grant.attempt) == (job_id, 2)
    assert len(lone.store.index.retries) == 0


def test_default_retry_policy_is_that_of_hangfire(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue()
    assert fail(lone) == "Scheduled"
    assert 15_000 <= lone.job(job_id).due_wt - FIRST_WT <= 44_000


@pytest.mark.parametrize("retry", [None, RetryPolicy(2, (100,)), RetryPolicy(2, (), 100, jitter=True)])
def test_worker_may_set_the_delay_of_a_retry(lone: LoneStore, retry: RetryPolicy | None) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=retry))
    lone.do(FailJob(job_id, lone.take_grant().token, "E", "m", "", delay_ms=7), worker)
    assert lone.job(job_id).due_wt == FIRST_WT + 7
    lone.pass_time(7)
    assert lone.do(FailJob(job_id, lone.take_grant().token, "E", "m", "", delay_ms=0), worker) == "Enqueued"
    assert lone.take_grant().attempt == 3


@pytest.mark.parametrize("final", [False, True])
def test_retry_delay_from_the_worker_does_not_retry_a_job_that_has_failed_permanently(
    lone: LoneStore, final: bool
) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(1 if final else 0)))
    assert lone.do(FailJob(job_id, lone.take_grant().token, "E", "m", "", final, 7), worker) == "Failed"


def test_job_fails_after_its_last_attempt(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(1, (10,))))
    fail(lone)
    lone.pass_time(10)
    assert fail(lone) == "Failed"
    job = lone.job(job_id)
    assert (job.failures, job.expires_lt) == (2, 10 + 7 * DAY)
    assert ("attempt", 2) in job.states[-1].data
    assert lone.outcome.finished == [job_id]
    lone.pass_time(7 * DAY)
    assert job_id not in lone.store.jobs


def test_policy_may_delete_a_job_after_its_last_attempt(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(0, on_exceed="delete")))
    assert fail(lone) == "Deleted"
    assert [record.name for record in lone.job(job_id).states][-2:] == ["Failed", "Deleted"]
    assert lone.job(job_id).expires_lt == DAY


def test_final_error_is_not_retried(lone: LoneStore) -> None:
    lone.worker()
    lone.enqueue()
    assert fail(lone, final=True) == "Failed"


def test_retry_without_a_delay_is_enqueued_at_once(lone: LoneStore) -> None:
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(3, (0,))))
    assert fail(lone) == "Enqueued"
    assert lone.take_grant().attempt == 2
    assert lone.state(job_id) == "Processing"


def test_failed_job_frees_its_slot(lone: LoneStore) -> None:
    lone.worker()
    lone.enqueue(NewJob("a"), NewJob("b"))
    fail(lone)
    assert lone.take_grant().task == "b"


def test_retention_can_be_set_for_a_job() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=500))
    worker = lone.worker(slots=2)
    plain, own = lone.enqueue(NewJob("a"), NewJob("b", retention_ms=50))
    for grant in lone.take_grants():
        lone.do(CompleteJob(grant.job_id, grant.token), worker)
    lone.pass_time(50)
    assert list(lone.store.jobs) == [plain]
    lone.pass_time(450)
    assert lone.store.jobs == {}
    assert own != plain


def test_retention_can_be_set_for_each_final_state() -> None:
    """An omitted end uses the default. A single number does not apply to failures."""
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=500, deleted_ttl_ms=600, failed_ttl_ms=700))
    worker, once = lone.worker(slots=9), RetryPolicy(0)
    ends = [NewJob("succeeds"), NewJob("deleted"), NewJob("fails", retry=once)]
    own = [job._replace(retention_ms=RetentionByEnd(10, 20, 30)) for job in ends]
    others: list[int | RetentionByEnd] = [RetentionByEnd(0, 1, 1), RetentionByEnd(1, 0, 1), 5]
    rest = [job._replace(retention_ms=each) for job, each in zip(ends, others, strict=True)]
    lone.enqueue(*own, *rest)
    began = lone.store.lt
    for grant in lone.take_grants():
        ways: dict[str, Command] = {
            "succeeds": CompleteJob(grant.job_id, grant.token),
            "deleted": DeleteJob(grant.job_id),
            "fails": FailJob(grant.job_id, grant.token, "E", "m", ""),
        }
        lone.do(ways[grant.task], worker)
    assert [job.expires_lt - began for job in lone.store.jobs.values()] == [10, 20, 30, 500, 600, 700]


def test_number_of_stored_state_transitions_of_a_job_is_bounded() -> None:
    lone = LoneStore(StoreLimits(history_max=5))
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", retry=RetryPolicy(100, (0,))))
    for number in range(10):
        fail(lone, "m" * 100 * number)
    assert len(lone.job(job_id).states) == 5


# --- timeouts ---


def test_job_without_a_report_in_time_fails_and_is_cancelled() -> None:
    lone = LoneStore(StoreLimits(timeout_grace_ms=10))
    worker = lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", timeout_ms=100, retry=RetryPolicy(0)))
    grant = lone.take_grant()
    lone.pass_time(109)
    assert lone.state(job_id) == "Processing"
    lone.pass_time(1)
    job = lone.job(job_id)
    assert job.state == "Failed"
    assert ("error_type", "TimeoutError") in job.states[-1].data
    (cancel,) = lone.take_cancels()
    assert (cancel.token, cancel.reason) == (grant.token, "timeout")
    assert lone.reply(CompleteJob(job_id, grant.token), worker)[0] == 1
    lone.enqueue(NewJob("next"))
    assert lone.take_grant().task == "next"


def test_timeout_is_retried_like_a_failure() -> None:
    lone = LoneStore(StoreLimits(timeout_grace_ms=0))
    lone.worker()
    (job_id,) = lone.enqueue(NewJob("t", timeout_ms=100, retry=RetryPolicy(1, (5,))))
    lone.take_grant()
    lone.pass_time(100)
    assert lone.state(job_id) == "Scheduled"
    lone.pass_time(5)
    assert lone.take_grant().attempt == 2


def test_completed_job_does_not_time_out_later(lone: LoneStore) -> None:
    worker = lone.worker(ttl_ms=3_600_000)
    (job_id,) = lone.enqueue(NewJob("t", timeout_ms=100))
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert len(lone.store.leases.deadlines) == 0
    lone.pass_time(600_000)
    assert lone.state(job_id) == "Succeeded"


# --- statistics ---


def counter(lone: LoneStore, key: str) -> int:
    return lone.store.collections.counters.value(key)


def test_finished_jobs_are_counted_by_hour_by_day_and_in_total(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    lone.enqueue(*[NewJob("t", retry=RetryPolicy(0))] * 4)
    done, failed, deleted, _ = lone.take_grants()
    lone.entry(
        (worker, CompleteJob(done.job_id, done.token)),
        (worker, FailJob(failed.job_id, failed.token, "", "", "")),
        (0, DeleteJob(deleted.job_id)),
    )
    for kind in ("succeeded", "failed", "deleted"):
        for key in (f"stats:{kind}", f"stats:{kind}:2026-01-01", f"stats:{kind}:2026-01-01-00"):
            assert counter(lone, key) == 1, key


def test_counts_by_hour_use_the_wall_time_of_the_log(lone: LoneStore) -> None:
    worker = lone.worker(ttl_ms=DAY)
    lone.advance(25 * 3600 * 1000 // 2)
    (job_id,) = lone.enqueue()
    lone.do(CompleteJob(job_id, lone.take_grant().token), worker)
    assert counter(lone, "stats:succeeded:2026-01-01-12") == 1


def test_counts_by_hour_and_day_expire_and_totals_stay(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue()
    lone.do(DeleteJob(job_id))
    lone.pass_time(DAY)
    assert counter(lone, "stats:deleted:2026-01-01-00") == 0
    lone.pass_time(31 * DAY)
    assert counter(lone, "stats:deleted:2026-01-01") == 0
    assert counter(lone, "stats:deleted") == 1


def test_requeueing_a_deleted_job_lowers_the_total_of_deleted_jobs(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue()
    lone.do(DeleteJob(job_id))
    lone.do(RequeueJob(job_id))
    assert counter(lone, "stats:deleted") == 0
    assert counter(lone, "stats:deleted:2026-01-01") == 1


def test_retry_is_not_counted_as_failed(lone: LoneStore) -> None:
    lone.worker()
    lone.enqueue()
    fail(lone)
    assert counter(lone, "stats:failed") == 0


def test_repeated_report_is_counted_once(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    command = CompleteJob(job_id, lone.take_grant().token)
    lone.group(worker, 0, [(50, command)])
    lone.group(worker, 0, [(50, command)])
    lone.reply(command, lone.open("other"))
    assert counter(lone, "stats:succeeded") == 1


def test_counting_works_after_the_year_9999(lone: LoneStore) -> None:
    lone.wt = 2**52
    lone.lt = 1
    (job_id,) = lone.enqueue()
    lone.do(DeleteJob(job_id))
    assert counter(lone, "stats:deleted:9999-12-31-23") == 1


# --- everything at once ---


def test_one_entry_completes_a_job_with_all_its_effects(lone: LoneStore) -> None:
    worker = lone.worker()
    parent, child, other = lone.enqueue(
        NewJob("parent", unique_key="k"), NewJob("child", parent_id="#0"), NewJob("other")
    )
    lone.entry(
        (worker, CompleteJob(parent, lone.take_grant().token)),
        (0, EnqueueJobs((NewJob("t", unique_key="k"),))),
    )
    assert lone.state(parent) == "Succeeded"
    assert lone.state(child) == "Enqueued"
    assert lone.take_grant().job_id == other
    assert len(lone.store.jobs) == 4


def test_closed_worker_returns_its_jobs_without_spending_attempts(lone: LoneStore) -> None:
    worker = lone.worker(slots=2)
    lone.enqueue(NewJob("a"), NewJob("b"), NewJob("c"))
    lone.take_grants()
    lone.do(CloseSession(), worker)
    assert lone.take_cancels() == []
    lone.worker(slots=3, name="next")
    grants = lone.take_grants()
    assert [grant.task for grant in grants] == ["a", "b", "c"]
    assert [grant.attempt for grant in grants] == [1, 1, 1]
    assert all(job.lost == 0 for job in lone.store.jobs.values())
