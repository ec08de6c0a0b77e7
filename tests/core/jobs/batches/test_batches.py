"""Batches of jobs: created whole, counted as their members finish, callbacks fire once."""

from typing import Any

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.commands.bounds import ON, BadCommand
from quorker_core.jobs.commands.catalogue import (
    CancelBatch,
    CloseSession,
    CompleteJob,
    CreateJob,
    DeleteJob,
    EnqueueBatch,
    EnqueueJobs,
    ExpireJob,
    FailJob,
    RequeueJob,
    SetJobState,
    decode,
)
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy, grant_from_wire, grant_to_wire
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import FIRST_WT, LoneStore

pytestmark = pytest.mark.slow

DAY = 24 * 3600 * 1000
ONCE = RetryPolicy(0)
CONDITIONS: tuple[ON, ...] = ("success", "failure", "any")
MEMBER = NewJob("member", queue="members", retry=ONCE)


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore(StoreLimits(max_lost_deliveries=1))


class Made:
    """A batch with a callback for each condition."""

    def __init__(self, lone: LoneStore, *members: NewJob, conditions: tuple[ON, ...] = CONDITIONS) -> None:
        callbacks = tuple([NewJob("callback", queue="callbacks", on=on) for on in conditions])
        self._lone = lone
        self.id, self.members, self.callbacks = lone.do(EnqueueBatch("import", members, callbacks))

    @property
    def batch(self) -> JobBatch:
        return self._lone.store.batches[self.id]

    @property
    def counts(self) -> tuple[int, int, int, int, int]:
        each = self.batch
        return each.pending, each.succeeded, each.failed, each.deleted, each.quarantined

    @property
    def callback_states(self) -> str:
        """Return the states of the callbacks for success, failure and completion."""
        return " ".join(self._lone.state(job_id) for job_id in self.callbacks)

    def read(self) -> Any:
        return self._lone.store.query("batch", {"batch_id": self.id})


def run(lone: LoneStore, *, well: bool = True, queue: str = "members") -> str:
    """Run the first job of the queue on a worker that then closes its session."""
    session = lone.worker(queue)
    grant = lone.take_grant()
    report = (
        CompleteJob(grant.job_id, grant.token) if well else FailJob(grant.job_id, grant.token, "E", "", "")
    )
    lone.entry((session, report), (session, CloseSession()))
    return grant.job_id


# --- making ---


def test_batch_creates_its_jobs_and_its_callbacks(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER._replace(delay_ms=5))
    assert made.batch.name == "import"
    assert (made.batch.state, made.batch.total, made.counts) == ("Pending", 2, (2, 0, 0, 0, 0))
    assert (made.batch.created_wt, made.batch.completed_wt) == (FIRST_WT, 0)
    assert made.batch.callbacks == made.callbacks
    assert [lone.state(each) for each in made.members] == ["Enqueued", "Scheduled"]
    assert {lone.job(each).spec.batch_id for each in made.members} == {made.id}
    assert made.callback_states == "Awaiting Awaiting Awaiting"


def test_empty_batch_succeeds_at_once(lone: LoneStore) -> None:
    made = Made(lone)
    assert made.batch.state == "Succeeded"
    assert made.callback_states == "Enqueued Deleted Enqueued"


def test_job_of_a_batch_may_depend_on_jobs_inside_and_outside_the_batch(lone: LoneStore) -> None:
    (before,) = lone.enqueue(NewJob("before", queue="before"))
    made = Made(lone, MEMBER, MEMBER._replace(parent_id="#0"), MEMBER._replace(parent_id=before))
    assert [lone.state(each) for each in made.members] == ["Enqueued", "Awaiting", "Awaiting"]
    lone.do(DeleteJob(before))
    assert made.counts == (2, 0, 0, 1, 0)


