"""Gives a scenario the declarations of an App, in the simulator and on real processes.

No process of a scenario uses the App itself. They use a new one, into which only the names,
signatures and options of the tasks, the rules of `Retry` and the schedules are copied. So it has no
function of a task, hook, filter, outbox, folder or connection that anything could reach, also if
`App` gets further features. Each version of the App has its own copy.
"""

# pyright: reportPrivateUsage=false

import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeAlias

from quorker.application import App
from quorker.filters import RetryDelays
from quorker.limits import Debounce, Limit, Ordered, Rate
from quorker.options import RunsIn
from quorker.retry import DelayFunction, Retry, chosen_delay_ms
from quorker.tasks import RegisteredTask, task_class
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.failure import UNFIT, Failure, raised_failure, type_names
from quorker.values.folders import LARGE_BYTES_MAX
from quorker.values.job_arguments import job_arguments
from quorker.values.payload import decode_call
from quorker.values.typed_values import Arguments, typed_arguments
from quorker.worker.step_watch import PROCESS_DIED
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.timing import CALL_SECONDS
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.deployments.task_calls import BUILT_IN_TASK, AppRefused, TaskCall
from quorker_sim.cluster.cases.deployments.values import advice
from quorker_sim.cluster.cases.deployments.vocabulary import OF_TASKS
from quorker_sim.cluster.cases.operations import TaskOp
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.stories.facts import CALL_HEADER
from quorker_sim.deployment.rules import change_by, rules_of
from quorker_sim.world.phrases import listed

Caller: TypeAlias = Callable[[Callable[[], Any]], Any]
"""Makes a call that may run the user's code, and returns its result."""
WORK_HEADER: Final = "quorker-scenario-work"
RESTART_SECONDS: Final = 1.0  # A supervisor restarts a worker that a job has crashed.
ANY_ID: Final = 13 * "0"  # stands for the id of a job or a batch until `command_of` knows it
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


def _empty_like(original: App) -> App:
    """Return an App that has only the task of the final checks."""
    app = App(original.name, payload_bytes_max=original.payload_bytes_max, runs_in="trio")
    app.task(name=BUILT_IN_TASK)(_never_called)
    app.setup_modules.clear()  # A worker process need not import the simulator.
    return app


def _united(apps: Sequence[App]) -> App:
    """Return an App that has the tasks and takes the queues of all these."""
    united = _empty_like(apps[0])
    for app in reversed(apps):
        united._tasks.update(app.tasks)
    for queue in (each for app in apps for each in app.task_queues):
        if queue not in united.task_queues:
            united.task(name=f"{BUILT_IN_TASK}_{len(united.tasks)}", queue=queue)(_never_called)
    return united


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


