"""Concurrency and rate limits by key, for every way in which a job can start."""

from collections.abc import Callable
from typing import Any

import pytest

from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import (
    AckFetched,
    AddToQueue,
    CloseSession,
    Command,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueJobs,
    FailJob,
    FetchJobs,
    FetchNext,
    Maintain,
    ReleaseJob,
    RequeueFetched,
    RequeueJob,
    RescheduleJob,
    SetJobState,
    SetQueuePaused,
    decode,
    encode,
    grant_from_wire,
)
from quorker_core.jobs.commands.new_job import JobGrant, NewJob, RetryPolicy, StartOptions
from quorker_core.jobs.records.job_formats import full_row
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.sessions import Lease, lease_row
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

MUTEX = StartOptions("k", 1)
PAIR = StartOptions("k", 2)
AT_ONCE = RetryPolicy(attempts=3, delays_ms=(0,))


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def limited(task: str = "t", rules: StartOptions = MUTEX, **fields: Any) -> NewJob:
    return NewJob(task, start=rules, **fields)


def tasks(lone: LoneStore) -> list[str]:
    return [grant.task for grant in lone.take_grants()]


def finish(lone: LoneStore, grant: JobGrant, session: int) -> None:
    lone.do(CompleteJob(grant.job_id, grant.token), session)


# Concurrency ------------------------------------------------------------------------------------


