"""Only jobs that can still run have to end."""

import pytest

from quorker_core.jobs.commands.catalogue import EnqueueBatch, EnqueueJobs, FetchNext, SetJobState
from quorker_core.jobs.commands.new_job import NewJob, StartOptions
from quorker_sim.deployment.jobs_ahead import with_jobs_ahead
from quorker_sim.oracles.owed_jobs import OwedJobs
from tests.support.lone_store import LoneStore

ONE = StartOptions("k", 1)


def test_jobs_that_wait_for_an_abandoned_fetched_job_need_not_finish() -> None:
    lone = LoneStore()
    (held,) = lone.do(EnqueueJobs((NewJob("t", start=ONE),)))
    behind = (NewJob("t", start=ONE), NewJob("t", parent_id="#0"), NewJob("t"))
    waiting, child, plain = lone.do(EnqueueJobs(behind))
    owed = {waiting: "Enqueued", child: "Awaiting", plain: "Enqueued"}
    assert OwedJobs(lone.store, {held}).unfinished() == owed
    lone.do(FetchNext(("default",)))
    assert OwedJobs(lone.store, {held}).unfinished() == {plain: "Enqueued"}


def test_callbacks_that_wait_for_a_job_in_a_custom_state_need_not_finish() -> None:
    lone = LoneStore()
    _, (member,), (callback,) = lone.do(EnqueueBatch("b", (NewJob("t"),), (NewJob("t", on="any"),)))
    assert OwedJobs(lone.store, ()).unfinished()[callback] == "Awaiting"
    lone.do(SetJobState(member, "Odder", "", ()))
    assert OwedJobs(lone.store, {member}).unfinished() == {}


def test_question_about_a_callback_does_not_scan_all_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scenario asks about each callback, ten times in a simulated second."""
    lone = LoneStore()
    _, (member,), (callback,) = lone.do(EnqueueBatch("b", (NewJob("t"),), (NewJob("t"),)))
    lone.do(EnqueueBatch("other", (NewJob("t"),)))
    store = lone.store
    monkeypatch.setattr(type(store.jobs), "__iter__", lambda _: pytest.fail("all jobs are scanned"))
    assert OwedJobs(store, ()).is_owed(store.jobs[callback])
    assert [job.id for job in with_jobs_ahead(store, store.jobs[callback])] == [callback, member]
