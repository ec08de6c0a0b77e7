"""Records the commands that a body sends through its App, so that each takes effect once."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

from quorker.body_scope import current_body, run_now
from quorker.client.gateway import Request, SubmitOne
from quorker.client.large_values import store_arguments
from quorker.client.lock_requests import GrantedLock
from quorker.client.operations import Operation
from quorker.durable.branch import Branch
from quorker.durable.digests import call_digest, digest_of
from quorker.durable.run import recorded
from quorker.errors import BadPayload
from quorker.tasks import AppHost
from quorker.values.aliases import CoroutineOf
from quorker.values.payload import decode_call, decode_result
from quorker.values.typed_values import typed_arguments
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import (
    CancelBatch,
    CancelJob,
    Command,
    EnqueueBatch,
    EnqueueJobs,
    EnqueueUnique,
    NewJob,
    SignalJob,
    StepRecord,
)
from quorker_core.packing import Decoded


def enqueue_name(jobs: Sequence[NewJob]) -> str:
    return f"enqueue:{jobs[0].task}" if jobs else "enqueue"


def _with_stored_arguments(command: EnqueueUnique | EnqueueBatch) -> Operation[Command]:
    if isinstance(command, EnqueueBatch):
        command = replace(command, callbacks=(yield from store_arguments(command.callbacks)))
    return replace(command, jobs=(yield from store_arguments(command.jobs)))


class RecordingGateway:
    """Replaces the app's gateway inside a durable task's body, and saves requests to the cluster as
    step records. Requests that cannot be recorded are refused."""

    def __init__(self, branch: Branch, app: AppHost) -> None:
        self._branch = branch
        self._app = app

    @property
    def cluster(self) -> str:
        if self._branch.run.gateway is None:
            return ""
        body = current_body.set(None)
        try:
            return self._app.gateway().cluster
        finally:
            current_body.reset(body)

    def require_own_cluster(self) -> None:
        own = self._branch.run.gateway
        if own is not None and self.cluster != own.cluster:
            self._branch.misuse(
                f"app {self._app.name!r} belongs to cluster {self.cluster!r}, but a body can record calls only "
                f"to its own cluster {own.cluster!r}: make this call in a step"
            )

    def request(self, request: Request) -> CoroutineOf[Decoded]:
        if not isinstance(request, SubmitOne):
            self._refuse()
        return self._submit(request.command)

    def request_blocking(self, request: Request) -> Decoded:
        return run_now(self.request(request))

    def now_wt(self) -> int:
        self._refuse()

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        self._refuse()

    def _refuse(self) -> NoReturn:
        self._branch.require_running()
        self._branch.misuse(
            "the body of a durable task cannot make this call, because a replay could get another answer: make "
            "it in a step. A body can enqueue jobs and batches of up to 1,000 jobs, and signal, cancel and wait "
            "for them"
        )

    async def _submit(self, command: Command) -> Decoded:
        # Always record `EnqueueUnique`, so that the record stays valid if new code adds a unique
        # key.
        if type(command) is EnqueueJobs:
            job_ids, _ = await self._submit(EnqueueUnique(command.jobs))
            return job_ids
        run, (name, compared) = self._branch.run, self._describe(command)
        if isinstance(command, EnqueueUnique | EnqueueBatch) and self._branch.is_live and run.gateway:
            with self._branch.uninterrupted(name):
                command = await run.read(_with_stored_arguments(command))
        record = await self._branch.record(StepRecord(name, "command", digest_of(compared)), command)
        if run.closing and isinstance(command, EnqueueUnique | EnqueueBatch):
            self._note_purpose(record.place, command.jobs)
        is_refused, *reply = decode_result(record.value)
        if is_refused:
            raise recorded(Rejected(*reply))
        return reply[0]

    def _note_purpose(self, place: str, jobs: Sequence[NewJob]) -> None:
        """Note an enqueue that was made while handling an exception, or whose jobs wait for this
        job. Such jobs may deal with the failure of this job, so `closing.py` may have to keep
        them."""
        run = self._branch.run
        if sys.exception() is not None:
            run.made_in_handlers.add(place)
        if all(job.parent_id == run.grant.job_id for job in jobs):
            run.continuations.add(place)

    def _describe(self, command: Command) -> tuple[str, object]:
        """Return the name under which a command is recorded, and the data that a replay compares.
        The data leaves out the options of jobs, so that new code may change them."""
        match command:
            case EnqueueUnique(jobs=jobs):
                return enqueue_name(jobs), [*map(self._call_of, jobs)]
            case EnqueueBatch(jobs=jobs, callbacks=callbacks):
                return enqueue_name(jobs + callbacks), [len(jobs), *map(self._call_of, jobs + callbacks)]
            case SignalJob():
                return f"signal:{command.name}", (command.job_id, decode_result(command.value))
            case CancelJob():
                return "cancel", command.job_id
            case CancelBatch():
                return "cancel batch", command.batch_id
            case _:
                return self._refuse()

    def _call_of(self, job: NewJob) -> tuple[str, object]:
        """Return the task and arguments of a job, for a replay to compare. The arguments are
        decoded, because their bytes depend on the order of sets, which differs between
        processes."""
        call = decode_call(job.args)
        if (task := self._app.tasks.get(job.task)) is not None:
            with suppress(BadPayload):
                return job.task, call_digest(task.signature, *typed_arguments(task.function, *call))
        return job.task, call