def test_limit_of_one_runs_jobs_one_after_the_other(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    lone.enqueue(limited("a"), limited("b"), limited("c"))
    for task in "abc":
        grant = lone.take_grant()
        assert grant.task == task
        finish(lone, grant, worker)


def test_limit_of_two_runs_two_jobs_at_a_time(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    lone.enqueue(*[limited(task, PAIR) for task in "abcd"])
    first, second = lone.take_grants()
    finish(lone, second, worker)
    assert tasks(lone) == ["c"]
    finish(lone, first, worker)
    assert tasks(lone) == ["d"]


def test_jobs_waiting_for_a_limit_take_no_worker_slot_and_block_no_others(lone: LoneStore) -> None:
    lone.worker(slots=3)
    lone.enqueue(limited("a"), limited("b"), NewJob("plain"), limited("other", StartOptions("other", 1)))
    assert tasks(lone) == ["a", "plain", "other"]


def test_concurrency_limit_counts_over_all_workers_and_queues(lone: LoneStore) -> None:
    first = lone.worker("default", name="w1")
    lone.worker("high", name="w2")
    lone.enqueue(limited("a"), limited("b", queue="high"))
    grant = lone.take_grant()
    assert grant.task == "a"
    finish(lone, grant, first)
    assert tasks(lone) == ["b"]


def test_job_waiting_for_a_limit_keeps_its_position_in_the_queue(lone: LoneStore) -> None:
    worker = lone.worker(slots=1)
    lone.enqueue(limited("a"), limited("b"), NewJob("plain"))
    finish(lone, lone.take_grant(), worker)
    assert tasks(lone) == ["b"]


def test_priority_orders_jobs_with_and_without_limits(lone: LoneStore) -> None:
    worker = lone.worker(slots=1)
    lone.enqueue(NewJob("first"))
    lone.enqueue(limited("a"), limited("b", priority=5), NewJob("c", priority=1), limited("d", priority=5))
    order: list[str] = []
    for _ in range(5):
        grant = lone.take_grant()
        order.append(grant.task)
        finish(lone, grant, worker)
    assert order == ["first", "b", "d", "c", "a"]


def test_concurrency_limit_of_the_first_waiting_job_applies(lone: LoneStore) -> None:
    """No later job of the key overtakes the first, even if its own limit allows a start."""
    worker = lone.worker(slots=5)
    lone.enqueue(limited("a", PAIR), limited("b", MUTEX), limited("c", PAIR))
    grant = lone.take_grant()
    assert grant.task == "a"
    finish(lone, grant, worker)
    assert tasks(lone) == ["b", "c"]  # c's limit of two applies when c starts


WAYS: tuple[Callable[[JobGrant], Command], ...] = (
    lambda grant: CompleteJob(grant.job_id, grant.token),
    lambda grant: FailJob(grant.job_id, grant.token, "E", "m", "", final=True),
    lambda grant: FailJob(grant.job_id, grant.token, "E", "m", ""),
    lambda grant: ReleaseJob(grant.job_id, grant.token),
    lambda grant: DeleteJob(grant.job_id),
    lambda grant: RequeueJob(grant.job_id),
    lambda grant: RescheduleJob(grant.job_id, delay_ms=1000),
    lambda grant: SetJobState(grant.job_id, "Odd", "", ()),
    lambda _: CloseSession(),
)


@pytest.mark.parametrize("way", WAYS)
def test_every_end_of_a_lease_frees_the_limit(lone: LoneStore, way: Callable[[JobGrant], Command]) -> None:
    worker = lone.worker(slots=1, name="w1")
    lone.enqueue(limited("a"))
    grant = lone.take_grant()
    lone.worker(slots=1, name="w2")
    lone.enqueue(limited("b"))
    assert tasks(lone) == []
    lone.do(way(grant), worker)
    assert len(lone.take_grants()) == 1
    assert lone.store.query("limit", {"key": "k"})["holders"] == 1  # type: ignore[index]


def test_lost_worker_frees_the_limit_and_its_job_is_next(lone: LoneStore) -> None:
    lone.worker(slots=1, name="w1", ttl_ms=1000)
    lone.enqueue(limited("a"))
    lone.worker(slots=2, name="w2", ttl_ms=60_000)
    lone.enqueue(limited("b"))
    lone.take_grants()
    lone.pass_time(1000)
    assert tasks(lone) == ["a"]


def test_timed_out_job_frees_the_limit(lone: LoneStore) -> None:
    lone.worker(slots=2)
    lone.enqueue(limited("a", timeout_ms=100, retry=RetryPolicy(0)), limited("b"))
    assert tasks(lone) == ["a"]
    lone.pass_time(100 + StoreLimits().timeout_grace_ms)
    assert tasks(lone) == ["b"]


def test_retry_waits_for_the_limit_like_any_job(lone: LoneStore) -> None:
    worker = lone.worker(slots=2)
    lone.enqueue(limited("a", retry=AT_ONCE), limited("b"))
    grant = lone.take_grant()
    lone.do(FailJob(grant.job_id, grant.token, "E", "m", ""), worker)
    assert tasks(lone) == ["b"]


def test_pulling_obeys_limits_and_skips_waiting_jobs(lone: LoneStore) -> None:
    session = lone.open()
    lone.enqueue(limited("a"), limited("b"), NewJob("plain"))
    grants = [grant_from_wire(wire) for wire in lone.do(FetchJobs(("default",), 10), session)]
    assert [grant.task for grant in grants] == ["a", "plain"]
    finish(lone, grants[0], session)
    (wire,) = lone.do(FetchJobs(("default",), 10), session)
    assert grant_from_wire(wire).task == "b"


def test_fetching_by_the_storage_api_obeys_limits(lone: LoneStore) -> None:
    first, second = lone.enqueue(limited("a"), limited("b"))
    job_id, _, token = lone.do(FetchNext(("default",)))
    assert job_id == first
    assert lone.do(FetchNext(("default",))) is None
    assert lone.do(RequeueFetched(token))
    job_id, _, token = lone.do(FetchNext(("default",)))
    assert job_id == first, "back at the head of its line"
    lone.do(AckFetched(token))
    assert lone.do(FetchNext(("default",)))[0] == second


def test_reclaimed_lease_frees_the_limit(lone: LoneStore) -> None:
    lone.enqueue(limited("a"), limited("b"))
    lone.do(FetchNext(("default",)))
    lone.advance(1000)
    lone.do(Maintain(1000))
    assert lone.store.query("limit", {"key": "k"}) == {
        "key": "k",
        "paused": False,
        "held_by": "",
        "holders": 0,
        "waiting": 2,
        "next_lt": 0,
        "next_wt": 0,
        "is_hidden": False,
    }


def test_deleted_and_rescheduled_jobs_stop_waiting_for_the_limit(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    _, second, third, _ = lone.enqueue(*[limited(task) for task in "abcd"])
    grant = lone.take_grant()
    lone.do(DeleteJob(second))
    lone.do(RescheduleJob(third, delay_ms=1000))
    finish(lone, grant, worker)
    assert tasks(lone) == ["d"]


def test_requeued_job_waits_behind_the_other_jobs_of_its_limit_key(lone: LoneStore) -> None:
    worker = lone.worker(slots=1)
    first, _ = lone.enqueue(limited("a"), limited("b"))
    lone.take_grant()
    lone.do(RequeueJob(first))
    grant = lone.take_grant()
    assert grant.task == "b"
    finish(lone, grant, worker)
    assert tasks(lone) == ["a"]


def test_jobs_of_a_paused_queue_do_not_block_jobs_with_the_same_limit_key_in_other_queues(
    lone: LoneStore,
) -> None:
    worker = lone.worker("default", "high", slots=5)
    lone.enqueue(limited("a"), limited("b"), limited("c", queue="high"))
    grant = lone.take_grant()
    lone.do(SetQueuePaused("default", paused=True))
    finish(lone, grant, worker)
    grant = lone.take_grant()
    assert grant.task == "c"
    lone.do(SetQueuePaused("default", paused=False))
    assert tasks(lone) == []
    finish(lone, grant, worker)
    assert tasks(lone) == ["b"]


def test_job_in_a_queue_without_workers_does_not_block_other_jobs_of_its_limit_key(lone: LoneStore) -> None:
    lone.worker("default")
    lone.enqueue(limited("a", queue="deserted"), limited("b"))
    assert tasks(lone) == ["b"]


def test_quarantined_job_frees_the_limit() -> None:
    lone = LoneStore(StoreLimits(max_lost_deliveries=1))
    lone.worker(name="w1", ttl_ms=1000)
    job_id, _ = lone.enqueue(limited("a"), limited("b"))
    lone.take_grant()
    lone.worker(name="w2")
    lone.pass_time(1000)
    assert lone.state(job_id) == "Quarantined"
    assert tasks(lone) == ["b"]


def test_job_queued_by_the_storage_api_obeys_its_limit(lone: LoneStore) -> None:
    lone.worker("other", "default", slots=5)
    _, second = lone.enqueue(limited("a"), limited("b"))
    lone.do(AddToQueue("other", second))
    assert tasks(lone) == ["a"]
    lone.do(CreateJob(second, "replaced", b"", "default", (), 1000))
    assert lone.store.query("limit", {"key": "k"})["waiting"] == 0  # type: ignore[index]


def test_id_queued_before_its_job_exists_obeys_the_limit(lone: LoneStore) -> None:
    """Queueing a guessed id before its job exists does not bypass the limit."""
    lone.enqueue(limited("a"))
    session = lone.open()
    lone.do(FetchJobs(("default",), 1), session)
    twin = LoneStore()  # predicts the id
    twin.enqueue(limited("a"))
    twin.do(FetchJobs(("default",), 1), twin.open())
    twin.do(SetQueuePaused("default", paused=False))
    (coming,) = twin.enqueue(limited("b"))
    lone.do(AddToQueue("default", coming))
    assert lone.enqueue(limited("b")) == (coming,)
    assert lone.do(FetchJobs(("default",), 5), session) == ()
    assert lone.do(FetchNext(("default",))) is None


# Rates ------------------------------------------------------------------------------------------


def starts(lone: LoneStore, worker: int, ms: int, step_ms: int = 1) -> list[int]:
    """Return when the jobs start, in ms after this call. Each job finishes at once."""
    found: list[int] = []
    for at in range(0, ms, step_ms):
        while grants := lone.take_grants():
            found.extend([at] * len(grants))
            for grant in grants:
                finish(lone, grant, worker)
        lone.pass_time(step_ms)
    return found


def test_rate_limit_spreads_job_starts_evenly(lone: LoneStore) -> None:
    worker = lone.worker(slots=10)
    lone.enqueue(*[limited(rules=StartOptions("k", 0, 4, 100))] * 5)
    assert starts(lone, worker, 120) == [0, 25, 50, 75, 100]


def test_interval_of_a_rate_is_rounded_up(lone: LoneStore) -> None:
    worker = lone.worker(slots=10)
    lone.enqueue(*[limited(rules=StartOptions("k", 0, 3, 10))] * 7)
    found = starts(lone, worker, 40)
    assert found == [0, 4, 8, 12, 16, 20, 24]
    assert all(sum(since <= at < since + 10 for at in found) <= 3 for since in range(40))


def test_rate_limit_lets_a_burst_of_jobs_start_at_once_and_refills_over_time(lone: LoneStore) -> None:
    worker = lone.worker(slots=10)
    rules = StartOptions("k", 0, 1, 10, burst=3)
    lone.enqueue(*[limited(rules=rules)] * 5)
    assert starts(lone, worker, 30) == [0, 0, 0, 10, 20]
    lone.enqueue(*[limited(rules=rules)] * 2)
    assert starts(lone, worker, 10) == [0]
    assert starts(lone, worker, 70) == [0]
    lone.enqueue(*[limited(rules=rules)] * 4)
    assert starts(lone, worker, 30) == [0, 0, 0, 10]


def test_rate_limiter_is_removed_when_its_period_has_passed_and_no_job_uses_it(lone: LoneStore) -> None:
    worker = lone.worker()
    lone.enqueue(limited(rules=StartOptions("k", 0, 1, 1000)))
    finish(lone, lone.take_grant(), worker)
    assert lone.store.query("limits", {}) == [
        {
            "key": "k",
            "paused": False,
            "held_by": "",
            "holders": 0,
            "waiting": 0,
            "next_lt": lone.lt + 1000,
            "next_wt": lone.wt + 1000,
            "is_hidden": False,
        }
    ]
    assert lone.pass_time(999) == 0
    lone.pass_time(1)
    assert lone.store.query("limits", {}) == []
    assert lone.store.queues.limiters.bytes == 0


def test_start_counts_against_the_rate_even_if_the_job_is_released(lone: LoneStore) -> None:
    worker = lone.worker()
    lone.enqueue(limited(rules=StartOptions("k", 0, 1, 100)))
    grant = lone.take_grant()
    lone.do(ReleaseJob(grant.job_id, grant.token), worker)
    assert tasks(lone) == []
    lone.pass_time(100)
    assert tasks(lone) == ["t"]


def test_job_without_a_rate_ignores_the_rate_of_other_jobs_with_its_key(lone: LoneStore) -> None:
    lone.worker(slots=5)
    lone.enqueue(limited("a", StartOptions("k", 0, 1, 100)))
    lone.enqueue(limited("b", StartOptions("k", 5)))
    assert tasks(lone) == ["a", "b"]


def test_limit_and_rate_apply_together(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    lone.enqueue(*[limited(rules=StartOptions("k", 1, 1, 10))] * 3)
    grant = lone.take_grant()
    lone.pass_time(50)
    assert tasks(lone) == []
    finish(lone, grant, worker)
    grant = lone.take_grant()
    finish(lone, grant, worker)
    assert tasks(lone) == []
    lone.pass_time(10)
    assert tasks(lone) == ["t"]


def test_many_rate_limits_that_end_together_release_all_their_jobs_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=2))
    lone.worker(slots=20)
    for number in range(5):
        rules = StartOptions(f"k{number}", 0, 1, 100)
        lone.enqueue(limited(rules=rules), limited(rules=rules))
    assert len(lone.take_grants()) == 5
    lone.advance(100)
    lone.enqueue(NewJob("other"))
    assert len(lone.take_grants()) == 1 + 2
    lone.maintain()
    assert len(lone.take_grants()) == 3


def test_store_is_due_for_maintenance_when_a_rate_limited_job_may_start(lone: LoneStore) -> None:
    lone.worker(slots=5)
    lone.enqueue(*[limited(rules=StartOptions("k", 0, 1, 100))] * 2)
    assert lone.store.next_due()[0] == lone.lt + 100
    assert lone.store.due(lone.lt + 99, lone.wt) == []
    assert lone.pass_time(100) == 1


# Queries and invalid rules ----------------------------------------------------------------------


def test_job_details_show_the_limit_it_waits_for(lone: LoneStore) -> None:
    worker = lone.worker(slots=5)
    first, second = lone.enqueue(limited("a"), limited("b"))

    def waits(job_id: str) -> tuple[Any, Any, Any]:
        details: Any = lone.store.query("job_details", {"job_id": job_id})
        return details["state"], details["limit_key"], details["waits_for_limit"]

    assert waits(first) == ("Processing", "k", False)
    assert waits(second) == ("Enqueued", "k", True)
    finish(lone, lone.take_grant(), worker)
    assert waits(second) == ("Processing", "k", False)


def test_queue_listing_shows_limited_and_unlimited_jobs_in_one_order(lone: LoneStore) -> None:
    ids = lone.enqueue(
        limited("a"), NewJob("b"), limited("c", StartOptions("l", 1)), limited("d"), NewJob("e")
    )
    (urgent,) = lone.enqueue(limited("f", priority=1))
    listed: Any = lone.store.query("enqueued_jobs", {"queue": "default"})
    assert [job_id for job_id, _ in listed] == [urgent, *ids]
    page: Any = lone.store.query("enqueued_jobs", {"queue": "default", "start": 1, "count": 2})
    assert [job_id for job_id, _ in page] == list(ids[:2])


def test_queue_has_nothing_to_fetch_if_all_its_jobs_wait_for_a_limit(lone: LoneStore) -> None:
    session = lone.open()
    lone.enqueue(limited("a"), limited("b"))
    assert lone.store.query("has_waiting", {"queues": ["default"]}) is True
    lone.do(FetchJobs(("default",), 5), session)
    assert lone.store.query("has_waiting", {"queues": ["default"]}) is False
    numbers: Any = lone.store.query("statistics", {})
    assert (numbers["queued"], numbers["limits"], numbers["limited"]) == (1, 1, 1)


@pytest.mark.parametrize(
    ("rules", "why"),
    [
        (["k"], "limit key: goes with a limit or a rate"),
        (["", 1], "limit key: goes with a limit or a rate"),
        (["", 0, 1, 1000], "limit key: goes with a limit or a rate"),
        (["k", 0, 5], "rate: must be from 1 to as many starts"),
        (["k", 1, 0, 1000], "rate: must be from 1 to as many starts"),
        (["k", 0, 11, 10], "rate: must be from 1 to as many starts"),
        (["k", -1], "limit: must be a whole number"),
        (["k", 1, 1, 10, 0], "burst: must be a whole number from 1"),
        (["k" * 513, 1], "limit key: must be text of 0 to 512"),
        (["", 0, 0, 0, 1, -5], "duration: must be a whole number"),
        ([1], "limit key: must be text"),
        (7, "start rules: must be an array"),
    ],
)
def test_limits_out_of_bounds_are_refused(rules: Any, why: str) -> None:
    wire = encode(EnqueueJobs((limited(),)))
    wire[1][0][-1] = rules
    with pytest.raises(BadCommand, match=why):
        decode(wire)


def test_limits_survive_encoding_and_decoding() -> None:
    rules = StartOptions("k", 2, 3, 1000, 4, 500, FIRST_WT)
    command = EnqueueJobs((limited(rules=rules),))
    assert decode(encode(command)) == command


def test_jobs_without_limits_add_nothing_to_the_wire_form(lone: LoneStore) -> None:
    """Unused limits add no byte to a snapshot."""
    session = lone.open()
    lone.enqueue(NewJob("plain"), NewJob("other"))
    lone.do(FetchJobs(("default",), 1), session)
    (job,) = [job for job in lone.store.jobs.values() if job.spec.task == "plain"]
    (lease,) = lone.store.leases.values()
    assert len(Job(*full_row(job)).spec) == NewJob._fields.index("start")
    assert len(lease_row(lease)) == 1 + Lease._fields.index("limit_key")


def test_queries_list_the_limits_of_each_key_and_its_running_and_waiting_jobs(lone: LoneStore) -> None:
    rated = StartOptions("r", 0, 5, 1000)
    first, second, third, _ = lone.enqueue(
        limited("a", PAIR), limited("b", PAIR), limited("c", PAIR), limited("d", rated)
    )
    worker = lone.worker(slots=2)
    assert lone.store.query("limit_rules", {}) == [
        {"key": "k", "paused": False, "limit": 2, "rate": 0, "rate_ms": 0},
        {"key": "r", "paused": False, "limit": 0, "rate": 5, "rate_ms": 1000},
    ]
    found = lone.store.query("limit_jobs", {"key": "k"})
    assert [(row["id"], row["lease"]["session"]) for row in found["running"]] == [
        (first, worker),
        (second, worker),
    ]
    assert [row["id"] for row in found["waiting"]] == [third]
    assert lone.store.query("limit_jobs", {"key": "unused"}) == {"running": [], "waiting": []}
