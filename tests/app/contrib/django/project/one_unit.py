"""A transaction is one unit: its enqueues and its changes of jobs. `test_in_project.py` runs these
tests."""

# Django must be set up before models are imported

import json
from contextlib import ExitStack
from itertools import product
from typing import Any

import django
import pytest

django.setup()

from asgiref.sync import async_to_sync
from django.db import connections, transaction
from django.http import JsonResponse
from django.test import TestCase
from store.jobs import app
from store.tasks import app_echo, echo

from quorker import App, BatchNotFound, InvalidInput, JobNotFound, NotApplied, current_job
from quorker.client import commit_requests, django_transactions
from quorker.contrib.django import QuorkerBackend, enqueue_on_commit, enqueue_on_commit_of
from quorker.contrib.django.results import return_values_can_be_set
from quorker.testing.memory_gateway import MemoryGateway
from quorker_core.errors import ConfigurationError
from quorker_transport import assumptions

NO_JOB = "0000000000ZZZ"
reminder = app_echo.using(delay="1d")


@pytest.fixture
def quorker_app():
    return app


@pytest.fixture
def requests(quorker, monkeypatch):
    sent = []
    send = MemoryGateway.request_blocking
    monkeypatch.setattr(
        MemoryGateway,
        "request_blocking",
        lambda gateway, request: (sent.append(request), send(gateway, request))[1],
    )
    return sent


def states(quorker):
    return [(job.args[0], job.state) for job in quorker.jobs()]


def rolled_back(using="default"):
    stack = ExitStack()
    stack.enter_context(transaction.atomic(using))
    stack.callback(transaction.set_rollback, True, using)
    return stack


def enqueue_in_every_way():
    echo.enqueue(0)
    app_echo.enqueue(1)
    async_to_sync(app_echo.aenqueue)(2)
    async_to_sync(echo.aenqueue)(3)
    enqueue_on_commit(echo, 4)
    enqueue_on_commit(app_echo, 5)
    enqueue_on_commit_of("default", app_echo.call(6))
    app.enqueue_many([app_echo.call(7), app_echo.call(8).then(app_echo.call(9))])


def test_consecutive_jobs_share_a_request_and_keep_their_order_among_callbacks(quorker, requests):
    seen = []
    with transaction.atomic():
        transaction.on_commit(lambda: seen.append(len(quorker.jobs())))
        enqueue_in_every_way()
        with rolled_back():
            transaction.on_commit(lambda: seen.append("rolled back"))
            app_echo.enqueue("rolled back")
        with transaction.atomic("orders"), transaction.atomic():
            app_echo.enqueue(10)
        transaction.on_commit(lambda: seen.append(len(quorker.jobs())))
        app_echo.enqueue(11)
    assert [job.args[0] for job in quorker.jobs()] == [*range(12)]
    assert (seen, [len(each.command.jobs) for each in requests]) == ([0, 11], [11, 1])


def test_outage_is_awaited_once_and_its_error_names_every_lost_call(quorker, monkeypatch):
    def no_answer(_, request):
        waited_ms.append(1000 * (request.timeout or 30))
        raise NotApplied("no leader")

    @transaction.atomic
    def view():
        enqueue_in_every_way()
        transaction.on_commit(lambda: called.append(True))
        old.cancel()
        with app.batch("one", then=app_echo.call(11)) as batch:
            batch.add(app_echo.call(10))

    old, waited_ms, called = reminder.enqueue("old"), [], []
    with monkeypatch.context() as patch:
        patch.setattr(MemoryGateway, "request_blocking", no_answer)
        patch.setattr(commit_requests, "monotonic_ms", lambda: sum(waited_ms))
        with pytest.raises(NotApplied) as caught:
            view()
    (note,) = caught.value.__notes__
    assert (waited_ms, called, note.count("not stored: ")) == ([30_000], [True], 12)
    assert all(f"echo({number})" in note for number in range(12))
    assert f"not done: cancel job {old.id}" in note


# ---------------------------------------- changes of jobs


def old_reminder():
    with app.batch("reminders") as batch:
        job = reminder.using(batch=batch, unique="order:7").enqueue("old")
    return job, batch


REMOVALS = {
    "cancel": lambda job, _, **how: job.cancel(**how),
    "delete": lambda job, _, **how: job.delete(expected="Scheduled", **how),
    "batch": lambda _, batch, **how: batch.cancel(**how),
    "purge": lambda *_, **how: app.queues.purge("default", state="Scheduled", **how),
    "acancel": lambda job, _, **how: async_to_sync(job.acancel)(**how),
    "adelete": lambda job, _, **how: async_to_sync(job.adelete)(**how),
    "async batch": lambda _, batch, **how: async_to_sync(batch.acancel)(**how),
    "apurge": lambda *_, **how: async_to_sync(app.queues.apurge)("default", state="Scheduled", **how),
}


