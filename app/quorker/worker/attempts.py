"""Runs one attempt of a job: the function of its task, the filters around it, and the report to the
store."""

from __future__ import annotations

import math
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol, cast

import trio

from quorker.context import JobContext, TellsStop, enter_job, timeout_seconds
from quorker.errors import ResultNotStored
from quorker.filters import (
    HOOK_ERRORS,
    Applied,
    CallHooks,
    Delete,
    Election,
    Fail,
    FilterChain,
    GiveBack,
    Hook,
    Outcome,
    Performed,
    Performing,
    Succeed,
    call_hook,
    call_hooks,
    log_error,
)
from quorker.hooks import RunOnAsyncio
from quorker.runtime.django_support import close_django_connections, django_request_scope
from quorker.runtime.importing import locate_function
from quorker.tasks import RegisteredTask
from quorker.values.failure import Failure, qualified_name
from quorker.values.payload import NO_RESULT, decode_call
from quorker.values.typed_values import packed_result, typed_arguments
from quorker.worker.child_protocol import IS_SHUTTING_DOWN, ChildCall
from quorker.worker.children import AnswerAsk, Done, ProcessPool
from quorker.worker.loops import AsyncioLoop, told_when_blocking
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import (
    AddJobState,
    Command,
    CompleteJob,
    ExpireJob,
    FailJob,
    IncrementCounter,
    JobGrant,
    LeaseHeld,
    ReleaseJob,
    SetJobState,
    StorageCall,
    Transaction,
    grant_to_wire,
)
from quorker_core.jobs.tables.lifecycle import DELETED, ENQUEUED, FAILED, SCHEDULED, SUCCEEDED

_STATES: Final[dict[type, str]] = {Succeed: SUCCEEDED, Delete: DELETED, GiveBack: ENQUEUED}
AFTER_SECONDS: Final = 1.0
REASON_CHARS_MAX: Final = 1000


class FilteredAttempt:
    """One attempt with the hooks around it."""

    def __init__(self, chain: FilterChain, grant: JobGrant, job: JobContext) -> None:
        self._chain = chain
        self._grant = grant
        self._job = job
        self._to_follow: list[Hook] = []
        self._began = 0.0

    async def run(self, attempt: Callable[[], Awaitable[Done | Failure]]) -> Done | Failure | Delete:
        """Returns `Delete` if a filter cancelled the job. Raises the errors of the task and of
        hooks before it."""
        enter_job(self._job)
        self._began = trio.current_time()
        performing = Performing(self._job, self._grant.args)
        for before, after in self._chain.around_attempts:
            if before is not None:
                await call_hook(before, performing)
            if after is not None:
                self._to_follow.insert(0, after)
            if performing.cancelled is not None:
                return Delete(performing.cancelled)
        return await attempt()

    async def follow(self, ended: Done | Failure | Delete | None, stopped: str) -> None:
        """Call the hooks after the attempt. `stopped`: why the worker stopped it, or ""."""
        if not self._to_follow:
            return
        packed = ended.result if isinstance(ended, Done) else None
        failure = ended if isinstance(ended, Failure) else None
        seconds = trio.current_time() - self._began
        performed = Performed(self._job, seconds, packed, failure, stopped)
        await call_hooks(CallHooks(tuple(self._to_follow), performed, is_after=True))

    async def follow_at_shutdown(self, stopped: str) -> None:
        """Like `follow`, for a worker that is being cancelled: async hooks get a second."""
        with trio.move_on_after(AFTER_SECONDS, shield=True):
            await self.follow(None, stopped)


def fail(failure: Failure) -> Fail:
    """Work that is done is not repeated for the sake of its result."""
    return Fail(failure, may_retry=qualified_name(ResultNotStored) not in failure.error_types)


async def elect(
    chain: FilterChain, grant: JobGrant, job: JobContext, ended: Done | Failure | Delete, bytes_max: int
) -> Outcome:
    """The outcome of the attempt, as the filters decide. A hook that raises does not count."""
    if isinstance(ended, Done):
        election = Election(grant, job, Succeed(ended.result), bytes_max)
    else:
        election = Election(grant, job, fail(ended) if isinstance(ended, Failure) else ended, bytes_max)
    for hook in chain.electing:
        before = election.outcome
        try:
            await call_hook(hook, election)
        except HOOK_ERRORS:
            log_error(hook)
            election.outcome = before
    return election.outcome


async def tell_applied(
    chain: FilterChain, job: JobContext, outcome: Outcome, value: Any, error: QuorkerError | None
) -> None:
    """Call the last hooks. `value`: the reply of the store, which has the state of a failed job."""
    state = "" if error is not None else _STATES.get(type(outcome)) or str(value)
    if state == ENQUEUED and isinstance(outcome, GiveBack) and outcome.delay_ms:
        state = SCHEDULED
    await call_hooks(CallHooks(chain.applied, Applied(job, outcome, state, error), is_after=True))


def command_of(outcome: Outcome, grant: JobGrant) -> Command:
    """The command that reports the outcome. With the token of the attempt, the store refuses it if
    another worker has the job."""
    match outcome:
        case Succeed():  # to take it apart here would cost more than the command
            return CompleteJob(grant.job_id, grant.token, outcome.packed)
        case Fail(failure, may_retry, delay_ms):
            error = failure.kind, failure.message, failure.trace
            return FailJob(grant.job_id, grant.token, *error, final=not may_retry, delay_ms=delay_ms)
        case Delete(reason, after):
            return _deletion(grant, reason, after)
        case GiveBack(delay_ms):
            return ReleaseJob(grant.job_id, grant.token, delay_ms)


