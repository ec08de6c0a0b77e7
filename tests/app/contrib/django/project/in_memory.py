"""Tests that need Django in their own process. `test_in_project.py` runs them."""

# Django must be set up before models are imported

import asyncio
import gc
import os
import sys
import threading
import unittest
from contextlib import ExitStack, suppress
from contextvars import copy_context
from datetime import timedelta

import django
import pytest

django.setup()

from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.core import checks, mail
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.tasks import task_backends
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.tasks.signals import task_enqueued, task_finished
from django.test import TestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from opentelemetry.sdk.trace import TracerProvider
from store.jobs import app
from store.tasks import app_echo, async_echo, call_api, echo, price, report, send_receipt, task

from quorker import (
    NO_RETRY,
    App,
    BadPayload,
    BlockingCall,
    Filter,
    InvalidInput,
    JobNotFound,
    NotConnected,
    Retry,
    TaskGroup,
    current_job,
)
from quorker.contrib.django import as_app_task, backend, enqueue_on_commit, enqueue_on_commit_of, task_options
from quorker.contrib.django.apps import QuorkerConfig
from quorker.contrib.django.management.commands.quorker import Command
from quorker.contrib.per_process_connection import PerProcessConnection
from quorker.members.loopback_addresses import free_addresses
from quorker.telemetry.tracing import Tracing
from quorker.testing import survives
from quorker_core.errors import ConfigurationError

both_kinds = pytest.mark.parametrize("either", [echo, app_echo], ids=["django", "app"])
IMMEDIATE = {
    "default": {"BACKEND": f"{task.__module__.removesuffix('.base')}.backends.immediate.ImmediateBackend"}
}


@pytest.fixture
def quorker_app():
    return app


def backend_with(**options):
    return override_settings(
        TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": options}}
    )


def arguments(quorker):
    return [job.args[0] for job in quorker.jobs()]


def plain_function(number):
    return number


# ---------------------------------------- options


def test_django_task_has_its_own_retries(quorker):
    result = send_receipt.enqueue(7)
    quorker.run(minutes=5)
    result.refresh()
    assert (result.return_value, result.attempts, len(result.errors)) == (7, 3, 2)


def test_unique_key_is_made_of_the_arguments_without_the_context(quorker):
    first, same, other = send_receipt.enqueue(7), send_receipt.enqueue(order_id=7), send_receipt.enqueue(8)
    assert first.id == same.id != other.id


def test_rate_limit_for_each_customer_does_not_delay_the_jobs_of_other_customers(quorker):
    for customer in ("ann", "ann", "bob"):
        call_api.enqueue(customer)
    quorker.drain()
    assert sorted(job.args[0] for job in quorker.jobs(state="succeeded")) == ["ann", "bob"]
    quorker.run(minutes=2)
    assert len(quorker.jobs(state="succeeded")) == 3


@task
@task_options(tenant="{customer}", ordered="{customer}", unique="sync:{customer}", debounce=5)
def synchronize(customer, revision):
    return revision


def test_django_task_supports_the_tenant_ordered_and_debounce_options(quorker):
    first, second = synchronize.enqueue("ann", 1), synchronize.enqueue("ann", 2)
    assert (first.id, quorker.run(4), quorker.run(1)) == (second.id, 0, 1)
    job = app.monitoring.job(first.id)
    assert (job.result, job.summary.tenant, job.limit_key) == (2, "ann", f"{synchronize.module_path}/ann")


def test_copy_of_a_task_keeps_its_options(quorker):
    job = app.monitoring.job(send_receipt.using(priority=3).enqueue(7).id)
    assert (job.summary.priority, job.summary.queue, job.retry.max, job.timeout) == (3, "mail", 2, 30)


def test_task_enqueued_through_the_app_has_the_options_of_the_django_task(quorker):
    """The command line and the dashboard enqueue through the registered task."""
    job = app.monitoring.job(app.tasks["store.tasks.echo"].enqueue(1).id)
    assert (job.summary.priority, job.retry.max, job.timeout) == (7, 0, 120)


def test_scheduled_task_stays_a_django_task_and_keeps_its_options(quorker):
    quorker.run(days=1)
    (job,) = quorker.jobs(task="store.tasks.report")
    assert report.get_result(job.id).return_value == ["nightly", True]
    assert app.monitoring.job(job.id).retry.max == 4


