"""Storage API calls on jobs, queues and fetched jobs. Each test also runs on a restored twin."""

import pytest

from quorker_core.jobs.commands.catalogue import (
    AckFetched,
    AddJobState,
    AddToQueue,
    CompleteJob,
    CreateJob,
    ExpireJob,
    FetchNext,
    Maintain,
    PersistJob,
    RenewFetched,
    RequeueFetched,
    SetJobParameter,
    SetJobState,
    SetQueuePaused,
)
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.records.limits import DEFAULT_LIMITS, StoreLimits
from quorker_core.jobs.storage_api.handlers import HANDLERS
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

MONTH = 30 * 24 * 3600 * 1000
MINUTE = 60_000


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def create(lone: LoneStore, job_id: str = "", expire_in_ms: int = MONTH) -> str:
    return str(lone.do(CreateJob(job_id, "task", b"args", "default", (), expire_in_ms)))


def queued(lone: LoneStore, *job_ids: str, queue: str = "default") -> None:
    for job_id in job_ids:
        create(lone, job_id)
        lone.do(AddToQueue(queue, job_id))


def ids_in(lone: LoneStore, state: str, *, newest_first: bool = False) -> list[str]:
    timeline = lone.store.index.states.get(state)
    return timeline.page(0, 100, newest_first) if timeline else []


def fetch(lone: LoneStore, *queues: str, session: int = 0) -> tuple[str, str, int]:
    job_id, queue, token = lone.do(FetchNext(queues or ("default",)), session)
    return job_id, queue, token


# --- jobs ---


def test_create_stores_payload_parameters_and_expiry_without_a_state(lone: LoneStore) -> None:
    lone.advance(5)
    parameters = (("Culture", "de"), ("Empty", None))
    assert lone.do(CreateJob("mine", "task", b"payload", "low", parameters, 100)) == "mine"
    job = lone.job("mine")
    assert (job.spec.task, job.spec.args, job.spec.queue) == ("task", b"payload", "low")
    assert (job.created_wt, job.expires_lt, job.parameters) == (FIRST_WT + 5, 105, parameters)
    assert (job.state, job.current, job.states) == ("", None, ())


def test_create_generates_unused_ids(lone: LoneStore) -> None:
    upcoming = create(LoneStore())
    create(lone, upcoming[:-1] + "9")
    made = {create(lone) for _ in range(3)}
    assert len(made) == 3
    assert all(len(job_id) == 13 for job_id in made)


def test_generated_job_id_never_equals_an_id_that_a_caller_chose() -> None:
    preview = LoneStore()
    create(preview, "a")
    expected = create(preview)
    lone = LoneStore()
    create(lone, expected)
    assert create(lone) != expected
    assert len(lone.store.jobs) == 2


def test_create_replaces_a_job_with_the_same_id(lone: LoneStore) -> None:
    create(lone, "a")
    lone.do(SetJobState("a", "Enqueued", "", ()))
    create(lone, "a")
    assert lone.job("a").state == ""
    assert ids_in(lone, "Enqueued") == []


def test_parameters_can_be_added_overwritten_and_null(lone: LoneStore) -> None:
    create(lone, "a")
    assert lone.do(SetJobParameter("a", "x", "1")) is True
    lone.do(SetJobParameter("a", "y", None))
    lone.do(SetJobParameter("a", "x", "2"))
    assert lone.job("a").parameters == (("x", "2"), ("y", None))


def test_setting_a_parameter_creates_no_job(lone: LoneStore) -> None:
    assert lone.do(SetJobParameter("ghost", "x", "1")) is False
    assert lone.store.jobs == {}


def test_job_has_at_most_256_parameters() -> None:
    lone = LoneStore(careful=False)
    create(lone, "a")
    for number in range(256):
        assert lone.do(SetJobParameter("a", str(number), ""))
    assert lone.do(SetJobParameter("a", "one more", "")) is False
    assert lone.do(SetJobParameter("a", "7", "new")) is True


def test_state_change_updates_the_current_state_the_transitions_and_the_index(lone: LoneStore) -> None:
    create(lone, "a")
    assert lone.do(SetJobState("a", "Enqueued", "why", (("Queue", "default"),))) is True
    lone.advance(7)
    lone.do(SetJobState("a", "Processing", "", ()))
    job = lone.job("a")
    assert job.state == "Processing"
    assert [(record.name, record.reason, record.at_wt - FIRST_WT) for record in job.states] == [
        ("Enqueued", "why", 0),
        ("Processing", "", 7),
    ]
    assert job.states[0].data == (("Queue", "default"),)
    assert [record.log_index for record in job.states] == [
        lone.store.applied_index - 1,
        lone.store.applied_index,
    ]
    assert (ids_in(lone, "Enqueued"), ids_in(lone, "Processing")) == ([], ["a"])


