"""Jobs that wait can get other arguments, and keep everything else."""

from dataclasses import replace

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    EditJob,
    EnqueueBatch,
    FetchNext,
    NewJob,
    RequeueJob,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from tests.support.lone_store import LoneStore
from tests.support.store_and_model import RestartingPair


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore(level=NEWEST)


def test_edited_job_keeps_its_queue_position_unique_key_batch_and_continuations(lone: LoneStore) -> None:
    _, members, _ = lone.do(EnqueueBatch("letters", (NewJob("t", b"old", unique_key="one"),)))
    first, (second, child) = (
        members[0],
        lone.enqueue(NewJob("t", b"old"), NewJob("t", b"old", parent_id="#0")),
    )
    for number, job_id in enumerate((first, second, child)):
        lone.do(EditJob(job_id, b"new %d" % number))
    assert lone.enqueue(NewJob("t", unique_key="one")) == (first,)
    worker = lone.worker(slots=3)
    grants = lone.take_grants()
    assert [(grant.job_id, grant.args) for grant in grants] == [(first, b"new 0"), (second, b"new 1")]
    lone.do(CompleteJob(second, grants[1].token, b""), worker)
    assert lone.take_grant().args == b"new 2"


def test_edited_scheduled_job_keeps_its_due_time(lone: LoneStore) -> None:
    (job_id,) = lone.enqueue(NewJob("t", b"old", delay_ms=1000))
    due_wt = lone.job(job_id).due_wt
    lone.do(EditJob(job_id, b"new"))
    assert (lone.state(job_id), lone.job(job_id).due_wt) == ("Scheduled", due_wt)


def test_running_fetched_or_succeeded_job_cannot_be_edited(lone: LoneStore) -> None:
    (fetched,) = lone.enqueue(NewJob("t", b"old"))
    assert lone.do(FetchNext(("default",)))[0] == fetched
    worker = lone.worker()
    (running,) = lone.enqueue(NewJob("t", b"old"))
    token = lone.take_grant().token
    for job_id in (running, fetched):
        with pytest.raises(Rejected, match="wrong_state"):
            lone.do(EditJob(job_id, b"new"))
    lone.do(CompleteJob(running, token, b""), worker)
    with pytest.raises(Rejected, match="Succeeded"):
        lone.do(EditJob(running, b"new"))
    with pytest.raises(Rejected, match="not_found"):
        lone.do(EditJob("0GHOSTGHOST00", b"new"))
    assert {job.spec.args for job in lone.store.jobs.values()} == {b"old"}


def test_edit_to_longer_arguments_needs_free_capacity() -> None:
    lone = LoneStore(replace(DEFAULT_LIMITS, max_state_bytes=4500), level=NEWEST)
    job_id, *_ = lone.enqueue(NewJob("t", b"x" * 1000), NewJob("t", b"x" * 1000))
    before = lone.store.state_bytes
    lone.do(EditJob(job_id, b"x" * 3000))
    assert lone.store.state_bytes == before + 2000
    with pytest.raises(Rejected, match="store_full"):
        lone.do(EditJob(job_id, b"x" * 3001))
    lone.do(EditJob(job_id, b""))
    assert lone.store.state_bytes == before - 1000


def test_level_3_refuses_the_edit_job_command() -> None:
    lone = LoneStore(level=3)
    (job_id,) = lone.enqueue(NewJob("t", b"old"))
    with pytest.raises(Rejected, match="bad_command"):
        lone.do(EditJob(job_id, b"new"))


def test_failed_job_can_be_edited_at_format_level_5_but_not_at_level_4() -> None:
    pair = RestartingPair(level=4)
    (job_id,) = pair.failed_jobs(1)
    assert pair.do(EditJob(job_id, b"new")) == "wrong_state"
    pair.raise_level(5)
    pair.worker(1)
    assert pair.do(EditJob(job_id, b"new")) is None
    assert pair.store.jobs[job_id].state == "Failed"
    pair.do(RequeueJob(job_id))
    assert (pair.store.jobs[job_id].state, pair.store.jobs[job_id].spec.args) == ("Processing", b"new")