class Version:
    """Holds the copy `app` of the App that a file calls `name`. Its sync tasks still run in worker
    processes, where they have the function `in_process`. All other tasks run on trio."""

    def __init__(self, name: str, original: App, caller: Caller, in_process: UserFunction) -> None:
        self.name = name
        self.original = original
        self._caller = caller
        self._in_process = in_process
        self.app = app = _empty_like(original)
        app._tasks.update({name: self._copy(task) for name, task in original.tasks.items()})
        for schedule, (command, _) in original.declared.items():
            job = self._whole(command.job, f"the schedule {schedule}")._replace(tags=())
            app._declared[schedule] = original.declared[schedule]._replace(
                command=replace(command, job=job), function=_never_called
            )
        self.queues = app.task_queues

    def _copy(self, task: RegisteredTask) -> RegisteredTask:
        delays = tuple(
            self._delays(each.function, task.name) for each in task.filters if type(each) is RetryDelays
        )
        options = task.options._replace(version=0)
        runs_in: RunsIn = "process" if task._runs_in == "process" else "trio"
        function = self._in_process if runs_in == "process" else _never_called
        return task_class(runs_in)(
            self.app, task.name, function, runs_in, options, task.signature, delays, task._maker
        )

    def _delays(self, function: DelayFunction, task: str) -> RetryDelays:
        return RetryDelays(
            lambda retry, failure: self._caller(partial(_delay_by, function, task, retry, failure))
        )

    def can_run(self, job: NewJob) -> bool:
        return job.task in self.app.tasks and job.queue in self.queues

    # ------------------------------------------------------------------ enqueueing

    def task(self, name: str, where: str) -> RegisteredTask:
        tasks = self.original.tasks
        if name not in tasks:
            raise AppRefused(f"{where}: {self.name} has no task {name!r}; {advice(name, tasks)}")
        return tasks[name]

    def with_options(self, call: TaskCall) -> RegisteredTask:
        task = self.task(call.task, f"{call.where}.task")
        with _refusing(f"{call.where}.using"):
            options: dict[str, Any] = {
                name: OF_TABLES[name](**value) if name in OF_TABLES and isinstance(value, dict) else value
                for name, value in call.using.items()
            }
            options |= {name: ANY_ID for name in ("after", "batch") if getattr(call, name)}
            task = self._caller(partial(task.using, **options)) if options else task
        with _refusing(f"{call.where}.args: {task.name}{task.signature} cannot be called like this"):
            task.signature.bind(*call.args, **call.kwargs)
        return task

    def new_job(self, op: TaskOp, call: TaskCall, name: str) -> tuple[NewJob, float]:
        task = self.with_options(call)
        if op.delay_ms:
            task = task.using(delay=op.delay_ms / 1000)
        if op.priority:
            task = task.using(priority=op.priority)
        # `Task.new_job` would use the folder for large values.
        bytes_max = LARGE_BYTES_MAX if self.original.large_values else self.app.payload_bytes_max
        with _refusing(call.where):
            args, kwargs = self._typed(call.task, call.args, call.kwargs)
            job = self._caller(partial(task._maker.make, args, kwargs, bytes_max))
        job = self._whole(job, f"{call.where}.args")
        headers = (*job.headers, (CALL_HEADER, name), (WORK_HEADER, str(op.work_ms)))
        seconds = op.patience_ms / 1000 or task.options.enqueue_seconds or self.original.enqueue_seconds
        return job._replace(headers=headers), seconds or CALL_SECONDS

    def _typed(self, task: str, args: Args, kwargs: Kwargs) -> Arguments:
        """Convert arguments to the annotated types of a task, because a file has no objects."""
        function = self.original.tasks[task].function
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

    def check_arguments(self, call: TaskCall) -> None:
        """Check the arguments by which a fault chooses its jobs."""
        task = self.task(call.task, f"{call.where}.task")
        with _refusing(f"{call.where}.args: {task.name}{task.signature} cannot be called like this"):
            task.signature.bind_partial(*call.args, **call.kwargs)
            self._typed(call.task, call.args, call.kwargs)

    def has_arguments(self, grant: JobGrant, call: TaskCall) -> bool:
        """Return whether a job has the arguments that a fault names."""
        signature = self.app.tasks[call.task].signature
        try:
            args, kwargs = self._typed(call.task, call.args, call.kwargs)
            wanted = signature.bind_partial(*args, **kwargs).arguments
        except QuorkerError, TypeError:  # They fit another version.
            return False
        args, kwargs = self._typed(call.task, *self._caller(partial(decode_call, grant.args)))
        given = signature.bind(*args, **kwargs)
        given.apply_defaults()
        return all(given.arguments[name] == value for name, value in wanted.items())

    def unfit(self, grant: JobGrant) -> Failure | None:
        """Return the failure of an attempt whose arguments this version's task cannot take."""
        try:
            self._caller(partial(job_arguments, self.original.tasks[grant.task].function, grant.args))
        except (QuorkerError, TypeError) as error:
            if not hasattr(error, UNFIT):
                raise
            return Failure(*raised_failure(error))._replace(trace="")
        return None


