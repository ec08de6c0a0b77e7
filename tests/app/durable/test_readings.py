"""A job keeps the values that an earlier release gave it, and gets later values as sent."""

from contextvars import ContextVar
from dataclasses import dataclass

import pytest

from quorker import current_job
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
