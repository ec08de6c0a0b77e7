"""Implements the waits, the branches and the other recorded calls of a body."""

import inspect
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple, NoReturn
from uuid import UUID
lazy import asyncio

from quorker.batches import no_such_batch
from quorker.body_scope import DefaultTimeout, Suspended, current_body
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.client.step_records import published_name
from quorker.context import current_job
from quorker.durable.alarms import watch_timeouts
from quorker.durable.branch import Branch
from quorker.durable.digests import digest_of
from quorker.durable.loops import concurrently
from quorker.durable.run import recorded
from quorker.durable.skipped_signals import RECEIVE_LATE, SkippedSignal, looks_once_more
from quorker.durable.step_calls import call_step, is_own
from quorker.durable.store_calls import RecordingGateway
from quorker.durable.threads import ThreadWork
from quorker.errors import BadPayload, BatchPending, JobPending, WaitTimeout
from quorker.job_maker import ArgumentEncoder
from quorker.jobs import AnyHandle, JobHandle, ReadResult, error_of, no_such_job
from quorker.steps import AnyStep
from quorker.tasks import AppHost
from quorker.values.aliases import Annotation, Args, Kwargs, UserFunction
from quorker.values.checks import Duration, checked_option, instant_ms, milliseconds
from quorker.values.failure import RECORDED, describe, one_line
from quorker.values.payload import decode_result
from quorker.values.typed_values import checked_value, is_never_stored, packed_value
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.queries.rows import Fields
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_core.jobs.steps.commands import JobEnd, StepKind, StepRecord
from quorker_core.packing import Decoded, UserValue
from quorker_core.replay import GATHER, RECEIVE_AGAIN
from quorker_core.signatures import signature_of
from quorker_core.wire.records import pack
from quorker_transport.machine import this_machine

AHEAD_JOBS: Final = 100
AHEAD_MS: Final = 10_000
"""A durable job is replayed each time that a job for which it waits finishes. To save replays, a
body that reads the results of many jobs first waits for `AHEAD_JOBS` of them together. That wait
lasts at most `AHEAD_MS`, because the first job may have failed, and its error should not wait for
the other jobs."""


async def _wait(branch: Branch, new: StepRecord) -> StepRecord:
    """Return the record of a wait that has ended, or suspend the branch until then."""
    record = await branch.record(new)
    if record.state == "waiting":
        await watch_timeouts(branch, record.place, record.due_wt)
    return branch.ended(record)


class TimedWaits:
    """Performs one or more durable waits that share one `timeout` or one end time `until`."""

    def __init__(self, branch: Branch, timeout: Duration | None, until: datetime | None = None) -> None:
        if timeout is not None and until is not None:
            raise InvalidInput("timeout= and until= both say when the wait ends: give one of them")
        self.limit = f"within the timeout of {timeout}" if until is None else f"before {until}"
        self.last_place = ""  # that of the newest wait
        self._branch = branch
        self._due_wt = 0 if until is None else max(1, instant_ms(until, "until"))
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
        stored_as: StepKind | None = None,
    ) -> StepRecord | None:
        """Return the step record of a wait that has ended, or None if it has timed out. If
        `stored_as` is given, a new record gets that kind instead of `kind`. The digest that a
        replay compares is still computed from `kind`."""
        delay_ms = min((ms for ms in (self._left_ms, ms_max) if ms is not None), default=None)
        new = StepRecord(name, stored_as or kind, digest_of([kind, jobs, signals]), "waiting")
        record = await _wait(
            self._branch,
            new._replace(delay_ms=delay_ms, due_wt=self._due_wt, jobs=(*jobs,), signals=(*signals,)),
        )
        self.last_place = record.place
        if self._left_ms is not None:
            self._left_ms = max(0, self._left_ms - max(0, record.ended_wt - record.started_wt))
        return None if record.state == "timed_out" else record


