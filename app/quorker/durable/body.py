"""Implements the waits, the branches and the other recorded calls of a body."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from quorker.client.job_maker import ArgumentEncoder
from quorker.client.large_values import load
from quorker.client.operations import Operation
from quorker.context import current_job
from quorker.durable.branch import Branch
from quorker.durable.digests import digest_of
from quorker.durable.run import Suspended, recorded, running_asyncio_task
from quorker.durable.scope import DefaultTimeout, current_body
from quorker.durable.step_calls import call_step
from quorker.durable.store_calls import RecordingGateway, enqueue_name
from quorker.errors import BadPayload, BatchNotFound, BatchPending, JobPending, WaitTimeout
from quorker.jobs import JobHandle, ReadResult, error_of, no_such_job
from quorker.runtime.late_imports import trio
from quorker.steps import Step
from quorker.tasks import AppHost
from quorker.values.checks import Duration, checked_option, instant_ms, milliseconds
from quorker.values.failure import RECORDED, describe, error_line
from quorker.values.payload import decode_result
from quorker.values.typed_values import checked_value, is_never_stored
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE, NewJob
from quorker_core.jobs.commands.steps import JobEnd, StepKind, StepRecord
from quorker_core.jobs.tables.lifecycle import SUCCEEDED
from quorker_core.wire.records import pack

AHEAD_JOBS: Final = 100
AHEAD_MS: Final = 10_000
"""Each job that ends a wait costs a replay. So in a long list, a body first waits for `AHEAD_JOBS`
jobs together. It waits only this long, because the first one may have failed."""


class Waits:
    """Makes one or more waits of a branch that share a timeout."""

    def __init__(self, branch: Branch, timeout: Duration | None) -> None:
        self._branch = branch
        self._left_ms = (
            None
            if timeout is None or isinstance(timeout, DefaultTimeout)
            else milliseconds(timeout, "timeout")
        )

    async def wait(
        self,
        name: str,
        kind: StepKind,
        jobs: Sequence[str] = (),
        signals: Sequence[str] = (),
        ms_max: int | None = None,
    ) -> StepRecord | None:
        """Return the record of a wait that has ended, or None if it has timed out."""
        delay_ms = min((ms for ms in (self._left_ms, ms_max) if ms is not None), default=None)
        digest = digest_of([kind, jobs, signals])
        record = await self._branch.record(
            StepRecord(name, kind, digest, "waiting", delay_ms=delay_ms, jobs=(*jobs,), signals=(*signals,))
        )
        if self._left_ms is not None:
            self._left_ms = max(0, self._left_ms - max(0, record.ended_wt - record.started_wt))
        return None if record.state == "timed_out" else record


class Body:
    """Makes the recorded calls of one branch. `scope.DurableCalls` documents them."""

    def __init__(self, branch: Branch) -> None:
        self.branch = branch
        self.version = branch.run.version
        self.is_async = branch.run.code.is_async
        self._run = branch.run

    @property
    def is_replaying(self) -> bool:
        return self._run.only_replays or self.branch.is_suspended or self.branch.behind() is not None

    def gateway_of(self, app: AppHost) -> RecordingGateway:
        gateway = RecordingGateway(self.branch, app)
        gateway.require_own_cluster()
        return gateway

    def has_enqueued(self, jobs: Sequence[NewJob]) -> bool:
        """Return whether enqueueing these jobs now would only replay."""
        return not self.branch.will_write(enqueue_name(jobs))

    async def step(
        self, step: Step[..., Any], key: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        return await call_step(self.branch, step, key, args, kwargs)

    # ---------------------------------------- times and signals

    async def sleep(self, duration: Duration | None, until: datetime | None) -> None:
        if (duration is None) == (until is None):
            raise InvalidInput(
                'sleep takes either a duration, such as 90 or "10m", or until= with a datetime'
            )
        delay_ms = None if duration is None else milliseconds(duration, "the time to sleep")
        due_wt = 0 if until is None else max(1, instant_ms(until, "until"))
        await self.branch.record(
            StepRecord("sleep", "sleep", state="waiting", delay_ms=delay_ms, due_wt=due_wt)
        )

    async def receive(self, name: str, kind: Any, timeout: Duration | None) -> Any:
        names, waits = [checked_option("receive(name)", name, bounds.NAME)], Waits(self.branch, timeout)
        if isinstance(kind, (int, float, str, timedelta)):
            raise InvalidInput(f"receive({name!r}, {kind!r}): give a type, or write timeout={kind!r}")
        if is_never_stored(kind):  # Each signal would be consumed and skipped.
            raise InvalidInput(
                f"receive({name!r}): no signal can be a {getattr(kind, '__name__', kind)}: receive plain data, "
                f"a dataclass or a pydantic model"
            )
        record = await waits.wait(f"receive:{name}", "receive", signals=names)
        while record is not None:
            try:
                return checked_value(decode_result(record.value), kind, "its value")
            except BadPayload as error:
                current_job.log(f"signal {name} was skipped: {error}")
            # Its own name makes this a mismatch if new code skips a signal that the job used.
            record = await waits.wait(f"receive again:{name}", "receive", signals=names)
        raise recorded(WaitTimeout(f"no signal {name!r} arrived within the timeout of {timeout}"))

    async def wait_any(self, choices: Sequence[Any], timeout: Duration | None) -> Any:
        jobs: list[JobHandle[Any]] = [each for each in choices if each.__class__ is JobHandle]
        names = [checked_option("wait_any", each, bounds.NAME) for each in choices if isinstance(each, str)]
        if not 0 < len(jobs) + len(names) == len(choices) <= bounds.PAIRS_MAX:
            raise InvalidInput(
                f"wait_any takes 1 to {bounds.PAIRS_MAX} job handles and signal names, not {choices!r:.200}"
            )
        for job in jobs:
            job.host.gateway()  # This refuses jobs of other clusters, and of batches that are still open.
        record = await Waits(self.branch, timeout).wait("wait_any", "any", [job.id for job in jobs], names)
        if record is None:
            raise recorded(WaitTimeout(f"none of {choices!r:.200} was ready within the timeout of {timeout}"))
        position: int = decode_result(record.value)
        return [*jobs, *names][position]

    # ---------------------------------------- jobs and batches

    async def results(
        self, job_ids: Sequence[str], timeout: float, read: ReadResult, return_exceptions: bool
    ) -> list[Any]:
        waits, results = Waits(self.branch, timeout), list[Any]()
        for position, job_id in enumerate(job_ids):
            if not position % AHEAD_JOBS and position + AHEAD_JOBS <= len(job_ids):
                await waits.wait("results", "all", job_ids[position : position + AHEAD_JOBS], ms_max=AHEAD_MS)
            record = await waits.wait("result", "job", [job_id])
            if record is None:
                raise recorded(JobPending(f"job {job_id} did not finish within {timeout:g} s"))
            results.append(result := await self._result_or_error(job_id, record, read))
            if record.state == "failed" and not return_exceptions:
                raise result
        return results

    async def _result_or_error(self, job_id: str, record: StepRecord, read: ReadResult) -> Any:
        end = JobEnd(*decode_result(record.value))
        if end.state != SUCCEEDED:
            details = {"reason": end.reason, "data": dict(end.data)}
            return recorded(error_of(job_id, end.state, details) if end.state else no_such_job(job_id))
        reader = self._run.grant.job_id if self._run.gateway else ""  # A check of the code writes nothing.
        packed = await self._run.read(load(end.result, reader))
        try:
            return read(end.task, decode_result(packed))
        except BadPayload as error:
            self._run.wrong_result(record.place, error)

    async def batch_counts(self, batch_id: str, timeout: float) -> Mapping[str, Any]:
        record = await Waits(self.branch, timeout).wait("wait_ended", "job", [BATCH_REFERENCE + batch_id])
        if record is None:
            raise recorded(BatchPending(f"batch {batch_id} did not finish within {timeout:g} s"))
        end = JobEnd(*decode_result(record.value))
        if not end.state:
            raise recorded(
                BatchNotFound(
                    f"no batch {batch_id} in this cluster: it was never created here, or it has expired"
                )
            )
        counts: dict[str, Any] = {"pending": 0, **dict(end.data)}
        return {**counts, "total": sum(counts.values()), "state": end.state}

    async def read_once(self, name: str, operation: Operation[Any]) -> Any:
        """Record the answer of a query as a step."""
        record = self.branch.find(place := self.branch.reach(name), b"")
        if record is None:
            self.branch.require_live()
            with self.branch.uninterrupted(place):
                record = await self._run.write(
                    StepRecord(place, value=pack(await self._run.read(operation)), tries=1)
                )
        return decode_result(record.value)

    # ---------------------------------------- the course of the job

    async def gather(self, branches: Sequence[Any]) -> list[Any]:
        try:
            endings = await self._run_branches(branches)
        finally:
            for each in filter(inspect.iscoroutine, branches):
                each.close()  # Python would warn about those that have not started.
        errors = [ending.error for ending in endings if ending.error is not None]
        if any(isinstance(error, Suspended) for error in errors):
            self.branch.suspend()
        if errors:
            raise errors[0]
        return [ending.value for ending in endings]

    async def _run_branches(self, branches: Sequence[Any]) -> list[Ending]:
        if not all(map(inspect.iscoroutine if self.is_async else _is_sync_function, branches)):
            raise InvalidInput(
                "gather takes functions, as in gather(lambda: fetch(1), lambda: fetch(2)), and in an async body "
                "agather takes coroutines, as in agather(fetch(1), fetch(2))"
            )
        place, endings = self.branch.reach("gather"), [Ending(error=Suspended())] * len(branches)

        async def run_one(number: int) -> None:
            body, given = Body(Branch(self._run, f"{place}/{number}/", self.branch)), branches[number]
            with self.branch.uninterrupted(place):
                endings[number] = await run_branch(body, (lambda: given) if self.is_async else given)

        if self.is_async:
            await _concurrently([partial(run_one, number) for number in range(len(branches))])
        else:
            for number in range(len(branches)):
                await run_one(number)
        return endings

    async def commit(self) -> None:
        self._refuse_branch("commit")
        await self.branch.record(StepRecord("commit", "commit"))

    async def restart(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NoReturn:
        self._refuse_branch("restart")
        code = self._run.code
        encoder = ArgumentEncoder(self._run.grant.task, code.function, inspect.signature(code.function))
        packed = encoder.encode(args, kwargs, code.bytes_max)
        self.branch.reach("restart")
        self.branch.require_caught_up("restarts")
        self.branch.require_live()
        self._run.end("restart", args=packed)

    def _refuse_branch(self, method: str) -> None:
        if self.branch.parent is not None:
            raise InvalidInput(f"current_job.{method} cannot be called in a branch: call it after gather")


class Ending(NamedTuple):
    """How a branch has ended: with a value, an error, or `Suspended` as its error."""

    value: Any = None
    error: BaseException | None = None


async def run_branch(body: Body, start: Callable[[], Any]) -> Ending:
    """Run the code of a branch. What it returns or raises after it was suspended is ignored."""
    branch, ending = body.branch, Ending()
    outer = current_body.set(body)
    try:
        ending = Ending(await start() if body.is_async else start())
        branch.require_complete("returns")
    except Exception as error:  # noqa: BLE001  # raised again when all branches have ended
        ending = Ending(error=recorded(error) if _is_recorded_refusal(error) else error)
    except (Suspended, BaseExceptionGroup) as error:
        if BaseExceptionGroup("", [error]).split((Suspended, Exception))[1] is not None:
            raise
        branch.is_suspended = True
    finally:
        current_body.reset(outer)
    if ending.error is not None and (branch.run.only_replays or RECORDED in vars(ending.error)):
        failure = describe(ending.error)
        with suppress(Suspended):  # No retry would get the branch past this error.
            branch.require_complete(f"raises {error_line(failure.kind, failure.message)}")
    return Ending(error=Suspended()) if branch.is_suspended or branch.run.report else ending


def _is_sync_function(branch: object) -> bool:
    return callable(branch) and not inspect.iscoroutinefunction(branch)


def _is_recorded_refusal(error: Exception) -> bool:
    """Return whether this error, such as `JobNotFound`, stands for a recorded refusal."""
    cause = error.__context__
    return isinstance(error, QuorkerError) and isinstance(cause, Rejected) and RECORDED in vars(cause)


async def _concurrently(calls: Sequence[Callable[[], Coroutine[Any, Any, None]]]) -> None:
    if running_asyncio_task() is None:
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(call)
        return
    import asyncio

    async with asyncio.TaskGroup() as group:
        for call in calls:
            group.create_task(call())