def _deletion(grant: JobGrant, reason: str, after: Failure | None) -> Transaction:
    job_id, ops = grant.job_id, list[StorageCall]()
    if after is not None:
        data = ("error_type", after.kind), ("message", after.message), ("trace", after.trace)
        ops.append(AddJobState(job_id, FAILED, "", data))
    ops.append(SetJobState(job_id, DELETED, reason[:REASON_CHARS_MAX], (("token", str(grant.token)),)))
    ops.extend((ExpireJob(job_id, None), IncrementCounter("stats:deleted", 1)))
    return Transaction((LeaseHeld(grant.token),), tuple(ops))


def part_for_worker(error: BaseException) -> BaseException | None:
    """The part of an exception that ends the worker, None if the task raised all of it. Call it
    outside of the cancel scope of the job.

    Tasks may raise anything. If that ended the worker, the job would be returned without a failure,
    and end one member after the other.
    """
    if isinstance(error, BaseExceptionGroup):
        group = cast("BaseExceptionGroup[BaseException]", error)
        return group.subgroup(_is_for_worker)
    return error if _is_for_worker(error) else None


def _is_for_worker(error: BaseException) -> bool:
    match error:
        case trio.Cancelled():
            return (
                trio.current_effective_deadline() == -math.inf
            )  # or the task raised an old `Cancelled` again
        case KeyboardInterrupt():
            return _is_ctrl_c(error)
        case _:
            return False


def _is_ctrl_c(error: KeyboardInterrupt) -> bool:
    """Whether the signal handler raised it. In the main thread, trio may raise it anywhere."""
    raised_in, step = None, error.__traceback__
    while step is not None:
        raised_in, step = step.tb_frame.f_code, step.tb_next
    return raised_in is not None and raised_in is getattr(signal.getsignal(signal.SIGINT), "__code__", None)


class RunsAttempts(Protocol):
    """Calls the functions of tasks."""

    @property
    def run_on_asyncio(self) -> RunOnAsyncio | None:
        """What runs the asyncio hooks of filters. With None, they run on trio."""

    async def run(self, task: RegisteredTask, grant: JobGrant, job: JobContext) -> Done | Failure: ...


class Executor:
    """Runs attempts. Raises the errors of functions, unless they ran in a worker process."""

    def __init__(
        self, pool: ProcessPool, asyncio_loop: AsyncioLoop, answer_ask: AnswerAsk, result_bytes_max: int
    ) -> None:
        self._pool = pool
        self._asyncio_loop = asyncio_loop
        self.run_on_asyncio = asyncio_loop.run
        self._answer_ask = answer_ask
        self._result_bytes_max = result_bytes_max
        # Slots limit the threads of tasks. Hanging ones would use up trio's 40, which the node
        # needs.
        self._threads = trio.CapacityLimiter(math.inf)

    async def run(self, task: RegisteredTask, grant: JobGrant, job: JobContext) -> Done | Failure:
        """Run one attempt. Call it in a separate trio task, because it sets `current_job` there."""
        if task.runs_in == "process":
            answer = partial(self._answer_child, job.stopping)
            return await self._pool.run(self._child_call(task, grant), answer, job.journal.add)
        enter_job(job)
        args, kwargs = typed_arguments(task.function, *decode_call(grant.args))
        if task.runs_in == "trio":
            result = await told_when_blocking(task.name, _call(task, args, kwargs))
        elif task.runs_in == "asyncio":
            result = await self._run_on_asyncio(task, args, kwargs)
        else:
            result = await self._run_in_thread(task, args, kwargs)
        return Done(packed_result(task.function, result, self._result_bytes_max))

    async def run_on_trio(self, task: RegisteredTask, packed: bytes, job: Callable[[], JobContext]) -> bytes:
        """`run` for a task that runs in trio, whose steps the caller watches."""
        enter_job(job)
        args, kwargs = typed_arguments(task.function, *decode_call(packed))
        result = await task.function(*args, **kwargs)
        return NO_RESULT if result is None else packed_result(task.function, result, self._result_bytes_max)

    async def _answer_child(self, stopping: TellsStop, ask: Any) -> Any:
        """The node answers one request of worker processes itself, the store all others."""
        if ask == IS_SHUTTING_DOWN:
            return ["value", stopping.is_shutting_down]
        return await self._answer_ask(ask)

    async def _run_on_asyncio(
        self, task: RegisteredTask, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        async def attempt() -> Any:
            call = _call(task, args, kwargs)
            async with django_request_scope():
                return await (told_when_blocking(task.name, call) if self._asyncio_loop.is_borrowed else call)

        return await self._asyncio_loop.run(attempt)

    async def _run_in_thread(
        self, task: RegisteredTask, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        """A thread cannot be killed. If the job is stopped, the thread can read
        `current_job.is_cancelled`, and its result is dropped."""

        def attempt() -> Any:
            try:
                return task.job_function()(*args, **kwargs)
            finally:
                close_django_connections()

        return await trio.to_thread.run_sync(attempt, abandon_on_cancel=True, limiter=self._threads)

    def _child_call(self, task: RegisteredTask, grant: JobGrant) -> ChildCall:
        module = locate_function(task.function, task.name)
        return ChildCall(
            module_name=module.name,
            module_file=module.file,
            qualname=task.function.__qualname__,
            result_bytes_max=self._result_bytes_max,
            timeout=timeout_seconds(grant),
            grant=grant_to_wire(grant),
        )


async def _call(task: RegisteredTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    return await task.job_function()(*args, **kwargs)