class Body:
    """Implements the calls that a durable task makes and that are stored as step records, such as
    steps and waits. Each `Branch` has its own instance. `body_scope.DurableCalls` documents the
    calls."""

    def __init__(self, branch: Branch) -> None:
        self.branch = branch
        self.version = branch.run.version
        self.is_async = branch.run.code.is_async
        self.step_coroutines = branch.run.step_coroutines
        self._run = branch.run
        self._has_warned = False

    @property
    def is_live(self) -> bool:
        return self.branch.is_live and self._run.gateway is not None

    @property
    def is_replaying(self) -> bool:
        return self.branch.is_repeating or not self.is_live

    @property
    def is_suspended(self) -> bool:
        return self.branch.is_suspended

    @property
    def has_ended(self) -> bool:
        return self._run.has_ended

    @property
    def is_called_by_owner(self) -> bool:
        return self.branch.is_called_by_owner

    def misuse(self, problem: str) -> NoReturn:
        self.branch.require_running()
        self.branch.misuse(problem)

    def on_thread[T](self, ended: Future[T], *, is_daemon: bool) -> None:
        if not self._run.is_over:
            self._run.threads.append(ThreadWork(ended, self.branch.line(), is_daemon))

    def on_late_call(self) -> None:
        """Warn that a step call is not recorded, because a thread made it after the durable task's
        body had ended."""
        self._run.warn(
            f"{self.branch.line()}: this call is not recorded, because the body has ended without its thread"
        )

    def on_unrecorded_call(self, *, is_repeated: bool) -> None:
        """Warn that a thread of the durable task has called the cluster, which is not recorded.
        Quarantine the job if a replay repeats that call. Calls after the end of the run are
        ignored, because the thread may serve the whole program."""
        if self._run.is_over:
            return
        problem = (
            "a thread of the body calls the cluster, which is not recorded, so each replay would repeat it: "
            "make the call in the body itself or in a step"
        )
        if is_repeated:
            self.misuse(problem)
        if not self._has_warned:
            self._has_warned = True
            self._run.warn(f"{self.branch.line()}: {problem}")

    def on_encoded(self, packed: bytes, passed: object) -> None:
        with suppress(Exception):  # The body may change the values before it sends the call.
            self._run.passed[packed] = deepcopy(passed)

    def gateway_of(self, app: AppHost) -> RecordingGateway:
        gateway = RecordingGateway(self.branch, app)
        gateway.require_own_cluster()
        return gateway

    async def step(self, step: AnyStep, key: str, args: Args, kwargs: Kwargs) -> UserValue:
        return await call_step(self.branch, step, key, args, kwargs)

    # ---------------------------------------- recorded values

    async def now(self) -> datetime:
        wt = await self._once("now", lambda: pack(self._run.now_wt()))
        return datetime.fromtimestamp(wt / 1000, UTC)

    async def uuid(self) -> UUID:
        def draw() -> bytes:
            return pack(str(UUID(int=this_machine().random.getrandbits(128), version=4)))

        return UUID(await self._once("uuid", draw))

    async def publish(self, name: str, value: object) -> None:
        # Encode the value in a replay too, so that it raises the same errors as the first run.
        packed = await self._run.packed(
            value, partial(packed_value, value, f"publish({name!r})", self._run.code.value_bytes_max)
        )
        await self._once(published_name(name), lambda: packed, packed)

    async def read_once(self, name: str, operation: Operation[object]) -> Decoded:
        """Record the answer of a query as a step."""

        async def read() -> bytes:
            return pack(await self._run.read(operation))

        return await self._once(name, read)

    async def _once(self, name: str, make: UserFunction, expected: bytes | None = None) -> Decoded:
        """Return the recorded value of a call. If there is none, call `make`, which returns the
        packed value or an awaitable of it, and record that value."""
        record = self.branch.find(place := self.branch.reach(name), b"")
        with self.branch.uninterrupted(place):
            if record is None:
                self.branch.require_live()
                self._run.require_room(place)
                value = await self._run.fitted(await made if inspect.iscoroutine(made := make()) else made)
                record = await self._run.write(StepRecord(place, value=value, tries=1))
            packed = await self._run.read_file(record.value)
        if expected is not None and packed != expected:
            self._run.changed.append(place)
        return decode_result(packed)

    # ---------------------------------------- times and signals

    async def sleep(self, duration: Duration | None, until: datetime | None) -> None:
        if (duration is None) == (until is None):
            self.misuse('sleep takes either a duration, such as 90 or "10m", or until= with a datetime')
        delay_ms = None if duration is None else milliseconds(duration, "the time to sleep")
        due_wt = 0 if until is None else max(1, instant_ms(until, "until"))
        await _wait(
            self.branch, StepRecord("sleep", "sleep", state="waiting", delay_ms=delay_ms, due_wt=due_wt)
        )

    async def receive(
        self, name: str, kind: Annotation, timeout: Duration | None, until: datetime | None
    ) -> UserValue:
        names = [checked_option("receive(name)", name, bounds.NAME)]
        waits = TimedWaits(self.branch, timeout, until)
        if isinstance(kind, (int, float, str, timedelta)):
            self.misuse(f"receive({name!r}, {kind!r}): give a type, or write timeout={kind!r}")
        if is_never_stored(kind):  # No signal could match this type, so the job would skip them all.
            self.misuse(
                f"receive({name!r}): no signal can be a {getattr(kind, '__name__', kind)}: receive plain data, "
                f"a dataclass or a pydantic model"
            )
        record = await waits.wait(f"receive:{name}", "receive", signals=names)
        first_place = waits.last_place
        while record is not None:
            try:
                return await self._signal_value(record, kind)
            except BadPayload as error:
                current_job.log(f"signal {name} was skipped: {error}")
                skipped = SkippedSignal(name, str(error), first_place)
            # Record the next wait under a different name, so that a replay notices if new code
            # skips a signal that the job has already used, and the store releases the signal's key.
            record = await waits.wait(RECEIVE_AGAIN + name, "receive", signals=names)
            if record is None:
                record = await self._after_skip_and_timeout(waits, skipped)
        raise recorded(WaitTimeout(f"no signal {name!r} arrived {waits.limit}"))

    async def _after_skip_and_timeout(self, waits: TimedWaits, skipped: SkippedSignal) -> StepRecord | None:
        """Quarantine the job, or return the record of a signal that has come before its requeue.
        Return None if the timeout stands."""
        if await looks_once_more(self.branch, waits.last_place, skipped):
            return await waits.wait(RECEIVE_LATE + skipped.name, "receive", signals=[skipped.name])
        return None

    async def _signal_value(self, record: StepRecord, kind: Annotation) -> UserValue:
        packed = record.value
        return await self._run.value(
            record.place, packed, lambda: checked_value(decode_result(packed), kind, "its value")
        )

    async def wait_any(
        self, choices: Sequence[UserValue], timeout: Duration | None, until: datetime | None
    ) -> UserValue:
        jobs: list[AnyHandle] = [each for each in choices if each.__class__ is JobHandle]
        names = [checked_option("wait_any", each, bounds.NAME) for each in choices if isinstance(each, str)]
        if not 0 < len(jobs) + len(names) == len(choices) <= bounds.PAIRS_MAX:
            self.misuse(
                f"wait_any takes 1 to {bounds.PAIRS_MAX} job handles and signal names, not {choices!r:.200}"
            )
        for job in jobs:
            job.host.gateway()  # This refuses jobs of other clusters, and of batches that are still open.
        waits = TimedWaits(self.branch, timeout, until)
        record = await waits.wait("wait_any", "any", [job.id for job in jobs], names)
        if record is None:
            raise recorded(WaitTimeout(f"none of {choices!r:.200} was ready {waits.limit}"))
        position: int = decode_result(record.value)
        return [*jobs, *names][position]

    # ---------------------------------------- jobs and batches

    async def results(
        self, job_ids: Sequence[str], timeout: float, read: ReadResult, return_exceptions: bool
    ) -> list[UserValue]:
        waits = TimedWaits(self.branch, timeout)
        results = list[UserValue]()
        for position, job_id in enumerate(job_ids):
            if not position % AHEAD_JOBS and position + AHEAD_JOBS <= len(job_ids):
                await waits.wait("results", "all", job_ids[position : position + AHEAD_JOBS], ms_max=AHEAD_MS)
            found = await self._end_of(job_id, waits)
            if found is None:
                raise recorded(JobPending(f"job {job_id} did not finish within {timeout:g} s"))
            place, end = found
            results.append(result := await self._result_or_error(job_id, place, end, read))
            if end.state != SUCCEEDED and not return_exceptions:
                raise result
        return results

    async def _end_of(self, job_id: str, waits: TimedWaits) -> tuple[str, JobEnd] | None:
        """Wait for a job. Return the name of the wait's step record, and how the job has ended.

        The store normally copies the job's result into that record. If the step records are near
        their size limit, this method waits without that copy, and then stores the result in a file.
        """
        record = await waits.wait(
            "result", "job", [job_id], stored_as="any" if self._run.is_crowded else None
        )
        if record is not None and record.kind == "any":
            if success := await self.read_once("read result", _read_success(job_id)):
                return record.place, JobEnd(SUCCEEDED, success[0], task=success[1])
            record = await waits.wait("error", "job", [job_id])
        return None if record is None else (record.place, JobEnd(*decode_result(record.value)))

    async def _result_or_error(self, job_id: str, place: str, end: JobEnd, read: ReadResult) -> UserValue:
        if end.state != SUCCEEDED:
            details = {"reason": end.reason, "data": dict(end.data)}
            return recorded(error_of(job_id, end.state, details) if end.state else no_such_job(job_id))
        with self.branch.uninterrupted(place):
            packed = await self._run.read_file(end.result)
        try:
            return await self._run.value(place, packed, lambda: read(end.task, decode_result(packed)))
        except BadPayload as error:
            self.branch.lacks_result(place, error)

    async def batch_counts(self, batch_id: str, timeout: float) -> Fields:
        record = await TimedWaits(self.branch, timeout).wait(
            "wait_ended", "job", [BATCH_REFERENCE + batch_id]
        )
        if record is None:
            raise recorded(BatchPending(f"batch {batch_id} did not finish within {timeout:g} s"))
        end = JobEnd(*decode_result(record.value))
        if not end.state:
            raise recorded(no_such_batch(batch_id))
        counts: dict[str, Decoded] = {"pending": 0, **dict(end.data)}
        return {**counts, "total": sum(counts.values()), "state": end.state}

    # ---------------------------------------- the execution of the job

    async def gather(self, branches: Sequence[UserValue]) -> list[UserValue]:
        try:
            place, endings = await self._run_branches(branches)
        finally:
            for each in filter(inspect.iscoroutine, branches):
                each.close()  # Python warns about coroutines that never start.
        errors = [ending.error for ending in endings if ending.error is not None]
        if any(isinstance(error, Suspended) for error in errors):
            await watch_timeouts(self.branch, place)
            self.branch.suspend()
        if errors:
            raise errors[0]
        return [ending.value for ending in endings]

    async def _run_branches(self, branches: Sequence[UserValue]) -> tuple[str, list[Ending]]:
        if not all(map(inspect.iscoroutine if self.is_async else _is_sync_function, branches)):
            self.misuse(
                "gather takes functions, as in gather(lambda: fetch(1), lambda: fetch(2)), and in an async body "
                "agather takes coroutines, as in agather(fetch(1), fetch(2))"
            )
        place = self.branch.reach(GATHER)
        endings = [Ending(error=Suspended())] * len(branches)
        if len(branches) < (recorded_branches := self._run.matcher.branches_of(place)):
            self._run.mismatch(f"{place} has {len(branches)} branches, but has recorded {recorded_branches}")

        async def run_one(number: int) -> None:
            body = Body(Branch(self._run, f"{place}/{number}/", self.branch))
            given = branches[number]
            with self.branch.uninterrupted(place):
                endings[number] = await run_branch(body, (lambda: given) if self.is_async else given)

        if self.is_async:
            with self.branch.uninterrupted(place):
                await concurrently([partial(run_one, number) for number in range(len(branches))])
        else:
            for number in range(len(branches)):
                await run_one(number)
        return place, endings

    async def commit(self) -> None:
        self._refuse_branch("commit")
        await self.branch.record(StepRecord("commit", "commit"))
        self._run.to_undo[:] = [call for call in self._run.to_undo if call.place in self._run.records]

    async def restart(self, args: Args, kwargs: Kwargs) -> NoReturn:
        self._refuse_branch("restart")
        code = self._run.code
        encoder = ArgumentEncoder(self._run.grant.task, code.function, signature_of(code.function))
        packed = encoder.encode(args, kwargs, code.value_bytes_max)
        self.branch.reach("restart")
        self.branch.require_caught_up("restarts")
        self.branch.require_live()
        if len(packed) > code.bytes_max:
            with self.branch.uninterrupted("restart"):
                packed = await self._run.write_file("arguments", self._run.grant.task, packed)
        self._run.end("restart", args=packed)

    def _refuse_branch(self, method: str) -> None:
        if self.branch.parent is not None:
            self.misuse(f"current_job.{method} cannot be called in a branch: call it after gather")


