"""Replays stored jobs with the code of this process, without running a step or writing anything."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, Final, NamedTuple, cast

import trio

from quorker.body_scope import Suspended, run_now
from quorker.client.gateway import Gateway, QueryRequest
from quorker.client.operations import PAGE_ROWS, Operation
from quorker.client.step_records import read_steps
from quorker.context import JobLogWriter, enter_job, job_context
from quorker.durable.closing import calls_to_undo
from quorker.durable.guessing import GuessingRun
from quorker.durable.run import BodyRun
from quorker.durable.runner import code_of, replay
from quorker.errors import BadPayload
from quorker.jobs import Parent
from quorker.tasks import AppHost, RegisteredTask
from quorker.values.folders import load
from quorker.values.payload import decode_call, decode_result
from quorker.values.typed_values import typed_arguments
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import (
    EndRun,
    JobGrant,
    StepRecord,
    StepsGrant,
    from_wire,
    step_from_wire,
)
from quorker_core.jobs.commands.new_job import TENANT_HEADER
from quorker_core.jobs.records.jobs import PARKED
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, PROCESSING, QUARANTINED, SCHEDULED
from quorker_core.replay import is_keyed
from quorker_core.wire.records import pack

FILE_FORMAT: Final = "quorker step records 1"
_STATES: Final = (AWAITING, SCHEDULED, ENQUEUED, PROCESSING, AWAITING, QUARANTINED)
"""Jobs pass the states in this order, so a job that wakes or parks during the listing is found."""
_REMOVED: Final = "{} was removed: a later call with its name and arguments would quarantine the job"
_CHANGED: Final = "{} has moved, or has another time or value: if you have removed this call, an equal later call gets its record"


class SavedJob(NamedTuple):
    """A durable job as a worker would get it, with its records."""

    grant: JobGrant
    version: int
    records: list[StepRecord]


def read_unfinished(app: AppHost) -> Operation[list[SavedJob]]:
    """Return the durable jobs that have started, and are unfinished or quarantined.

    Each job takes requests of its own. So only the tasks are read that are durable in this code, or
    that have a waiting job and so were durable before.
    """
    durable = {name for name, task in app.tasks.items() if task.options.version}
    tasks: dict[str, str] = {}
    for state in _STATES:
        after = 0
        while after is not None:
            args = {"state": state, "count": PAGE_ROWS, "newest_first": False, "after": after}
            page = yield QueryRequest("jobs_by_state", args, "linearizable")
            tasks |= {row["id"]: row["task"] for row in page["rows"]}
            durable |= {row["task"] for row in page["rows"] if PARKED in row["data"]}
            after = page["next"]
    jobs: list[SavedJob] = []
    for job_id, task in tasks.items():
        if task in durable and (job := (yield from _read_job(job_id))) is not None:
            jobs.append(job)  # A comprehension cannot yield.
    return jobs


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
    is_cancelled = is_shutting_down = False

    def on_time_up(self) -> None:
        """A replayed job has no timeout."""


class Verdict(NamedTuple):
    """`problem` says why the code cannot continue or undo a job, and is "" if it can. `ignored` has
    the places of the records that the code no longer calls. `warnings` says what depends on calls
    that the job has not made yet, and is empty if the deploy is safe."""

    problem: str
    ignored: Sequence[str] = ()
    warnings: Sequence[str] = ()


def check_job(app: AppHost, job: SavedJob) -> Verdict:
    """Replay a job with the app's code, as for its next run and as for a cancel."""
    task = app.tasks.get(job.grant.task)
    if task is None or not task.options.version:
        return Verdict("this code has no durable task of this name")
    if task.options.version < job.version:
        return Verdict(
            f"the job needs version {job.version}, but this code has version {task.options.version}"
        )
    try:
        args, kwargs = _arguments(task, job)
    except (BadPayload, OSError, TypeError) as error:
        return Verdict(f"the arguments of the job do not fit: {error}")
    run = BodyRun(code := code_of(task)._replace(is_alone=True), job.grant, None)
    run.start_from(job.records)
    Context().run(_replay, task, run, args, kwargs)
    if isinstance(run.report, EndRun):
        return Verdict(run.report.reason)
    keyed = [
        each.place for each in job.records if is_keyed(each.place) and each.place not in run.matcher.reached
    ]
    unreached = run.matcher.unreached()
    if unreached + keyed:
        later = GuessingRun(code, job.grant, job.records)
        Context().run(_replay, task, later, *_arguments(task, job))
        if isinstance(later.report, EndRun) and not later.matcher.reached.isdisjoint(unreached + keyed):
            return Verdict(f"when the job continues, {later.report.reason}", unreached + keyed)
    warnings = [*map(_REMOVED.format, unreached), *map(_CHANGED.format, run.matcher.uncertain(run.changed))]
    return Verdict("", unreached + keyed, warnings)


def _arguments(task: RegisteredTask, job: SavedJob) -> tuple[Any, Any]:
    args, kwargs = typed_arguments(task.function, *decode_call(load(job.grant.args)))
    task.signature.bind(*args, **kwargs)
    return args, kwargs


def _replay(task: RegisteredTask, run: BodyRun, args: Any, kwargs: Any) -> None:
    parent = Parent(run.grant, cast("Gateway", None), task.host.read_result)  # It reads only records.
    enter_job(job_context(run.grant, JobLogWriter(lambda: None), parent, _NeverStopped(), time.monotonic()))

    async def main() -> None:
        with suppress(Suspended):
            await replay(run, args, kwargs)
            calls_to_undo(run)

    if task.runs_in == "trio":
        trio.run(main)
    else:
        (asyncio.run if task.runs_in == "asyncio" else run_now)(main())
