"""Gives each `enqueue` the ids of the jobs and batches that it names, in the simulator and on real
processes. `chains_and_batches` explains the handles."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import trio

from quorker.client.enqueueing import fits_one_command
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE, NewJob
from quorker_core.packing import Decoded
from quorker_sim.cluster.cases.deployments.task_calls import COLLECTED, AppRefused, TaskCall
from quorker_sim.cluster.cases.operations import TaskOp

NO_HANDLE: Final = "the call that makes its parent or its batch was not acknowledged"
"""Says why a call is skipped."""


class Enqueued(NamedTuple):
    """Holds the answer to a call. `existed` says of each job whether it is an older one."""

    job_ids: Sequence[str] = ()
    existed: Sequence[bool] = ()
    batch_id: str = ""

    @classmethod
    def of(cls, command: c.Command, value: Decoded) -> Enqueued:
        if isinstance(command, c.EnqueueUnique):
            return cls(*value)
        if isinstance(command, c.EnqueueBatch):
            return cls(value[1], [False] * len(value[1]), value[0])
        return cls(value, [False] * len(value))


def needed_by(calls: Sequence[TaskCall]) -> list[int]:
    """Return the handles that earlier calls must have got before these are sent together."""
    named = {call.after for call in calls} | {call.batch for call in calls if not call.step}
    return sorted(named - {0, *(call.handle for call in calls)})


def command_of(calls: Sequence[TaskCall], jobs: Sequence[NewJob], ids: Mapping[int, str]) -> c.Command:
    """Return the command that enqueues the jobs of these calls. `ids` has what they need."""
    ids = {**ids, **{call.handle: f"#{place}" for place, call in enumerate(calls) if call.handle}}
    first = calls[0]
    jobs = tuple(
        job._replace(parent_id=ids[call.after]) if call.after else job
        for call, job in zip(calls, jobs, strict=True)
    )
    if first.step:
        batch = c.EnqueueBatch(first.using["batch"], tuple(job._replace(batch_id="") for job in jobs))
        if not fits_one_command(batch):
            raise AppRefused(f"{first.where}: the batch is too large for one request; shorten its arguments")
        return batch
    if first.batch:
        jobs = (jobs[0]._replace(batch_id=ids[first.batch].removeprefix(BATCH_REFERENCE)),)
    return c.EnqueueUnique(jobs) if jobs[0].unique_key else c.EnqueueJobs(jobs)


class Handles:
    """Follows the calls of one run. Pass each `enqueue` to `take`, in the order of the file."""

    def __init__(self) -> None:
        self._collected: list[TaskOp] = []
        self._ids: dict[int, str] = {}  # as a `parent_id`
        self._answered = defaultdict[int, trio.Event](trio.Event)

    def take(self, op: TaskOp) -> list[TaskOp]:
        """Return the operations whose jobs this one enqueues: none inside the block of a batch,
        all of the block at its end, and otherwise its own."""
        self._collected.append(op)
        if TaskCall.of(op.call).step == COLLECTED:
            return []
        ops = self._collected
        self._collected = []
        return ops

    async def ids_for(self, calls: Sequence[TaskCall]) -> dict[int, str] | None:
        """Wait for the answers that these calls need. Return None if one has given no id."""
        needed = needed_by(calls)
        for handle in needed:
            await self._answered[handle].wait()
            if handle not in self._ids:
                return None
        return {handle: self._ids[handle] for handle in needed}

    def settle(self, calls: Sequence[TaskCall], answer: Enqueued | None = None) -> None:
        """Record the answer to these calls, or that they get none."""
        handles = [call.handle for call in calls]
        if calls[0].step:
            handles.append(calls[0].batch)
        if answer is not None:
            self._ids.update(zip(handles, [*answer.job_ids, BATCH_REFERENCE + answer.batch_id], strict=False))
        for handle in filter(None, handles):
            self._answered[handle].set()