def _read_success(job_id: str) -> Operation[tuple[bytes | None, str] | None]:
    """Return the result and the task of a job, or None unless it has succeeded."""
    job = yield QueryRequest("job", {"job_id": job_id}, "linearizable")
    return (job["result"], job["task"]) if job and job["state"] == SUCCEEDED else None


class Ending(NamedTuple):
    """Holds how a `Branch` has ended: with a value or an error. If the branch was suspended, the
    error is `Suspended`."""

    value: UserValue = None
    error: BaseException | None = None


async def run_branch(body: Body, start: UserFunction) -> Ending:
    """Run the code of a branch, which is a durable task's body or one argument of `gather`.
    Whatever the code returns or raises after it was suspended is ignored."""
    branch = body.branch
    ending = Ending()
    outer = current_body.set(body)
    try:
        with branch.running():
            branch.coroutine = start() if body.is_async else None
            ending = Ending(start() if branch.coroutine is None else await branch.coroutine)
        branch.require_complete("returns")
    except Exception as error:  # noqa: BLE001  # raised again when all branches have ended
        ending = Ending(error=recorded(error) if _is_recorded_refusal(error) else error)
    except BaseException as error:
        stopping = (Suspended, asyncio.CancelledError) if branch.has_stopped_itself() else (Suspended,)
        if BaseExceptionGroup("", [error]).split((*stopping, Exception))[1] is None:
            branch.is_suspended = True
        elif is_own(error):
            ending = Ending(error=error)
        else:
            raise
    finally:
        current_body.reset(outer)
    if ending.error is not None and RECORDED not in vars(ending.error) and not branch.is_suspended:
        branch.run.raised = ending.error
    with suppress(Suspended):
        if ending.error is not None and await _is_mismatch(branch, ending.error):
            branch.require_complete(f"raises {one_line(describe(ending.error))}")
    return Ending(error=Suspended()) if branch.is_suspended or branch.run.report else ending


async def _is_mismatch(branch: Branch, error: BaseException) -> bool:
    """Return whether the branch has raised before it reached its step records, and a retry is not
    the answer: it would raise again, or the values of an earlier release must be tried first."""
    run = branch.run
    if not run.matcher.is_behind(branch.prefix):
        return False
    would_recur = run.only_replays or RECORDED in vars(error)
    return would_recur or (run.may_replay_again and bool(await run.releases_that_differ()))


def _is_sync_function(branch: object) -> bool:
    return callable(branch) and not inspect.iscoroutinefunction(branch)


def _is_recorded_refusal(error: Exception) -> bool:
    """Return whether this error, such as `JobNotFound`, comes from a command that the store
    refused, and that refusal is saved in a step record."""
    cause = error.__context__
    return isinstance(error, QuorkerError) and isinstance(cause, Rejected) and RECORDED in vars(cause)