def test_batch_jobs_whose_condition_cannot_be_met_count_as_deleted(lone: LoneStore) -> None:
    (before,) = lone.enqueue(NewJob("before", queue="before"))
    lone.do(DeleteJob(before))
    made = Made(lone, MEMBER._replace(parent_id=before), MEMBER._replace(parent_id=before))
    assert (made.batch.state, made.counts) == ("Failed", (0, 0, 0, 2, 0))
    assert made.callback_states == "Awaiting Enqueued Enqueued"


REFUSED: list[tuple[EnqueueBatch, str]] = [
    (EnqueueBatch("b", (MEMBER, MEMBER._replace(parent_id="ghost"))), "not_found"),
    (EnqueueBatch("b", (MEMBER._replace(parent_id="#0"),)), "not_found"),
    (EnqueueBatch("b", (MEMBER, MEMBER._replace(unique_key="k"))), "key_held"),
    (EnqueueBatch("b", (MEMBER,), (NewJob("c", unique_key="k"),)), "key_held"),
    (EnqueueBatch("b", (MEMBER._replace(unique_key="n"),), (NewJob("c", unique_key="n"),)), "key_held"),
    (EnqueueBatch("b", (MEMBER,), (NewJob("c", unique_key="n"), NewJob("d", unique_key="n"))), "key_held"),
    (EnqueueBatch("b", (MEMBER,) * 4), "store_full"),
    (EnqueueBatch("b", (MEMBER,) * 3, (NewJob("c"),)), "store_full"),
    (EnqueueBatch("b", (MEMBER, MEMBER._replace(queue="fresh")), (NewJob("c", queue="too"),)), "store_full"),
]


@pytest.mark.parametrize(("command", "reason"), REFUSED)
def test_refused_batch_changes_nothing(command: EnqueueBatch, reason: str) -> None:
    lone = LoneStore(StoreLimits(max_jobs=4, max_queues=2))
    lone.enqueue(NewJob("holder", queue="members", unique_key="k"))
    before = lone.store.query("statistics", {})
    reply = lone.reply(command)
    assert reply[:2] == (1, reason)
    assert lone.store.query("statistics", {}) == before
    assert (len(lone.store.batches), len(lone.store.jobs)) == (0, 1)


def test_expired_unique_key_does_not_block_a_batch(lone: LoneStore) -> None:
    lone.enqueue(NewJob("holder", unique_key="k", unique_ms=100))
    lone.advance(100)
    assert Made(lone, MEMBER._replace(unique_key="k")).batch.total == 1


def test_number_of_batches_is_limited() -> None:
    lone = LoneStore(StoreLimits(max_batches=1))
    Made(lone, MEMBER)
    with pytest.raises(Rejected, match="1 batches of 1"):
        Made(lone, MEMBER)


