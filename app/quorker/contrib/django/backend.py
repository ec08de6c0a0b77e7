"""Implements the backend for Django's tasks, and the connection that it opens.

Django creates a backend object for each thread, and under ASGI for each request. A connection
belongs to the whole process, so it is kept in this module and not in the backend object.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, cast

from django.core.checks import CheckMessage, Error
from django.tasks import task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.tasks.signals import task_enqueued

from quorker.application import App
from quorker.client.app_connections import close_before_tests
from quorker.client.deferred_calls import DeferredCall
from quorker.client.deferring import adefer, atransactions_to_await, defer, transactions_to_await
from quorker.client.gateway import Gateway
from quorker.client.operations import run_async, run_operation_sync
from quorker.connection_context import ConnectionContext
from quorker.contrib.django.aliases import AnyResult, AnyTask
from quorker.contrib.django.registering import register
from quorker.contrib.django.results import (
    change,
    deferred_result,
    new_result,
    read_details,
    result_of,
    return_values_can_be_set,
)
from quorker.contrib.per_process_connection import PerProcessConnection
from quorker.jobs import AnyHandle
from quorker.options import read_options
from quorker.retry import NO_RETRY, Retry
from quorker.runtime.frameworks import is_django_test
from quorker.runtime.importing import import_attribute
from quorker.tasks import RegisteredTask
from quorker.tasks import Task as AppTask
from quorker_core.errors import ConfigurationError, InvalidInput
lazy from quorker.testing.django_tests import gateway_of_test

OPTIONS: Final = ("app", "open", "retry", "timeout", "enqueue_on_commit")

_connections: Final[dict[App, PerProcessConnection]] = {}


class QuorkerBackend(BaseTaskBackend):
    """The backend that stores Django's tasks in the cluster: `TASKS = {"default": {"BACKEND":
    "quorker.contrib.django.QuorkerBackend", "OPTIONS": {"app": "shop.jobs:app"}}}`.

    `app` is the App, as MODULE:app. Backends with the same App share one connection. The default
    is `quorker.contrib.django_app:app`, which finds the project's tasks, and whose cluster is
    called "django". So a project needs neither an App nor an entry in INSTALLED_APPS. Without that
    entry there is no `manage.py quorker`: start a member with `quorker node --cluster django`, set
    DJANGO_SETTINGS_MODULE, and start a worker with `quorker worker quorker.contrib.django_app:app`.

    `open` is a function that gets the App and returns `app.connect(...)` or `app.node(...)`, such
    as `lambda app: app.connect("10.0.0.1:7701")`. Each process opens the connection once, when it
    first needs the cluster, under WSGI and ASGI as in management commands. Without `open`, open a
    connection yourself in each process. Under `manage.py test` and pytest, `open` is not used, and
    each test gets a store in memory unless it opens a connection itself.

    A member, or a client with `workers`, also starts in the background after the first request of
    each server process, if INSTALLED_APPS has `quorker.contrib.django`. If the start fails, the
    process logs the error once and keeps trying, and pages are served meanwhile. Requests of
    Django's test client, and requests in a simulation or under `manage.py test` or pytest, start
    nothing. Neither do requests during an import, such as a warm-up in `wsgi.py`, so do not run
    your server from an import.

    `retry` and `timeout` are the defaults for Django's tasks, which `task_options` overrides.
    `timeout` limits each attempt. Without `retry`, tasks are not retried, as with Django's own
    backends. `Retry()` and an explicit `None` give ten retries.

    Inside `atomic`, `enqueue` stores the job when the transaction commits. Until then, the `id`,
    `return_value` and `refresh` of its result raise `InvalidInput`. `"enqueue_on_commit": False`
    makes Django's tasks enqueue at once, even if the transaction then rolls back. `task_options`
    overrides it, and it does not affect the tasks of `@app.task`.

    A `TaskResult` has the same fields as with Django's own backends, also in `context.task_result`
    and in signals. Its `args` and `return_value` are JSON data. The function itself gets `bytes` as
    they were sent, where Django's own backends pass text. The `status` is `READY` while the job
    waits, and `FAILED` if the job has failed, is quarantined or was deleted.

    The worker process sends `task_started` and `task_finished` for each attempt, before the cluster
    stores the result. So the task may still run again after `task_finished`.

    Workers import the module `tasks` of each installed app. To skip one that was written for
    Celery, list its app in your settings: `QUORKER_SKIP_TASKS_OF = ["django_slack"]`.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.options = {"app": "quorker.contrib.django_app:app", **self.options}
        if mistake := _mistake_in(self.options):
            raise InvalidTaskBackend(f"OPTIONS of the task backend {alias!r}: {mistake}")
        return_values_can_be_set()

    @cached_property
    def app(self) -> App:
        """Return the App. It is imported when the first task is defined; only workers load the
        modules in its option `imports`."""
        found = import_attribute(self.options["app"])
        if not isinstance(found, App):
            raise ConfigurationError(f"{self.options['app']} is a {type(found).__name__}, not an App")
        return found

    def check(self, **kwargs: Any) -> list[CheckMessage]:
        """Report wrong options to `manage.py check`."""
        try:
            read_options(self._defaults())
            _ = self.app
        except (ConfigurationError, InvalidInput) as error:
            return [Error(f"OPTIONS of the task backend {self.alias!r}: {error}", id="quorker.E001")]
        return []

    # ---------------------------------------- the connection

    def new_connection(self) -> ConnectionContext | None:
        """Return a new, unopened connection from the function in the option `open`, or None if that
        option is not set."""
        opens = self.options.get("open")
        connection = None if opens is None else opens(self.app)
        if opens is not None and not isinstance(connection, ConnectionContext):
            raise ConfigurationError(
                f"OPTIONS of the task backend {self.alias!r}: 'open' returned {connection!r}, "
                f"but must return app.connect(...) or app.node(...)"
            )
        return connection

    def open_connection(self, *, even_as_client: bool = True) -> None:
        """Open the connection of this process, unless the App is connected or `open` is not set.
        Without `even_as_client`, open only a member or a worker."""
        if is_django_test():
            return
        if (opener := opener_of(self)) and (even_as_client or not opener.only_connects):
            opener.open()
            close_before_tests(self.app, opener.close)

    async def _aopen_connection(self) -> None:
        if not self.app.is_connected:
            await asyncio.to_thread(self.open_connection)

    # ---------------------------------------- tasks

    def validate_task(self, task: AnyTask) -> None:
        """Check the task and register it with the App. Django calls this method for each task when
        it is defined, and for each copy with other options."""
        super().validate_task(task)
        try:
            self.app_task(task)
        except (ConfigurationError, InvalidInput) as error:
            raise InvalidTask(str(error)) from error

    def app_task(self, task: AnyTask) -> RegisteredTask:
        """Return the App's task with the options of this Django task. Raises `InvalidInput`."""
        return register(self.app, task, self._defaults())

    def _defaults(self) -> dict[str, Any]:
        retry = self.options.get("retry", NO_RETRY)
        return {
            "retry": Retry() if retry is None else retry,
            "timeout": self.options.get("timeout"),
            "enqueue_on_commit": self.options.get("enqueue_on_commit", True),
        }

    def capture(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> DeferredCall:
        """Return the enqueue of the call with the current arguments, for a commit to make. Raises
        at once what `enqueue` would raise for the arguments."""
        result = self._prepare(task, args, kwargs)
        return self._deferred(result, self.app_task(task), args, kwargs)

    def enqueue[**P, R](self, task: "Task[P, R]", args: Any, kwargs: Any) -> "TaskResult[P, R]":
        """Enqueue a job. Raises what `Task.enqueue` of quorker raises.

        Args:
            task: The Django task.
            args: The positional arguments of the job.
            kwargs: The keyword arguments of the job.
        """
        result = self._prepare(task, args, kwargs)
        self.open_connection()
        registered = self.app_task(task)
        if not (registered.options.enqueue_on_commit and (databases := transactions_to_await())):
            return self._enqueued(result, registered.enqueue(*args, **kwargs))
        result = deferred_result(result)
        defer(databases, self._deferred(result, registered, args, kwargs), f"{task.name}.aenqueue(...)")
        return result

    async def aenqueue[**P, R](self, task: "Task[P, R]", args: Any, kwargs: Any) -> "TaskResult[P, R]":
        """Enqueue a job from async code, like `enqueue`."""
        result = self._prepare(task, args, kwargs)
        await self._aopen_connection()
        registered = self.app_task(task)
        if not (registered.options.enqueue_on_commit and (databases := await atransactions_to_await())):
            return self._enqueued(result, await registered.aenqueue(*args, **kwargs))
        result = deferred_result(result)
        await adefer(databases, self._deferred(result, registered, args, kwargs))
        return result

    def _deferred(self, result: AnyResult, task: RegisteredTask, args: Any, kwargs: Any) -> DeferredCall:
        """Return the enqueue for a commit to make."""
        call = task.deferred(task.new_job(*args, **kwargs))
        call.done = lambda job: self._enqueued(result, job)
        return call

    def _prepare[**P, R](self, task: Task[P, R], args: Any, kwargs: Any) -> TaskResult[P, R]:
        """Create the result before the job is stored, because Django refuses arguments that are
        not JSON while it creates a result."""
        self.validate_task(task)
        try:
            return new_result(task, "", args, kwargs)
        except TypeError, ValueError:
            # Prefer quorker's error, which names the wrong argument.
            self.app_task(task).new_job(*args, **kwargs)
            raise

    def _enqueued[**P, R](self, result: TaskResult[P, R], job: AnyHandle) -> TaskResult[P, R]:
        change(result, id=job.id)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> AnyResult:
        """Read a result. Raises `TaskResultDoesNotExist`, also for a job that has expired or does
        not belong to a Django task."""
        self.open_connection()
        return result_of(run_operation_sync(read_details(result_id), self.app.gateway()), self.alias)

    async def aget_result(self, result_id: str) -> AnyResult:
        """Read a result from async code, like `get_result`."""
        await self._aopen_connection()
        return result_of(await run_async(self.app, read_details(result_id)), self.alias)


def _mistake_in(options: Mapping[str, Any]) -> str:
    if unknown := sorted(set(options) - set(OPTIONS)):
        return f"{unknown[0]!r} is not known; there are {', '.join(OPTIONS)}"
    if not isinstance(options["app"], str):
        return f"'app' is {options['app']!r}, but must be a string such as 'shop.jobs:app'"
    if options.get("open") is not None and not callable(options["open"]):
        return f"'open' is {options['open']!r}, but must be a function such as lambda app: app.connect(...)"
    if not isinstance(options.get("enqueue_on_commit", False), bool):
        return f"'enqueue_on_commit' is {options['enqueue_on_commit']!r}, but must be True or False"
    return ""


def opener_of(backend: QuorkerBackend) -> PerProcessConnection | None:
    """Return what opens the backend's connection, or None if there is nothing to open."""
    if backend.app.is_connected:
        return None
    if backend.app not in _connections and (connection := backend.new_connection()) is not None:
        # If several threads get here at once, `setdefault` makes them share one connection.
        _connections.setdefault(backend.app, PerProcessConnection(backend.app, connection))
    return _connections.get(backend.app)


def configured_backends() -> Iterator[QuorkerBackend]:
    """Yield the backends of quorker in the setting TASKS, in their order."""
    return (backend for backend in task_backends.all() if isinstance(backend, QuorkerBackend))


def open_connection_of(app: App) -> Gateway | None:
    """Open the connection that the settings describe for this App, if they describe one. In a test,
    return the store that takes its place."""
    for backend in configured_backends():
        if backend.app is app and backend.options.get("open"):
            if is_django_test():
                return gateway_of_test(app)
            backend.open_connection()
    return None


def register_with(app: App, task: AnyTask) -> RegisteredTask:
    """Return the task of this App that runs the Django task, for `@app.recurring`.

    The task may have another backend, because the settings for tests often replace the backend.
    """
    backend = task.get_backend()
    if not isinstance(backend, QuorkerBackend):
        return register(app, task, {"retry": NO_RETRY})
    if backend.app is not app:
        raise ConfigurationError(
            f"the Django task {task.module_path} belongs to the App at {backend.options['app']}, "
            f"so use it with that App and not with {app!r}"
        )
    return backend.app_task(task)


def as_app_task[**P, R](task: "Task[P, R]") -> AppTask[P, R]:
    """Return a Django task as a task of its App, for what Django's API does not offer:
    `as_app_task(send_receipt).using(batch=batch).enqueue(7)`. Use it for batches, chains and tags,
    or to wait for a result. The returned task does not send Django's signal `task_enqueued`.

    Raises `ConfigurationError` if the backend of the task is not a `QuorkerBackend`.
    """
    given = cast("object", task)  # callers without a type checker can pass anything
    if not isinstance(given, Task):
        raise ConfigurationError(f"as_app_task needs a function with Django's @task, but got {task!r}")
    backend = task.get_backend()
    if not isinstance(backend, QuorkerBackend):
        raise ConfigurationError(
            f"the task {task.module_path} has the backend {type(backend).__name__}: "
            f"as_app_task needs quorker.contrib.django.QuorkerBackend in the setting TASKS"
        )
    return cast("AppTask[P, R]", backend.app_task(task))
