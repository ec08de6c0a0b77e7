"""Cancelling, undoing and requeueing durable jobs."""

import pytest

from quorker import NO_RETRY, InvalidInput, JobFailed, current_job


def test_cancel_undoes_children_and_then_steps_newest_first(app, store, note, calls):
    @app.task(durable=True)
    def child():
        note("c")
        current_job.receive("never")

    @app.task(durable=True)
    def flow():
        note("a")
        note("b")
        child.enqueue().result()

    job = flow.enqueue()
    store.drain()
    assert job.cancel()
    store.drain()
    assert (job.state(), calls) == ("Deleted", ["a", "b", "c", "undo c", "undo b", "undo a"])


def test_job_that_is_cancelled_during_a_step_does_not_start_the_next_step(app, store, note, calls):
    @app.step
    def cancel_job():
        assert app.job(current_job.id).cancel()

    @app.task(durable=True)
    def flow():
        cancel_job()
        note("a")

    job = flow.enqueue()
    store.drain()
    assert (job.state(), calls) == ("Deleted", ["undo a"])


def test_failure_undoes_only_the_steps_that_ran_after_the_last_commit_call(app, store, note, calls):
    @app.task(durable=True, retry=NO_RETRY)
    def flow():
        note("a")
        current_job.commit()
        note("b")
        raise ValueError(current_job.receive("why"))

    job = flow.enqueue()
    store.drain()
    assert not job.cancel()
    job.signal("why", "sold out")
    with pytest.raises(JobFailed, match="ValueError: sold out"):
        job.result()
    assert (job.state(), calls) == ("Failed", ["a", "b", "undo b"])


def test_failed_undo_quarantines_the_job_and_a_requeue_runs_the_undo_again(app, store, calls):
    @app.step(retry=NO_RETRY)
    def release():
        calls.append(current_job.step_id)
        assert len(calls) > 2, "warehouse is down"

    @app.step(undo=release, retry=NO_RETRY)
    def reserve():
        calls.append(current_job.step_id)
        raise TimeoutError

    @app.task(durable=True)
    def flow():
        reserve()

    job = flow.enqueue()
    with pytest.raises(JobFailed, match="warehouse is down"):
        job.result()
    assert job.state() == "Quarantined"
    job.requeue()
    store.drain()
    assert (job.state(), calls) == ("Failed", calls[:1] * 3)


def test_job_is_quarantined_if_its_replay_fails_before_reaching_the_steps_to_undo(app, store, note, calls):
    @app.task(durable=True)
    def flow():
        assert not calls
        note("a")
        current_job.receive("never")

    job = flow.enqueue()
    store.drain()
    job.cancel()
    store.drain()
    assert (job.state(), calls) == ("Quarantined", ["a"])


def test_requeue_keeps_step_ids_but_requeue_with_from_step_gives_the_repeated_step_a_new_id(
    app, store, calls
):
    @app.step(retry=NO_RETRY)
    def work():
        calls.append(current_job.step_id)
        assert len(calls) != 2

    @app.task(durable=True)
    def flow():
        work()
        work()

    job = flow.enqueue()
    store.drain()
    assert job.state() == "Failed"
    job.requeue()
    job.result()
    with pytest.raises(InvalidInput, match="the step is empty"):
        job.requeue(from_step="")
    job.requeue(from_step="work#2")
    job.result()
    assert [calls.index(each) for each in calls] == [0, 1, 1, 3]


def test_step_recorded_before_a_requeue_is_undone_with_its_original_step_id(app, store, calls):
    def note_id():
        calls.append(current_job.step_id)

    @app.task(durable=True)
    def flow():
        app.step(note_id, undo=note_id)()
        current_job.sleep(60)

    job = flow.enqueue()
    store.drain()
    assert job.requeue(from_step="sleep#1")
    store.drain()
    job.cancel()
    store.drain()
    assert calls == calls[:1] * 2
