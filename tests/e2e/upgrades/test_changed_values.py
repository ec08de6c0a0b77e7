"""A rolling deploy and a rollback, with workers of both releases, change no value."""

import os
import subprocess
import time
from contextlib import contextmanager
from decimal import Decimal
from uuid import UUID

import pytest

from quorker import App
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS
from tests.e2e.upgrades import value_tasks
from tests.e2e.upgrades.releases import PREVIOUS, python_of
from tests.e2e.upgrades.value_tasks import Event, Refund, app, describe, flow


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


@pytest.mark.slow
def test_no_value_changes_in_a_rolling_deploy_and_a_rollback(tmp_path):
    with (
        App("values").node(tmp_path, listen="127.0.0.1:0", insecure_no_auth=True, workers=0) as member,
        app.connect(member.address),
    ):
        with worker(None, member.address):
            plain, with_step, with_signal = [flow.enqueue(each) for each in (False, True, False)]
            wait_until(lambda: {each.state() for each in (plain, with_step, with_signal)} == {"Awaiting"})
        usual, newer = calls()
        usual[plain] = "('9.90', 1)"
        newer |= {with_step: "(Decimal('9.90'), 1)", with_signal: "('9.90', Decimal('5'))"}
        for job, data in ((plain, 1), (with_step, 1), (with_signal, Decimal(5))):
            job.signal("go", Event(data))
        before = {job: starts(job) for job in newer}
        with worker(PREVIOUS, member.address):
            assert [job.result(PROCESS_PATIENCE_SECONDS) for job in usual] == [*usual.values()]
            wait_until(
                lambda: all(starts(job) > before[job] and job.state() != "Processing" for job in newer)
            )
            assert [job.state() for job in (with_step, with_signal)] == ["Quarantined", "Scheduled"]
            assert "Succeeded" not in [job.state() for job in newer]
            with worker(None, member.address):
                expected = newer | {
                    job: text for _ in range(5) for each in calls() for job, text in each.items()
                }

                def have_succeeded():
                    for job in expected:
                        if job.state() in ("Scheduled", "Quarantined"):
                            job.requeue()  # This skips the delay until the next worker may try.
                    return {job.state() for job in expected} == {"Succeeded"}

                wait_until(have_succeeded)
        assert [job.result() for job in expected] == [*expected.values()]
