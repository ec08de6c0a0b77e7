"""The reference model knows batches: what is made, joined, cancelled and evicted."""

from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import RETRY, pair, rejects, says

MEMBER = c.NewJob("m", queue="default", retry=RETRY)

__all__ = ["pair"]  # re-exports the fixture


def make(pair, *members, on=("success", "failure", "any"), keep_ms=0):
    callbacks = tuple([c.NewJob("c", queue="after", on=each) for each in on])
    return pair.do(c.EnqueueBatch("b", members, callbacks, keep_ms))


def test_model_follows_the_life_cycle_of_batches(pair):
    empty = make(pair)
    members = (MEMBER, MEMBER._replace(parent_id="#0", on="any"))
    _, (first, second), _ = made = make(pair, *members, keep_ms=100)
    pair.do(c.EnqueueJobs((MEMBER._replace(batch_id=made[0], parent_id=f"batch#{empty[0]}"),)))
    pair.do(c.EnqueueJobs((c.NewJob("w", queue="after", parent_id=f"batch#{made[0]}", on="any"),)))
    pair.do(c.DeleteJob(first))
    pair.do(c.CancelBatch(made[0]))
    pair.model.compare(pair.store)
    pair.do(c.RequeueJob(second), c.DeleteJob(second), c.ExpireJob(second, 10))
    pair.lt = 10
    pair.do(c.ExpireRecords())
    pair.model.compare(pair.store)
    pair.lt = 110
    pair.do(c.ExpireRecords())
    pair.model.compare(pair.store)
    assert list(pair.store.batches) == [empty[0]]


def test_model_predicts_refusals_of_batches(pair):
    batch_id, _, _ = make(pair, MEMBER._replace(unique_key="k"))
    done, _, _ = make(pair)
    joins = MEMBER._replace(batch_id=batch_id)
    for jobs in (
        (joins._replace(unique_key="k"), joins._replace(unique_key="k")),
        (MEMBER._replace(unique_key="o"),),
        (joins._replace(unique_key="o"),),
        (joins._replace(parent_id=f"batch#{batch_id}"),),
        (MEMBER._replace(batch_id=done),),
        (MEMBER._replace(batch_id="0000000000009"),),
        (MEMBER._replace(parent_id="batch#0000000000009"),),
        (MEMBER._replace(parent_id=f"batch#{batch_id}", on="deleted"),),
    ):
        pair.do(c.EnqueueJobs(jobs))
    make(pair, MEMBER._replace(unique_key="k"))
    make(pair, MEMBER._replace(parent_id="nobody"))
    pair.do(c.CancelBatch("0000000000009"))
    pair.model.compare(pair.store)
    assert len(pair.store.batches) == 2


def test_model_rejects_a_store_that_refuses_a_valid_batch(pair):
    command = c.EnqueueBatch("b", (MEMBER,))
    rejects(lambda: pair.do(command, tamper=says((1, "store_full", ""))), "should create the batch")


def test_model_rejects_a_wrong_count_of_cancelled_batch_jobs(pair):
    batch_id, _, _ = make(pair, MEMBER)
    rejects(lambda: pair.do(c.CancelBatch(batch_id), tamper=says((0, (2, None)))), "the store answers ")


def test_wrong_counts_of_a_batch_are_rejected(pair):
    batch_id, _, _ = make(pair, MEMBER)
    batch = pair.store.batches[batch_id]
    pair.store.batches[batch_id] = batch._replace(pending=2)
    rejects(lambda: pair.model.compare(pair.store), "counts of batch")
    pair.store.batches[batch_id] = batch._replace(expires_lt=5)
    rejects(lambda: pair.model.compare(pair.store), "lets batch")
    del pair.store.batches[batch_id]
    rejects(lambda: pair.model.compare(pair.store), "batches")


def test_batch_is_kept_for_its_requested_retention(pair):
    batch_id, _, _ = make(pair, keep_ms=50)
    pair.lt = 49
    assert pair.do(c.ExpireRecords()) == 0
    pair.lt = 50
    assert pair.do(c.ExpireRecords()) == 1
    assert batch_id not in pair.store.batches
    pair.model.compare(pair.store)