def test_keys_of_state_data_ignore_case_and_the_last_one_wins(lone: LoneStore) -> None:
    create(lone, "a")
    lone.do(SetJobState("a", "X", "", (("Queue", "1"), ("other", None), ("queue", "2"))))
    assert lone.job("a").states[0].data == (("queue", "2"), ("other", None))


def test_add_job_state_records_a_transition_without_changing_the_current_state(lone: LoneStore) -> None:
    create(lone, "a")
    lone.do(SetJobState("a", "Enqueued", "", ()))
    assert lone.do(AddJobState("a", "Failed", "traversed", ())) is True
    job = lone.job("a")
    assert job.state == "Enqueued"
    assert [record.name for record in job.states] == ["Enqueued", "Failed"]
    assert (ids_in(lone, "Enqueued"), ids_in(lone, "Failed")) == (["a"], [])


def test_state_changes_of_a_missing_job_are_no_ops(lone: LoneStore) -> None:
    for command in (
        SetJobState("g", "Enqueued", "", ()),
        AddJobState("g", "Enqueued", "", ()),
        ExpireJob("g", 1),
        PersistJob("g"),
    ):
        assert lone.do(command) is False


def test_jobs_of_a_state_are_paged_from_both_ends(lone: LoneStore) -> None:
    for job_id in ("c", "a", "b"):
        create(lone, job_id)
        lone.advance(1)
        lone.do(SetJobState(job_id, "Custom", "", ()))
    assert ids_in(lone, "Custom") == ["c", "a", "b"]
    assert ids_in(lone, "Custom", newest_first=True) == ["b", "a", "c"]
    assert lone.store.index.states["Custom"].page(1, 2) == ["a"]
    assert lone.store.index.states["Custom"].page(3, 9) == []
    assert ids_in(lone, "Nobody") == []


def test_jobs_with_equal_times_are_in_log_order(lone: LoneStore) -> None:
    for job_id in ("b", "a"):
        create(lone, job_id)
    lone.entry(*[(0, SetJobState(job_id, "Custom", "", ())) for job_id in ("b", "a")])
    assert ids_in(lone, "Custom") == ["b", "a"]


def test_expire_sets_the_expiry_of_a_job_and_persist_clears_it(lone: LoneStore) -> None:
    create(lone, "a")
    lone.advance(10)
    assert lone.do(ExpireJob("a", 5)) is True
    assert lone.job("a").expires_lt == 15
    assert lone.do(PersistJob("a")) is True
    assert lone.job("a").expires_lt == 0


def test_expire_job_without_a_duration_uses_the_retention_of_the_jobs_state(lone: LoneStore) -> None:
    create(lone, "a")
    for state, kept in (
        ("Deleted", DEFAULT_LIMITS.deleted_ttl_ms),
        ("Failed", DEFAULT_LIMITS.failed_ttl_ms),
        ("Custom", 0),
    ):
        lone.do(SetJobState("a", state, "", ()))
        assert lone.do(ExpireJob("a", None)) is True
        assert lone.job("a").expires_lt == kept
    assert lone.do(ExpireJob("ghost", None)) is False


def test_maintenance_evicts_jobs_at_their_expiry(lone: LoneStore) -> None:
    create(lone, "a", 1000)
    lone.do(SetJobState("a", "Custom", "", ()))
    lone.pass_time(999)
    assert "a" in lone.store.jobs
    lone.pass_time(1)
    assert "a" not in lone.store.jobs
    assert ids_in(lone, "Custom") == []


def test_eviction_removes_the_queue_entries(lone: LoneStore) -> None:
    create(lone, "a", 10)
    lone.do(AddToQueue("default", "a"))
    lone.do(AddToQueue("other", "a"))
    lone.advance(10)
    assert lone.do(Maintain(MINUTE)) == (1, 2, 0, 0, 0, 2)
    assert lone.store.queues == {}


def test_snapshot_keeps_a_current_state_that_is_not_the_last_transition(lone: LoneStore) -> None:
    create(lone, "a")
    lone.do(SetJobState("a", "Enqueued", "", ()))
    lone.do(AddJobState("a", "Failed", "", ()))
    restored = lone.twin.jobs["a"]
    assert restored.state == "Enqueued"
    assert [record.name for record in restored.states] == ["Enqueued", "Failed"]


