"""What a batch and waiting jobs notice when its jobs are deleted."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore
from tests.support.store_and_model import RestartingPair

JOB = c.NewJob("job")
CALLBACKS = (c.NewJob("then", queue="idle"), c.NewJob("repair", queue="idle", on="failure"))


def completion(lone):
    grant = lone.take_grant()
    return c.CompleteJob(grant.job_id, grant.token)


def counts(lone, batch_id):
    row = lone.store.query("batch", {"batch_id": batch_id})
    return row["state"], row["pending"], row["succeeded"], row["deleted"]


@pytest.mark.parametrize(
    ("level", "ended", "states"),
    [
        (9, ("Failed", 0, 1, 1), ["Awaiting", "Enqueued"]),
        (10, ("Succeeded", 0, 2, 0), ["Enqueued", "Deleted"]),
    ],
)
def test_deleted_success_counts_for_its_batch(level, ended, states):
    lone = LoneStore(level=level)
    lone.worker()
    batch_id, (first, _), callbacks = lone.do(c.EnqueueBatch("import", (JOB, JOB), CALLBACKS))
    lone.do(completion(lone))
    lone.do(c.DeleteJob(first))
    lone.do(completion(lone))
    assert counts(lone, batch_id) == ended
    assert [*map(lone.state, callbacks)] == states


@pytest.mark.parametrize("deleted_at", [9, 10])
def test_deleted_success_is_pending_again_after_a_requeue(deleted_at):
    lone = LoneStore(StoreLimits(history_max=2), level=deleted_at)
    lone.worker()
    batch_id, (job_id,), _ = lone.do(c.EnqueueBatch("import", (JOB,)))
    lone.do(completion(lone))
    lone.do(c.DeleteJob(job_id))
    lone.raise_level(10)
    lone.do(c.RequeueJob(job_id))
    assert counts(lone, batch_id) == ("Pending", 1, 0, 0)
    lone.do(c.DeleteJob(job_id))
    assert counts(lone, batch_id) == ("Failed", 0, 0, 1)


@pytest.mark.parametrize(("level", "state"), [(9, "Deleted"), (10, "Enqueued")])
def test_continuation_is_released_although_its_parent_is_deleted_right_after_its_success(level, state):
    lone = LoneStore(level=level)
    worker = lone.worker()
    parent, child = lone.enqueue(JOB, c.NewJob("next", queue="idle", parent_id="#0"))
    lone.entry((worker, completion(lone)), (worker, c.DeleteJob(parent, ("Succeeded",))))
    assert lone.state(child) == state


@pytest.mark.parametrize(("level", "state"), [(9, "Enqueued"), (10, "Deleted")])
def test_first_command_of_a_cancel_starts_only_continuations_outside_of_the_batch(level, state):
    lone = LoneStore(StoreLimits(piece=1), level=level)
    chain = (JOB, JOB._replace(parent_id="#0"), JOB._replace(parent_id="#1", on="any"))
    batch_id, (first, _, last), _ = lone.do(c.EnqueueBatch("import", chain))
    (outside,) = lone.enqueue(JOB._replace(parent_id=first, on="any"))
    lone.do(c.CancelBatch(batch_id))
    lone.maintain()
    assert (lone.state(last), lone.state(outside)) == (state, "Enqueued")


@pytest.mark.parametrize("through", ["job", "batch"])
def test_cancel_starts_no_member_that_waits_for_another_through_an_outsider(through):
    pair = RestartingPair()
    pair.lt = 1
    pair.set_limits(piece=1)
    batch_id, (first,), _ = pair.do(c.EnqueueBatch("import", (JOB,)))
    other_id, (outsider,), _ = pair.do(c.EnqueueBatch("other", (JOB._replace(parent_id=first),)))
    parent_id = outsider if through == "job" else BATCH_REFERENCE + other_id
    (last,) = pair.jobs(1, batch_id=batch_id, parent_id=parent_id, on="any")
    pair.do(c.CancelBatch(batch_id))
    while pair.store.unresolved:
        pair.do(c.Maintain(60_000))
    assert [pair.store.jobs[each].state for each in (outsider, last)] == ["Deleted", "Deleted"]


def cancelled_count(pair, batch_id):
    total = after = 0
    while after is not None:
        count, after = pair.do(c.CancelBatch(batch_id, after))
        total += count
    return total


def test_cancel_does_not_free_an_ordered_key_for_a_later_member():
    pair = RestartingPair()
    pair.lt = 1
    pair.set_limits(piece=2)
    pair.worker(1)
    booking = JOB._replace(start=c.StartOptions("account", ordered="hold"))
    batch_id, (_, *waiting), _ = pair.do(c.EnqueueBatch("bookings", (booking,) * 5))
    assert cancelled_count(pair, batch_id) == 5
    assert [pair.store.jobs[each].deliveries for each in waiting] == [0] * 4


@pytest.mark.parametrize("on", ["success", "any"])
def test_cancel_counts_the_continuations_that_it_deletes_ahead_of_their_command(on):
    pair = RestartingPair()
    pair.lt = 1
    pair.set_limits(piece=2)
    chain = (JOB, *(JOB._replace(parent_id=f"#{at}", on=on) for at in range(6)))
    batch_id, _, _ = pair.do(c.EnqueueBatch("import", chain))
    assert cancelled_count(pair, batch_id) == 7


def test_member_that_is_restored_after_an_interrupted_cancel_starts():
    pair = RestartingPair()
    pair.lt = 1
    pair.set_limits(piece=1)
    (parent,) = pair.jobs(1)
    members = (JOB._replace(parent_id=parent, on="any"), JOB)
    batch_id, (waiting, _), _ = pair.do(c.EnqueueBatch("import", members))
    pair.do(c.CancelBatch(batch_id))
    pair.do(c.RestoreJob(waiting))
    assert pair.store.jobs[waiting].state == "Awaiting"
    pair.do(c.DeleteJob(parent))
    assert pair.store.jobs[waiting].state == "Enqueued"


@pytest.mark.parametrize(("level", "states"), [(9, ["Deleted", "Enqueued"]), (10, ["Enqueued", "Deleted"])])
def test_chain_continues_after_a_duplicate_whose_success_was_deleted(level, states):
    lone = LoneStore(level=level)
    lone.worker()
    once = JOB._replace(unique_key="import", unique_ms=60_000)
    (parent,) = lone.enqueue(once)
    lone.do(completion(lone))
    lone.do(c.DeleteJob(parent))
    following = c.NewJob("next", queue="idle", parent_id="#0")
    _, *children = lone.enqueue(once, following, following._replace(on="deleted"))
    assert [*map(lone.state, children)] == states


def test_continuation_of_a_deleted_success_can_be_restored():
    lone = LoneStore()
    lone.worker()
    parent, child = lone.enqueue(JOB, c.NewJob("next", queue="idle", parent_id="#0"))
    lone.do(c.DeleteJob(child))
    lone.do(completion(lone))
    lone.do(c.DeleteJob(parent))
    lone.do(c.RestoreJob(child))
    assert lone.state(child) == "Enqueued"