def test_django_task_can_join_a_batch_after_conversion_with_as_app_task(quorker):
    with app.batch("both", then=as_app_task(echo).call("last")) as batch:
        as_app_task(echo).using(batch=batch).enqueue("first")
    quorker.drain()
    assert sorted(echo.get_result(job.id).return_value for job in quorker.jobs()) == ["first", "last"]


def test_result_of_a_job_in_a_queue_that_the_backend_does_not_list_can_be_read(quorker):
    job = as_app_task(echo).using(queue="slow").enqueue(1)
    assert (echo.get_result(job.id).task.queue_name, echo.queue_name != "slow") == ("slow", True)


def test_async_django_task_runs_in_a_test(quorker):
    result = async_echo.enqueue(5)
    quorker.drain()
    assert async_echo.get_result(result.id).return_value == 5


seen = []


@task(takes_context=True)
@task_options(retry=Retry(max=1, delays=[60]))
def fails_once(context, *values):
    seen.append(fields_of(context.task_result))
    if context.attempt == 1:
        raise ConnectionError
    return values


def fields_of(result):
    given = result.task
    options = given.priority, given.queue_name, given.run_after, result.backend
    errors = [each.exception_class for each in result.errors]
    return options, result.args, result.enqueued_at, result.started_at, errors, result.attempts


def test_result_has_the_same_fields_in_the_task_and_outside_of_it(quorker):
    seen.clear()
    later = quorker.now + timedelta(minutes=5)
    job_id = fails_once.using(priority=3, queue_name="mail", run_after=later).enqueue(b"text", (1, 2)).id
    quorker.run(hours=1)
    result = fails_once.get_result(job_id)
    options, values = (3, "mail", later, "default"), ["text", [1, 2]]
    times = result.enqueued_at, result.started_at
    assert seen == [(options, values, *times, [], 1), (options, values, *times, [ConnectionError], 2)]
    assert (fields_of(result), result.return_value) == (seen[-1], values)
    assert result.enqueued_at < result.started_at < result.last_attempted_at


def test_receiver_of_a_signal_sees_the_stored_fields(quorker):
    def receive(task_result, **_):
        seen[:] = task_result.task.priority, task_result.enqueued_at, task_result.return_value

    task_finished.connect(receive)
    result = echo.using(priority=-1).enqueue(b"text")
    quorker.drain()
    task_finished.disconnect(receive)
    assert seen == [-1, echo.get_result(result.id).enqueued_at, "text"]


def test_task_can_be_enqueued_without_arguments_that_its_decorator_supplies(quorker):
    result = price.enqueue(5)
    quorker.drain()
    result.refresh()
    assert result.return_value == "5 EUR"


@pytest.mark.parametrize(
    ("args", "error"), [((b"\x89PNG",), ValueError), ((object(),), BadPayload), ((), BadPayload)]
)
def test_enqueue_with_invalid_arguments_stores_no_job(quorker, args, error):
    with pytest.raises(error):
        echo.enqueue(*args)
    with pytest.raises(error):
        asyncio.run(echo.aenqueue(*args))
    with transaction.atomic(), pytest.raises(error):
        enqueue_on_commit(echo, *args)
    assert quorker.jobs() == []


def test_mistakes_with_options_are_explained():
    with pytest.raises(TypeError, match=r"write @task\(queue_name=...\)"):
        task_options(queue="mail")
    with pytest.raises(TypeError, match=r"@app.task\(durable=True\)"):
        task_options(durable=True)
    with pytest.raises(TypeError, match=r"write retry=Retry\(max=3\)"):
        task_options(max_retries=3)
    with pytest.raises(InvalidInput, match="rate='often'"):
        task_options(rate="often")
    with pytest.raises(ConfigurationError, match="put it below @task"):
        task_options(mutex=True)(echo)
    with pytest.raises(ConfigurationError, match=r"give the options of app_echo to @app\.task"):
        task_options(mutex=True)(app_echo)
    with pytest.raises(InvalidTask, match="nomber"):
        task(task_options(unique="n:{nomber}")(plain_function))
    with pytest.raises(ConfigurationError, match=r"belongs to the App at store\.jobs:app"):
        App("other").recurring(every=60, args=[1])(echo)
    with pytest.raises(ConfigurationError, match="needs a function with Django's @task"):
        as_app_task(app_echo)


