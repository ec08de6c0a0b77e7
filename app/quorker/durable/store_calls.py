"""Records the commands that a body sends through its App, so that each takes effect once."""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import Final, Literal, NoReturn, TypeAlias

from quorker.body_scope import current_body, run_now
from quorker.client.gateway import Request, SubmitOne
from quorker.client.large_values import store_arguments
from quorker.client.lock_requests import GrantedLock
from quorker.client.operations import Operation
from quorker.durable.branch import Branch
from quorker.durable.digests import Digester
from quorker.durable.matching import Compared, View
from quorker.durable.run import recorded
from quorker.errors import BadPayload
from quorker.tasks import AppHost
from quorker.values.aliases import Args, CoroutineOf, Kwargs
from quorker.values.earlier_releases import Release, reading_as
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

Form: TypeAlias = Release | Literal["passed", "data"]
"""The form of a child's arguments: as a release converts them, as the body passed them, or as they
are stored."""
_STORED: Final = "0.4.0"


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
        with current_body.set(None):
            return self._app.gateway().cluster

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
        run = self._branch.run
        (name, compared) = self._describe(command)
        if isinstance(command, EnqueueUnique | EnqueueBatch) and self._branch.is_live and run.gateway:
            with self._branch.uninterrupted(name):
                command = await run.read(_with_stored_arguments(command))
        record = await self._branch.record(StepRecord(name, "command", compared.digest), command, compared)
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

    def _describe(self, command: Command) -> tuple[str, Compared]:
        """Return the name under which a command is recorded, and what a replay compares. That
        leaves out the options of jobs, so that new code may change them."""
        run = self._branch.run
        match command:
            case EnqueueUnique(jobs=jobs):
                return enqueue_name(jobs), self._compared(jobs, [])
            case EnqueueBatch(jobs=jobs, callbacks=callbacks):
                return enqueue_name(jobs + callbacks), self._compared(jobs + callbacks, [len(jobs)])
            case SignalJob():
                data = decode_result(command.value, as_text=True)
                passed = _view_of((command.job_id, run.passed.get(command.value, data)))
                return f"signal:{command.name}", Compared(run.noted, _view_of((command.job_id, data)), passed)
            case CancelJob():
                return "cancel", Compared(run.noted, _view_of(command.job_id))
            case CancelBatch():
                return "cancel batch", Compared(run.noted, _view_of(command.batch_id))
            case _:
                return self._refuse()

    def _compared(self, jobs: Sequence[NewJob], head: Sequence[object]) -> Compared:
        @cache
        def calls(form: Form) -> list[Callable[[Digester], object]]:
            return [self._call_of(job, form) for job in jobs]

        def view(form: Form, digester: Digester) -> bytes:
            return digester.digest([*head, *[call(digester) for call in calls(form)]])

        run = self._branch.run
        if not any(job.args in run.passed for job in jobs):  # Nothing is converted.
            return Compared(run.noted, partial(view, _STORED), None, [partial(view, "data")])
        others = [partial(view, "0.3.0"), partial(view, "data")]
        return Compared(run.noted, partial(view, _STORED), partial(view, "passed"), others)

    def _call_of(self, job: NewJob, form: Form) -> Callable[[Digester], object]:
        """Return a function that gives the task and arguments of a job, for a replay to compare.
        The arguments are decoded, because their bytes depend on the order of sets, which differs
        between processes."""
        data = decode_call(job.args, as_text=True)
        task = self._app.tasks.get(job.task)
        call: tuple[Args, Kwargs] | None = None
        if form == "passed":
            call = self._branch.run.passed.get(job.args, data)
        elif form != "data" and task is not None:
            with suppress(BadPayload), reading_as(form):
                call = typed_arguments(task.function, *data)

        def described(digester: Digester) -> object:
            if task is not None and call is not None:
                with suppress(BadPayload):
                    return job.task, digester.call(job.task, task.signature, *call)
            return job.task, data

        return described


def _view_of(value: object) -> View:
    return lambda digester: digester.digest(value)
