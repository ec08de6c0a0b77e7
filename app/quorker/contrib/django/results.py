"""Describes jobs as the `TaskResult` objects of Django, and runs a Django task in a worker process
with the signals that Django expects."""

import builtins
import copy
import dataclasses
import inspect
from contextlib import suppress
from datetime import UTC, datetime
from functools import update_wrapper
from importlib import import_module
from types import FunctionType
from typing import Final, NoReturn, cast

import django
from django.apps import apps
from django.conf import settings
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json
from django.utils.module_loading import import_string
from django.utils.timezone import make_naive

from quorker.client.deferring import not_committed
from quorker.client.large_values import load
from quorker.client.operations import Operation, read_anywhere
from quorker.context import JobContext, current_job
from quorker.contrib.django.aliases import AnyResult, AnyTask
from quorker.runtime.hints import no_attribute
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.failure import describe
from quorker.values.job_arguments import require_parameters
from quorker.values.json_data import TAKES_JSON
from quorker.values.payload import decode_call, decode_result, stored_result
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands.bounds import JOB_ID, BadCommand
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_core.jobs.records.lifecycle import ENDED, PROCESSING, SUCCEEDED
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.django")


OTHER_ERRORS: Final = "quorker_core.errors.QuorkerError"
TASK_PATHS: Final[dict[str, str]] = {}
"""Has the dotted path of each registered Django task, by the name that its jobs have."""


def runner_with(signature: inspect.Signature) -> UserFunction:
    """Return a copy of the function `run_django_task` that has the signature of one task.

    The App checks calls against the signature, and makes unique keys and limit keys from it. The
    copy keeps the name of the original, so worker processes import the original.
    """
    run = update_wrapper(FunctionType(run_django_task.__code__, globals()), run_django_task)
    vars(run)["__signature__"] = signature
    return run


def read_details(job_id: str) -> Operation[JobDetailRow]:
    """Read a job from the cluster. Raises `TaskResultDoesNotExist`."""
    try:
        JOB_ID(job_id)
    except BadCommand:
        raise TaskResultDoesNotExist(job_id) from None
    details = yield from read_anywhere("job_details", {"job_id": job_id})
    if details is None:
        raise TaskResultDoesNotExist(job_id)
    job = JobDetailRow.of(details)
    return JobDetailRow.of(job, args=(yield from load(job.args)), result=(yield from load(job.result)))


def task_at(name: str) -> AnyTask:
    """Return the Django task that has this name or dotted path. Raises `TaskResultDoesNotExist`."""
    path = TASK_PATHS.get(name, name)
    try:
        found: object = import_string(path)
    except ImportError:
        found = None
    if not isinstance(found, Task):
        raise TaskResultDoesNotExist(f"{path} is no Django task")
    return cast("AnyTask", found)