def test_tasks_with_options_and_schedules_work_with_another_backend():
    with override_settings(TASKS=IMMEDIATE):
        other = App("other")
        assert other.recurring(every=60, args=["ann"])(call_api) is call_api
        assert list(other.declared) == ["store.tasks.call_api"]
        assert call_api.enqueue("ann").return_value == "ann"
        with pytest.raises(ConfigurationError, match="has the backend ImmediateBackend"):
            as_app_task(echo)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"app": "store.jobs:nothing"}, "has no 'nothing'"),
        ({"app": "store.jobs:app", "retry": 3}, "Retry(max=3)"),
    ],
)
def test_system_check_reports_wrong_options(options, said):
    assert checks.run_checks() == []
    with backend_with(**options):
        (error,) = checks.run_checks()
    assert said in error.msg


# ---------------------------------------- the connection


@pytest.fixture
def outside_of_tests(monkeypatch):
    """Hide pytest, so that the connection of the settings is used."""
    monkeypatch.delitem(sys.modules, "pytest")


def test_missing_or_invalid_backend_option_named_open_is_explained(outside_of_tests):
    with backend_with(app="store.jobs:app"), pytest.raises(NotConnected, match='the option "open"'):
        app_echo.enqueue(1)
    with (
        backend_with(app="store.jobs:app", open="127.0.0.1:7701"),
        pytest.raises(InvalidTaskBackend, match="lambda"),
    ):
        task_backends["default"]
    with (
        backend_with(app="store.jobs:app", open=print),
        pytest.raises(ConfigurationError, match="returned None"),
    ):
        app_echo.enqueue(1)


def open_connections():
    return [thread for thread in threading.enumerate() if thread.name == "quorker"]


def per_process_connections():
    gc.collect()
    return [each for each in gc.get_objects() if type(each) is PerProcessConnection]


