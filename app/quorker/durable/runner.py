"""Runs the body of a durable job to its end, and decides what the worker reports."""

import inspect
import logging
import sys
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from copy import deepcopy
from functools import cache, partial

from quorker.body_scope import Suspended, process_body, run_now
from quorker.client.gateway import Gateway
from quorker.context import current_job
from quorker.durable.alarms import open_blocks_can_be_seen, watch_deadline
from quorker.durable.body import Body, Ending, run_branch
from quorker.durable.branch import Branch
from quorker.durable.closing import close, record_policy
from quorker.durable.digests import digest_of
from quorker.durable.loops import raise_if_cancelled, running_asyncio_task, yield_to_loop
from quorker.durable.run import BodyCode, BodyRun
from quorker.durable.threads import allow_interrupts, follow_threads, threads_call_their_own_run
from quorker.errors import BadPayload
from quorker.hooks import with_job_hooks
from quorker.tasks import ON_LOOPS, RegisteredTask
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.earlier_releases import Release
from quorker.values.marking import in_durable_job
from quorker_core.jobs.commands.catalogue import Command, EndRun, JobGrant
lazy from quorker.telemetry.tracing import without_replayed_spans


class RunEnded(BaseException):
    """Tells the worker that a run of a durable job has ended with neither a result nor a failure.
    `report` is the command that the worker must send to the store."""

    def __init__(self, report: Command) -> None:
        super().__init__(report)
        self.report = report


def require_assumptions(tasks: Iterable[RegisteredTask]) -> None:
    """Raise `ConfigurationError` if this Python cannot run the durable ones of these tasks. A
    worker calls this before it takes jobs, which would otherwise fail for that reason."""
    for task in tasks:
        if task.options.version:
            threads_call_their_own_run()
            if task.runs_in in ON_LOOPS:
                open_blocks_can_be_seen()


def code_of(task: RegisteredTask) -> BodyCode:
    host = task.host
    return BodyCode(
        task.function,
        is_async=task.runs_in in ON_LOOPS,
        bytes_max=host.payload_bytes_max,
        large_values=host.large_values,
        options=task.options.durable,
    )


def durable_function(
    task: RegisteredTask, grant: JobGrant, gateway: Gateway | None = None, *, replays_at_end: bool = False
) -> UserFunction:
    """Return what a worker calls in place of the function of a durable task. `app.testing()` sets
    `replays_at_end`, and runs one sync job at a time, as a worker process does."""
    code = code_of(task)
    if replays_at_end:
        code = code._replace(replays_at_end=True, is_alone=task.runs_in == "process")
    return body_function(task.host, BodyRun(code, grant, gateway or task.host.gateway()))


def body_function(app: object, run: BodyRun) -> UserFunction:
    """Return a function that runs the body inside the app's `around_job` hooks. That function
    raises `RunEnded` only after it has left the hooks, so that they do not mistake a durable wait
    for an error."""

    def finish(result: object) -> object:
        if run.report is not None:
            raise RunEnded(run.report)
        return result

    def call(*args: object, **kwargs: object) -> object:
        return finish(with_job_hooks(app, lambda: run_now(_run(run, args, kwargs)))())

    async def acall(*args: object, **kwargs: object) -> object:
        await prepare_run(run)
        return finish(await with_job_hooks(app, _run, is_async=True)(run, args, kwargs))

    return acall if run.code.is_async else call


async def prepare_run(run: BodyRun) -> None:
    """Make the requests that precede the body, unless they are made. An async job does this before
    its hooks, so that no other job runs between them and the body. An error is kept for `_run`,
    because the hooks must see it."""
    if run.is_prepared:
        return
    run.is_prepared = True
    try:
        await run.load()
        if not run.closing:
            await record_policy(run)
        if run.code.options.deadline_ms and not run.closing:
            await watch_deadline(run)
    except (Suspended, Exception) as error:  # noqa: BLE001
        run.error_before_body = error


async def _run(run: BodyRun, args: Args, kwargs: Kwargs) -> object:
    """Return the result of the body, or raise its error. If the run ends with a command for the
    store instead (`run.report`), as when the job must wait, return None."""
    outer = in_durable_job.set(True)
    run.context = copy_context()  # The hooks may have set variables.
    try:
        await prepare_run(run)
        if run.error_before_body is not None:
            raise run.error_before_body
        untouched = deepcopy((args, kwargs)) if run.code.replays_at_end else None
        ending = await replay(run, args, kwargs)
        if run.closing:
            await close(run)
        if untouched and ending.error is None:
            await _replay_again(run, ending.value, *untouched)
        if ending.error is not None:
            raise ending.error
        return ending.value
    except Suspended:
        run.park()
        return None
    finally:
        run.is_over = True
        run.has_ended = run.report is None
        in_durable_job.reset(outer)


