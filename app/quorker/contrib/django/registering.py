"""Registers Django's tasks with an App, so that they have the same options as `@app.task`.

A Django task is registered under its path, such as `shop.tasks.send_receipt`, when it is defined,
unless `task_options` gives it a name. Workers run only registered tasks, so a job cannot name
other code.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import wraps
from typing import Final, TypedDict, Unpack

from django.tasks.base import Task
from django.utils.timezone import is_naive, make_aware

from quorker.application import App
from quorker.contrib.django.aliases import AnyTask
from quorker.contrib.django.results import TASK_PATHS, run_django_task, runner_with
from quorker.filters import Filter
from quorker.limits import ArgumentKey, Debounce, Limit, Ordered, Rate
from quorker.options import Retention, UniqueWhile, known_options, read_options
from quorker.retry import Retry
from quorker.tasks import RegisteredTask
from quorker.tasks import Task as AppTask
from quorker.values.aliases import UserFunction
from quorker.values.checks import Duration, checked_option
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands import bounds
from quorker_core.packing import UserValue
from quorker_core.signatures import signature_of

_OPTIONS_ATTRIBUTE: Final = "quorker_task_options"
_OPTIONS_OF_DJANGO: Final = {"queue": "queue_name", "queue_name": "queue_name", "priority": "priority"}


class DjangoTaskOptions(TypedDict, total=False):
    """The options of `@app.task` that Django's `@task` does not have."""

    name: str | None
    timeout: Duration | None
    retry: Retry | None
    retention: Retention | None
    unique: ArgumentKey | None
    unique_group: str | None
    unique_for: Duration | None
    unique_while: UniqueWhile | None
    concurrency: Limit | int | None
    mutex: bool | None
    rate: Rate | str | None
    tenant: ArgumentKey | None
    ordered: Ordered | ArgumentKey | None
    debounce: Debounce | Duration | None
    expires: Duration | datetime | None
    enqueue_on_commit: bool | None
    hide: Sequence[str]
    filters: Sequence[Filter]


def task_options[Function: UserFunction](
    **options: Unpack[DjangoTaskOptions],
) -> Callable[[Function], Function]:
    """Give a Django task the options of `@app.task`. Put it below `@task`:
    `@task_options(retry=Retry(max=5), unique="receipt:{order_id}")`.

    It takes `timeout`, `retry`, `retention`, `unique`, `unique_group`, `unique_for`,
    `unique_while`, `concurrency`, `mutex`, `rate`, `tenant`, `ordered`, `debounce`, `expires`,
    `enqueue_on_commit`, `hide` and `filters`. They override the options of the backend. Other
    backends, such as those for Django's tests, do not use them.

    `name` is what stored jobs call the task, by default its dotted path. If you rename or move the
    function, give its old path as `name`. `get_result` finds the jobs of such a task only in a
    process that has imported it.

    Raises `TypeError` for an unknown option and `InvalidInput` for a wrong value.
    """
    for name in options.keys() & _OPTIONS_OF_DJANGO.keys():
        raise TypeError(
            f"task_options() does not take {name!r}, because Django has its own option: "
            f"write @task({_OPTIONS_OF_DJANGO[name]}=...)"
        )
    if "durable" in options:
        raise TypeError("a Django task cannot be durable: declare the function with @app.task(durable=True)")
    given = known_options("task_options", options, DjangoTaskOptions)
    read_options({name: value for name, value in given.items() if name not in ("name", "unique", "filters")})

    def attach(function: Function) -> Function:
        target: object = function
        if isinstance(target, Task):
            raise ConfigurationError(
                f"@task_options is above @task at {target.module_path}: put it below @task, "
                f"because Django registers the task as soon as @task runs"
            )
        if isinstance(target, AppTask):
            raise ConfigurationError(
                f"@task_options is for Django's @task: give the options of {target.name} to @app.task"
            )
        setattr(function, _OPTIONS_ATTRIBUTE, {**_own_options(function), **given})
        return function

    return attach


def register(app: App, task: AnyTask, defaults: Mapping[str, UserValue]) -> RegisteredTask:
    """Return the App's task that runs this Django task, and register it if it is new.

    `defaults` are the options of the backend. Raises `InvalidInput` and `ConfigurationError`.
    """
    own = _own_options(task.func)
    task_name = _claim_name(app, task)
    if task_name not in app.tasks:
        options: dict[str, UserValue] = {**defaults, **own}
        options.update(name=task_name, queue=task.queue_name, priority=task.priority)
        runner = runner_with(_caller_signature(task))
        app.task(**options)(runner if task_name == task.module_path else _found_in_app(runner))
    # Apply this task's own options, because it may be a copy from Django's `using` with another
    # queue, priority, start time or backend than the registered task.
    start = task.run_after
    return app.tasks[task_name].using(
        queue=task.queue_name,
        priority=task.priority,
        at=make_aware(start) if start is not None and is_naive(start) else start,
        **{name: value for name, value in defaults.items() if name not in own},
    )


def _claim_name(app: App, task: AnyTask) -> str:
    """Return the name that the task's jobs have. Raises `ConfigurationError` if another task has
    that name, and `InvalidInput`."""
    path = task.module_path
    given = _own_options(task.func).get("name")
    name = path if given is None else checked_option("name", given, bounds.TASK)
    other = app.tasks.get(name)
    is_app_task = name != path and other is not None and inspect.unwrap(other.function) is not run_django_task
    owner = f"the task {name} of the App" if is_app_task else TASK_PATHS.setdefault(name, path)
    if owner != path:
        raise ConfigurationError(
            f"{path} and {owner} both have the name {name!r}: give one of them another name, for a Django task "
            f"with @task_options(name=...)"
        )
    return name


def _found_in_app(runner: UserFunction) -> UserFunction:
    """Wrap the function of a task whose name is not its path. A worker process cannot import the
    wrapper, so it imports the module that has registered the task."""

    @wraps(runner)
    def run(*args: object, **kwargs: object) -> object:
        return runner(*args, **kwargs)

    return run


def _own_options(function: UserFunction) -> Mapping[str, UserValue]:
    return getattr(function, _OPTIONS_ATTRIBUTE, {})


def _caller_signature(task: AnyTask) -> inspect.Signature:
    """Return the parameters that callers give, which do not include Django's `context`.

    A decorator may supply arguments itself, so the outermost function decides which calls are
    valid. But `task_options` can refer to arguments by name, so for a task with these options the
    parameters of the inner function are returned.
    """
    signature = signature_of(task.func, follow_wrapped=bool(_own_options(task.func).keys() - {"name"}))
    parameters = list(signature.parameters.values())
    if task.takes_context and parameters and parameters[0].kind is not inspect.Parameter.VAR_POSITIONAL:
        return signature.replace(parameters=parameters[1:])
    return signature