def test_trimming_the_transitions_keeps_the_current_state() -> None:
    lone = LoneStore(StoreLimits(history_max=3))
    create(lone, "a")
    lone.do(SetJobState("a", "Enqueued", "the first", ()))
    for number in range(5):
        lone.do(AddJobState("a", f"Step{number}", "", ()))
    job = lone.twin.jobs["a"]
    assert job.current is not None
    assert (job.state, job.current.reason) == ("Enqueued", "the first")
    assert [record.name for record in job.states] == ["Step2", "Step3", "Step4"]


def test_dispatched_job_that_leaves_processing_is_cancelled_at_its_worker(lone: LoneStore) -> None:
    worker = lone.worker(slots=1)
    (job_id,) = lone.enqueue(NewJob("t"))
    grant = lone.take_grant()
    lone.do(SetJobState(job_id, "Deleted", "", ()))
    (cancel,) = lone.take_cancels()
    assert (cancel.token, cancel.job_id) == (grant.token, job_id)
    assert lone.reply(CompleteJob(job_id, grant.token), worker)[1] == "lease_lost"
    assert lone.store.sessions[worker].busy == 0


def test_setting_the_state_to_processing_keeps_the_lease_of_a_running_job(lone: LoneStore) -> None:
    worker = lone.worker()
    (job_id,) = lone.enqueue()
    grant = lone.take_grant()
    lone.do(SetJobState(job_id, "Processing", "again", ()))
    assert lone.take_cancels() == []
    lone.do(CompleteJob(job_id, grant.token), worker)
    assert lone.state(job_id) == "Succeeded"


# --- queues and fetched jobs ---


