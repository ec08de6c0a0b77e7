"""A job keeps the values that an earlier release gave it, and gets later values as sent."""

from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NewType
from uuid import UUID

import pytest

from quorker import NO_RETRY, Retry, current_job
from quorker.client.operations import run_sync
from quorker.durable.checking import check_job, read_unfinished
from quorker.values import typed_values


@dataclass
class Mail:
    to: str


@dataclass
class Sms:
    to: str


@pytest.fixture
def job(app, store, note, monkeypatch):
    """Return a job that has fallen asleep on a worker which converts values as 0.3.0 does."""

    @app.task(durable=True)
    def notify(first: Mail | Sms):
        note(repr(first))
        for _ in range(3):
            note(repr(current_job.receive("channel", Mail | Sms)))

    job = notify.enqueue(Sms("a"))
    job.signal("channel", Sms("b"))
    with monkeypatch.context() as patch:
        patch.setattr(typed_values, "release_in_use", ContextVar("release", default="0.3.0"))
        store.drain()
    return job


def test_replay_sees_the_values_of_the_first_run_and_later_signals_keep_their_class(
    job, store, calls, caplog
):
    for name in "cd":
        job.signal("channel", Sms(name))
        store.drain()
    assert job.state() == "Succeeded"
    assert calls == [*map(repr, [Mail("a"), Mail("b"), Sms("c"), Sms("d")])]
    assert "quarantined" not in caplog.text


def test_undos_get_the_values_of_the_first_run(job, store, calls):
    job.cancel()
    store.drain()
    assert calls[2:] == [f"undo {Mail('b')}", f"undo {Mail('a')}"]


OrderId = NewType("OrderId", UUID)
ORDER = UUID(int=7)


@pytest.mark.parametrize("in_branch", [False, True])
def test_body_that_raises_with_todays_values_passes_the_check_and_continues(
    app, store, note, calls, monkeypatch, in_branch
):
    @app.task(durable=True, retry=NO_RETRY)
    def order(order_id: OrderId):
        def charge():
            note(UUID(order_id).hex)  # 0.4.0 passed text.

        current_job.gather(charge) if in_branch else charge()
        current_job.receive("shipped")

    job = order.enqueue(ORDER)
    with monkeypatch.context() as patch:
        patch.setattr(typed_values, "release_in_use", ContextVar("release", default="0.4.0"))
        store.drain()
    assert [check_job(app, each).problem for each in run_sync(app, "", read_unfinished(app))] == [""]
    job.signal("shipped")
    store.drain()
    assert (job.state(), calls) == ("Succeeded", [ORDER.hex])


@pytest.mark.parametrize("failures", range(1, 7))
def test_passing_error_of_a_replay_neither_changes_values_nor_quarantines(app, store, note, failures):
    errors = []

    @app.task(durable=True, retry=Retry(max=6, base=0))
    def order(order_id: OrderId):
        if errors:
            raise errors.pop()
        note("charged")
        current_job.receive("shipped")
        return type(order_id).__name__

    job = order.enqueue(ORDER)
    store.drain()
    errors += [ConnectionError() for _ in range(failures)]
    job.signal("shipped")
    assert job.result() == "UUID"


def test_check_reports_a_branch_that_raises_with_todays_values_after_its_records(
    app, store, note, monkeypatch
):
    @app.task(durable=True)
    def order(order_id: OrderId):
        current_job.gather(
            lambda: note("charged") + UUID(order_id).hex, lambda: current_job.receive("shipped")
        )

    order.enqueue(ORDER)
    with monkeypatch.context() as patch:
        patch.setattr(typed_values, "release_in_use", ContextVar("release", default="0.4.0"))
        store.drain()
    (saved,) = run_sync(app, "", read_unfinished(app))
    assert check_job(app, saved).problem.startswith("the code raises AttributeError")


def test_check_passes_a_branch_that_raises_with_the_values_of_every_release(app, store):
    @app.task(durable=True)
    def order(order_id: OrderId):
        with suppress(ZeroDivisionError):
            current_job.gather(lambda: 1 / 0)
        current_job.receive("shipped")

    order.enqueue(ORDER)
    store.drain()
    (saved,) = run_sync(app, "", read_unfinished(app))
    assert check_job(app, saved).problem == ""