MALFORMED: list[Any] = [
    [89, "", []],
    [89, "n" * 201, []],
    [89, "n", [["a"]] * 1001],
    [89, "n", [], [["a"]] * 17],
    [89, "n", [["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "success", [], [], 0, "0000000000001"]]],
    [89, "n", [], [["a", b"", "q", 0, 0, None, 0, None, "", 0, "0000000000001"]]],
    [89, "n", [], [["a", b"", "q", 0, 0, None, 0, None, "", 0, "", "deleted"]]],
    [90, ""],
    [90, "0000000000001", -1],
    [90, "batch#0000000"],
]


@pytest.mark.parametrize("wire", MALFORMED)
def test_malformed_batch_commands_are_refused(wire: Any) -> None:
    with pytest.raises(BadCommand):
        decode(wire)


# --- ending ---


def test_success_callback_fires_after_the_last_success(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER)
    run(lone)
    assert made.callback_states == "Awaiting Awaiting Awaiting"
    run(lone)
    assert (made.batch.state, made.counts) == ("Succeeded", (0, 2, 0, 0, 0))
    assert made.callback_states == "Enqueued Deleted Enqueued"
    assert made.batch.completed_wt == lone.job(made.callbacks[0]).states[-1].at_wt


def test_failure_callback_fires_when_all_jobs_of_the_batch_have_finished(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER)
    run(lone, well=False)
    assert made.callback_states == "Awaiting Awaiting Awaiting"
    run(lone)
    assert (made.batch.state, made.counts) == ("Failed", (0, 1, 1, 0, 0))
    assert made.callback_states == "Awaiting Enqueued Enqueued"


def test_batch_job_that_will_be_retried_is_still_pending(lone: LoneStore) -> None:
    made = Made(lone, MEMBER._replace(retry=RetryPolicy(1, (10,))))
    session = lone.worker("members")
    grant = lone.take_grant()
    lone.do(FailJob(grant.job_id, grant.token, "E", "", ""), session)
    assert made.counts == (1, 0, 0, 0, 0)
    lone.pass_time(10)
    lone.do(CompleteJob(grant.job_id, lone.take_grant().token), session)
    assert made.batch.state == "Succeeded"


def test_requeued_failure_that_succeeds_fires_the_success_callback_once(
    lone: LoneStore,
) -> None:
    made = Made(lone, MEMBER)
    failed = run(lone, well=False)
    assert made.callback_states == "Awaiting Enqueued Enqueued"
    lone.do(RequeueJob(failed))
    assert (made.batch.state, made.counts, made.batch.completed_wt) == ("Pending", (1, 0, 0, 0, 0), 0)
    run(lone)
    assert made.batch.state == "Succeeded"
    assert made.callback_states == "Enqueued Enqueued Enqueued"
    assert [len(lone.job(each).states) for each in made.callbacks] == [2, 2, 2]


def test_deleted_or_quarantined_batch_job_is_not_a_success(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER)
    lone.do(DeleteJob(made.members[0]))
    lone.worker("members", ttl_ms=1000)
    lone.pass_time(1000)
    assert (made.batch.state, made.counts) == ("Failed", (0, 0, 0, 1, 1))
    assert made.callback_states == "Awaiting Enqueued Enqueued"


def test_batch_job_deleted_and_requeued_in_one_log_entry_is_still_pending(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    lone.entry((0, DeleteJob(made.members[0])), (0, RequeueJob(made.members[0])))
    assert made.callback_states == "Awaiting Awaiting Awaiting"
    run(lone)
    assert made.callback_states == "Enqueued Deleted Enqueued"


def test_succeeded_batch_job_that_is_deleted_still_counts_as_succeeded(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER)
    lone.do(DeleteJob(run(lone)))
    run(lone)
    assert (made.batch.state, made.counts) == ("Succeeded", (0, 2, 0, 0, 0))


def test_state_set_by_the_storage_api_counts_in_the_batch_of_the_job(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, MEMBER, MEMBER)
    for job_id, state in zip(made.members, ("Succeeded", "Failed", "Odd"), strict=True):
        lone.do(SetJobState(job_id, state, "", ()))
    assert made.counts == (1, 1, 1, 0, 0)
    lone.do(SetJobState(made.members[2], "Quarantined", "", ()))
    assert made.callback_states == "Awaiting Enqueued Enqueued"


def test_callback_set_to_awaiting_by_the_storage_api_is_resolved_again(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    run(lone)
    lone.do(SetJobState(made.callbacks[0], "Awaiting", "", ()))
    assert lone.state(made.callbacks[0]) == "Enqueued"


def test_pending_batch_job_that_expires_counts_as_deleted_at_level_3() -> None:
    lone = LoneStore(level=3)
    made = Made(lone, MEMBER, MEMBER)
    lone.do(ExpireJob(made.members[0], 10))
    lone.pass_time(10)
    assert made.counts == (1, 0, 0, 1, 0)
    lone.do(CreateJob(made.members[1], "another", b"", "members", (), 1000))
    assert made.counts == (0, 0, 0, 2, 0)
    lone.do(SetJobState(made.members[1], "Succeeded", "", ()))
    assert made.counts == (0, 0, 0, 2, 0)  # the id belongs to another job


# --- jobs that wait for a batch ---


def test_job_may_wait_for_a_batch(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    (waiting,) = lone.enqueue(NewJob("after", queue="after", parent_id=made.batch.reference))
    details: Any = lone.store.query("job_details", {"job_id": waiting})
    assert details["parent"] == {"id": made.batch.reference, "state": "Pending"}
    run(lone)
    assert lone.state(waiting) == "Enqueued"
    late, hopeless = lone.enqueue(
        NewJob("late", queue="after", parent_id=made.batch.reference),
        NewJob("late", queue="after", parent_id=made.batch.reference, on="failure"),
    )
    assert (lone.state(late), lone.state(hopeless)) == ("Enqueued", "Deleted")


def test_waiting_for_an_unknown_batch_or_its_deletion_is_refused(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    assert lone.reply(EnqueueJobs((NewJob("a", parent_id="batch#0000000000001"),)))[1] == "not_found"
    never = NewJob("a", parent_id=made.batch.reference, on="deleted")
    assert lone.reply(EnqueueJobs((never,)))[1] == "wrong_condition"


def test_batch_may_wait_for_a_batch(lone: LoneStore) -> None:
    first = Made(lone, MEMBER)
    second = Made(lone, MEMBER._replace(queue="after", parent_id=first.batch.reference))
    run(lone)
    assert lone.state(second.members[0]) == "Enqueued"
    run(lone, queue="after")
    assert second.batch.state == "Succeeded"


def test_many_callbacks_of_a_batch_are_enqueued_over_several_log_entries() -> None:
    lone = LoneStore(StoreLimits(piece=2))
    made = Made(lone, MEMBER, conditions=("success",) * 5)
    session = lone.worker("members")
    lone.do(CompleteJob(made.members[0], lone.take_grant().token), session)
    assert made.callback_states.count("Enqueued") == 2
    assert lone.maintain() > 0
    assert made.callback_states.count("Enqueued") == 5


# --- joining ---


def test_job_may_join_a_batch_until_it_finished(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    joins = MEMBER._replace(batch_id=made.id)
    lone.enqueue(joins, NewJob("other"), joins)
    assert made.counts == (3, 0, 0, 0, 0)
    for _ in range(3):
        run(lone)
    assert made.batch.state == "Succeeded"
    assert lone.reply(EnqueueJobs((joins,))) == (1, "batch_ended", f"batch {made.id} is Succeeded")
    assert lone.reply(EnqueueJobs((joins._replace(batch_id="0000000000001"),)))[1] == "not_found"


def test_job_cannot_join_a_batch_if_its_unique_key_is_held_or_it_waits_for_that_batch(
    lone: LoneStore,
) -> None:
    made = Made(lone, MEMBER._replace(unique_key="k"))
    lone.enqueue(NewJob("other", unique_key="o"))
    joins = MEMBER._replace(batch_id=made.id)
    assert lone.reply(EnqueueJobs((joins, joins._replace(unique_key="o"))))[1] == "key_held"
    itself = joins._replace(parent_id=made.batch.reference)
    assert lone.reply(EnqueueJobs((itself,)))[1] == "waits_for_itself"
    assert made.counts == (1, 0, 0, 0, 0)


def test_duplicate_unique_key_in_a_batch_reuses_the_earlier_job(lone: LoneStore) -> None:
    """A duplicate unique key within a batch refused the whole batch, and the message blamed a
    job that does not exist."""
    unique = MEMBER._replace(unique_key="k")
    made = Made(lone, unique, MEMBER, unique, MEMBER._replace(parent_id="#2"))
    assert made.members[0] == made.members[2]
    assert made.counts == (3, 0, 0, 0, 0)
    assert lone.store.jobs[made.members[3]].spec.parent_id == made.members[0]


def test_job_that_joins_a_batch_reuses_the_batch_job_with_the_same_unique_key(lone: LoneStore) -> None:
    made, other = Made(lone, MEMBER._replace(unique_key="k")), Made(lone, MEMBER)
    joins = MEMBER._replace(batch_id=made.id)
    again = (joins._replace(unique_key="k"), joins._replace(unique_key="n"), joins._replace(unique_key="n"))
    first, second, third = lone.enqueue(*again)
    assert (first, second) == (made.members[0], third)
    assert made.counts == (2, 0, 0, 0, 0)
    assert lone.enqueue(*again) == (first, second, third)
    elsewhere = MEMBER._replace(batch_id=other.id, unique_key="n")
    assert lone.reply(EnqueueJobs((elsewhere,)))[1] == "key_held"
    both = (joins._replace(unique_key="x"), elsewhere._replace(unique_key="x"))
    assert lone.reply(EnqueueJobs(both))[1] == "key_held"
    assert (made.counts, other.counts) == ((2, 0, 0, 0, 0), (1, 0, 0, 0, 0))


def test_grant_of_a_batch_job_names_its_batch(lone: LoneStore) -> None:
    made = Made(lone, MEMBER)
    lone.worker("members")
    grant = lone.take_grant()
    assert grant.batch_id == made.id
    assert grant_from_wire(grant_to_wire(grant)) == grant
    plain = grant._replace(batch_id="")
    assert len(grant_to_wire(plain)) == plain._fields.index("batch_id")
    assert grant_from_wire(grant_to_wire(plain)) == plain


def test_grant_of_a_callback_job_names_its_batch_as_the_parent(lone: LoneStore) -> None:
    """The callback is not a member of that batch."""
    made = Made(lone)
    lone.worker("callbacks")
    grant = lone.take_grant()
    assert (grant.parent_id, grant.batch_id) == (f"batch#{made.id}", "")
    assert grant_from_wire(grant_to_wire(grant)) == grant


# --- cancelling ---


def test_batch_is_cancelled_in_chunks() -> None:
    lone = LoneStore(StoreLimits(piece=2))
    made = Made(lone, MEMBER, MEMBER, MEMBER, MEMBER, MEMBER)
    run(lone)
    lone.worker("members")
    assert lone.take_grant().job_id == made.members[1]
    deleted, after = lone.do(CancelBatch(made.id))
    assert (deleted, [each.job_id for each in lone.take_cancels()]) == (1, [made.members[1]])
    deleted, after = lone.do(CancelBatch(made.id, after))
    assert deleted == 2
    assert lone.do(CancelBatch(made.id, after)) == (1, None)
    assert made.counts == (0, 1, 0, 4, 0)
    lone.maintain()
    assert made.callback_states == "Awaiting Enqueued Enqueued"


def test_cancelling_an_unknown_batch_is_refused(lone: LoneStore) -> None:
    assert lone.reply(CancelBatch("0000000000001"))[1] == "not_found"


# --- expiring ---


def test_expired_batch_jobs_stay_in_the_counts_at_level_3() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=1000, failed_ttl_ms=10 * DAY), level=3)
    made = Made(lone, MEMBER, MEMBER)
    run(lone)
    lone.pass_time(1000)
    run(lone, well=False)
    assert made.counts == (0, 1, 1, 0, 0)
    assert made.members[0] not in lone.store.jobs


def test_at_level_8_an_expired_batch_deletes_jobs_that_wait_for_it() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=DAY, failed_ttl_ms=2 * DAY, piece=2), level=8)
    made = Made(lone, MEMBER, conditions=("success",) * 3)
    run(lone, well=False)
    lone.pass_time(2 * DAY - 1)
    assert made.callback_states == "Awaiting Awaiting Awaiting"
    lone.pass_time(1)
    assert made.id not in lone.store.batches
    assert made.callback_states == "Deleted Deleted Deleted"
    assert lone.store.query("batch", {"batch_id": made.id}) is None


def test_succeeded_batch_expires_after_its_retention_and_a_pending_batch_never_expires() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=DAY, failed_ttl_ms=2 * DAY))
    pending, made = Made(lone, MEMBER._replace(queue="never")), Made(lone, MEMBER)
    run(lone)
    lone.pass_time(DAY)
    assert list(lone.store.batches) == [pending.id]
    lone.pass_time(100 * DAY)
    assert list(lone.store.batches) == [pending.id]
    # The batch is gone, so the callback waits for nothing.
    lone.do(SetJobState(made.callbacks[0], "Awaiting", "", ()))
    assert lone.state(made.callbacks[0]) == "Awaiting"


def test_requeueing_a_job_of_an_expired_batch_changes_no_batch() -> None:
    lone = LoneStore(StoreLimits(succeeded_ttl_ms=DAY))
    made = Made(lone, MEMBER._replace(retention_ms=3 * DAY))
    run(lone)
    lone.pass_time(2 * DAY)
    assert not lone.store.batches
    lone.do(RequeueJob(made.members[0]))
    assert run(lone) == made.members[0]
    page: Any = lone.store.query("jobs_by_batch", {"batch_id": made.id})
    assert [row["id"] for row in page["rows"]] == [made.members[0]]


# --- reading ---


def test_batch_query_shows_its_callbacks(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, conditions=("success",))
    run(lone)
    told = made.read()
    assert (told["name"], told["state"], told["total"], told["succeeded"]) == ("import", "Succeeded", 1, 1)
    assert told["callbacks"] == [
        {"id": made.callbacks[0], "task": "callback", "on": "success", "state": "Enqueued"}
    ]
    assert told["expires_in_ms"] == DAY
    lone.do(ExpireJob(made.callbacks[0], 10))
    lone.pass_time(10)
    assert made.read()["callbacks"][0]["state"] is None


def test_batches_and_their_jobs_are_listed_in_pages(lone: LoneStore) -> None:
    ids = [Made(lone, MEMBER, MEMBER, MEMBER).id for _ in range(5)]
    first: Any = lone.store.query("batches", {"count": 2})
    assert [row["id"] for row in first["rows"]] == ids[:2:-1]
    assert first["total"] == 5
    second: Any = lone.store.query("batches", {"count": 4, "after": first["next"]})
    assert ([row["id"] for row in second["rows"]], second["next"]) == (ids[2::-1], None)
    oldest: Any = lone.store.query("batches", {"count": 2, "newest_first": False, "start": 1})
    assert [row["id"] for row in oldest["rows"]] == ids[1:3]
    members: Any = lone.store.query("jobs_by_batch", {"batch_id": ids[1], "count": 2, "newest_first": False})
    rest: Any = lone.store.query(
        "jobs_by_batch", {"batch_id": ids[1], "newest_first": False, "after": members["next"]}
    )
    assert (len(members["rows"]), len(rest["rows"]), members["total"]) == (2, 1, 3)


def test_batch_graph_lists_jobs_then_continuations_then_callbacks(lone: LoneStore) -> None:
    made = Made(lone, MEMBER, NewJob("next", parent_id="#0"), MEMBER)
    (other,) = lone.enqueue(NewJob("other", parent_id=made.members[2]))
    rows = lone.store.query("batch_graph", {"batch_id": made.id})
    assert [(row["id"], row["part"]) for row in rows] == [
        *((member, "member") for member in made.members),
        (other, "continuation"),
        *((callback, "callback") for callback in made.callbacks),
    ]
    assert [row["parent_id"] for row in rows[:4]] == ["", made.members[0], "", made.members[2]]
    assert [row["part"] for row in lone.store.query("batch_graph", {"batch_id": made.id, "count": 1})] == [
        "member", "continuation", "callback", "callback", "callback",
    ]  # fmt: skip
    assert lone.store.query("batch_graph", {"batch_id": "unknown"}) == []
