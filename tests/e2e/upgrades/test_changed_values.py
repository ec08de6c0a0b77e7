"""A rolling deploy and a rollback, with workers of both releases, change no value."""

import os
import subprocess
import time
from contextlib import contextmanager
from decimal import Decimal
from uuid import UUID

import pytest

from quorker import App, BadPayload
from quorker.client.operations import run_sync
from quorker.jobs import change_job
from quorker.values.typed_values import packed_value
from quorker_core.jobs.steps.commands import SignalJob
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS
from tests.e2e.upgrades import value_tasks
from tests.e2e.upgrades.releases import PREVIOUS, python_of
from tests.e2e.upgrades.value_tasks import Event, Paid, Refund, app, describe, flow, payments


@contextmanager
def worker(release, address):
    variables = os.environ | {"CODE": "older" if release else "newer"}
    command = [python_of(release), "-B", value_tasks.__file__, address]
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE):
        yield


def wait_until(is_reached):
    deadline = time.monotonic() + PROCESS_PATIENCE_SECONDS
    while not is_reached():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def starts(job):
    return sum(each.state == "Processing" for each in app.monitoring.job(job.id).history)


def calls():
    """Return jobs that 0.12.0 can run and jobs that it cannot, each with its right result."""
    usual = {describe.enqueue({"id": "7"}): "({'id': '7'}, None)"}
    newer = {
        describe.enqueue({"id": UUID(int=7)}): repr(({"id": UUID(int=7)}, None)),
        describe.enqueue(1, Refund(1, 500)): "(1, 500)",
    }
    return usual, newer


@pytest.fixture
def address(tmp_path):
    with (
        App("values").node(tmp_path, listen="127.0.0.1:0", insecure_no_auth=True, workers=0) as member,
        app.connect(member.address),
    ):
        yield member.address


@pytest.mark.slow
def test_release_would_lose_a_signal_in_the_exact_form_so_it_is_refused(address):
    job = flow.enqueue(False)
    with pytest.raises(BadPayload, match="annotate its field with only its class"):
        job.signal("go", Event(Decimal(5)))
    forced = SignalJob(job.id, "go", packed_value(Event(Decimal(5)), "go", 1000), "")
    run_sync(app, "signal", change_job(forced))
    job.signal("go", Event("second"))
    with worker(PREVIOUS, address):
        assert job.result(PROCESS_PATIENCE_SECONDS) == "('9.90', 'second')"


@pytest.mark.slow
def test_signal_has_the_same_value_in_both_releases_live_and_in_a_replay(address):
    results = []
    for first, second in ((None, PREVIOUS), (PREVIOUS, None)):
        job = payments.enqueue()
        job.signal("paid", Paid(Decimal(5)))
        with worker(first, address):
            wait_until(lambda job=job: job.state() == "Awaiting")
        job.signal("paid", Paid(Decimal(6)))
        with worker(second, address):
            results.append(job.result(PROCESS_PATIENCE_SECONDS))
    assert results == [repr((Paid(Decimal(5)), {"amount": "6"}))] * 2


@pytest.mark.slow
def test_no_value_changes_in_a_rolling_deploy_and_a_rollback(address):
    with worker(None, address):
        plain, with_step = flow.enqueue(False), flow.enqueue(True)
        wait_until(lambda: plain.state() == with_step.state() == "Awaiting")
    usual, newer = calls()
    usual[plain] = "('9.90', 1)"
    newer[with_step] = "(Decimal('9.90'), 1)"
    for job in (plain, with_step):
        job.signal("go", Event(1))
    before = {job: starts(job) for job in newer}
    with worker(PREVIOUS, address):
        assert [job.result(PROCESS_PATIENCE_SECONDS) for job in usual] == [*usual.values()]
        wait_until(lambda: all(starts(job) > before[job] and job.state() != "Processing" for job in newer))
        assert with_step.state() == "Quarantined"
        assert "Succeeded" not in [job.state() for job in newer]
        with worker(None, address):
            expected = newer | {job: text for _ in range(5) for each in calls() for job, text in each.items()}

            def have_succeeded():
                for job in expected:
                    if job.state() in ("Scheduled", "Quarantined"):
                        job.requeue()  # This skips the delay until the next worker may try.
                return {job.state() for job in expected} == {"Succeeded"}

            wait_until(have_succeeded)
    assert [job.result() for job in expected] == [*expected.values()]
