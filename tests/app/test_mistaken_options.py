"""Errors about options of the wrong type show the value and what to write instead."""

import runpy
from collections.abc import Callable
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from quorker import App, BadPayload, Retry
from quorker.options import read_worker_settings
from quorker.testing import AppUnderTest
from quorker_core.errors import ConfigurationError, InvalidInput


async def say(text: str = "hello") -> str:
    return text


async def say_twice(text: str) -> str:
    return text * 2


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"retry": 3}, "retry=3: write Retry(max=3)"),
        ({"retry": False}, "retry=False: write NO_RETRY"),
        ({"retry": True}, "retry=True: write Retry()"),
        ({"retry": [1, 5]}, "retry=[1, 5]: write Retry(delays=[1, 5])"),
        ({"retry": "3"}, "retry='3': write Retry(max=3)"),
        ({"retry": Retry(on=OSError)}, "Retry(on)=OSError: write a list, [OSError]"),  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]  # wrong on purpose
        ({"retry": Retry(not_on="OSError")}, "Retry(not_on)='OSError': write a list, ['OSError']"),
        ({"retry": Retry(on=[5])}, "Retry(on): 5 is no exception type"),  # type: ignore[list-item]  # pyright: ignore[reportArgumentType]  # wrong on purpose
        ({"timeout": "5x"}, "timeout is '5x': give seconds or a duration"),
        ({"queue": 3}, "queue=3: queue name: must be "),
        ({"priority": "high"}, "priority='high': priority: must be a whole number from -100 to 100"),
        ({"unique": True}, "True"),
        ({"unique_while": ["queued"]}, "unique_while is ['queued']: write incomplete or queued"),
        ({"retention": "1w"}, "retention is '1w': give seconds"),
        ({"expires": "1week"}, "expires is '1week': give seconds"),
        ({"concurrency": "2"}, "concurrency='2': limit: must be a whole number"),
        ({"rate": 5}, 'rate=5: write "10/s"'),
    ],
)
def test_errors_for_wrong_task_options_show_the_right_form(
    app: App, options: dict[str, Any], said: str
) -> None:
    gives: tuple[Any, ...] = (app.task, app.task(say).using)
    for give in gives:
        with pytest.raises(InvalidInput) as caught:
            give(**options)(say)
        assert said in str(caught.value)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"tags": "campaign"}, "tags='campaign': write a list, ['campaign']"),
        ({"tags": 5}, "tags=5: write a list, [5]"),
        ({"headers": "tenant"}, "headers='tenant': write a dict"),
        ({"delay": "soon"}, "delay is 'soon': give seconds or a duration"),
        ({"at": "2027-01-01"}, "at='2027-01-01': write a datetime, as in datetime(2027, 1, 1, tzinfo=UTC)"),
        ({"at": date(2027, 1, 1)}, "at=datetime.date(2027, 1, 1): write a datetime"),
    ],
)
def test_errors_for_wrong_job_options_show_the_right_form(
    app: App, options: dict[str, Any], said: str
) -> None:
    with pytest.raises(InvalidInput) as caught:
        app.task(say).using(**options)
    assert said in str(caught.value)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"args": "hello"}, "args=...: write a list, [...]"),
        ({"kwargs": ["hello"]}, "kwargs=...: write a dict"),
        ({"tags": "campaign"}, "tags='campaign': write a list"),
        ({"retry": 3}, "retry=3: write Retry(max=3)"),
    ],
)
def test_errors_for_wrong_recurring_options_show_the_right_form(
    app: App, options: dict[str, Any], said: str
) -> None:
    with pytest.raises(InvalidInput) as caught:
        app.recurring(every=60, **options)(say)
    assert said in str(caught.value)


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (lambda app: app.task(bind=True), "'bind': leave it out, and read quorker.current_job"),
        (lambda app: app.task(max_retries=3), "'max_retries': write retry=Retry(max=3)"),
        (lambda app: app.task(say).using(countdown=3), "'countdown': write using(delay=60)"),
        (lambda app: app.task(say).enqueue(countdown=3), "'countdown': write using(delay=60)"),
        (lambda app: app.task(say).enqueue("a", delay=3), "'delay': write using(delay=...).enqueue(...)"),
        (lambda app: app.task(say).retry(), "'retry': write `raise`"),
        (lambda app: app.job("a").get(timeout=3), "'get': write job.result(timeout=10)"),
        (lambda app: app.job("a").ready(), "'ready': write job.state()"),
        (lambda app: app.job("a").revoke(), "'revoke': write job.cancel()"),
        (lambda app: app.task(say).using(after=[app.job("a"), app.job("b")]), "write after=batch"),
    ],
)
def test_errors_for_the_syntax_of_other_task_queues_show_what_to_write_instead(
    app: App, wrong: Any, said: str
) -> None:
    with pytest.raises((AttributeError, BadPayload, InvalidInput, TypeError)) as caught:
        wrong(app)
    assert said in str(caught.value)


