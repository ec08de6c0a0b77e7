"""However a saga ends, its children end first and its steps are undone afterwards."""

import sys
from contextlib import suppress

import pytest

from quorker import NO_RETRY, Filter, InvalidInput, JobFailed, JobPending, Retry, StepFailed, current_job

pytestmark = pytest.mark.slow


@pytest.fixture
def ship(app, calls):
    @app.task
    def ship(what="ship"):
        calls.append(what)

    return ship


class DeleteWhenWoken(Filter):
    def performing(self, attempt):
        if self.has_run:
            attempt.cancel("the customer is gone")
        self.has_run = True

    has_run = False


class DeleteFailed(Filter):
    def electing(self, election):
        if election.failure is not None:
            election.delete("it is hopeless")


ENDINGS = {
    "cancel": ({}, "Deleted"),
    "wait times out": ({}, "Failed"),
    "last attempt": ({"retry": Retry(max=1, delays=[1])}, "Failed"),
    "deleted after the last attempt": ({"retry": Retry(max=0, on_exceed="delete")}, "Deleted"),
    "exit": ({"retry": NO_RETRY}, "Failed"),
    "result is not stored": ({}, "Failed"),
    "deadline": ({"deadline": "30m"}, "Failed"),
    "filter before the run": ({}, "Deleted"),
    "filter after a failure": ({"filters": [DeleteFailed()]}, "Deleted"),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({}, ["charge", "undo charge"]),
        ({"children": "wait"}, ["charge", "ship", "undo charge"]),
        ({"children": "leave"}, ["charge", "undo charge", "ship"]),
    ],
)
def test_child_jobs_end_before_the_steps_of_their_parent_are_undone(
    app, store, note, ship, calls, ending, policy, expected
):
    options, state = ENDINGS[ending]
    filters = {"filters": [DeleteWhenWoken()]} if ending == "filter before the run" else {}

    @app.task(durable=True, **options, **policy, **filters)
    def flow():
        note("charge")
        child = ship.using(delay="2h").enqueue()
        with suppress(JobPending if ending != "wait times out" else ()):
            child.result(timeout="1h")
        if ending == "exit":
            sys.exit(1)
        return object() if ending == "result is not stored" else 1 / 0

    job = flow.enqueue()
    store.run("10m")
    assert ending != "cancel" or job.cancel()
    store.run("3h")
    assert (job.state(), calls) == (state, expected)


@pytest.mark.parametrize(
    ("policy", "fate", "expected"),
    [
        ({}, "children_cancelled", ["undo pack"]),
        ({"children": "cancel"}, "children_cancelled", ["undo pack"]),
        ({"children": "wait"}, "children_left", ["ship"]),
        ({"children": "leave"}, "children_left", ["ship"]),
    ],
)
def test_deleting_a_durable_job_follows_its_policy_for_child_jobs_and_counts_steps_not_undone(
    app, store, note, ship, calls, policy, fate, expected
):
    @app.task(durable=True)
    def pack():
        note("pack")
        current_job.sleep("1h")

    @app.task(durable=True, **policy)
    def flow():
        ship.using(delay="2h").enqueue("committed")
        current_job.commit()
        note("charge")
        ship.using(after=current_job.id, on="deleted").enqueue("continuation")
        app.results([pack.enqueue(), ship.using(delay="1h").enqueue()])

    job = flow.enqueue()
    store.drain()
    assert (job.delete(), job.state()) == (True, "Deleted")
    assert app.monitoring.job(job.id).history[0].data == {"steps_not_undone": 1, fate: 2}
    store.run("3h")
    assert sorted(calls) == sorted(["charge", "pack", "continuation", "committed", *expected])


def test_restore_brings_back_the_children_of_a_deleted_job(app, store, ship, calls):
    job = app.task(durable=True, name="flow")(lambda: ship.using(delay=60).enqueue().result()).enqueue()
    store.drain()
    assert job.delete()
    assert job.restore()
    store.run(61)
    assert (job.state(), calls) == ("Succeeded", ["ship"])


