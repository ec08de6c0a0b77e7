"""Holds what the branches of one run of a body share, and sends their requests to the store."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, Final, NamedTuple, NoReturn, TypeVar, cast

from quorker.client.gateway import Gateway, Submit, wait_for
from quorker.client.operations import Operation, run_operation, run_operation_sync
from quorker.client.step_records import read_steps, stored_record
from quorker.context import current_job
from quorker.durable.scope import current_body
from quorker.runtime.late_imports import trio
from quorker.steps import Step
from quorker.values.failure import RECORDED
from quorker.values.printable import printable
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.commands.bounds import REASON_CHARS_MAX
from quorker_core.jobs.commands.catalogue import Command, JobGrant, ReleaseJob, StepsGrant
from quorker_core.jobs.commands.steps import (
    STEP_BYTES_MAX,
    STEP_RECORDS_MAX,
    EndRun,
    RunEnd,
    StepRecord,
    WriteStep,
    has_room_for_step,
)
from quorker_core.replay import Matcher

logger = logging.getLogger("quorker.worker")

T = TypeVar("T")
AnyError = TypeVar("AnyError", bound=Exception)
RELEASE_MS: Final = 5_000
CALLS_PER_TURN: Final = 200


class Suspended(BaseException):
    """Unwinds a body that cannot continue in this run. Do not catch it."""


def recorded(error: AnyError) -> AnyError:
    """Mark an error that each replay would raise again, so that it causes no retry of the job."""
    setattr(error, RECORDED, True)
    return error


def running_asyncio_task() -> object:
    """Return the asyncio task that calls this, or None. In tests, asyncio runs inside of trio."""
    asyncio = sys.modules.get("asyncio")
    return asyncio.current_task() if asyncio and asyncio._get_running_loop() else None


class BodyCode(NamedTuple):
    """The function of a durable task, and how it runs. `bytes_max` limits the results of steps."""

    function: Callable[..., Any]
    is_async: bool
    bytes_max: int
    owns_process: bool = False  # No other job runs in this process at the same time.
    replays_at_end: bool = False  # Tests do this to find bodies that are not deterministic.


class StepCall(NamedTuple):
    """One call of a step. `id` is its idempotency key."""

    step: Step[..., Any]
    place: str
    digest: bytes
    id: str
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


class BodyRun:
    """One run of a body, from its grant to its report. Without a `gateway` it can only replay.

    Once `report` is set, all branches stop, and the worker sends that command instead of a result.
    """

    def __init__(self, code: BodyCode, grant: JobGrant, gateway: Gateway | None) -> None:
        self.code = code
        self.grant = grant
        self.gateway = gateway
        self._granted = grant.steps or StepsGrant(0, 0, 0)
        self.version = self._granted.version
        self.closing = self._granted.closing
        self.only_replays = bool(self.closing) or gateway is None
        self.report: Command | None = None
        self.records: dict[str, StepRecord] = {}
        self.matcher = Matcher(())
        self.waits: list[str] = []  # the places at which branches are suspended
        self.to_undo: list[StepCall] = []
        self.interrupted = ""  # the place of a call that was cancelled
        self._bytes = 0
        self._has_begun_step = False
        self._keyed_steps: list[Future[None]] = []

    async def load(self) -> None:
        """Read the job's records."""
        if not self.version:
            self._release("durable tasks need a cluster at level 5: run `quorker upgrade status`")
        if self._granted.records:
            stored = await self.read(read_steps(self.grant.job_id))
            if stored is None:
                self._release("it does not exist any more")
            self.start_from(stored.records)

    def start_from(self, records: Iterable[StepRecord]) -> None:
        self.records = {record.place: record for record in records}
        self._bytes = sum(record.size for record in self.records.values())
        self.matcher = Matcher(self.records)

    def step_id(self, place: str) -> str:
        """Return the idempotency key of a step. It includes the job's creation time, because job
        ids repeat in other clusters, which may use the same outside service."""
        generation = (self.records.get(place) or self._granted).generation
        return f"{self.grant.job_id}-{self.grant.created_wt:x}/{generation}/{place}"

    # ---------------------------------------- the store

    async def read(self, operation: Operation[T]) -> T:
        """Run an operation without recording it. If it fails, the run ends."""
        gateway = cast("Gateway", self.gateway)  # A run without one only reads large values.
        body = current_body.set(None)
        try:
            if self.code.is_async:
                return await run_operation(operation, gateway)
            return run_operation_sync(operation, gateway)
        except QuorkerError as error:
            self._release(str(error))
        finally:
            current_body.reset(body)

    async def write(self, record: StepRecord, command: Command | None = None) -> StepRecord:
        """Store a record, and return it as the store has decided it. Any error ends the run: the
        body must not see it, because a replay would not."""
        assert self.gateway is not None
        request = Submit(WriteStep(self.grant.job_id, self.grant.token, record, command))
        try:
            is_cancelled, row = (
                await self.gateway.request(request)
                if self.code.is_async
                else self.gateway.request_blocking(request)
            )
        except QuorkerError as error:
            self._on_refused(record.place, error)
        if is_cancelled:
            self.end("park")
        stored = record if row is None else stored_record(row)
        before = self.records.get(record.place)
        self._bytes += stored.size - (before.size if before else 0)
        self.records[record.place] = stored
        return stored

    def _on_refused(self, place: str, error: QuorkerError) -> NoReturn:
        reason = error.reason if isinstance(error, Rejected) else ""
        if reason == "closing":
            self.end("park")
        if reason in ("steps_full", "waits_for_itself", "bad_command") or isinstance(error, InvalidInput):
            self.quarantine(f"{place} cannot be recorded: {error}")
        self._release(f"{place} may not have been recorded: {error}")

    def begin_step(self, place: str) -> None:
        """End the run unless a step may start. A worker that is shutting down hands the job over
        between two steps, because a step that it had to interrupt would run twice."""
        self.require_room(place)
        if self._has_begun_step and current_job.get() and current_job.is_shutting_down:
            self.end("park")
        self._has_begun_step = True

    def require_room(self, place: str) -> None:
        """Quarantine the job before it does work that could not be recorded."""
        if place not in self.records and not has_room_for_step(len(self.records), self._bytes, place):
            self.quarantine(
                f"there is no room for {place}: a job can have {STEP_RECORDS_MAX} step records with "
                f"{STEP_BYTES_MAX} bytes. Call current_job.restart(...) in long loops, or return less from steps"
            )

    # ---------------------------------------- ending

    def end(self, how: RunEnd, *, reason: str = "", args: bytes = b"") -> NoReturn:
        self.report = self.report or EndRun(self.grant.job_id, self.grant.token, how, (), reason, args)
        raise Suspended

    def park(self) -> None:
        """Let the job wait, unless the run has ended otherwise."""
        self.report = self.report or EndRun(self.grant.job_id, self.grant.token, "park", tuple(self.waits))

    def mismatch(self, problem: str) -> NoReturn:
        self.quarantine(
            f"{problem}. Move what can vary into steps, or guard changed code with current_job.version"
        )

    def wrong_result(self, place: str, error: Exception) -> NoReturn:
        self.quarantine(
            f"the recorded result of {place} does not fit its type: {error!s:.500}. Correct the return "
            f"annotation, or give new fields a default"
        )

    def quarantine(self, reason: str) -> NoReturn:
        reason = printable(reason)[:REASON_CHARS_MAX]
        if self.report is None and self.gateway is not None:
            logger.error("job %s (%s) is quarantined: %s", self.grant.job_id, self.grant.task, reason)
        self.end("quarantine", reason=reason)

    def _release(self, reason: str) -> NoReturn:
        if self.gateway is None:
            self.quarantine(reason)
        logger.warning("job %s (%s) returns to its queue: %s", self.grant.job_id, self.grant.task, reason)
        self.report = self.report or ReleaseJob(self.grant.job_id, self.grant.token, RELEASE_MS)
        raise Suspended

    # ---------------------------------------- other tasks and threads

    async def let_others_run(self) -> None:
        """Yield to the event loop now and then. A replay awaits nothing else, and the loop may be
        that of a member."""
        if self.code.is_async and not len(self.matcher.reached) % CALLS_PER_TURN:
            await (trio if running_asyncio_task() is None else sys.modules["asyncio"]).sleep(0)

    @contextmanager
    def counting_step(self) -> Generator[None]:
        """Mark a step with a key as running. The body may end without waiting for it."""
        self._keyed_steps.append(ended := Future[None]())
        ended.set_running_or_notify_cancel()
        try:
            yield
        finally:
            ended.set_result(None)

    async def wait_for_steps(self) -> None:
        """Wait for the running steps, so that none overlaps with its undo or with the next run."""
        for ended in self._keyed_steps:
            if self.code.is_async and not ended.done():
                await wait_for(ended)
            ended.result()