def new_result[**P, R](task: Task[P, R], job_id: str, args: Args, kwargs: Kwargs) -> TaskResult[P, R]:
    """Return the result object of a task that was just enqueued."""
    return TaskResult(
        task=task,
        id=job_id,
        status=TaskResultStatus.READY,
        enqueued_at=now(),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=list(args),
        kwargs=dict(kwargs),
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


class DeferredResult(TaskResult):  # type: ignore[type-arg]  # Only the stubs make it generic.
    """The result of a job that the commit of a database transaction enqueues. Until then its `id`
    is not set, and it equals only itself. Afterwards it behaves like any other `TaskResult`."""

    __slots__ = ()

    def __getattr__(self, name: str) -> NoReturn:
        if name == "id":
            raise not_committed("the job of this result")
        raise no_attribute(self, name, "")

    @property
    def return_value(self) -> object:
        _ = self.id  # This raises before the commit.
        return cast("object", super().return_value)  # pyright: ignore[reportUnknownMemberType]

    def __eq__(self, other: object) -> bool:
        with suppress(InvalidInput):
            return _copy_as(TaskResult, self) == other
        return self is other

    def __repr__(self) -> str:
        with suppress(InvalidInput):
            return repr(_copy_as(TaskResult, self))
        return "TaskResult(<waits for a commit>)"


def deferred_result[**P, R](result: TaskResult[P, R]) -> TaskResult[P, R]:
    """Return a copy of a result that refuses to be used until its `id` is set."""
    deferred = _copy_as(DeferredResult, result)
    object.__delattr__(deferred, "id")
    return cast("TaskResult[P, R]", deferred)


def _copy_as(kind: type[AnyResult], result: AnyResult) -> AnyResult:
    made = object.__new__(kind)
    change(made, **{each.name: getattr(result, each.name) for each in dataclasses.fields(result)})
    return made


def _has_receivers_of_the_app() -> bool:
    signals = task_started, task_finished
    return not _django_has_its_own_receivers() or any(len(each.receivers) > 1 for each in signals)


@assumption("the receivers of Django's task signals", otherwise="each Django task makes one more query")
def _django_has_its_own_receivers() -> bool:
    signals = import_module(f"{TaskResult.__module__.rpartition('.')[0]}.signals")
    has_both = hasattr(signals, "log_task_started") and hasattr(signals, "log_task_finished")
    return has_both and hasattr(task_started, "receivers")


def running_result(task: AnyTask, job: JobContext, args: Args, kwargs: Kwargs) -> AnyResult:
    """Return the result object of an attempt that starts in this process.

    Some fields are only in the store. They cost a query, so they are read only if the task or a
    receiver of its signals can see them. Django's own receivers only log the id and the status.
    """
    result = new_result(task, job.id, args, kwargs)
    start = now()
    change(result, started_at=start, enqueued_at=None)
    if task.takes_context or _has_receivers_of_the_app():
        try:
            _add_details(result, job.parent.own_details(), task.backend)
        except (QuorkerError, InvalidTask) as error:  # The task can run without them.
            logger.warning("the TaskResult of job %s lacks its stored fields: %s", job.id, error)
    change(result, status=TaskResultStatus.RUNNING, last_attempted_at=start, finished_at=None)
    # Django counts the attempts by this list. A delivery that was lost or released is no attempt.
    result.worker_ids[:] = [*[""] * job.attempt, *result.worker_ids][-job.attempt :]
    return result


def change(result: AnyResult | AnyTask, **fields: object) -> None:
    """Set fields of a result or a task, which Django has frozen."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def error_of(error_type: str, trace: str) -> TaskError:
    """Return an error as Django's `TaskError`. If the error's type is neither a dotted path nor a
    built-in exception, `QuorkerError` replaces the type."""
    path = error_type
    if "." not in error_type:
        path = f"builtins.{error_type}" if hasattr(builtins, error_type) else OTHER_ERRORS
    return TaskError(exception_class_path=path, traceback=trace)


def result_of(details: JobDetailRow, backend: str) -> AnyResult:
    """Return the result object of a job that `read_details` has read."""
    result = new_result(task_at(details.task), details.id, *decode_call(details.args))
    _add_details(result, details, backend)
    if details.state == SUCCEEDED:
        value = stored_result(details.result or b"")  # Django makes JSON data of each result anyway.
        if value is None:
            decode_result(details.result or b"")  # This raises if there was no room for the data.
        _set_return_value(result, value)
    return result


def _add_details(result: AnyResult, details: JobDetailRow, backend: str) -> None:
    """Fill in what the store knows about a job, except for its arguments and its return value."""
    states = details.history[::-1]
    starts = [state for state in states if state.name == PROCESSING]
    change(
        result,
        backend=backend,
        status=_status(details.state),
        enqueued_at=_instant(details.created_wt / 1000),
        started_at=_instant(starts[0].at_wt / 1000) if starts else None,
        last_attempted_at=_instant(starts[-1].at_wt / 1000) if starts else None,
        finished_at=_instant(details.state_wt / 1000) if details.state in ENDED else None,
    )
    result.worker_ids.extend(str(state.data.get("worker", "")) for state in starts)
    result.errors.extend(
        error_of(
            str(state.data["error_type"]), str(state.data.get("trace") or state.data.get("message") or "")
        )
        for state in states
        if "error_type" in state.data
    )
    run_after = _instant(details.at_wt / 1000) if details.at_wt else None
    task = copy.copy(result.task)  # `using` would refuse a queue that is not in the setting QUEUES.
    change(task, priority=details.priority, queue_name=details.queue, run_after=run_after, backend=backend)
    change(result, task=task)


def _set_return_value(result: AnyResult, value: object) -> None:
    """Set the return value as JSON data, as Django does. Other values stay as they are."""
    with suppress(TypeError, ValueError):
        value = normalize_json(value)
    change(result, _return_value=value)


@assumption(
    "Django's TaskResult._return_value",
    refuses="the backend for Django's tasks",
    otherwise="results would lack their return values",
)
def return_values_can_be_set() -> bool:
    return hasattr(TaskResult, "_return_value")


def now() -> datetime:
    return _instant(datetime.now(UTC).timestamp())


def _status(state: str | None) -> TaskResultStatus:
    if state == SUCCEEDED:
        return TaskResultStatus.SUCCESSFUL
    if state in ENDED:
        return TaskResultStatus.FAILED
    return TaskResultStatus.RUNNING if state == PROCESSING else TaskResultStatus.READY


def _instant(seconds: float) -> datetime:
    """Return a timestamp as a datetime, which has a time zone if the project uses time zones."""
    found = datetime.fromtimestamp(seconds, UTC)
    return found if settings.USE_TZ else make_naive(found)


# Running a task ---------------------------------------------------------------------------------


def run_django_task(*args: object, **kwargs: object) -> object:
    """Run the Django task of the current job."""
    if not apps.ready:
        django.setup()
    job = current_job.get()
    assert job is not None
    task = task_at(job.task)
    require_parameters(task.func, task.takes_context + len(args), *kwargs)
    result = running_result(task, job, args, kwargs)
    sender = type(task.get_backend())
    task_started.send(sender, task_result=result)
    try:
        context = (TaskContext(task_result=result),) if task.takes_context else ()
        value = task.call(*context, *args, **kwargs)
    except BaseException as error:
        failure = describe(error)
        result.errors.append(error_of(failure.kind, failure.trace))
        _finish(sender, result, TaskResultStatus.FAILED)
        raise
    else:
        _set_return_value(result, value)
        _finish(sender, result, TaskResultStatus.SUCCESSFUL)
        return value


setattr(run_django_task, TAKES_JSON, True)


def _finish(sender: type[BaseTaskBackend], result: AnyResult, status: TaskResultStatus) -> None:
    """Send Django's signal for a finished task. The store does not have the result yet, so the task
    runs again if the worker dies now."""
    change(result, status=status, finished_at=now())
    task_finished.send(sender, task_result=result)