def test_durable_job_without_steps_to_undo_is_deleted_at_once_by_a_filter(app, store):
    app.task(durable=True, filters=[DeleteFailed()], name="flow")(lambda: 1 / 0).enqueue()
    store.drain()
    assert [(row.state, row.reason) for row in store.jobs()] == [("Deleted", "it is hopeless")]


def test_job_failed_by_a_filter_undoes_only_the_steps_after_its_commit_call(app, store, note, calls):
    @app.task(durable=True, filters=[DeleteFailed()])
    def flow():
        note("a")
        current_job.commit()
        note("b")
        raise KeyError

    with pytest.raises(JobFailed, match="KeyError"):
        flow.enqueue().result()
    assert calls == ["a", "b", "undo b"]


@pytest.mark.parametrize(("policy", "shipped"), [({}, 1), ({"children": "cancel"}, 0)])
def test_failed_job_without_undo_steps_keeps_its_child_jobs_by_default(
    app, store, ship, calls, policy, shipped
):
    @app.task(durable=True, retry=NO_RETRY, **policy)
    def flow():
        ship.using(delay=60).enqueue()
        assert "fixed" in calls

    job = flow.enqueue()
    store.run(61)
    assert (job.state(), calls) == ("Failed", ["ship"] * shipped)
    calls.append("fixed")
    job.requeue()
    store.run(61)
    assert (job.state(), calls.count("ship")) == ("Succeeded", 1)


def test_failed_job_keeps_child_jobs_enqueued_before_its_commit_call_or_to_handle_its_failure(
    app, store, note, ship, calls
):
    later = ship.using(delay=60)

    @app.task(durable=True)
    def flow():
        later.enqueue("committed")
        current_job.commit()
        note("a")
        ship.using(after=current_job.id, on="failure").enqueue("continuation")
        later.enqueue("cancelled")
        try:
            app.step(lambda: 1 / 0, retry=NO_RETRY)()
        except StepFailed:
            later.enqueue("apology")
            raise

    flow.enqueue()
    store.run(61)
    assert sorted(calls) == ["a", "apology", "committed", "continuation", "undo a"]


def test_undo_gets_the_result_of_its_step(app, store, calls):
    def refund(order, result):
        calls.append((order, result))

    @app.step(undo=refund, retry=NO_RETRY)
    def charge(order) -> set[int]:
        return {12 // order}

    @app.step(undo=lambda result: calls.append(result))
    def argument_by_another_name(order): ...

    @app.task(durable=True)
    def flow():
        argument_by_another_name(5)
        charge(3)
        charge(0)

    flow.enqueue()
    store.drain()
    assert calls == [(0, None), (3, {4}), 5]


@pytest.mark.parametrize("has_undo", [False, True])
def test_job_deadline_includes_the_time_of_all_waits_and_restarts_after_a_requeue(
    app, store, note, calls, has_undo
):
    @app.task(durable=True, deadline="1h")
    def flow():
        note("a") if has_undo else app.step(calls.append)("a")
        current_job.sleep("40m")
        current_job.receive("paid")

    job = flow.enqueue()
    for _ in range(2):
        store.run("59m")
        assert job.state() == "Awaiting"
        store.run("2m")
        with pytest.raises(JobFailed, match=r"TimeoutError.*deadline of 3600 s"):
            job.result()
        job.requeue()
    job.signal("paid")
    store.run("41m")
    assert (job.state(), calls) == ("Succeeded", ["a", "undo a"] * 2 + ["a"] if has_undo else ["a"])


@pytest.mark.parametrize(
    "options",
    [
        {"deadline": 5},
        {"children": "wait"},
        {"durable": True, "deadline": 0},
        {"durable": True, "children": ""},
    ],
)
def test_invalid_options_of_a_durable_task_are_refused(app, options):
    with pytest.raises(InvalidInput, match=list(options)[-1]):
        app.task(**options)
