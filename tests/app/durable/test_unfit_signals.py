"""A signal that does not fit the type in `receive` never ends as an ordinary timeout."""

import re
import shlex
from dataclasses import make_dataclass
from datetime import timedelta

import pytest

from quorker import JobFailed, WaitTimeout, current_job
from quorker.durable.body import Body

pytestmark = pytest.mark.slow


@pytest.fixture
def types():
    return [int]


@pytest.fixture(params=["timeout", "until", "branch"])
def collect(request, app, note, types):
    def wait():
        limit = {"timeout": "12h"}
        if request.param == "until":
            limit = {"until": current_job.now() + timedelta(hours=12)}
        try:
            return note(f"paid {current_job.receive('paid', types[0], **limit)}")
        except WaitTimeout:
            return note("overdue")

    @app.task(durable=True)
    def collect():
        outcome = current_job.gather(wait)[0] if request.param == "branch" else wait()
        current_job.sleep("2h")
        return outcome

    return collect


@pytest.fixture
def quarantined(store, collect, calls):
    job = collect.enqueue()
    job.signal("paid", "1200", unique="event")
    store.run(hours=13)
    assert (job.state(), calls) == ("Quarantined", [])
    return job


def reason_of(job):
    with pytest.raises(JobFailed) as failed:
        job.result()
    return str(failed.value)


def outcome_of(store, job):
    store.run(hours=15)
    return job.result()


def test_corrected_signal_with_the_same_key_is_received_once(store, collect):
    job = collect.enqueue()
    for value in ("1200", 1200.0, 1200, 1300):
        job.signal("paid", value, unique="event")
        store.drain()
    assert outcome_of(store, job) == "paid 1200"


def test_wait_without_any_signal_times_out(store, collect):
    assert outcome_of(store, collect.enqueue()) == "overdue"


def test_job_gets_the_signal_that_is_corrected_before_its_requeue(store, quarantined):
    assert "Send a corrected signal, and requeue the job" in reason_of(quarantined)
    quarantined.signal("paid", 1200, unique="event")
    quarantined.requeue()
    assert outcome_of(store, quarantined) == "paid 1200"


def test_requeue_without_a_signal_lets_the_wait_time_out_at_once(store, quarantined, calls):
    assert "without one, the wait then times out" in reason_of(quarantined)
    quarantined.requeue()
    store.drain()
    assert calls == ["overdue"]
    assert outcome_of(store, quarantined) == "overdue"


def test_correction_that_does_not_fit_either_quarantines_the_job_again(store, quarantined, calls):
    quarantined.signal("paid", 1200.0, unique="event")
    quarantined.requeue()
    store.drain()
    assert (quarantined.state(), calls) == ("Quarantined", [])
    quarantined.signal("paid", 1200, unique="event")
    quarantined.requeue()
    assert outcome_of(store, quarantined) == "paid 1200"


def test_corrected_code_gets_the_skipped_signal(store, quarantined, types):
    (place,) = shlex.split(re.search("requeue it from the step (.*)$", reason_of(quarantined))[1])
    types[:] = [str]
    quarantined.requeue(from_step=place)
    assert outcome_of(store, quarantined) == "paid 1200"


def test_quarantined_job_can_be_cancelled(store, quarantined):
    assert quarantined.cancel()
    store.drain()
    assert quarantined.state() == "Deleted"


@pytest.fixture
def as_in_0_12_0(monkeypatch):
    async def time_out(*_):
        return None

    with monkeypatch.context() as patch:
        patch.setattr(Body, "_after_skip_and_timeout", time_out)
        yield patch


def test_timeout_on_which_an_earlier_release_has_acted_is_replayed(store, collect, calls, as_in_0_12_0):
    job = collect.enqueue()
    job.signal("paid", "1200")
    store.run(hours=13)
    as_in_0_12_0.undo()
    assert (outcome_of(store, job), calls) == ("overdue", ["overdue"])


def test_timeout_is_replayed_if_only_a_step_with_a_key_has_followed(app, store, note, as_in_0_12_0):
    @app.task(durable=True)
    def collect():
        try:
            return current_job.receive("paid", int, timeout=1)
        except WaitTimeout:
            outcome = note.using(key="late")("overdue")
        if current_job.attempt == 1:
            raise ConnectionError
        return outcome

    job = collect.enqueue()
    job.signal("paid", "1200")
    store.run(2)
    assert job.state() == "Scheduled"
    as_in_0_12_0.undo()
    assert outcome_of(store, job) == "overdue"


def test_log_of_the_job_says_why_its_worker_leaves_it(app, store):
    older = make_dataclass("Refund", ["order"])
    newer = make_dataclass("Refund", ["order", "cents"])

    @app.task(durable=True)
    def refund():
        current_job.receive("approved", older)

    job = refund.enqueue()
    job.signal("approved", newer(1, 500))
    store.drain()
    assert "waits for another worker, because this worker cannot read all" in job.log().lines[-1].text
