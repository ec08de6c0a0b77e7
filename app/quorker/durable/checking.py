"""Checks stored jobs against the code of this process, without running a step or writing anything.
The arguments of each job are converted, and durable jobs are replayed."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from itertools import cycle
from typing import Final, NamedTuple, cast

import trio

from quorker.body_scope import Suspended, run_now
from quorker.client.gateway import Gateway, QueryRequest
from quorker.client.operations import Operation, paged_jobs
from quorker.client.step_records import read_steps
from quorker.context import JobLogWriter, enter_job, job_context
from quorker.durable.closing import calls_to_undo
from quorker.durable.run import BodyCode, BodyRun
from quorker.durable.runner import code_of, replay
from quorker.errors import BadPayload
from quorker.jobs import Parent
from quorker.tasks import AppHost, RegisteredTask
from quorker.values.failure import describe, one_line
from quorker.values.folders import load
from quorker.values.marking import in_durable_job
from quorker.values.payload import decode_result
from quorker.values.typed_values import whole_arguments
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import (
    Command,
    EndRun,
    EnqueueUnique,
    JobGrant,
    StepRecord,
    StepsGrant,
    from_wire,
    step_from_wire,
)
from quorker_core.jobs.commands.new_job import TENANT_HEADER
from quorker_core.jobs.queries.rows import JobSummaryRow
from quorker_core.jobs.records.jobs import PARKED
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    ENQUEUED,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    SUCCEEDED,
)
from quorker_core.jobs.steps.commands import JobEnd
from quorker_core.replay import is_keyed
from quorker_core.wire.records import pack

FILE_FORMAT: Final = "quorker step records 1"
_STATES: Final = (AWAITING, SCHEDULED, ENQUEUED, PROCESSING, AWAITING, QUARANTINED)
"""Jobs are listed by state in this order, which is the order in which a job moves through the
states. So a job is found even if it wakes up or begins to wait during the listing."""
_REMOVED: Final = "{} was removed: a later call with its name and arguments would quarantine the job"
_CHANGED: Final = "{} has moved, or has another time or value: if you have removed this call, an equal later call gets its record"
_RAISES: Final = "the code raises {}, but not with the values that quorker {} passed: see the changelog of the next releases"
GUESSES_MAX: Final = 200
_SIGNAL_VALUES: Final[tuple[object, ...]] = (1, "1", True, [], {}, None)
"""When the check guesses a signal that has not arrived yet, it tries these values in turn, because
`receive` skips values of the wrong type."""


class SavedJob(NamedTuple):
    """Holds a job as a worker would receive it, together with its step records. `version` is 0
    unless it is a durable job that has started."""

    grant: JobGrant
    version: int
    records: list[StepRecord]


def read_unfinished(app: AppHost) -> Operation[list[SavedJob]]:
    """Return the unfinished jobs of the app's tasks, and the durable jobs that have started and are
    unfinished or quarantined.

    Reading step records costs several requests. So this function reads only those of two kinds of
    tasks: tasks that are durable in the current code, and tasks that have a job in a durable wait,
    which shows that they were durable before.
    """
    durable = {name for name, task in app.tasks.items() if task.options.version}
    listed: dict[str, JobSummaryRow] = {}
    for state in _STATES:
        rows = yield from paged_jobs("jobs_by_state", "linearizable", state=state)
        listed |= {row.id: row for row in rows}
        durable |= {row.task for row in rows if PARKED in row.data}
    jobs: list[SavedJob] = []
    for row in listed.values():
        job = (yield from _read_job(row.id)) if row.task in durable else None
        if job is None and row.task in app.tasks and row.state != QUARANTINED:
            job = yield from _read_call(row)
        if job is not None:
            jobs.append(job)
    return jobs


def _read_call(row: JobSummaryRow) -> Operation[SavedJob | None]:
    args = row.args
    if not row.has_all_arguments:
        if (job := (yield QueryRequest("job", {"job_id": row.id}, "linearizable"))) is None:
            return None
        args = job["args"]
    grant = JobGrant(
        row.id, 0, row.queue, row.task, args, attempt=1, timeout_ms=0, created_wt=row.created_wt, deliveries=1
    )
    return SavedJob(grant, 0, [])


def _read_job(job_id: str) -> Operation[SavedJob | None]:
    query = QueryRequest("job_details", {"job_id": job_id}, "linearizable")
    stored = yield from read_steps(job_id)
    if stored is None or not stored.version or (job := (yield query)) is None:
        return None
    grant = JobGrant(
        job_id=job_id,
        token=0,
        queue=job["queue"],
        task=job["task"],
        args=stored.args,
        attempt=job["failures"] + 1,
        timeout_ms=0,
        created_wt=job["created_wt"],
        deliveries=1,
        headers=(
            *job["headers"].items(),
            (TENANT_HEADER, job["tenant"]),
            StepsGrant(stored.version, 0, 0).header,
        ),
        batch_id=job["batch"] or "",
        parent_id=job["parent"]["id"] if job["parent"] else "",
    )
    return SavedJob(grant, stored.version, stored.records)


def pack_jobs(jobs: list[SavedJob]) -> bytes:
    return pack([FILE_FORMAT, jobs])


def unpack_jobs(data: bytes) -> list[SavedJob]:
    """Decode what `pack_jobs` has returned. Raises `InvalidInput`."""
    with suppress(BadPayload, BadCommand, TypeError, ValueError):
        file_format, jobs = decode_result(data)
        if file_format == FILE_FORMAT:
            return [
                SavedJob(from_wire(JobGrant, grant), int(version), [*map(step_from_wire, rows)])
                for grant, version, rows in jobs
            ]
    raise InvalidInput("it is damaged, or has no step records")


class _NeverStopped:
    is_cancelled = has_lost_lease = is_shutting_down = False
    on_lost_lease: tuple[Callable[[], None], ...] = ()

    def on_time_up(self) -> None:
        """Do nothing, because a job that is only being checked has no timeout."""


class JobCheck(NamedTuple):
    """The result of replaying a stored job with the current code. `problem` says why the code
    cannot continue or undo the job, and is "" if it can. `ignored` names the step records that the
    code no longer calls. `warnings` lists possible problems that depend on calls that the job has
    not made yet, and is empty if the deploy is safe."""

    problem: str
    ignored: Sequence[str] = ()
    warnings: Sequence[str] = ()


def check_job(app: AppHost, job: SavedJob) -> JobCheck:
    """Replay a job with the app's current code, to check that the job could continue and that it
    could be undone after a cancel."""
    task = app.tasks.get(job.grant.task)
    if not job.version:
        return JobCheck(_unfit_call(task, job))
    if task is None or not task.options.version:
        return JobCheck("this code has no durable task of this name")
    if task.options.version < job.version:
        return JobCheck(
            f"the job needs version {job.version}, but this code has version {task.options.version}"
        )
    try:
        args, kwargs = _arguments(task, job)
    except (BadPayload, OSError, TypeError) as error:
        return JobCheck(f"the arguments of the job do not fit: {error}")
    run = BodyRun(code := code_of(task)._replace(is_alone=True), job.grant, None)
    run.start_from(job.records)
    Context().run(_replay, task, run, args, kwargs)
    if isinstance(run.report, EndRun):
        return JobCheck(run.report.reason)
    releases_to_try = run.readings.releases_that_differ() if run.raised else ()
    for release in releases_to_try:
        (earlier := BodyRun(code, job.grant, None)).start_from(job.records, release)
        with suppress(Exception):  # Validators may raise anything.
            Context().run(_replay, task, earlier, (), {})
            if run.raised and earlier.raised is None and earlier.report is None:
                return JobCheck(_RAISES.format(one_line(describe(run.raised)), release))
    keyed = [
        each.place for each in job.records if is_keyed(each.place) and each.place not in run.matcher.reached
    ]
    unreached = run.matcher.unreached()
    if unreached + keyed:
        later = GuessingRun(code, job.grant, job.records)
        Context().run(_replay, task, later, *_arguments(task, job))
        if isinstance(later.report, EndRun) and not later.matcher.reached.isdisjoint(unreached + keyed):
            return JobCheck(f"when the job continues, {later.report.reason}", unreached + keyed)
    warnings = [*map(_REMOVED.format, unreached), *map(_CHANGED.format, run.matcher.uncertain(run.changed))]
    return JobCheck("", unreached + keyed, warnings)


def _unfit_call(task: RegisteredTask | None, job: SavedJob) -> str:
    """Return why a worker with this code would leave a job that has no step records, or ""."""
    if task is None:
        return "this code has no task of this name"
    try:
        _arguments(task, job)
    except Exception as error:  # noqa: BLE001  # Validators may raise anything.
        return f"the arguments of the job do not fit: {error}"
    return ""


def _arguments(task: RegisteredTask, job: SavedJob) -> tuple[Sequence[object], Mapping[str, object]]:
    args, kwargs = whole_arguments(task.function, load(job.grant.args))
    task.signature.bind(*args, **kwargs)
    return args, kwargs


def _replay(task: RegisteredTask, run: BodyRun, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
    parent = Parent(run.grant, cast("Gateway", None), task.host.read_result)  # A replay needs no gateway.
    enter_job(job_context(run.grant, JobLogWriter(lambda: None), parent, _NeverStopped(), time.monotonic()))
    in_durable_job.set(True)

    async def main() -> None:
        with suppress(Suspended):
            await replay(run, args, kwargs)
            calls_to_undo(run)
            await run.arguments()  # so that `readings` can compare them between releases

    if task.runs_in == "trio":
        trio.run(main)
    else:
        (asyncio.run if task.runs_in == "asyncio" else run_now)(main())


class GuessingRun(BodyRun):
    """Replays `records` as if all their waits had ended, and continues with guessed outcomes.

    If new code no longer reaches a step record, either the call was removed, or it now comes after
    the job's current wait. This run detects the second case. It executes no step.
    """

    def __init__(self, code: BodyCode, grant: JobGrant, records: list[StepRecord]) -> None:
        super().__init__(code._replace(large_values="", runs_steps=False), grant, None)
        self.only_replays = False
        self._values = cycle(_SIGNAL_VALUES)
        self._guesses_left = GUESSES_MAX
        self.start_from(each if each.ended_wt else self._guessed(each) for each in records)

    def now_wt(self) -> int:
        return self.grant.created_wt

    async def write(self, record: StepRecord, command: Command | None = None) -> StepRecord:
        self._guesses_left -= 1
        if not self._guesses_left:
            self.end("park")
        if command is not None:
            count = len(command.jobs) if isinstance(command, EnqueueUnique) else 0
            record = record._replace(value=pack([False, [["0"] * count, [False] * count] if count else True]))
        self.records[record.place] = guessed = self._guessed(record)
        return guessed

    def _guessed(self, record: StepRecord) -> StepRecord:
        if record.kind == "receive":
            record = record._replace(value=pack(next(self._values)))
        elif record.kind in ("job", "any"):
            record = record._replace(value=pack(JobEnd(SUCCEEDED) if record.kind == "job" else 0))
        elif record.kind == "step" and record.state != "done":
            record = record._replace(value=b"")
        return record._replace(state="done")
