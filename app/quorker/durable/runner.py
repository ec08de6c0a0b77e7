"""Runs the body of a durable job to its end, and decides what the worker reports."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from functools import partial
from typing import Any

from quorker.client.gateway import Gateway
from quorker.durable.body import Body, Ending, run_branch
from quorker.durable.branch import Branch
from quorker.durable.run import BodyCode, BodyRun, Suspended
from quorker.durable.scope import process_body, run_now
from quorker.durable.step_calls import undo_steps
from quorker.hooks import with_job_hooks
from quorker.tasks import ON_LOOPS, RegisteredTask
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import Command, JobGrant


class RunEnded(BaseException):
    """Tells the worker that a run has neither a result nor a failure, and which command to send."""

    def __init__(self, report: Command) -> None:
        super().__init__(report)
        self.report = report


def code_of(task: RegisteredTask, *, replays_at_end: bool = False) -> BodyCode:
    return BodyCode(
        task.function, task.runs_in in ON_LOOPS, task.host.payload_bytes_max, replays_at_end=replays_at_end
    )


def durable_function(
    task: RegisteredTask, grant: JobGrant, gateway: Gateway | None = None, *, replays_at_end: bool = False
) -> Callable[..., Any]:
    """Return what a worker calls in place of the function of a durable task."""
    code = code_of(task, replays_at_end=replays_at_end)
    return body_function(task.host, code, grant, gateway or task.host.gateway())


def body_function(app: object, code: BodyCode, grant: JobGrant, gateway: Gateway) -> Callable[..., Any]:
    """Return a function that runs the body inside the app's `around_job` hooks. It raises
    `RunEnded` outside of the hooks, which must not take a wait for an error."""
    run = BodyRun(code, grant, gateway)

    def finish(result: Any) -> Any:
        if run.report is not None:
            raise RunEnded(run.report)
        return result

    def call(*args: Any, **kwargs: Any) -> Any:
        return finish(with_job_hooks(app, lambda: run_now(_run(run, args, kwargs)))())

    async def acall(*args: Any, **kwargs: Any) -> Any:
        return finish(await with_job_hooks(app, _run, is_async=True)(run, args, kwargs))

    return acall if code.is_async else call


async def _run(run: BodyRun, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Return the result of the body or raise its error, unless the run gets a `report`."""
    try:
        await run.load()
        untouched = deepcopy((args, kwargs)) if run.code.replays_at_end else None
        ending = await replay(run, args, kwargs)
        if run.closing:
            await undo_steps(run)
        if untouched and ending.error is None:
            await _replay_again(run, *untouched)
        if ending.error is not None:
            raise ending.error
        return ending.value
    except Suspended:
        run.park()
        return None


async def _replay_again(run: BodyRun, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    run.only_replays = True
    run.start_from(run.records.values())
    if (await replay(run, args, kwargs)).error is not None:
        run.mismatch("the code has returned, but does not return when it is replayed")


async def replay(run: BodyRun, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Ending:
    """Run the body once. Raises `Suspended` if the run has got its report, as after a mismatch."""
    body = Body(Branch(run))
    if run.code.owns_process:
        process_body[:] = [body]
    try:
        ending = await run_branch(body, partial(run.code.function, *args, **kwargs))
        await run.wait_for_steps()
    finally:
        process_body.clear()
    if run.report is not None:
        raise Suspended
    if run.interrupted:
        raise InvalidInput(
            f"the body has cancelled {run.interrupted}, which a replay cannot repeat: use the timeout= of the "
            f"step or of the wait"
        )
    return ending
