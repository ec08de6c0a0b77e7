"""Enqueueing many jobs, continuations, headers and job handles, on a real member."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker import (
    NO_RETRY,
    App,
    BlockingCall,
    Call,
    JobCancelled,
    JobHandle,
    JobNotFound,
    JobPending,
    Retry,
    current_job,
)
from quorker.client.gateway import QueryRequest
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import HEADERS_MAX, JOBS_PER_COMMAND_MAX
from quorker_core.session_terms import GROUP_BYTES_MAX

pytestmark = pytest.mark.slow

Members = Callable[..., AbstractAsyncContextManager[None]]

NOBODY = "0" * 13
app = App("control")


@app.task
async def double(x: int) -> int:
    return 2 * x


@app.task
async def echo(text: str) -> str:
    return text


@app.task(retry=NO_RETRY)
async def fail() -> None:
    raise ValueError("no way")


@app.task(retry=Retry(on=[OSError]))
async def headers() -> dict[str, str]:
    return dict(current_job.headers)


@app.task
def headers_in_a_process() -> dict[str, str]:
    return dict(current_job.headers)


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[None]:
    """A member without workers."""
    with app.node(tmp_path, profile="fast", workers=0):
        yield


@pytest.fixture
def working(tmp_path: Path) -> Iterator[None]:
    with app.node(tmp_path, profile="fast", workers=2):
        yield


# ------------------------------------------------------------------ several at once


def test_enqueue_many_returns_handles_in_order(working: None) -> None:
    jobs = app.enqueue_many([double.call(x) for x in range(10)])
    assert [job.result(timeout=30) for job in jobs] == [2 * x for x in range(10)]


def test_enqueue_many_enqueues_all_or_none(idle: None) -> None:
    orphan = double.using(after=NOBODY)
    with pytest.raises(JobNotFound, match=f"no job {NOBODY} to wait for; nothing was enqueued"):
        app.enqueue_many([double.using(unique="first").call(1), orphan.call(2)])
    one, other = app.enqueue_many([double.using(unique="first").call(1), double.call(2)])
    assert one.state() == other.state() == "Enqueued"
    assert app.gateway().request_blocking(QueryRequest("statistics", {}))["jobs"] == 2


def test_enqueue_many_takes_any_number_of_calls(idle: None) -> None:
    for count in (0, JOBS_PER_COMMAND_MAX, JOBS_PER_COMMAND_MAX + 1):
        assert len(set(app.enqueue_many(double.call(x) for x in range(count)))) == count


def test_enqueue_many_splits_too_large_commands(tmp_path: Path) -> None:
    """The largest allowed command also fits through a client connection, which has a lower
    limit."""
    text = "x" * 60_000
    fitting = GROUP_BYTES_MAX // (len(text) + 100)
    with app.node(tmp_path, profile="fast", workers=0) as node, app.connect(node.address):
        for count in (fitting, 3 * fitting + 1):
            assert len(set(app.enqueue_many(echo.call(text) for _ in range(count)))) == count


def test_call_cannot_be_listed_twice_or_have_two_parents(idle: None) -> None:
    first = double.call(1)
    second = first.then(double.call(2))
    assert [job.state() for job in app.enqueue_many([second, first])] == ["Awaiting", "Enqueued"]
    with pytest.raises(InvalidInput, match="call 1 of enqueue_many is call 0 again"):
        app.enqueue_many([first, first])
    with pytest.raises(InvalidInput, match="can wait for one only"):
        first.then(second)
    with pytest.raises(InvalidInput, match="can wait for one only"):
        first.then(double.using(after=NOBODY).call(3))
    with pytest.raises(InvalidInput, match="must be success, failure, any or deleted"):
        first.then(double.call(3), on="never")  # type: ignore[arg-type]  # wrong on purpose


# ------------------------------------------------------------------ continuations


def test_enqueue_many_accepts_several_continuations_of_one_call(working: None) -> None:
    root = fail.call()
    calls: list[Call[Any]] = [
        root,
        root.then(double.call(1)),
        root.then(double.call(2), on="failure"),
        root.then(double.call(3), on="any"),
    ]
    _, on_success, on_failure, on_any = app.enqueue_many(calls)
    assert on_failure.result(timeout=30) == 4
    assert on_any.result(timeout=30) == 6
    assert on_success.state() in ("Awaiting", "Deleted")


def test_then_method_enqueues_a_continuation(idle: None) -> None:
    first = double.enqueue(1)
    second = first.then(double.call(2))
    third = second.then(double.call(3), on="deleted")
    assert (second.state(), third.state()) == ("Awaiting", "Awaiting")
    assert second.delete()
    assert third.state() == "Enqueued"
    with pytest.raises(JobNotFound, match=f"no job {NOBODY} to wait for"):
        app.job(NOBODY).then(double.call(1))
    with pytest.raises(JobNotFound, match=f"no job {NOBODY} to wait for"):
        double.using(after=NOBODY).enqueue(1)


# ------------------------------------------------------------------ headers and tags


def test_task_can_read_the_headers_of_its_job(working: None) -> None:
    given = {"trace": "00-ab", "tenant": "7"}
    assert headers.using(headers=given).enqueue().result(timeout=30) == given
    assert headers_in_a_process.using(headers=given).enqueue().result(timeout=60) == given
    assert headers.enqueue().result(timeout=30) == {}


def test_headers_and_retry_options_do_not_collide() -> None:
    job = double.using(headers={"a": "1"}).using(retry=Retry(on=[OSError])).new_job(1)
    assert job.headers == (("retry-on", "OSError"), ("a", "1"))
    # One header is reserved for Retry(delays=function).
    most = {str(number): "" for number in range(HEADERS_MAX - 3)}
    assert (
        len(double.using(headers=most, retry=Retry(on=[OSError], not_on=[OSError])).new_job(1).headers) == 31
    )
    with pytest.raises(InvalidInput, match="must have 0 to 29 items"):
        double.using(headers=most | {"one": "more"})
    with pytest.raises(InvalidInput, match="'retry-on' is reserved for quorker"):
        double.using(headers={"retry-on": "x"})


# ------------------------------------------------------------------ job handles


def test_delete_changes_a_job_only_if_it_is_in_an_expected_state(idle: None) -> None:
    job = double.enqueue(1)
    assert job.delete(expected="Failed") is False
    assert job.state() == "Enqueued"
    assert job.delete(expected=["Failed", "Enqueued"]) is True
    assert job.delete() is False
    with pytest.raises(JobCancelled):
        job.result(timeout=10)


def test_requeue_makes_a_deleted_job_run(working: None) -> None:
    job = double.using(delay=3600).enqueue(4)
    assert job.delete()
    assert job.requeue(expected="Scheduled") is False
    assert job.requeue() is True
    assert job.result(timeout=30) == 8


def test_reschedule_changes_when_a_job_starts(idle: None) -> None:
    job = double.enqueue(1)
    assert job.requeue() is False
    assert job.reschedule(delay=timedelta(hours=1))
    assert job.state() == "Scheduled"
    assert job.reschedule(at=datetime(2020, 1, 1, tzinfo=UTC), expected="Enqueued") is False
    assert job.requeue()
    assert job.reschedule(at=datetime(2999, 1, 1, tzinfo=UTC))
    assert job.state() == "Scheduled"
    with pytest.raises(InvalidInput, match="give either delay= "):
        job.reschedule()
    with pytest.raises(InvalidInput, match="give either delay= "):
        job.reschedule(delay=1, at=datetime(2999, 1, 1, tzinfo=UTC))
    with pytest.raises(InvalidInput, match="has no time zone"):
        job.reschedule(at=datetime(2999, 1, 1))  # wrong on purpose


def test_unknown_expected_state_is_refused_with_a_list_of_valid_states(idle: None) -> None:
    job = double.enqueue(1)
    with pytest.raises(InvalidInput, match="expected: there is no state 'waiting': write Enqueued, "):
        job.delete(expected="waiting")  # type: ignore[arg-type]  # wrong on purpose


def test_unknown_job_raises_job_not_found(idle: None) -> None:
    unknown: JobHandle[int] = app.job(NOBODY)
    with pytest.raises(JobPending):
        double.enqueue(1).result(timeout=0.01)
    for act in (unknown.state, unknown.result, unknown.cancel, unknown.delete, unknown.requeue):
        with pytest.raises(JobNotFound, match=f"no job {NOBODY}"):
            act()
    with pytest.raises(JobNotFound, match=f"no job {NOBODY}"):
        unknown.reschedule(delay=1)


# ------------------------------------------------------------------ async code


async def all_of_it() -> None:
    first, second = await app.aenqueue_many([double.call(1), double.using(delay=3600).call(2)])
    assert await first.aresult() == 2
    assert await second.adelete(expected="Scheduled")
    assert await second.areschedule(delay=1800)
    assert await second.arequeue()
    assert await second.aresult() == 4
    third = await second.athen(double.call(3))
    assert await third.aresult() == 6
    for act in (
        first.delete,
        first.requeue,
        lambda: first.reschedule(delay=1),
        lambda: first.then(double.call(1)),
    ):
        with pytest.raises(BlockingCall, match=r"use `await job\.a"):
            act()
    with pytest.raises(BlockingCall, match=r"use `await app\.aenqueue_many"):
        app.enqueue_many([double.call(1)])


def test_job_handle_works_on_asyncio(working: None) -> None:
    asyncio.run(all_of_it())


def test_job_handle_works_on_trio(working: None) -> None:
    trio.run(all_of_it)