class Mailer:
    def send(self, address: str) -> None: ...

    async def asend(self, address: str) -> None: ...

    @classmethod
    def send_all(cls) -> None: ...


def test_method_cannot_be_a_task(app: App) -> None:
    for method in (Mailer.send, Mailer.asend, Mailer().send):
        with pytest.raises(ConfigurationError, match=r"is a method of Mailer, .*: write a function"):
            app.task(method)
    app.task(Mailer.send_all)  # allowed, because other processes can import it
    app.task(Mailer().asend)  # allowed, because its object is in this process


def test_task_file_that_is_imported_under_two_module_names_is_refused(app: App, tmp_path: Path) -> None:
    file = tmp_path / "mail.py"
    file.write_text("async def send(): ...")
    first, second = (runpy.run_path(str(file), run_name=name)["send"] for name in ("mail", "shop.mail"))
    app.task(first)
    with pytest.raises(ConfigurationError, match=r"one file is imported as 'mail' and as 'shop\.mail'"):
        app.task(second)


def test_string_is_refused_for_an_option_that_takes_a_list(app: App) -> None:
    text: Any = "mail"
    for give in (
        lambda: read_worker_settings(1, text, 1.0),
        lambda: app.testing(queues=text),
        lambda: App("shop", imports=text),
        lambda: app.task(filters=5),  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]  # wrong on purpose
    ):
        with pytest.raises(InvalidInput, match="write a list, "):
            give()


@pytest.mark.parametrize("given", ["say", 5, [5], say])
def test_batch_callback_must_be_a_call_or_a_task(app: App, given: Any) -> None:
    with pytest.raises(InvalidInput, match=r"is no call: write task.call\(...\), or a task"):
        app.batch("import", then=given)


def test_task_that_needs_arguments_is_refused_where_a_call_is_expected(
    app: App, quorker: AppUnderTest
) -> None:
    add: Any = app.task(say_twice)
    job: Any = app.task(say).enqueue()
    gives: list[Callable[[Any], object]] = [
        lambda given: job.then(given),
        lambda given: add.call("a").then(given),
        lambda given: app.enqueue_many([given]),
        lambda given: app.schedules.set("a", given, every=5),
        lambda given: app.batch("a", then=given),
    ]
    for give in gives:
        with pytest.raises(InvalidInput, match=r"write task\.call\(...\) with the arguments: say_twice"):
            give(add)
        with pytest.raises(InvalidInput, match=r"is no call: write task\.call\(...\)"):
            give(job)
    for alone in (add.call("a"), add):
        with pytest.raises(InvalidInput, match=r"enqueue_many takes a list: write \[task.call\(...\), ...\]"):
            app.enqueue_many(alone)


def test_task_decorator_refuses_a_string_instead_of_a_function(app: App) -> None:
    name: Any = "say"
    with pytest.raises(ConfigurationError, match="'say' is no function"):
        app.task(name)
