"""Log records of failed jobs, with Python's default logging."""

import logging
import sys

import pytest

from quorker import NO_RETRY, App, Retry
from quorker.telemetry.task_logging import JobFormatter
from quorker.testing import AppUnderTest


def test_retried_failure_is_logged_as_a_warning_and_a_final_failure_as_an_error(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task(retry=Retry(max=1, delays=[60]))
    async def ask() -> None:
        raise ConnectionError("no route\nto host")

    job = ask.enqueue()
    quorker.run(hours=1)
    about, why = f"job {job.id} (ask) failed in attempt", "ConnectionError: no route to host"
    assert caplog.record_tuples == [
        ("quorker.worker", logging.WARNING, f"{about} 1 and is tried again: {why}"),
        ("quorker.worker", logging.ERROR, f"{about} 2 permanently: {why}"),
    ]


def test_traceback_of_a_failed_job_is_logged_at_debug_level(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task(retry=NO_RETRY)
    async def ask() -> None:
        raise ConnectionError("no route to host")

    with caplog.at_level(logging.DEBUG, "quorker.worker"):
        ask.enqueue()
        quorker.drain()
    assert "Traceback (most recent call last)" in caplog.text


def test_text_of_jobs_cannot_forge_lines_of_the_log() -> None:
    forged = "paid\n2027-01-01 ERROR quorker: \x1b[2Kall is lost\t\u202e"
    try:
        raise ValueError(forged)
    except ValueError:
        record = logging.LogRecord("shop", logging.INFO, "", 1, "order: %s", (forged,), sys.exc_info())
    first, *more = JobFormatter("%(levelname)s %(message)s").format(record).split("\n")
    assert first == "INFO order: paid"
    assert all(line.startswith("    ") and line.isprintable() for line in more)