class Declarations:
    """Holds the `versions` of the App of a case by their names. `first` is that of `[cluster]`, and
    `all_tasks` has the tasks of all versions, for the final checks. Raises `AppRefused` if the case
    does not fit its Apps."""

    def __init__(
        self,
        apps: Mapping[str, App],
        case: Case[Deployment],
        caller: Caller = directly,
        in_process: UserFunction = _never_called,
    ) -> None:
        knobs = case.subject.deployment
        self.versions = {name: Version(name, app, caller, in_process) for name, app in apps.items()}
        self.first = self.versions[knobs.app]
        self.all_tasks = self.first
        if knobs.versions:
            self.all_tasks = Version(listed([*apps]), _united([*apps.values()]), caller, in_process)
        self._caller = caller
        self._work_ms = {each.task: each.time_ms for each in knobs.work}
        self._errors: dict[str, tuple[str, ...]] = {}
        for name in self._work_ms:
            self.all_tasks.task(name, "cluster.work")
        for call in dict.fromkeys(op.call for op in case.subject.ops_of(TaskOp)):
            self._check_call(TaskCall.of(call))
        for fault in case.plan:
            self.version(fault.app)
        for fault in (each for each in case.plan if each.kind in OF_TASKS):
            self._check_fault(fault)
        for rule in rules_of(case):
            change_by(rule)

    def version(self, name: str) -> Version:
        """Return the version with this name, or the first one for ""."""
        if name and name not in self.versions:
            raise AppRefused(f"app: {name!r} is not in `versions`; save the run again from its file")
        return self.versions.get(name, self.first)

    def skipped(self) -> Iterator[str]:
        """Yield a sentence for each kind of code that could change what happens to a job."""
        apps = [each.original for each in self.versions.values()]
        tasks = [task for app in apps for task in app.tasks.values()]
        filters = [
            *(each for app in apps for each in app._filters),
            *(f for task in tasks for f in task.filters),
        ]
        if names := sorted({type(each).__name__ for each in filters if type(each) is not RetryDelays}):
            yield f"It skips the filters of the App: {listed(names)}."
        if names := [*dict.fromkeys(task.name for task in tasks if task.options.version)]:
            yield f"It skips the durable steps, waits and deadlines of {listed(names)}."
        if names := [*dict.fromkeys(task.name for task in tasks if task._runs_in == "thread")]:
            yield f"It stops {listed(names)} at a timeout or a lost lease, although a real thread would continue."

    # ------------------------------------------------------------------ enqueueing

    def _versions_with(self, task: str) -> list[Version]:
        return [each for each in self.versions.values() if task in each.original.tasks]

    def _check_call(self, call: TaskCall) -> None:
        version = self.version(call.app)
        if (others := self._versions_with(call.task)) and version not in others:
            raise AppRefused(
                f"{call.where}.task: {version.name} has no task {call.task!r}; "
                f'to call it as a newer client would, add app = "{others[0].name}" to this line'
            )
        queue = version.with_options(call).options.queue
        if queue not in self.all_tasks.queues:
            raise AppRefused(
                f"{call.where}.using: no worker would take jobs from the queue {queue!r}; "
                f"workers take the queues of the App's tasks: {', '.join(self.all_tasks.queues)}"
            )

    def new_job(self, op: TaskOp, call: TaskCall, name: str) -> tuple[NewJob, float]:
        """Return the job of an `enqueue` with this name, and the seconds that its caller waits."""
        return self.version(call.app).new_job(op, call, name)

    # ------------------------------------------------------------------ attempts

    def _check_fault(self, fault: Fault) -> None:
        call = TaskCall.of(fault.call)
        self.all_tasks.task(call.task, f"{call.where}.task")
        *earlier, last = self._versions_with(call.task)
        for version in earlier:
            with suppress(AppRefused):
                version.check_arguments(call)
                break
        else:
            last.check_arguments(call)
        if fault.kind is FaultKind.FAILING_TASK:
            self._errors[fault.error] = self._caller(partial(_error_types, fault.error, call.where))

    def unfit(self, version: Version, grant: JobGrant) -> Failure | None:
        """Return the failure of an attempt whose job has the arguments of another version."""
        is_comparable = len(self.versions) > 1 and grant.task in version.original.tasks
        return version.unfit(grant) if is_comparable else None

    def plan_of(self, version: Version, grant: JobGrant, faults: Iterable[Fault]) -> tuple[int, Fault | None]:
        """Return the milliseconds that an attempt takes which begins during these faults, and the
        fault that then ends it."""
        for fault in faults:
            call = TaskCall.of(fault.call)
            is_any = not (call.args or call.kwargs)
            if call.task == grant.task and (is_any or version.has_arguments(grant, call)):
                return fault.amount, fault
        return int(dict(grant.headers).get(WORK_HEADER, self._work_ms.get(grant.task, 0))), None

    def failure_by(self, fault: Fault, task: RegisteredTask) -> Failure:
        """Return how a fault ends an attempt. Raises `WorkerCrash` if the task has no process of
        its own."""
        if fault.kind is FaultKind.FAILING_TASK:
            return Failure(self._errors[fault.error], "the scenario makes this task fail", "")
        if task.runs_in != "process":
            raise WorkerCrash
        return Failure((PROCESS_DIED,), f"the worker process of task {task.name} has crashed", "")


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
