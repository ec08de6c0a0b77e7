"""Gives a scenario the declarations of an App, in the simulator and on real processes.

No process of a scenario uses the App itself. They use a new one, into which only the names,
signatures and options of the tasks, the rules of `Retry` and the schedules are copied. So it has no
function of a task, hook, filter, outbox, folder or connection that anything could reach, also if
`App` gets further features.
"""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeAlias

from quorker.application import App
from quorker.filters import RetryDelays
from quorker.limits import Debounce, Limit, Ordered, Rate
from quorker.retry import DelayFunction, Retry, chosen_delay_ms
from quorker.tasks import AsyncTask, RegisteredTask
from quorker.values.aliases import Args, Kwargs
from quorker.values.failure import Failure, type_names
from quorker.values.folders import LARGE_BYTES_MAX
from quorker.values.payload import decode_call
from quorker.values.typed_values import Arguments, typed_arguments
from quorker.worker.step_watch import PROCESS_DIED
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.timing import CALL_SECONDS
from quorker_sim.cases.case import Case, Fault, FaultKind, Op, OpKind
from quorker_sim.cases.deployments.task_calls import BUILT_IN_TASK, AppRefused, TaskCall
from quorker_sim.cases.deployments.values import advice
from quorker_sim.cases.deployments.vocabulary import OF_TASKS
from quorker_sim.cases.subjects import Deployment
from quorker_sim.stories.facts import CALL_HEADER
from quorker_sim.world.phrases import listed

Caller: TypeAlias = Callable[[Callable[[], Any]], Any]
"""Makes a call that may run the user's code, and returns its result."""
WORK_HEADER: Final = "quorker-scenario-work"
RESTART_SECONDS: Final = 1.0  # A supervisor restarts a worker that a job has crashed.
OF_TABLES: Final[dict[str, Callable[..., object]]] = {
    "retry": Retry,
    "concurrency": Limit,
    "rate": Rate,
    "ordered": Ordered,
    "debounce": Debounce,
}
"""A table in `using` has the arguments of these classes."""


class WorkerCrash(Exception):
    """Says that an attempt crashes the process of its worker."""


async def _never_called() -> None:
    raise AssertionError("a scenario calls no task")


def directly[T](call: Callable[[], T]) -> T:
    return call()


def built_in_app() -> App:
    """Return the App of a file without `app`."""
    app = App("scenario")
    app.task(name=BUILT_IN_TASK)(_never_called)
    return app


def _delay_by(function: DelayFunction, task: str, retry: int, failure: Failure) -> float | None:
    """Return the seconds before a retry. A worker would use the default delay after an error, but
    here the cause may be that the failure is made up."""
    try:
        delay_ms = chosen_delay_ms(function, retry, failure)
    except Exception as error:
        raise AppRefused(
            f"the function for the delays of {task} raises {error!r} for retry {retry}"
        ) from error
    return None if delay_ms is None else delay_ms / 1000