@pytest.mark.parametrize("way", REMOVALS)
def test_every_way_to_cancel_follows_the_transaction(quorker, way):
    old = old_reminder()

    def move():
        outcome = REMOVALS[way](*old)
        reminder.using(unique="order:7").enqueue("new")
        return outcome

    with rolled_back():
        lost = move()
    with transaction.atomic(), rolled_back():
        move()
    with transaction.atomic("orders"), rolled_back():
        move()
    with rolled_back("orders"), transaction.atomic():
        move()
    with transaction.atomic():
        with transaction.atomic("orders"):
            outcome = move()
        assert states(quorker) == [("old", "Scheduled")]
    assert (states(quorker), outcome) == ([("old", "Deleted"), ("new", "Scheduled")], 1)
    with pytest.raises(InvalidInput, match="only if and when its database transaction commits"):
        bool(lost)


@pytest.mark.parametrize("way", REMOVALS)
def test_remedy_cancels_at_once(quorker, way):
    old = old_reminder()
    with rolled_back():
        with pytest.raises(InvalidInput, match=r"write a?(cancel|delete|purge)\(on_commit=False\)"):
            bool(REMOVALS[way](*old))
        outcome = REMOVALS[way](*old, on_commit=False)
        assert (isinstance(outcome, int), outcome) == (True, 1)
    assert states(quorker) == [("old", "Deleted")]


REVIVALS = {
    "restore": lambda job, **how: job.restore(**how),
    "requeue": lambda job, **how: job.requeue(**how),
    "reschedule": lambda job, **how: job.reschedule(delay=5, **how),
    "queue": lambda _, **how: app.queues.restore("default", within="1h", **how),
    "arestore": lambda job, **how: async_to_sync(job.arestore)(**how),
    "arequeue": lambda job, **how: async_to_sync(job.arequeue)(**how),
    "areschedule": lambda job, **how: async_to_sync(job.areschedule)(delay=5, **how),
    "async queue": lambda _, **how: async_to_sync(app.queues.arestore)("default", within="1h", **how),
}


@pytest.mark.parametrize("way", REVIVALS)
def test_other_changes_follow_the_transaction_and_do_not_overtake_a_cancel(quorker, way):
    job = reminder.enqueue("old")
    with transaction.atomic():
        outcomes = job.cancel(), REVIVALS[way](job)
    assert (outcomes, job.state() == "Deleted") == ((True, True), False)
    job.cancel()
    with rolled_back():
        REVIVALS[way](job)
    assert job.state() == "Deleted"
    with rolled_back():
        assert REVIVALS[way](job, on_commit=False)
    assert job.state() != "Deleted"


USES = [
    bool,
    int,
    str,
    hash,
    json.dumps,
    "{}".format,
    lambda outcome: JsonResponse({"cancelled": outcome}),
    lambda outcome: outcome in (True, False),
    lambda outcome: outcome != 0,
    lambda outcome: outcome > 0,
    lambda outcome: sum([outcome]),
]


def test_outcome_of_a_cancel_is_never_a_guess(quorker):
    job = app_echo.enqueue("runs first")
    with transaction.atomic():
        outcome = job.cancel()
        for use in USES:
            with pytest.raises(InvalidInput, match=f"cancel job {job.id} is not known"):
                use(outcome)
        assert repr(outcome) == "<waits for a commit>"
        quorker.drain()
    assert (bool(outcome), f"{outcome}", repr(outcome), sum([outcome, outcome])) == (
        False,
        "False",
        "False",
        0,
    )
    assert job.state() == "Succeeded"


@pytest.mark.parametrize("kind", [Any, dict[str, bool]])
def test_task_can_return_the_outcome_of_its_committed_cancel(kind):
    other = App("other", runs_in="thread")

    @other.task
    @transaction.atomic
    def bare(job_id) -> bool:
        return other.job(job_id).cancel()

    @other.task
    @transaction.atomic
    def nested(job_id) -> kind:
        return {"cancelled": other.job(job_id).cancel()}

    with other.testing():
        job = bare.using(delay="1d").enqueue("")
        assert bare.enqueue(job.id).result() is True
        assert nested.enqueue(job.id).result()["cancelled"] is False


def in_a_batch(task):
    with app.batch("new") as batch:
        batch.add(task.call("new"))


AT_ONCE = {
    "enqueue": lambda task: task.enqueue("new"),
    "aenqueue": lambda task: async_to_sync(task.aenqueue)("new"),
    "many": lambda task: app.enqueue_many([task.call("new")]),
    "async many": lambda task: async_to_sync(app.aenqueue_many)([task.call("new")]),
}


