"""Durations, retry rules and options of a call."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest

from quorker import App
from quorker.options import read_options
from quorker.retry import NO_RETRY, Retry, may_retry
from quorker.values.checks import instant_ms, milliseconds
from quorker.values.failure import type_names
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.catalogue import RetentionByEnd, RetryPolicy


def test_durations_are_seconds_or_timedeltas() -> None:
    assert milliseconds(1.5, "delay") == 1500
    assert milliseconds(timedelta(minutes=2), "delay") == 120_000


@pytest.mark.parametrize("value", [-1, float("nan"), float("inf"), True, "ten", 2**40])
def test_invalid_durations_are_refused(value: Any) -> None:
    with pytest.raises(InvalidInput, match="delay"):
        milliseconds(value, "delay")


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (-1, "-1"),
        (-1.0, "-1"),
        (-0.25, "-0.25"),
        (timedelta(days=-1), "datetime.timedelta(days=-1)"),
        (1e306, "1e+306"),
    ],
)
def test_bad_duration_is_shown_as_it_was_given(value: Any, shown: str) -> None:
    with pytest.raises(InvalidInput) as raised:
        milliseconds(value, "delay")
    assert str(raised.value) == (
        f'delay is {shown}: give seconds or a duration such as "90s", "10m" or "1h30m" (the units are '
        "ms, s, m, h and d), from 0 to 1099511627 s"
    )


def test_bad_instant_is_shown_as_it_was_given() -> None:
    with pytest.raises(InvalidInput, match=r"^at=datetime\.datetime\(1960, .*: give one from 1970 on$"):
        instant_ms(datetime(1960, 1, 1, tzinfo=UTC), "at")


def test_instant_needs_a_time_zone() -> None:
    at = datetime(2027, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))
    assert instant_ms(at, "at") == instant_ms(datetime(2027, 1, 1, 10, tzinfo=UTC), "at")
    with pytest.raises(InvalidInput, match="no time zone"):
        instant_ms(datetime(2027, 1, 1), "at")


def test_retry_option_is_converted_to_the_retry_policy_of_the_store() -> None:
    assert Retry().policy() == RetryPolicy()
    assert NO_RETRY.policy() == RetryPolicy(0)
    hour = timedelta(hours=1)
    assert Retry(max=8, base=2, cap=hour).policy() == RetryPolicy(8, (), 2000, 3_600_000, jitter=True)
    assert Retry(max=3, delays=[1, 5], on_exceed="delete").policy() == RetryPolicy(
        3, (1000, 5000), 0, 0, "delete"
    )


def test_jitter_is_on_for_exponential_delays_and_off_for_lists() -> None:
    assert Retry(base=1).policy().jitter
    assert not Retry(base=1, jitter=False).policy().jitter
    assert not Retry(delays=[1]).policy().jitter
    assert Retry(delays=[1], jitter=True).policy().jitter


@pytest.mark.parametrize(
    "retry",
    [
        Retry(base=1, delays=[1]),
        Retry(cap=5),
        Retry(max=-1),
        Retry(max=1001),
        Retry(delays=[-1]),
        Retry(delays=[1] * 257),
        Retry(jitter=False),
        Retry(base=1, jitter="full"),  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]  # wrong on purpose
    ],
)
def test_contradictory_retry_options_are_refused(retry: Retry) -> None:
    with pytest.raises(InvalidInput, match="Retry"):
        retry.policy()


def test_retry_on_and_not_on_match_subclasses_by_name() -> None:
    headers = Retry(on=[OSError, "requests.exceptions.Timeout"]).headers()
    assert may_retry(headers, type_names(ConnectionResetError))
    assert may_retry(headers, ("requests.exceptions.Timeout", "Exception"))
    assert not may_retry(headers, type_names(ValueError))
    headers = Retry(not_on=[LookupError]).headers()
    assert not may_retry(headers, type_names(KeyError))
    assert may_retry(headers, type_names(OSError))
    assert may_retry((), type_names(KeyError))


def test_exception_is_retried_only_if_both_the_on_and_not_on_options_allow_it() -> None:
    headers = Retry(on=[OSError], not_on=[FileNotFoundError]).headers()
    assert may_retry(headers, type_names(PermissionError))
    assert not may_retry(headers, type_names(FileNotFoundError))


def test_none_removes_an_option_of_the_task(app: App) -> None:
    @app.task(unique="k", unique_for=9, timeout=5, expires=5, mutex=True, rate="1/s")
    def strict(x: int) -> None: ...

    plain = app.task(name="plain")(strict.function).new_job(1)._replace(task="strict")
    rules = {"unique": None, "timeout": None, "expires": None, "concurrency": None, "rate": None}
    assert strict.using(**rules).new_job(1)._replace(unique_ms=0) == plain
    assert strict.using(priority=0).new_job(1) == strict.new_job(1)
    for name in rules:
        assert strict.using(**{name: None}).new_job(1) != strict.new_job(1)
    assert strict.using(unique=None).using(unique="{x}").new_job(1).unique_key == "1"
    assert strict.using(expires=datetime(2027, 1, 1, tzinfo=UTC)).using(expires=None).new_job(
        1
    ) == strict.using(expires=None).new_job(1)
    limited = strict.using(concurrency=None, mutex=True).new_job(1).start
    assert limited is not None
    assert limited.limit == 1


@pytest.mark.parametrize("timeout", [0, 0.0001, timedelta(0)])
def test_timeout_of_zero_is_refused(app: App, timeout: Any) -> None:
    """A computed timeout of 0 must not mean "none"."""

    def work() -> None: ...

    task = app.task(work)
    for give in (app.task, task.using):
        with pytest.raises(
            InvalidInput, match=r"timeout is .*: give at least a millisecond, or leave it out for none"
        ):
            give(timeout=timeout)


def test_passing_none_as_queue_or_delay_changes_no_setting() -> None:
    assert read_options({"queue": None, "delay": None}) == {}


def test_retention_is_one_duration_or_one_for_each_final_state() -> None:
    assert read_options({"retention": 5}) == {"retention_ms": 5000}
    assert read_options({"retention": {"Failed": 5, "Succeeded": 0}}) == {
        "retention_ms": RetentionByEnd(1, 0, 5000)
    }


def test_delay_and_at_exclude_each_other(app: App) -> None:
    @app.task
    def work() -> None: ...

    at = datetime(2027, 1, 1, tzinfo=UTC)
    with pytest.raises(InvalidInput, match="delay= and at= both say when the job may run: give one of them"):
        work.using(delay=5, at=at)
    assert work.using(at=at).using(delay=5).options.at_wt is None


def test_delay_option_clears_the_at_option_and_the_reverse() -> None:
    assert read_options({"delay": 2}) == {"delay_ms": 2000, "at_wt": None}
    assert read_options({"at": datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)}) == {"at_wt": 1000, "delay_ms": 0}


def test_unique_for_and_unique_while_set_how_long_the_key_is_held() -> None:
    assert read_options({"unique_for": 2}) == {"unique_ms": 2000}
    assert read_options({"unique_while": "queued"}) == {"unique_ms": UNTIL_START}
    assert read_options({"unique_while": "incomplete"}) == {"unique_ms": 0}
    with pytest.raises(InvalidInput, match="give one of them"):
        read_options({"unique_for": 2, "unique_while": "queued"})


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("queue", "Mail"),
        ("queue", ""),
        ("priority", 101),
        ("priority", 1.5),
        ("unique", ""),
        ("unique_while", "running"),
        ("after", "not an id"),
        ("on", "never"),
        ("tags", ["x" * 65]),
        ("timeout", -1),
        ("retention", -1),
        ("retention", {"Failed": -1}),
        ("retention", {"failed": 5}),
        ("retention", {"Quarantined": 5}),
    ],
)
def test_error_for_a_value_out_of_range_names_the_option(option: str, value: Any) -> None:
    with pytest.raises(InvalidInput, match=option):
        read_options({option: value})


@pytest.mark.parametrize("function", ["App.task", "App.recurring", "Task.using"])
def test_unknown_option_is_refused_as_python_does(app, function):
    give = {"App.task": app.task, "App.recurring": app.recurring, "Task.using": app.task(print).using}
    with pytest.raises(TypeError, match=rf"^{function}\(\) got an unexpected keyword argument 'delays'$"):
        give[function](delays=3)
