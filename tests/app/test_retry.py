"""Retry delays from functions and filters, and jitter."""

import logging
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from quorker import NO_RETRY, App, Election, Enqueuing, Filter, Retry
from quorker.retry import may_retry_after
from quorker.testing import AppUnderTest
from quorker.values.failure import Failure, failure_from_wire, failure_to_wire, raised_failure
from quorker_core.errors import InvalidInput
from quorker_core.packing import packb, unpackb

pytestmark = pytest.mark.slow


def waits(quorker: AppUnderTest, app: App, retry: Retry, filters: list[Filter] | None = None) -> list[float]:
    """Return the seconds before each retry of a job that always fails."""

    @app.task(name="fails", retry=retry, filters=filters or [])
    def fails() -> None:
        raise ConnectionError("try later")

    fails.enqueue()
    found: list[float] = []
    quorker.drain()
    while rows := quorker.jobs(state="Scheduled"):
        assert rows[0].due is not None
        found.append((rows[0].due - quorker.now).total_seconds())
        quorker.advance(seconds=found[-1])
        quorker.drain()
    assert quorker.jobs()[0].state == "Failed"
    return found


def test_delay_function_sets_the_delay_of_each_retry(app: App, quorker: AppUnderTest) -> None:
    asked: list[int] = []

    def delays(retry: int) -> float:
        asked.append(retry)
        return 100 * retry

    assert waits(quorker, app, Retry(max=3, delays=delays)) == [100, 200, 300]
    assert asked == [1, 2, 3]


def test_delay_function_with_two_parameters_gets_the_failure(app: App, quorker: AppUnderTest) -> None:
    told: list[Failure] = []

    def delays(retry: int, failure: Failure) -> timedelta:
        told.append(failure)
        return timedelta(minutes=retry)

    assert waits(quorker, app, Retry(max=1, delays=delays)) == [60]
    assert (told[0].kind, told[0].message) == ("ConnectionError", "try later")


def test_optional_parameter_of_a_delay_function_gets_no_failure(app: App, quorker: AppUnderTest) -> None:
    def delays(retry: int, step: int = 5) -> float:
        return retry * step

    assert waits(quorker, app, Retry(max=2, delays=delays)) == [5, 10]


