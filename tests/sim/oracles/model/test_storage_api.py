"""The reference model knows the storage API: what it creates, moves, fetches, renews and locks."""

from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.store_and_model import pair, rejects, says

__all__ = ["pair"]  # re-exports the fixture


def create(job_id, queue="contract", expire_in_ms=10_000):
    return c.CreateJob(job_id, "task", b"", queue, (("p", "1"),), expire_in_ms)


def fetched(pair, *job_ids, session=0):
    """The tokens of created, enqueued and fetched jobs."""
    steps = [step for job_id in job_ids for step in (create(job_id), c.AddToQueue("contract", job_id))]
    pair.do(*steps)
    return [pair.do(c.FetchNext(("contract",)), session=session)[2] for _ in job_ids]


def test_model_follows_a_jobs_life_cycle_through_the_storage_api(pair):
    job_id = pair.do(create(""))
    steps = (
        c.SetJobState(job_id, "Enqueued", "", ()),
        c.PersistJob(job_id),
        c.AddToQueue("contract", job_id),
    )
    pair.do(c.Transaction((c.JobInState(job_id, ("",)),), steps))
    token = pair.do(c.FetchNext(("other", "contract")))[2]
    pair.do(c.SetJobParameter(job_id, "p", None), c.AddJobState(job_id, "Odd", "", ()), c.RenewFetched(token))
    done = (c.SetJobState(job_id, "Succeeded", "", ()), c.ExpireJob(job_id, 50), c.AckFetched(token))
    pair.do(c.Transaction((c.LeaseHeld(token),), done))
    pair.do(c.TryLock("r", "me", 50), c.TryLock("r", "you", 50), c.Unlock("r", "you"), c.Unlock("r", "me"))
    pair.model.compare(pair.store)
    pair.lt = 50
    assert pair.do(c.ExpireRecords()) == 1
    pair.model.compare(pair.store)


def test_dispatched_job_can_be_moved_by_the_storage_api(pair):
    """The worker that runs the job loses it."""
    session = pair.worker(1)
    pair.do(create("j", "default"), c.SetJobState("j", "Enqueued", "", ()), c.AddToQueue("default", "j"))
    pair.do(c.SetJobState("j", "Odd", "", ()))
    assert not pair.store.sessions[session].leases
    pair.do(c.AddToQueue("default", "j"), c.RequeueJob("j"))
    pair.do(c.CompleteJob("j", 0), session=session)  # refused, because 0 is not a token
    pair.do(c.FailJob("j", pair.store.jobs["j"].token, "E", "m", ""), session=session)
    pair.model.compare(pair.store)


def test_fetched_jobs_are_requeued_in_their_original_order_when_their_session_ends(pair):
    session = pair.worker(0)
    fetched(pair, "one", "two", session=session)
    pair.do(c.CloseSession(), session=session)
    pair.model.compare(pair.store)
    assert pair.do(c.FetchNext(("contract",)))[0] == "one"


def test_unrenewed_job_is_reclaimed_until_it_is_quarantined(pair):
    (token,) = fetched(pair, "j")
    for _ in range(9):
        pair.lt += 100
        assert pair.do(c.Maintain(100))[2] == 1
        token = pair.do(c.FetchNext(("contract",)))[2]
    pair.lt += 100
    pair.do(c.Maintain(100))
    assert pair.store.jobs["j"].state == "Quarantined"
    assert not pair.do(c.AckFetched(token))
    pair.model.compare(pair.store)


@pytest.mark.parametrize(
    ("command", "value"),
    [
        (create("j"), "k"),
        (c.SetJobState("j", "Odd", "", ()), False),
        (c.ExpireJob("nobody", 5), True),
        (c.FetchNext(("contract",)), ["j", "contract", 1 << 40]),
        (c.RenewFetched(5), True),
        (c.AckFetched(5), True),
        (c.TryLock("free", "me", 50), 0),
        (c.TryLock("held", "me", 50), 7),
        (c.Unlock("held", "me"), True),
    ],
)
def test_model_rejects_a_wrong_reply_to_a_storage_api_command(pair, command, value):
    fetched(pair, "j")
    pair.do(c.TryLock("held", "you", 500))
    rejects(lambda: pair.do(command, tamper=says((0, value))), "the store answers ")


def test_job_that_is_fetched_out_of_order_is_rejected(pair):
    pair.do(create("one"), create("two"), c.AddToQueue("contract", "one"), c.AddToQueue("contract", "two"))
    fetch = c.FetchNext(("contract",))
    rejects(lambda: pair.do(fetch, tamper=says((0, ["two", "contract", 1 << 40]))), "the store answers ")


@pytest.mark.parametrize("what", ["parameter", "history", "expiry", "lease", "owner"])
def test_model_rejects_a_store_whose_final_storage_api_data_differs(pair, what):
    (token,) = fetched(pair, "j")
    pair.do(c.SetJobState("j", "Odd", "", ()), c.TryLock("r", "me", 500))
    pair.model.compare(pair.store)
    store, job = pair.store, pair.store.jobs["j"]
    if what == "parameter":
        store.jobs["j"] = replace(job, parameters=(("p", "2"),))
    elif what == "history":
        store.jobs["j"] = replace(job, states=())
    elif what == "expiry":
        store.jobs["j"] = replace(job, expires_lt=0)
    elif what == "lease":
        store.leases.remove(store.leases[token])
    else:
        store.locks["r"].owner = "you"
    rejects(lambda: pair.model.compare(store))


def test_reads_of_job_data_are_checked_at_their_position_in_the_log(pair):
    pair.do(create("j"))
    first = pair.store.applied_index
    pair.do(c.SetJobParameter("j", "p", "2"), c.SetJobState("j", "Odd", "", ()))
    model, last = pair.model, pair.store.applied_index
    model.on_read("job", "j", first - 1, None)
    model.on_read("job", "j", first, {"state": None, "parameters": {"p": "1"}})
    model.on_read("job", "j", last, pair.store.query("job", {"job_id": "j"}))
    rejects(
        lambda: model.on_read("job", "j", last, {"state": "Odd", "parameters": {"p": "1"}}), "read of job j"
    )


def test_model_predicts_the_default_expiry_of_each_state(pair):
    made = pair.jobs(2, retention_ms=700)
    for job_id, state in zip((*made, pair.do(create("j"))), ("Deleted", "Odd", "Failed"), strict=True):
        pair.do(c.SetJobState(job_id, state, "", ()), c.ExpireJob(job_id, None), c.ExpireJob("nobody", None))
    pair.model.compare(pair.store)


def test_model_predicts_that_a_failed_job_which_holds_its_ordered_key_has_no_default_expiry(pair):
    pair.worker(1)
    (job_id,) = pair.jobs(1, start=c.StartOptions("line", ordered="hold"))
    pair.do(c.FailJob(job_id, pair.token(job_id), "Error", "why", "", final=True), c.ExpireJob(job_id, None))
    pair.model.compare(pair.store)