def in_threads(*functions):
    together = threading.Barrier(len(functions))
    threads = [threading.Thread(target=lambda f=f: (together.wait(), f(1))) for f in functions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


async def take_lock():
    async with app.lock("printer") as held:
        return held.fence


def test_process_opens_one_shared_connection_whichever_call_comes_first(tmp_path, outside_of_tests):
    first_uses = [
        lambda: in_threads(*[echo.enqueue, app_echo.enqueue] * 4),
        lambda: app_echo.enqueue(1),
        lambda: enqueue_on_commit(app_echo, 1),
        lambda: asyncio.run(app_echo.aenqueue(1)),
        lambda: asyncio.run(echo.aenqueue(1)),
        lambda: asyncio.run(take_lock()),
    ]
    member = App("store")
    with (
        member.node(tmp_path, workers=0, profile="fast") as node,
        backend_with(app="store.jobs:app", open=lambda app: app.connect(node.address)),
    ):
        for use in first_uses:
            assert not app.is_connected
            use()
            assert len(open_connections()) == 2  # the member and the client
            opened = per_process_connections()
            in_threads(*[echo.enqueue] * 3)  # each thread has its own backend object
            assert per_process_connections() == opened
            for connection in opened:
                connection.close()
        assert len(member.monitoring.jobs()) == 8 + 4 + 3 * len(first_uses)


@pytest.mark.parametrize("number", [1, 2])
def test_each_test_gets_an_empty_store_in_place_of_the_connection(number):
    def refuse(_):
        raise AssertionError("the test has opened the real connection")

    with backend_with(app="store.jobs:app", open=refuse):
        echo.enqueue(number)
        asyncio.run(echo.aenqueue(number))
        assert app_echo.enqueue(number).result() == number
        assert (len(app.monitoring.jobs()), app.is_connected) == (3, False)


def enqueue_twice():
    echo.enqueue("of a test")
    mail.outbox = []  # Django's manual recommends this to tests.
    in_threads(echo.enqueue)
    assert len(app.monitoring.jobs()) == 2


def test_test_reaches_the_cluster_only_if_it_connects(tmp_path, outside_of_tests):
    member = App("store")
    with (
        member.node(tmp_path, workers=0, profile="fast") as node,
        backend_with(app="store.jobs:app", open=lambda app: app.connect(node.address)),
    ):
        backend._connections.clear()
        mail.outbox = []  # The mail backend locmem creates it, also outside of tests.
        echo.enqueue("before the tests")
        setup_test_environment()
        try:
            for _ in range(2):
                result = unittest.FunctionTestCase(enqueue_twice).run()
                assert (result.errors, result.failures) == ([], [])
            with app.connect(node.address):
                echo.enqueue("on purpose")
        finally:
            teardown_test_environment()
            backend._connections.clear()
        assert len(member.monitoring.jobs()) == 2


def query_and_lose_the_connection():
    with connections["default"].cursor() as cursor:
        cursor.execute("select 1")
    connections["default"].connection.close()  # as a restart of the database would
    return "queried"


def test_jobs_in_threads_and_on_asyncio_get_working_database_connections(tmp_path):
    other = App("other")
    in_thread = other.task(runs_in="thread")(query_and_lose_the_connection)

    @other.task(runs_in="asyncio")
    async def on_asyncio():
        return await sync_to_async(query_and_lose_the_connection)()

    with other.node(tmp_path, workers=1, profile="fast"):
        for each in (in_thread, on_asyncio):
            assert [each.using(retry=NO_RETRY).enqueue().result(120) for _ in range(3)] == ["queried"] * 3


# ---------------------------------------- the management command


def test_installed_app_has_the_label_quorker():
    assert isinstance(apps.get_app_config("quorker"), QuorkerConfig)


def test_command_uses_the_addresses_cluster_and_secret_of_the_settings(tmp_path, capsys):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("0123456789abcdef" * 4)
    member = App("store")
    with member.node(
        tmp_path / "data", cluster="eu", listen="127.0.0.1:0", secret=secret, workers=0, profile="fast"
    ) as node:

        def connect(secret):
            return lambda app: app.connect(*free_addresses(1), node.address, cluster="eu", secret=secret)

        with backend_with(app="store.jobs:app", open=connect(secret)):
            call_command(Command(), "job", "enqueue", "store.tasks.send_receipt", "7")
        (job,) = member.monitoring.jobs()
        assert member.monitoring.job(job.id).unique_key == "receipt:7"
        with backend_with(app="store.jobs:app", open=connect(secret.read_text())), pytest.raises(SystemExit):
            call_command(Command(), "job", "ls", "--timeout", "1")
    assert "give --secret-file" in capsys.readouterr().err
    assert "QUORKER_APP" not in os.environ


def test_management_command_fails_if_no_quorker_backend_is_configured():
    with override_settings(TASKS=IMMEDIATE), pytest.raises(CommandError, match="has no backend of quorker"):
        call_command("quorker", "worker")


# ---------------------------------------- transactions


@both_kinds
def test_job_gets_the_arguments_as_they_were_at_the_call(quorker, either):
    chunk = [1, 2]
    with transaction.atomic():
        enqueue_on_commit(either, chunk)
        enqueue_on_commit(either, value={"ids": chunk})
        chunk.clear()
    assert [(job.args, job.kwargs) for job in quorker.jobs()] == [
        (([1, 2],), {}),
        ((), {"value": {"ids": [1, 2]}}),
    ]


@both_kinds
def test_job_waits_for_the_commit_of_a_database_that_is_not_the_default(quorker, either):
    with suppress(KeyError), transaction.atomic(using="orders"):
        enqueue_on_commit(either, "rolled back")
        raise KeyError
    with transaction.atomic(using="orders"):
        enqueue_on_commit(either, "committed")
        assert arguments(quorker) == []
    assert arguments(quorker) == ["committed"]


@pytest.mark.parametrize(
    ("outer", "inner"), [("default", "orders"), ("orders", "default"), ("orders", "orders")]
)
def test_job_waits_for_all_open_transactions(quorker, outer, inner):
    with suppress(KeyError), transaction.atomic(using=outer):
        with transaction.atomic(using=inner):
            enqueue_on_commit(echo, "the outer one rolled back")
        raise KeyError
    with transaction.atomic(using=outer):
        with suppress(KeyError), transaction.atomic(using=inner):
            enqueue_on_commit(echo, "the inner one rolled back")
            raise KeyError
        with transaction.atomic(using=inner):
            enqueue_on_commit(echo, "both committed")
        assert arguments(quorker) == []
    assert arguments(quorker) == ["both committed"]


def test_enqueue_on_commit_of_waits_only_for_the_named_database(quorker):
    with suppress(KeyError), transaction.atomic():
        with transaction.atomic(using="orders"):
            enqueue_on_commit_of("orders", app_echo, 1)
            assert arguments(quorker) == []
        raise KeyError
    assert arguments(quorker) == [1]
    with pytest.raises(InvalidInput, match="no database 'order': DATABASES has default, orders"):
        enqueue_on_commit_of("order", app_echo, 1)


def test_wrong_uses_of_on_commit_are_explained(quorker):
    async def in_async_view():
        enqueue_on_commit(echo, 1)

    with pytest.raises(InvalidInput, match="is not a task"):
        enqueue_on_commit(plain_function, 1)
    with pytest.raises(BlockingCall, match="aenqueue"):
        asyncio.run(in_async_view())


@task
def index(rows):
    return rows


def test_plain_enqueue_waits_for_all_commits(quorker):
    """Packages such as Wagtail enqueue from `post_save`, inside the transaction of their view."""
    rows = [1]
    with transaction.atomic("orders"):
        with transaction.atomic():
            result = index.enqueue(rows)
            rows.append(2)
        assert quorker.jobs() == []
    quorker.drain()
    result.refresh()
    assert result.return_value == [1]


def test_rollback_drops_the_jobs_and_bad_calls_are_refused_early(quorker):
    with transaction.atomic():
        with suppress(KeyError), transaction.atomic():
            index.enqueue(1)
            raise KeyError
        with pytest.raises(BadPayload):
            index.enqueue(object())
        index.enqueue(2)
    assert index.enqueue(3).id
    assert arguments(quorker) == [2, 3]


def test_named_database_takes_precedence_over_other_transactions(quorker):
    with transaction.atomic():
        with transaction.atomic("orders"):
            enqueue_on_commit_of("orders", index, 1)
        assert arguments(quorker) == [1]


def in_batch(value):
    with app.batch("one") as batch:
        return app_echo.using(batch=batch).enqueue(value)


async def in_async_batch(value):
    async with app.batch("one") as batch:
        return await app_echo.using(batch=batch).aenqueue(value)


WAYS = {
    "django": lambda value, _: echo.enqueue(value),
    "app": lambda value, _: app_echo.enqueue(value),
    "call": lambda value, _: app_echo.call(value).enqueue(),
    "many": lambda value, _: app.enqueue_many([app_echo.call(value)])[0],
    "then": lambda value, first: first.then(app_echo.call(value)),
    "batch": lambda value, _: in_batch(value),
    "async django": lambda value, _: async_to_sync(echo.aenqueue)(value),
    "async app": lambda value, _: async_to_sync(app_echo.aenqueue)(value),
    "async call": lambda value, _: async_to_sync(app_echo.call(value).aenqueue)(),
    "async many": lambda value, _: async_to_sync(app.aenqueue_many)([app_echo.call(value)])[0],
    "async then": lambda value, first: async_to_sync(first.athen)(app_echo.call(value)),
    "async batch": lambda value, _: async_to_sync(in_async_batch)(value),
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_enqueue_follows_the_transaction(quorker, way):
    first = app_echo.enqueue("first")
    with suppress(KeyError), transaction.atomic():
        lost = WAYS[way]("rolled back", first)
        raise KeyError
    with transaction.atomic():
        job = WAYS[way]("committed", first)
        assert (arguments(quorker), job == lost, "waits for a commit" in repr(job)) == (
            ["first"],
            False,
            True,
        )
        with pytest.raises(InvalidInput, match="only if and when its database transaction commits"):
            _ = job.id
    assert (arguments(quorker), job.id) == (["first", "committed"], quorker.jobs()[1].id)
    with pytest.raises(InvalidInput, match="does not exist yet"):
        _ = lost.id


def test_nothing_of_a_job_can_be_used_before_the_commit(quorker):
    with transaction.atomic():
        job, result = app_echo.using(unique="key").enqueue(1), echo.enqueue(2)
        (same,) = app.enqueue_many([app_echo.using(unique="key").call(1)])
        with app.batch("one", then=app_echo.call("last")) as batch:
            member = batch.add(app_echo.call(3))
        callback, by_handle = batch.callbacks[0], {job: "found"}
        uses = [job.result, job.cancel, member.state, callback.state, batch.counts, result.refresh]
        uses += [lambda: job.existed, lambda: result.return_value, lambda: app.results([job])]
        uses += [lambda: job.then(app_echo.call(4)), lambda: app_echo.using(after=job)]
        uses += [lambda: app_echo.using(batch=batch).enqueue(5), lambda: app_echo.using(after=batch)]
        for use in uses:
            with pytest.raises(InvalidInput, match=r"transaction\.on_commit"):
                use()
        assert app.enqueue_many([]) == []
    assert (job.existed, same.existed, by_handle[same]) == (False, True, "found")
    assert (job.result(), batch.results(), callback.result()) == (1, [3], "last")


def test_deferred_handle_and_result_keep_their_class_and_become_ordinary(quorker):
    with transaction.atomic():
        job, result, other = app_echo.enqueue(1), echo.enqueue(2), echo.enqueue(2)
        classes = type(job), type(result)
        assert (result == result, result == other) == (True, False)  # noqa: PLR0124
        assert repr(result) == "TaskResult(<waits for a commit>)"
    assert (type(job), type(result)) == classes
    assert (job, repr(job)) == (app.job(job.id), f"JobHandle(id={job.id!r})")
    quorker.drain()
    result.refresh()
    read = echo.get_result(result.id)
    assert (result == read, read == result, result == other) == (True, True, False)
    assert (repr(result), result.return_value) == (repr(read), 2)


def test_large_batch_is_deferred_as_a_whole(quorker):
    def enqueue_batch():
        with app.batch("large") as batch:
            for number in range(1001):
                batch.add(app_echo.call(number))
        return batch

    for commits in (False, True):
        with transaction.atomic():
            batch = enqueue_batch()
            transaction.set_rollback(not commits)
    assert (len(batch.members()), len(quorker.jobs(task="app_echo"))) == (1001, 1001)


@pytest.mark.parametrize("around", [ExitStack, transaction.atomic], ids=["transactions", "savepoints"])
def test_batch_leaves_out_the_jobs_that_were_rolled_back(quorker, around):
    with around(), app.batch("orders") as batch:
        with transaction.atomic():
            lost = batch.add(app_echo.call("rolled back").then(app_echo.call("rolled back")))
            app_echo.using(batch=batch).enqueue("rolled back")
            async_to_sync(app_echo.using(batch=batch).aenqueue)("rolled back")
            app_echo.using(batch=batch, enqueue_on_commit=False).enqueue("at any rate")
            transaction.set_rollback(True)
        with transaction.atomic():
            last = batch.add(app_echo.call("first").then(app_echo.call("second")))
    assert [(job.args[0], job.state) for job in quorker.jobs()] == [
        ("at any rate", "Enqueued"),
        ("first", "Enqueued"),
        ("second", "Awaiting"),
    ]
    assert batch.jobs[1].cancel()
    assert [job.state for job in quorker.jobs()] == ["Enqueued", "Deleted", "Deleted"]
    assert last is batch.jobs[2]
    assert [job.id for job in batch.jobs] == [job.id for job in quorker.jobs()]
    with pytest.raises(InvalidInput, match="only if and when its database transaction commits"):
        _ = lost.id


def test_job_of_a_batch_cannot_wait_for_one_that_was_rolled_back(quorker):
    @transaction.atomic
    def rolled_back(batch):
        transaction.set_rollback(True)
        return batch.add(app_echo.call(1))

    with pytest.raises(InvalidInput, match="waits for a job that was rolled back"), app.batch("one") as batch:
        app_echo.using(batch=batch, after=rolled_back(batch)).enqueue(2)
    assert quorker.jobs() == []


def test_batch_is_enqueued_at_once_if_none_of_its_jobs_waits(quorker):
    at_once = app_echo.using(enqueue_on_commit=False)
    with transaction.atomic():
        for job, callback in [(at_once, at_once), (at_once, app_echo), (app_echo, at_once)]:
            with app.batch("one", then=callback.call(2)) as batch:
                batch.add(job.call(1))
        transaction.set_rollback(True)
    assert arguments(quorker) == [1, 2]


def test_job_stays_with_the_connection_of_its_call(quorker, tmp_path):
    with transaction.atomic(), app.testing():
        app_echo.enqueue("of a dry run")
        async_to_sync(app_echo.aenqueue)("of a dry run")

    @transaction.atomic
    def command():
        transaction.on_commit(lambda: called.append("committed"))
        with app.node(tmp_path, workers=0, profile="fast"):
            app_echo.enqueue("of another cluster")

    called = []
    with pytest.raises(NotConnected, match="put the atomic block inside"):
        command()
    with transaction.atomic(), app.node(tmp_path, workers=0, profile="fast"), transaction.atomic():
        app_echo.enqueue("rolled back")
        transaction.set_rollback(True)
    assert (quorker.jobs(), called) == ([], [])


orphan = app_echo.using(after="0000000000ZZZ")


def test_failed_enqueue_is_raised_after_the_other_jobs_and_callbacks(quorker, caplog):
    @transaction.atomic
    def view():
        orphan.enqueue(1)
        transaction.on_commit(lambda: called.append(arguments(quorker)))
        enqueue_on_commit(orphan, 2)
        echo.enqueue(3)
        transaction.on_commit(lambda: called.append(arguments(quorker)))

    called = []
    with pytest.raises(JobNotFound, match="transaction has committed"):
        view()
    assert (called, caplog.text.count("a further job or callback")) == ([[], [3]], 1)


def test_crash_test_finds_the_job_that_is_lost_after_the_commit():
    @transaction.atomic
    def view(orders):
        transaction.on_commit(lambda: orders.append(1))
        app_echo.enqueue(1)

    @survives(app)
    def committed_order_has_a_job(world):
        orders = []
        world.request(view, orders)
        world.run()
        assert len(app.monitoring.jobs()) >= len(orders)

    with pytest.raises(AssertionError, match=r"(?s)dies before enqueue app_echo.*use an Outbox"):
        committed_order_has_a_job()


def test_callback_that_fails_drops_no_job(quorker):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        _ = transaction.on_commit(lambda: 1 / 0), app_echo.enqueue(1)
    assert arguments(quorker) == [1]


def test_filters_see_the_state_of_the_call_and_can_refuse_it_before_the_commit():
    class Stamp(Filter):
        def enqueuing(self, call):
            call.change(tenant=tenants.pop())

        def enqueued(self, call):
            ids.append(call.job_id)

    tenants, ids, other = ["acme"], [], App("other")
    stamped = other.task(filters=[Stamp()])(plain_function)
    with other.testing():
        with transaction.atomic():
            job = stamped.enqueue(1)
            with pytest.raises(IndexError):
                stamped.enqueue(2)
            assert ids == [""]
        assert (ids, other.monitoring.job(job.id).summary.tenant) == (["", job.id], "acme")


def test_rollback_leaves_no_span_behind():
    other, tracing = App("other"), Tracing(TracerProvider())
    traced = other.task(filters=[tracing])(plain_function)
    with other.testing(), transaction.atomic():
        traced.enqueue(1)
        assert len(tracing._enqueuing) == 1
        transaction.set_rollback(True)
    gc.collect()
    assert not tracing._enqueuing


def test_async_hook_of_a_deferred_aenqueue_runs_at_the_commit():
    class Note(Filter):
        async def enqueued(self, call):
            ids.append(call.job_id)

    ids, other = [], App("other")
    noted = other.task(filters=[Note()])(plain_function)
    with other.testing(), transaction.atomic():
        job = async_to_sync(noted.aenqueue)(1)
    assert ids == [job.id]


def test_async_code_that_outlives_its_sync_caller_enqueues_at_once(quorker):
    async def get_context():
        return copy_context()

    async def under_server():
        loop = asyncio.get_running_loop()
        context = await sync_to_async(async_to_sync(get_context))()
        return await loop.create_task(app_echo.aenqueue(1), context=context)

    assert asyncio.run(under_server()).id


def test_signal_is_sent_at_the_commit(quorker):
    def receive(task_result, **_):
        ids.append(task_result.id)

    ids = []
    task_enqueued.connect(receive)
    with transaction.atomic():
        result = echo.enqueue(1)
        assert ids == []
    assert ids == [result.id]


def test_durable_body_enqueues_at_once_and_its_step_at_the_commit():
    other = App("other", runs_in="thread")
    child = other.task(plain_function)

    @other.step
    def in_step():
        with suppress(KeyError), transaction.atomic():
            child.enqueue("rolled back")
            raise KeyError
        child.enqueue("of the step")

    @other.task(durable=True)
    def parent():
        with transaction.atomic():
            job_id = child.enqueue("of the body").id
            in_step()
        current_job.sleep(5)
        return job_id

    with other.testing() as quorker:
        job = parent.enqueue()
        quorker.run(minutes=1)
        children = quorker.jobs(task="plain_function")
        assert [each.args for each in children] == [("of the body",), ("of the step",)]
        assert job.result() == children[0].id


@task
@task_options(enqueue_on_commit=False)
def audit(value):
    return value


def test_user_can_ask_to_enqueue_at_once(quorker):
    at_once = app_echo.using(enqueue_on_commit=False)
    with transaction.atomic():
        assert audit.enqueue(1).id
        assert at_once.enqueue(2).id
        assert app.enqueue_many([at_once.call(3).then(at_once.call(4))])[0].id
        with backend_with(app="store.jobs:app", enqueue_on_commit=False):
            assert index.enqueue(5).id
        app_echo.call("waits").then(at_once.call("waits too")).enqueue()
        enqueue_on_commit(at_once, "waits")
        transaction.set_rollback(True)
    assert arguments(quorker) == [1, 2, 3, 4, 5]


def test_database_without_autocommit_is_refused(quorker, monkeypatch):
    connection = connections["orders"]
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "AUTOCOMMIT", False)
    with transaction.atomic("orders"), pytest.raises(ConfigurationError, match="if AUTOCOMMIT is False"):
        app_echo.enqueue(1)
    connection.close()


def test_enqueue_on_commit_option_must_be_a_boolean():
    refusal = pytest.raises(
        InvalidTaskBackend, match="'enqueue_on_commit' is 'no', but must be True or False"
    )
    with backend_with(app="store.jobs:app", enqueue_on_commit="no"), refusal:
        task_backends["default"]


class TestInsideDjangosTestCase(TestCase):
    databases = frozenset(connections)

    def test_running_a_job_does_not_close_the_database_connection_of_the_test(self):
        with app.testing() as quorker:
            echo.enqueue(1)
            quorker.drain()
        with connections["default"].cursor() as cursor:
            assert cursor.execute("select 1").fetchone() == (1,)

    def test_on_commit_callbacks_captured_by_a_django_test_enqueue_the_job(self):
        with app.testing() as quorker:
            with self.captureOnCommitCallbacks(execute=True), transaction.atomic():
                enqueue_on_commit(echo, 1)
            assert arguments(quorker) == [1]

    def test_end_of_the_outermost_block_counts_as_the_commit(self):
        self.check_outermost_block(savepoint=True)
        self.check_outermost_block(savepoint=False)

    def check_outermost_block(self, savepoint):
        with app.testing() as quorker, ExitStack() as commit_callbacks:
            commit_callbacks.enter_context(self.captureOnCommitCallbacks(execute=True))
            with transaction.atomic(savepoint=savepoint):
                transaction.on_commit(lambda: app_echo.enqueue("callback"))
                with transaction.atomic():
                    result = echo.enqueue(1)
                with suppress(KeyError), transaction.atomic():
                    echo.enqueue("rolled back")
                    raise KeyError
                enqueue_on_commit(app_echo, 2)
                assert quorker.jobs() == []
            enqueue_on_commit(app_echo, 3)
            assert (arguments(quorker), result.id) == ([1, 2, 3], quorker.jobs()[0].id)
            commit_callbacks.close()
            assert arguments(quorker) == [1, 2, 3, "callback"]

    def test_block_that_fails_enqueues_nothing(self):
        with app.testing() as quorker, self.captureOnCommitCallbacks(execute=True):
            for savepoint in (True, False):
                with suppress(KeyError), transaction.atomic(savepoint=savepoint):
                    echo.enqueue("rolled back")
                    raise KeyError
                assert transaction.get_rollback() is not savepoint
            transaction.set_rollback(False)
            with transaction.atomic(savepoint=False):
                echo.enqueue(1)
            assert arguments(quorker) == [1]

    def test_failed_enqueue_is_raised_at_the_end_of_the_block(self):
        with app.testing() as quorker:
            with pytest.raises(JobNotFound), transaction.atomic():
                _ = orphan.enqueue(1), app_echo.enqueue(2)
            with transaction.atomic():
                app_echo.enqueue(3)
            assert arguments(quorker) == [2, 3]


# ---------------------------------------- chains and task groups


def test_chain_is_enqueued_when_the_transaction_commits(quorker):
    with transaction.atomic():
        enqueue_on_commit(as_app_task(echo).call(1).then(app_echo.call(2)))
        enqueue_on_commit_of("default", app_echo.call(3))
        assert quorker.jobs() == []
    assert [job.state for job in quorker.jobs()] == ["Enqueued", "Awaiting", "Enqueued"]


@pytest.mark.parametrize("is_included_first", [False, True])
def test_task_group_schedules_a_django_task(monkeypatch, is_included_first):
    monkeypatch.setattr(app, "_declared", {})
    group = TaskGroup("billing")
    if is_included_first:
        app.include(group)
    assert group.recurring(every="1h", id="hourly", args=[5])(echo) is echo
    app.include(group)
    with app.testing() as quorker:
        assert quorker.run(hours=2) == 2
        assert app.schedules.get("billing.hourly") is not None
        assert [echo.get_result(job.id).return_value for job in quorker.jobs()] == [5, 5]