def errors(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    """Logged errors, without the failures of jobs."""
    return [
        record
        for record in caplog.records
        if record.levelno >= logging.ERROR and " failed in attempt " not in record.getMessage()
    ]


@pytest.mark.parametrize("answer", ["soon", -1, float("nan"), 10**300, True, [1]])
def test_bad_return_value_of_a_delay_function_is_logged(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture, answer: Any
) -> None:
    assert waits(quorker, app, Retry(max=1, delays=lambda _: answer, base=7, jitter=False)) == [7]
    (record,) = errors(caplog)
    assert "gave no delay for retry 1" in record.getMessage()


def test_default_retry_delay_is_used_if_the_delay_function_raises(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    found = waits(quorker, app, Retry(max=2, delays=lambda retry: 5 // (retry - 1)))
    assert 15 <= found[0] <= 44
    assert found[1:] == [5]
    assert "ZeroDivisionError" in caplog.text


def test_backoff_is_used_if_the_delay_function_returns_none(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    retry = Retry(max=3, delays=lambda retry: 1 if retry == 2 else None, base=10, jitter=False)
    assert waits(quorker, app, retry) == [10, 1, 40]
    assert not errors(caplog)


def test_single_job_cannot_have_its_own_delay_function(app: App, quorker: AppUnderTest) -> None:
    def delays(retry: int) -> float:
        return 100

    @app.task(retry=Retry(delays=delays))
    def fails() -> None:
        raise ConnectionError

    fails.using(retry=Retry(delays=[7])).enqueue()
    fails.using(retry=Retry(max=1, delays=delays)).enqueue()
    quorker.drain()
    dues = [row.due and (row.due - quorker.now).total_seconds() for row in quorker.jobs()]
    assert sorted(dues, key=str) == [100, 7]
    with pytest.raises(InvalidInput, match="belongs to a task"):
        fails.using(retry=Retry(delays=lambda retry: retry))


def test_recurring_job_can_have_a_delay_function(app: App, quorker: AppUnderTest) -> None:
    @app.recurring(every=3600, retry=Retry(delays=lambda retry: 7 * retry))
    def fails() -> None:
        raise ConnectionError

    with pytest.raises(InvalidInput, match="belongs to a task"):
        app.recurring(every=60, retry=Retry(delays=lambda retry: retry))(fails)
    quorker.run(hours=1)
    (row,) = quorker.jobs(state="Scheduled")
    assert row.due is not None
    assert (row.due - quorker.now).total_seconds() == 7


class Shorten(Filter):
    def enqueuing(self, call: Enqueuing) -> None:
        call.change(retry=Retry(delays=lambda retry: retry))


def test_filter_cannot_set_a_delay_function(app: App, quorker: AppUnderTest) -> None:
    @app.task(filters=[Shorten()])
    def work() -> None: ...

    with pytest.raises(InvalidInput, match="belongs to a task"):
        work.enqueue()


async def nobody_waits(retry: int) -> float:
    return retry


def too_few() -> float:
    return 5


def too_many(retry: int, failure: Failure, more: int) -> float:
    return 5


@pytest.mark.parametrize("delays", [nobody_waits, too_few, too_many, 5])
def test_bad_delays_are_refused(app: App, delays: Any) -> None:
    with pytest.raises(InvalidInput, match="delays"):
        app.task(retry=Retry(delays=delays))


# ------------------------------------------------------------------ filters


class Decide(Filter):
    def __init__(self, decide: Callable[[Election], None], order: int = 0) -> None:
        self.decide = decide
        self.order = order

    def electing(self, election: Election) -> None:
        self.decide(election)


@pytest.mark.parametrize("order", [0, 21])
def test_filter_can_set_the_delay_of_a_retry(app: App, quorker: AppUnderTest, order: int) -> None:
    decide = Decide(lambda election: election.fail(retry_in=timedelta(hours=1)), order)
    assert waits(quorker, app, Retry(max=2, delays=lambda _: 1), [decide]) == [3600, 3600]


def test_filter_cannot_combine_retry_in_with_retry_false(
    app: App, quorker: AppUnderTest, caplog: pytest.LogCaptureFixture
) -> None:
    decide = Decide(lambda election: election.fail(retry=False, retry_in=5))
    assert waits(quorker, app, Retry(max=1, delays=[9]), [decide]) == [9]
    assert "retry_in has no meaning" in caplog.text


# ------------------------------------------------------------------ jitter


def test_jitter_spreads_retries(app: App, quorker: AppUnderTest) -> None:
    @app.task(retry=Retry(max=8, base=60, cap=3600, jitter=True))
    def fails() -> None:
        raise ConnectionError

    app.enqueue_many([fails.call() for _ in range(20)])
    quorker.drain()
    found = {(row.due - quorker.now).total_seconds() for row in quorker.jobs() if row.due}
    assert len(found) > 10
    assert 30 <= min(found) < max(found) <= 60


def test_retention_can_differ_by_final_state(app: App, quorker: AppUnderTest) -> None:
    @app.task(retention={"Succeeded": 60, "Failed": timedelta(days=30)}, retry=NO_RETRY)
    def work(well: bool) -> None:
        if not well:
            raise ValueError

    work.enqueue(True)
    failed = work.enqueue(False)
    work.using(retention={"Failed": 0}).enqueue(False)
    quorker.drain()
    quorker.advance(minutes=1)
    assert [row.id for row in quorker.jobs()] == [failed.id]
    quorker.advance(days=29)
    assert quorker.jobs()
    quorker.advance(days=1)
    assert not quorker.jobs()


def group_of(*members):
    return ExceptionGroup("several", [group_of(*each) if type(each) is list else each() for each in members])


@pytest.mark.parametrize("where", ["task", "step"])
@pytest.mark.parametrize(
    ("rule", "members", "tries"),
    [
        ({"on": [ConnectionError]}, [ConnectionResetError, ConnectionRefusedError], 3),
        ({"on": [ConnectionError]}, [ConnectionError, [ConnectionError, [ConnectionResetError]]], 3),
        ({"on": [ConnectionError]}, [ConnectionError, [ConnectionError, ValueError]], 1),
        ({"on": [ConnectionError, "ValueError"]}, [ConnectionError, ValueError], 3),
        ({"on": [ExceptionGroup]}, [KeyError, ValueError], 3),
        ({"not_on": [ValueError]}, [KeyError, [KeyError, ValueError]], 1),
        ({"not_on": [ValueError]}, [KeyError, OSError], 3),
        ({"not_on": [ExceptionGroup]}, [KeyError, OSError], 1),
        ({"on": [OSError], "not_on": [PermissionError]}, [ConnectionError, PermissionError], 1),
    ],
)
def test_group_is_retried_only_if_each_of_its_errors_would_be(app, quorker, where, rule, members, tries):
    retry, calls = Retry(max=2, delays=[1], **rule), []

    def fails():
        calls.append(1)
        raise group_of(*members)

    if where == "task":
        app.task(retry=retry)(fails).enqueue()
    else:
        step = app.step(retry=retry)(fails)
        app.task(name="flow", durable=True, retry=NO_RETRY)(lambda: step()).enqueue()
    quorker.run(seconds=10)
    assert len(calls) == tries


class Fatal(ExceptionGroup):
    pass


@pytest.mark.parametrize("members", [[KeyError()], [KeyError(), OSError()]])
@pytest.mark.parametrize("beside", [None, [], [ValueError()]], ids=["outermost", "wrapped", "nested"])
def test_rule_finds_a_subclass_of_exception_group_at_any_depth(members, beside):
    error = Fatal("no", members)
    failure = raised_failure(error if beside is None else ExceptionGroup("", [error, *beside]))
    assert not may_retry_after(Retry(not_on=[Fatal]).headers(), failure)
    assert may_retry_after(Retry(on=[Fatal]).headers(), failure) == (not beside)


def test_plain_group_of_one_counts_only_as_its_error():
    failure = raised_failure(ExceptionGroup("", [KeyError()]))
    assert may_retry_after(Retry(not_on=[ExceptionGroup]).headers(), failure)


def test_worker_process_sends_the_types_of_a_group_to_its_worker():
    sent = failure_to_wire(raised_failure(group_of(ConnectionResetError, [TimeoutError])), is_reported=False)
    failure = failure_from_wire(*unpackb(packb(sent)))
    assert may_retry_after(Retry(on=[OSError]).headers(), failure)
    assert not may_retry_after(Retry(on=[ConnectionError]).headers(), failure)


@pytest.mark.parametrize("retry", [Retry(max=2, base=0), Retry(max=2, base=600, cap=0)])
def test_base_or_cap_of_zero_retries_at_once(app, quorker, retry):
    assert waits(quorker, app, retry) in ([], [0, 0])
