"""Exceptions are stored as text of limited size."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from importlib.metadata import PackageNotFoundError
from typing import Any

import pytest
import trio

from quorker import NO_RETRY, App
from quorker.errors import JobFailed, ResultNotStored
from quorker.values.failure import (
    KIND_CHARS_MAX,
    MESSAGE_CHARS_MAX,
    TRACE_BYTES_MAX,
    describe,
    error_line,
    sole_member,
    type_names,
)
from quorker.values.printable import printable
from quorker.values.typed_values import packed_result


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no")


def raised(error: BaseException) -> BaseException:
    with pytest.raises(BaseException) as caught:  # noqa: PT011  # catches any exception, with its traceback
        raise error
    return caught.value


def test_failure_has_type_message_and_trace() -> None:
    failure = describe(raised(KeyError("missing")))
    assert failure.error_types == ("KeyError", "LookupError", "Exception", "BaseException")
    assert failure.message == "'missing'"
    assert failure.trace.rstrip().endswith("KeyError: 'missing'")
    assert "raise error" in failure.trace


def test_quorker_error_has_no_traceback_frames() -> None:
    with pytest.raises(ResultNotStored) as caught:
        packed_result(raised, object(), 100)
    frame = caught.value.__traceback__
    assert frame is not None
    shown = describe(caught.value.with_traceback(frame.tb_next)).trace
    assert shown.startswith("quorker.errors.ResultNotStored: the job did its work")


def test_exception_group_with_one_exception_is_described_as_that_exception() -> None:
    inner = ValueError("x")
    assert describe(ExceptionGroup("g", [ExceptionGroup("h", [inner])])).kind == "ValueError"
    assert sole_member(ExceptionGroup("g", [inner])) is inner


def test_exception_group_of_two_stays_a_group() -> None:
    assert describe(ExceptionGroup("g", [ValueError(), KeyError()])).kind == "ExceptionGroup"


def test_long_message_trace_and_class_name_of_a_failure_are_truncated() -> None:
    failure = describe(raised(ValueError("ü" * 100_000)))
    assert len(failure.message) == MESSAGE_CHARS_MAX
    assert len(failure.trace.encode()) <= TRACE_BYTES_MAX
    assert "... cut ..." in failure.trace
    kind = type("K" * 500, (Exception,), {})
    assert len(describe(kind()).kind) == KIND_CHARS_MAX


def test_end_of_a_long_trace_is_kept() -> None:
    assert describe(raised(ValueError("a" * 100_000 + " the end"))).trace.rstrip().endswith("the end")


def test_failing_str_of_an_exception_is_described() -> None:
    assert "cannot be shown: RuntimeError" in describe(raised(Unprintable())).message


def test_error_that_python_cannot_format_is_described() -> None:
    failure = describe(raised(ModuleNotFoundError("install it", name="no_such_package.part")))
    assert "in raised" in failure.trace
    assert failure.trace.endswith("ModuleNotFoundError: install it\n")


def test_such_an_error_is_shown_as_a_cause_also_in_the_log(caplog) -> None:
    app = App("shop")

    @app.task(retry=NO_RETRY)
    def check() -> None:
        raise RuntimeError("no version") from PackageNotFoundError("no_such_package.part")

    with app.testing() as quorker:
        check.enqueue()
        quorker.drain()
    assert "No package metadata was found for no_such_package.part" in caplog.text


def test_lone_surrogates_are_made_storable() -> None:
    failure = describe(raised(OSError("file \udcff")))
    assert failure.message == "file \\udcff"
    failure.trace.encode()


def test_exception_names_include_the_module() -> None:
    assert type_names(Unprintable)[0] == f"{__name__}.Unprintable"


async def get_loop() -> None:
    raise RuntimeError("There is no current event loop in thread 'quorker'.")  # asyncio.get_event_loop


@pytest.mark.parametrize(
    "call",
    [
        partial(asyncio.sleep, 0),
        partial(asyncio.sleep, 1),
        partial(asyncio.to_thread, print),
        lambda: asyncio.Event().wait(),
        lambda: asyncio.Queue[int]().get(),
        get_loop,
    ],
)
def test_asyncio_code_in_a_trio_task_gets_a_hint(call: Callable[[], Coroutine[Any, Any, Any]]) -> None:
    with pytest.raises((AttributeError, RuntimeError, TypeError)) as caught:
        trio.run(call)
    assert 'pass runs_in="asyncio" to the task' in describe(caught.value).message


async def wait_on_trio() -> None:
    await trio.sleep(1)


def test_trio_code_in_an_asyncio_task_gets_a_hint() -> None:
    with pytest.raises(RuntimeError) as caught:
        asyncio.run(wait_on_trio())
    assert 'pass runs_in="trio" to the task' in describe(caught.value).message


def test_unrelated_errors_get_no_hint_about_event_loops() -> None:
    assert describe(RuntimeError("no way")).message == "no way"
    assert describe(ValueError("no running event loop")).message == "no running event loop"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain, äöü, 日本語 🎉", "plain, äöü, 日本語 🎉"),
        ("\x1b[2Kgone\x07", r"\x1b[2Kgone\x07"),
        ("a\nstate  Succeeded\r", r"a\nstate  Succeeded\r"),
        ("\u202eesrever\u2028", r"\u202eesrever\u2028"),
        ("\x9b31m", r"\x9b31m"),
    ],
)
def test_unprintable_characters_in_an_error_message_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown
    assert error_line("ValueError", text).isprintable()


def test_failed_job_shows_its_message_escaped() -> None:
    error = JobFailed("1", "ValueError", "no\x1b[2K\nstate  Succeeded")
    assert str(error) == "job 1 failed: ValueError: no\\x1b[2K\n    state  Succeeded"
    assert error.message == "no\x1b[2K\nstate  Succeeded"