def test_fetching_is_first_in_first_out_and_returns_none_if_empty(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    assert fetch(lone)[:2] == ("a", "default")
    assert fetch(lone)[0] == "b"
    assert lone.do(FetchNext(("default",))) is None
    assert lone.do(FetchNext(("never", "heard", "of"))) is None


def test_queues_are_fetched_in_the_given_order(lone: LoneStore) -> None:
    queued(lone, "a", queue="low")
    queued(lone, "b", queue="high")
    assert fetch(lone, "high", "low")[:2] == ("b", "high")
    assert fetch(lone, "high", "low")[:2] == ("a", "low")


def test_queued_ids_without_a_job_are_skipped(lone: LoneStore) -> None:
    lone.do(AddToQueue("default", "ghost"))
    queued(lone, "a")
    assert fetch(lone)[0] == "a"
    assert lone.store.queues["default"].length == 0


def test_id_queued_twice_is_fetched_twice(lone: LoneStore) -> None:
    queued(lone, "a")
    lone.do(AddToQueue("default", "a"))
    assert [fetch(lone)[0], fetch(lone)[0]] == ["a", "a"]


def test_fetching_does_not_change_the_job_state_and_gives_increasing_tokens(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    first, second = fetch(lone), fetch(lone)
    assert first[2] < second[2]
    assert lone.job("a").state == ""


def test_requeued_job_returns_to_the_head_of_its_queue(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    _, _, token = fetch(lone)
    assert lone.do(RequeueFetched(token)) is True
    assert fetch(lone)[0] == "a"


def test_requeue_with_an_unknown_token_is_a_no_op(lone: LoneStore) -> None:
    queued(lone, "a")
    assert lone.do(RequeueFetched(999)) is False
    assert lone.store.queues["default"].length == 1


def test_acknowledging_ends_the_lease(lone: LoneStore) -> None:
    queued(lone, "a")
    _, _, token = fetch(lone)
    assert lone.do(RenewFetched(token)) is True
    assert lone.do(AckFetched(token)) is True
    assert lone.do(RenewFetched(token)) is False
    assert lone.do(AckFetched(token)) is False


def test_expired_lease_is_reclaimed_and_a_renewed_one_kept(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    stale, renewed = fetch(lone)[2], fetch(lone)[2]
    lone.advance(MINUTE - 1)
    lone.do(RenewFetched(renewed))
    assert lone.do(Maintain(MINUTE))[2] == 0
    lone.advance(1)
    assert lone.do(Maintain(MINUTE))[2] == 1
    assert lone.do(RenewFetched(stale)) is False
    assert lone.do(RenewFetched(renewed)) is True
    assert fetch(lone)[0] == "a"


def test_renewed_lease_does_not_hide_an_expired_one(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    renewed, stale = fetch(lone)[2], fetch(lone)[2]
    lone.advance(10)
    lone.do(RenewFetched(renewed))
    lone.advance(MINUTE - 10)
    assert lone.do(Maintain(MINUTE))[2] == 1
    assert list(lone.store.leases) == [renewed]
    assert stale not in lone.store.queues["default"].fetched


def test_reclaimed_jobs_keep_their_order_also_after_a_restore(lone: LoneStore) -> None:
    queued(lone, "a", "b", "c", "d")
    for _ in "abc":
        fetch(lone)
    lone.advance(MINUTE)
    assert lone.do(Maintain(MINUTE))[2] == 3
    assert [fetch(lone)[0] for _ in "abcd"] == ["a", "b", "c", "d"]


def test_lease_of_a_fetched_job_is_reclaimed_at_the_invisibility_timeout() -> None:
    lone = LoneStore(StoreLimits(invisibility_ms=1000))
    queued(lone, "a")
    _, _, token = fetch(lone)
    assert lone.store.next_due()[0] == 1000
    lone.pass_time(999)
    assert token in lone.store.leases
    lone.pass_time(1)
    assert token not in lone.store.leases


def test_maintenance_drops_empty_queues_only(lone: LoneStore) -> None:
    queued(lone, "a", queue="taken")
    fetch(lone, "taken")
    queued(lone, "b", queue="full")
    queued(lone, "c", queue="empty")
    fetch(lone, "empty")
    lone.do(AckFetched(next(reversed(lone.store.leases))))
    lone.do(SetQueuePaused("paused", True))
    lone.worker("subscribed")
    assert lone.do(Maintain(MINUTE))[5] == 1
    assert list(lone.store.queues) == ["taken", "full", "paused", "subscribed"]


def test_expired_job_under_lease_is_kept_and_can_be_requeued(lone: LoneStore) -> None:
    create(lone, "a", 10)
    lone.do(AddToQueue("default", "a"))
    _, _, token = fetch(lone)
    lone.pass_time(10)
    assert "a" in lone.store.jobs
    lone.do(RequeueFetched(token))
    assert lone.job("a").expires_lt == 0
    assert fetch(lone)[0] == "a"


def test_expired_job_is_evicted_after_its_acknowledgement(lone: LoneStore) -> None:
    create(lone, "a", 10)
    lone.do(AddToQueue("default", "a"))
    _, _, token = fetch(lone)
    lone.pass_time(20)
    lone.do(AckFetched(token))
    assert lone.do(Maintain(MINUTE))[0] == 1


def test_expired_job_whose_lease_was_reclaimed_is_not_evicted_by_the_next_maintenance(
    lone: LoneStore,
) -> None:
    create(lone, "a", 10)
    lone.do(AddToQueue("default", "a"))
    fetch(lone)
    lone.advance(MINUTE)
    assert lone.do(Maintain(MINUTE))[:3] == (0, 0, 1)
    assert lone.do(Maintain(MINUTE))[:3] == (0, 0, 0)
    assert fetch(lone)[0] == "a"


def test_maintenance_reply_counts_evicted_and_reclaimed_jobs_separately(lone: LoneStore) -> None:
    queued(lone, "a", "b")
    fetch(lone)
    create(lone, "c", 10)
    lone.advance(MINUTE)
    assert lone.do(Maintain(MINUTE)) == (1, 0, 1, 0, 0, 0)


def test_fetched_job_cannot_be_completed_by_a_worker_report(lone: LoneStore) -> None:
    queued(lone, "a")
    _, _, token = fetch(lone)
    assert lone.reply(CompleteJob("a", token))[1] == "lease_lost"
    assert lone.do(AckFetched(token)) is True


def test_dispatched_job_cannot_be_acknowledged_by_the_storage_api(lone: LoneStore) -> None:
    lone.worker()
    lone.enqueue()
    grant = lone.take_grant()
    assert lone.do(AckFetched(grant.token)) is False
    assert lone.do(RequeueFetched(grant.token)) is False
    assert lone.do(RenewFetched(grant.token)) is False


def test_every_storage_api_call_has_a_handler() -> None:
    assert sorted(HANDLERS) == [*range(1, 34)]  # Number 34, `Maintain`, is handled by the kernel.


def test_job_that_was_fetched_outside_a_session_shows_no_worker(lone: LoneStore) -> None:
    queued(lone, "a")
    fetch(lone)
    ((_, row),) = lone.store.query("fetched_jobs", {"queue": "default"})
    assert row["lease"]["worker"] == ""


def test_job_that_loses_a_grant_and_a_fetch_at_once_is_quarantined_once() -> None:
    lone = LoneStore(StoreLimits(max_lost_deliveries=1))
    session = lone.worker(ttl_ms=MINUTE)
    (job_id,) = lone.enqueue()
    lone.do(AddToQueue("default", job_id))
    fetch(lone, session=session)
    lone.pass_time(MINUTE)
    assert [each.name for each in lone.job(job_id).states] == ["Enqueued", "Processing", "Quarantined"]
    assert not lone.store.leases