class Declarations:
    """Holds the copy `app` of an App. Raises `AppRefused` if the case does not fit the App."""

    def __init__(self, original: App, case: Case[Deployment], caller: Caller = directly) -> None:
        self._original = original
        self._caller = caller
        self._name = case.subject.deployment.app
        self._work_ms = {each.task: each.time_ms for each in case.subject.deployment.work}
        self._errors: dict[str, tuple[str, ...]] = {}
        self.app = app = App(original.name, payload_bytes_max=original.payload_bytes_max, runs_in="trio")
        app.task(name=BUILT_IN_TASK)(_never_called)  # for the final checks
        app._tasks.update({name: self._copy(task) for name, task in original.tasks.items()})
        for name, (command, _) in original.declared.items():
            job = self._whole(command.job, f"the schedule {name}")._replace(tags=())
            app._declared[name] = original.declared[name]._replace(
                command=replace(command, job=job), function=_never_called
            )
        for name in self._work_ms:
            self._task(name, "cluster.work")
        for call in dict.fromkeys(op.call for op in case.subject.ops if op.kind is OpKind.ENQUEUE):
            self._with_options(TaskCall.of(call))
        for fault in (each for each in case.plan if each.kind in OF_TASKS):
            self._check_fault(fault)

    def _copy(self, task: RegisteredTask) -> RegisteredTask:
        delays = tuple(
            self._delays(each.function, task.name) for each in task.filters if type(each) is RetryDelays
        )
        options = task.options._replace(version=0)
        return AsyncTask(
            self.app, task.name, _never_called, "trio", options, task.signature, delays, task._maker
        )

    def _delays(self, function: DelayFunction, task: str) -> RetryDelays:
        return RetryDelays(
            lambda retry, failure: self._caller(partial(_delay_by, function, task, retry, failure))
        )

    def skipped(self) -> Iterator[str]:
        """Yield a sentence for each kind of code that could change what happens to a job."""
        app = self._original
        filters = [*app._filters, *(each for task in app.tasks.values() for each in task.filters)]
        if names := sorted({type(each).__name__ for each in filters if type(each) is not RetryDelays}):
            yield f"It skips the filters of the App: {listed(names)}."
        if names := [name for name, task in app.tasks.items() if task.options.version]:
            yield f"It skips the durable steps, waits and deadlines of {listed(names)}."

    # ------------------------------------------------------------------ enqueueing

    def _task(self, name: str, where: str) -> RegisteredTask:
        tasks = self._original.tasks
        if name not in tasks:
            raise AppRefused(f"{where}: {self._name} has no task {name!r}; {advice(name, tasks)}")
        return tasks[name]

    def _with_options(self, call: TaskCall) -> RegisteredTask:
        task = self._task(call.task, f"{call.where}.task")
        with _refusing(f"{call.where}.using"):
            options: dict[str, Any] = {
                name: OF_TABLES[name](**value) if name in OF_TABLES and isinstance(value, dict) else value
                for name, value in call.using.items()
            }
            task = self._caller(partial(task.using, **options)) if options else task
        with _refusing(f"{call.where}.args: {task.name}{task.signature} cannot be called like this"):
            task.signature.bind(*call.args, **call.kwargs)
        if task.options.queue not in self.app.task_queues:
            raise AppRefused(
                f"{call.where}.using: no worker would take jobs from the queue {task.options.queue!r}; "
                f"workers take the queues of the App's tasks: {', '.join(self.app.task_queues)}"
            )
        return task

    def new_job(self, op: Op, name: str) -> tuple[NewJob, float]:
        """Return the job of an `enqueue` with this name, and the seconds that its caller waits."""
        call = TaskCall.of(op.call)
        task = self._with_options(call)
        if op.delay_ms:
            task = task.using(delay=op.delay_ms / 1000)
        if op.priority:
            task = task.using(priority=op.priority)
        # `Task.new_job` would use the folder for large values.
        bytes_max = LARGE_BYTES_MAX if self._original.large_values else self.app.payload_bytes_max
        with _refusing(call.where):
            args, kwargs = self._typed(call.task, call.args, call.kwargs)
            job = self._caller(partial(task._maker.make, args, kwargs, bytes_max))
        job = self._whole(job, f"{call.where}.args")
        headers = (*job.headers, (CALL_HEADER, name), (WORK_HEADER, str(op.work_ms)))
        seconds = op.patience_ms / 1000 or task.options.enqueue_seconds or self._original.enqueue_seconds
        return job._replace(headers=headers), seconds or CALL_SECONDS

    def _typed(self, task: str, args: Args, kwargs: Kwargs) -> Arguments:
        """Convert arguments to the annotated types of a task, because a file has no objects."""
        function = self._original.tasks[task].function
        typed: Arguments = self._caller(partial(typed_arguments, function, args, kwargs))
        return typed

    def _whole(self, job: NewJob, where: str) -> NewJob:
        if type(job.args) is not bytes or len(job.args) > self.app.payload_bytes_max:
            raise AppRefused(
                f"{where}: the arguments have more than {self.app.payload_bytes_max} bytes, and a "
                "scenario does not use the folder for large values; make them shorter"
            )
        return job

    # ------------------------------------------------------------------ attempts

    def _check_fault(self, fault: Fault) -> None:
        call = TaskCall.of(fault.call)
        task = self._task(call.task, f"{call.where}.task")
        with _refusing(f"{call.where}.args: {task.name}{task.signature} cannot be called like this"):
            task.signature.bind_partial(*call.args, **call.kwargs)
            self._typed(call.task, call.args, call.kwargs)
        if fault.kind is FaultKind.FAILING_TASK:
            self._errors[fault.error] = self._caller(partial(_error_types, fault.error, call.where))

    def _strikes(self, fault: Fault, grant: JobGrant) -> bool:
        call = TaskCall.of(fault.call)
        if call.task != grant.task:
            return False
        signature = self.app.tasks[call.task].signature
        if not (call.args or call.kwargs):
            return True
        args, kwargs = self._typed(call.task, call.args, call.kwargs)
        wanted = signature.bind_partial(*args, **kwargs).arguments
        args, kwargs = self._typed(call.task, *self._caller(partial(decode_call, grant.args)))
        given = signature.bind(*args, **kwargs)
        given.apply_defaults()
        return all(given.arguments[name] == value for name, value in wanted.items())

    def plan_of(self, grant: JobGrant, faults: Iterable[Fault]) -> tuple[int, Fault | None]:
        """Return the milliseconds that an attempt takes which begins during these faults, and the
        fault that then ends it."""
        for fault in faults:
            if self._strikes(fault, grant):
                return fault.amount, fault
        return int(dict(grant.headers).get(WORK_HEADER, self._work_ms.get(grant.task, 0))), None

    def failure_by(self, fault: Fault, grant: JobGrant) -> Failure:
        """Return how a fault ends an attempt. Raises `WorkerCrash` if the task has no process of
        its own."""
        if fault.kind is FaultKind.FAILING_TASK:
            return Failure(self._errors[fault.error], "the scenario makes this task fail", "")
        if self._original.tasks[grant.task].runs_in != "process":
            raise WorkerCrash
        return Failure((PROCESS_DIED,), f"the worker process of task {grant.task} has crashed", "")


def _error_types(name: str, where: str) -> tuple[str, ...]:
    """Return the names of an exception class and its bases, by which `Retry` decides. The name
    may come from a stranger's replay token, so its module is not imported."""
    top, *parts = name.split(".") if "." in name else ("builtins", name)
    kind: object = sys.modules.get(top)
    for part in parts:
        kind = getattr(kind, part, None)
    if not (isinstance(kind, type) and issubclass(kind, BaseException)):
        raise AppRefused(
            f"{where}.error: {name!r} is no exception class; name a built-in one, such as "
            '"TimeoutError", or one of a module that the App imports, such as "tasks.CardDeclined"'
        )
    return type_names(kind)


@contextmanager
def _refusing(where: str) -> Generator[None]:
    try:
        yield
    except AppRefused:
        raise
    except (QuorkerError, TypeError) as error:
        raise AppRefused(f"{where}: {error}") from None


@contextmanager
def without_sentry() -> Generator[None]:
    """Keep the failures of a scenario from the user's Sentry, if the App's import has set it up."""
    sdk = sys.modules.get("sentry_sdk")
    if sdk is None or not hasattr(sdk, "get_global_scope"):
        yield
        return
    client = sdk.get_global_scope().client
    sdk.get_global_scope().set_client(None)
    try:
        yield
    finally:
        sdk.get_global_scope().set_client(client)
