"""`TaskGroup` lets a module declare tasks without importing the App.

A group applies each decorator twice. The first time, it uses a private stand-in App, which checks
the options at once and makes the task object that the module keeps. The second time, it uses each
App that includes the group, so that the task is registered there like any other and gets the
defaults of that App. The stand-in passes all calls of its tasks on to the including App.
"""

from collections.abc import Callable, MutableMapping
from typing import Unpack, overload

from quorker.application import App
from quorker.client.gateway import Gateway
from quorker.errors import NotConnected
from quorker.filters import FilterChain
from quorker.options import known_options
from quorker.runtime.frameworks import is_django_task
from quorker.runtime.loop_choice import Loop
from quorker.steps import DeclaresSteps
from quorker.task_options import JobOptions, RecurringOptions, TaskOptions
from quorker.tasks import AsyncTask, RecurringDecorator, SyncTask, Task, TaskDecorator, own_name
from quorker.values.aliases import Args, CoroutineOf, Kwargs, Options, UserFunction
from quorker.values.checks import checked_option
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands import bounds
from quorker_core.packing import UserValue


class TaskGroup(DeclaresSteps):
    """Tasks that are declared without an App. `app.include(group)` registers them.

    The keyword arguments are default options for all tasks of the group, which a task can override.

    A process must import the module that calls `app.include` before it enqueues. To move tasks into
    a group while their jobs are waiting, use `TaskGroup()`, which adds no prefix to their names.

    Args:
        prefix: The first part of the names of the tasks and of the ids of their recurring jobs:
            `TaskGroup("billing")` makes `billing.cleanup`.
    """

    def __init__(self, prefix: str = "", **defaults: Unpack[JobOptions]) -> None:
        self.prefix = prefix if prefix == "" else checked_option("TaskGroup(prefix)", prefix, bounds.TASK)
        self._defaults = known_options("TaskGroup", defaults, JobOptions)
        self._stand_in = _StandIn(repr(self))
        self._stand_in.task(**self._defaults)  # refuses wrong values here, not at the first task
        self._declarations: list[Callable[[App], object]] = []

    def __repr__(self) -> str:
        return f"TaskGroup({self.prefix!r})"

    @property
    def app(self) -> App:
        """Return the App that includes this group, for calls such as `group.app.enqueue_many(...)`.
        Read it inside a function, because the group is not included yet while its module is
        imported."""
        return self._stand_in.including_app() or self._stand_in

    @overload
    def task[**P, R](  # type: ignore[overload-overlap]  # This overload is for `async def` functions.
        self, function: Callable[P, CoroutineOf[R]], /
    ) -> AsyncTask[P, R]: ...
    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> SyncTask[P, R]: ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> TaskDecorator: ...
    def task(self, function: UserFunction | None = None, /, **options: Unpack[TaskOptions]) -> object:
        """Declare a task. It takes the same options as `App.task`."""

        def decorate(target: UserFunction) -> object:
            given = self._options_of(target, options)
            return self._declare(lambda app: app.task(**given)(target))

        return decorate if function is None else decorate(function)

    def recurring(
        self,
        cron: str | None = None,
        /,
        *,
        id: str | None = None,  # noqa: A002  # `id` hides a builtin, but is the natural name.
        args: Args = (),
        kwargs: Kwargs | None = None,
        **options: Unpack[RecurringOptions],
    ) -> RecurringDecorator:
        """Run a task on a schedule. It takes the same options as `App.recurring`.

        Args:
            cron: A cron expression with the fields minute, hour, day of month, month and day of
                week. With six fields, the first one gives the second.
            id: The id of the recurring job. The default is the name of the task.
            args: The positional arguments of each job.
            kwargs: The keyword arguments of each job.
        """

        def decorate(target: UserValue) -> UserValue:
            is_task = isinstance(target, Task)
            is_of_django = is_django_task(target)
            given: UserValue = options if is_task or is_of_django else self._options_of(target, options)
            call: Options = {"id": id and self._prefixed(id), "args": args, "kwargs": kwargs}

            def declare(app: App) -> object:
                schedule = app.recurring(cron, **call, **given)
                # A Django task belongs to its backend's App. The stand-in only checks the options.
                return target if app is self._stand_in and is_of_django else schedule(target)

            return self._declare(declare)

        return decorate

    def add_to(self, app: App) -> None:
        if app in self._stand_in.apps:
            return
        self._stand_in.apps.append(app)
        self._stand_in.payload_bytes_max = app.payload_bytes_max
        self._stand_in.large_values = app.large_values
        for declare in self._declarations:
            declare(app)

    def _declare(self, declare: Callable[[App], object]) -> object:
        task = declare(self._stand_in)
        self._declarations.append(declare)
        for app in self._stand_in.apps:
            declare(app)
        return task

    def _options_of(self, function: UserFunction, options: Kwargs) -> Options:
        return {
            **self._defaults,
            **options,
            "name": self._prefixed(options.get("name") or own_name(function)),
        }

    def _prefixed(self, name: str) -> str:
        return f"{self.prefix}.{name}" if self.prefix else name


class _StandIn(App):
    """Serves as the App of a group's tasks, and passes their calls to the App that includes the
    group.

    A worker process cannot import an App that a factory function creates, so in that process there
    may be no App that includes the group. The stand-in then uses the connection of the worker, as
    any App does.
    """

    def __init__(self, group: str) -> None:
        super().__init__(group[:64])
        self.apps: list[App] = []

    def including_app(self) -> App | None:
        """Return the App that includes the group. If several Apps do, as when each test creates its
        own, return the newest one that is connected."""
        if len(self.apps) < 2:
            return self.apps[0] if self.apps else None
        connected = [app for app in self.apps if app.is_connected]
        if len({app.connected_cluster() for app in connected}) > 1:
            raise ConfigurationError(
                f"{self.name} is included by apps that are connected to different clusters: choose one with "
                f"app.tasks[name].enqueue(...)"
            )
        return (connected or self.apps)[-1]

    @property
    def is_connected(self) -> bool:
        app = self.including_app()
        return super().is_connected if app is None else app.is_connected

    def gateway(self) -> Gateway:
        if not self.apps and not self.is_connected:
            raise NotConnected(
                f"{self.name} belongs to no app in this process: call app.include(group), and import the module "
                f"that does so before you enqueue"
            )
        app = self.including_app()
        return super().gateway() if app is None else app.gateway()

    def filters_for(self, task: str) -> FilterChain:
        app = self.including_app()
        return super().filters_for(task) if app is None else app.filters_for(task)

    def read_result(self, task: str, value: UserValue) -> UserValue:
        app = self.including_app()
        return super().read_result(task, value) if app is None else app.read_result(task, value)

    def early_hashes(self) -> MutableMapping[str, object]:
        return self.apps[-1].early_hashes() if self.apps else super().early_hashes()

    def default_loop(self) -> Loop:
        app = self.including_app()
        return super().default_loop() if app is None else app.default_loop()