@pytest.mark.parametrize(
    ("way", "enqueue"),
    [*product(["cancel", "adelete", "purge"], AT_ONCE.values()), ("apurge", in_a_batch)],
)
def test_removal_that_waits_never_deletes_the_job_of_a_later_enqueue(quorker, way, enqueue):
    old = old_reminder()
    at_once = reminder.using(enqueue_on_commit=False)
    same = at_once if enqueue is in_a_batch else at_once.using(unique="order:7")

    @transaction.atomic
    def move(**how):
        with rolled_back():
            REMOVALS[way](*old)
        enqueue(at_once.using(queue="mail"))
        REMOVALS[way](*old, **how)
        enqueue(at_once.using(queue="mail"))
        enqueue(same)

    with pytest.raises(InvalidInput, match=r"would delete the job.*\(on_commit=False\)"):
        move()
    assert old[0].state() == "Scheduled"
    move(on_commit=False)
    assert (old[0].state(), states(quorker)[-1]) == ("Deleted", ("new", "Scheduled"))


@pytest.mark.parametrize("result", [lambda job: job.result(), lambda job: async_to_sync(job.aresult)()])
def test_result_is_refused_while_the_requeue_of_its_job_waits(quorker, result):
    job = app_echo.enqueue(1)
    quorker.drain()
    with transaction.atomic():
        with rolled_back():
            job.requeue()
        assert result(job) == 1
        job.requeue()
        with pytest.raises(InvalidInput, match=r"former outcome.*requeue\(on_commit=False\)"):
            result(job)
    assert (job.state(), result(job)) == ("Enqueued", 1)


def test_cancel_of_a_job_that_is_gone_does_not_fail_the_commit(quorker, caplog):
    with transaction.atomic():
        job, batch = app.job(NO_JOB).cancel(), app.batch_by_id(NO_JOB).cancel()
        reminder.enqueue("new")
    assert (states(quorker), caplog.text.count("could not cancel")) == ([("new", "Scheduled")], 2)
    with pytest.raises(JobNotFound):
        bool(job)
    with pytest.raises(BatchNotFound):
        bool(batch)
    with pytest.raises(JobNotFound, match=f"not done: reschedule job {NO_JOB}"), transaction.atomic():
        app.job(NO_JOB).reschedule(delay=5)


def test_invalid_change_is_refused_before_the_commit(quorker):
    job = reminder.enqueue("old")
    with transaction.atomic(), pytest.raises(InvalidInput, match="expected"):
        job.delete(expected="Sleeping")


def test_only_a_committed_cancel_enters_the_audit_trail(quorker):
    job = reminder.enqueue("old")
    for block in (rolled_back, transaction.atomic):
        with block():
            job.cancel()
    assert [entry.what for entry in app.monitoring.audit()] == [f"Cancel: job {job.id}"]


def test_signal_and_the_cancel_of_a_durable_body_act_at_once():
    other = App("other", runs_in="thread")

    @other.task(durable=True)
    def waits():
        return current_job.receive("paid", int)

    @other.task(durable=True)
    def cancels(job_id):
        with rolled_back():
            return other.job(job_id).cancel()

    with other.testing() as quorker:
        paid, unpaid = waits.enqueue(), waits.enqueue()
        with rolled_back():
            assert paid.signal("paid", 5) is True
            with pytest.raises(JobNotFound):
                other.job(NO_JOB).signal("paid", 5)
        assert cancels.enqueue(unpaid.id).result() is True
        quorker.drain()
        assert (paid.result(), unpaid.state()) == (5, "Deleted")


def test_durable_body_records_each_job_of_a_commit_as_its_own_step():
    """Stored jobs have such records, and their replays must find them."""
    other = App("other", runs_in="thread")

    @other.task
    def child(number): ...

    @other.task(durable=True)
    def parent():
        with transaction.atomic():
            enqueue_on_commit(child, 1)
            enqueue_on_commit(child, 2)
        current_job.sleep(5)

    with other.testing() as quorker:
        job = parent.enqueue()
        quorker.run(minutes=1)
        assert (job.state(), len(job.steps()), len(quorker.jobs(task="child"))) == ("Succeeded", 3, 2)


@pytest.mark.parametrize(
    "check", [django_transactions._transactions_are_known, django_transactions._sync_callers_are_known]
)
def test_unknown_django_refuses_to_wait_for_a_commit(quorker, monkeypatch, check):
    monkeypatch.setitem(assumptions.problems, check.__wrapped__, "it has changed")
    with transaction.atomic(), pytest.raises(ConfigurationError, match="it has changed"):
        async_to_sync(app_echo.aenqueue)(1)
    assert (quorker.jobs(), bool(app_echo.enqueue(2).id)) == ([], True)


def test_backend_refuses_results_that_would_lack_their_values(monkeypatch):
    monkeypatch.setitem(assumptions.problems, return_values_can_be_set.__wrapped__, "it has changed")
    with pytest.raises(ConfigurationError, match="it has changed"):
        QuorkerBackend("other", {})


class TestInsideDjangosTestCase(TestCase):
    databases = frozenset(connections)

    def test_cancel_follows_the_outermost_block(self):
        with app.testing() as quorker:
            first, second = reminder.enqueue(1), reminder.enqueue(2)
            with rolled_back():
                first.cancel()
            with transaction.atomic():
                outcome = second.cancel()
            assert (states(quorker), outcome) == ([(1, "Scheduled"), (2, "Deleted")], True)
            assert first.cancel() is True
