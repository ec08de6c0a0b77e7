"""Durations can be text such as "10m" in Python, on the command line and in quorker.toml."""

import math
from datetime import timedelta
from pathlib import Path

import pytest

from quorker import InvalidInput, Rate, Retry
from quorker.admin.enqueueing import new_job
from quorker.admin.text import duration_text, exact_duration_text
from quorker.cli.enqueueing import EnqueueOptions, job_request
from quorker.cli.options import ClientOptions, client_program
from quorker.limits import read_rate
from quorker.options import read_options, read_worker_settings
from quorker.values.checks import milliseconds
from quorker_sim.cases.units import duration_ns


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("250ms", 250),
        ("90", 90_000),
        ("1.5s", 1500),
        ("10m", 600_000),
        (" 10 m\n", 600_000),
        ("10 min", 600_000),
        ("1 h 30 min", 5_400_000),
        ("20 minutes", 1_200_000),
        ("1,440 min", 86_400_000),
        ("1h30m", 5_400_000),
        ("1d 2h 3m 4s 5ms", 93_784_005),
    ],
)
def test_duration_can_be_text(text, ms):
    assert milliseconds(text, "delay") == ms


@pytest.mark.parametrize(
    "text",
    [
        "",
        "m",
        "10M",
        "10 mins",
        "0,250 s",
        "1mo",
        "1h30",
        "1m30m",
        "30s1m",
        "-5m",
        "-5",
        "1,5h",
        "nan",
        "99999d",
    ],
)
def test_unclear_duration_text_is_refused(text):
    with pytest.raises(InvalidInput, match=f"delay is {text!r}: give seconds or a duration such as"):
        milliseconds(text, "delay")


@pytest.mark.parametrize(
    "options",
    [
        lambda span: dict.fromkeys(("timeout", "delay", "unique_for", "expires", "enqueue_timeout"), span),
        lambda span: {"retention": span},
        lambda span: {"retention": {"Failed": span}},
        lambda span: {"retry": Retry(base=span, cap=span)},
        lambda span: {"retry": Retry(delays=[span])},
    ],
)
def test_options_take_durations_as_text(options):
    assert read_options(options("10m")) == read_options(options(600))


@pytest.mark.parametrize("ms", [350, 12_000, 240_000, 3 * 3_600_000, 2 * 86_400_000])
def test_duration_that_quorker_prints_is_accepted_as_input(ms):
    for text in (duration_text(ms), exact_duration_text(ms)):
        assert milliseconds(text, "delay") == ms
        assert read_rate(f"5/{text}") == Rate(5, per=ms / 1000)
        assert duration_ns(text) == ms * 10**6


def test_single_string_is_refused_as_a_list_of_retry_delays():
    with pytest.raises(InvalidInput, match=r"give a list of waits, \['10'\]"):
        Retry(delays="10").policy()


def test_shutdown_timeout_can_be_given_as_text_or_as_a_timedelta():
    assert [
        read_worker_settings(1, None, span).shutdown_seconds for span in ("2m", timedelta(minutes=2))
    ] == [
        120,
        120,
    ]


def test_calls_take_durations_as_text(app, quorker):
    @app.recurring(every="10m", grace="1m", misfire="skip")
    def tick():
        return "tick"

    job = tick.using(rate=Rate(1, per="1m")).enqueue()
    assert job.reschedule(delay="5m")
    with app.lock("door", "1h", timeout="1s"):
        assert quorker.run(minutes=21) == 3
    with app.batch("one", retention="1d") as batch:
        batch.add(tick)
    assert batch.wait_ended("1m").succeeded == 1
    assert [job.result(timeout) for timeout in ("1m", timedelta(minutes=1), math.inf, -1)] == ["tick"] * 4


def test_http_body_command_line_and_file_accept_durations_as_text(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for given in ("10m", 600):
        assert new_job(job_request("send", [], {}, EnqueueOptions(delay=given))).delay_ms == 600_000
    program, defaults = client_program("test"), (EnqueueOptions(), ClientOptions())

    @program.default
    def show(*, job: EnqueueOptions = defaults[0], client: ClientOptions = defaults[1]):
        return job.delay, job.wait, client.timeout

    assert program(["--delay", "1h30m", "--wait", "2m", "--timeout", "500ms"]) == (5400, 120, 0.5)
    Path("quorker.toml").write_text('[client]\ntimeout = "1m"\n')
    assert program([]) == (None, None, 60)


def test_clock_of_app_testing_can_be_advanced_by_a_duration(app, quorker):
    @app.task
    def noop(): ...

    began = quorker.now
    noop.using(delay="2h").enqueue()
    quorker.advance("1h")
    quorker.advance(timedelta(minutes=10), minutes=20)
    assert quorker.now - began == timedelta(minutes=90)
    assert (quorker.run("29m"), quorker.run(60)) == (0, 1)
    with pytest.raises(InvalidInput, match="the time to pass is '1 week'"):
        quorker.advance("1 week")