async def _replay_again(run: BodyRun, result: object, args: Args, kwargs: Kwargs) -> None:
    run.only_replays = True
    run.start_from(run.records.values())
    again = await replay(run, args, kwargs)
    if again.error is not None:
        run.mismatch("the code has returned, but does not return when it is replayed")
    with suppress(BadPayload):  # A result that has no digest cannot be compared.
        if digest_of(again.value) != digest_of(result):
            run.warn("the body returns another result when it is replayed: move what can vary into steps")


async def replay(run: BodyRun, args: Args, kwargs: Kwargs) -> Ending:
    """Run the body. Raises `Suspended` if the run ends early with a command for the store
    (`run.report`), as when the code does not match the step records."""
    run.may_replay_again = not run.readings.release
    try:
        return await _replay_once(run, *(await run.arguments() if run.readings.release else (args, kwargs)))
    except Suspended:
        if not (run.has_mismatch and run.may_replay_again and isinstance(report := run.report, EndRun)):
            raise
        if not (releases := await run.releases_that_differ()):
            run.log_quarantine(report.reason)
            raise
        release = await _matching_release(run, releases)
    finally:
        run.may_replay_again = False
    run.start_again(release)
    return await _replay_once(run, *await run.arguments())


async def _matching_release(run: BodyRun, releases: list[Release]) -> Release:
    """Return an earlier release whose values the body needs to match its records, or ""."""
    only_replays, run.only_replays = run.only_replays, True
    try:
        for release in releases:
            if await _matches_its_records(run, release):
                # The body may have raised for a passing reason, and not because of its values.
                return "" if await _matches_its_records(run, "") else release
        return ""
    finally:
        run.only_replays = only_replays


async def _matches_its_records(run: BodyRun, release: Release) -> bool:
    run.start_again(release)
    with suppress(Suspended, Exception):
        ending = await _replay_once(run, *await run.arguments())
        return not isinstance(ending.error, Exception) or not run.matcher.is_behind("")
    return False


async def _replay_once(run: BodyRun, args: Args, kwargs: Kwargs) -> Ending:
    body = Body(Branch(run))
    follow_threads()
    run.can_interrupt = not run.code.is_async and allow_interrupts()
    if run.code.is_alone:
        process_body[:] = [body]
    try:
        with _muted_replay() if run.records or run.only_replays else nullcontext():
            ending = await run_branch(body, partial(run.code.function, *args, **kwargs))
        if run.code.is_async and running_asyncio_task() is not None:
            await yield_to_loop()  # Let a task that the body created at its very end begin.
        await run.wait_for_threads()
        await run.wait_for_steps()
    finally:
        if run.code.is_alone:
            process_body.clear()
    if run.report is not None:
        raise Suspended
    if run.interrupted and run.code.is_async:
        # If it was the worker that cancelled the attempt, the body has made no mistake. Raise that
        # cancellation again, because a recorded call in a `finally` block may have replaced it with
        # `Suspended`.
        await raise_if_cancelled()
    if run.interrupted:
        run.quarantine(
            f"{run.interrupted}, which a replay cannot repeat: use the timeout= of the step or of the wait"
        )
    if body.branch.is_suspended:
        return Ending(error=Suspended())
    if ending.error is None and not run.closing:
        _require_awaited(body)
    return ending


def _require_awaited(body: Body) -> None:
    """Stop a job whose body has returned, but has called an async step without `await`."""
    for call, line in body.step_coroutines.items():
        if call.cr_frame and inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
            call.close()
            body.branch.misuse(f"step {call.__qualname__} has not run: write `await` before its call", line)


def _muted_replay() -> AbstractContextManager[object]:
    """Return a block in which a body writes no log lines and spans while it is replaying."""
    _drop_replayed_lines()
    if "opentelemetry.trace" not in sys.modules:
        return nullcontext()
    return without_replayed_spans()


@cache
def _drop_replayed_lines() -> None:
    """Give replayed log records a level that no handler accepts. A filter would apply to only one
    logger or handler, and those belong to the app."""
    make = logging.getLogRecordFactory()

    def make_record(*args: object, **kwargs: object) -> logging.LogRecord:
        record = make(*args, **kwargs)
        if current_job.is_replaying and str(record.name).partition(".")[0] != "quorker":
            record.levelno = logging.NOTSET - 1
        return record

    logging.setLogRecordFactory(make_record)
