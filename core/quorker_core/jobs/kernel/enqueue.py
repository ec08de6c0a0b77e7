"""Enqueues jobs. A command creates all its jobs or none.

A new job waits at the tail of its queue, or is Scheduled until its time has come. A queue comes
into being with its first job or worker.
"""

from collections.abc import Collection, Sequence
from itertools import groupby

from quorker_core.jobs.commands.basic import EnqueueJobs
from quorker_core.jobs.commands.new_job import NewJob, placement_of
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.kernel.transitions import create
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED


@handles(EnqueueJobs)
def enqueue_jobs(kernel: Kernel, command: EnqueueJobs) -> Reply:
    """Create jobs, and reply with their ids."""
    return kernel.admit(command.jobs) or done(create_all(kernel, command.jobs))


def create_all(kernel: Kernel, specs: tuple[NewJob, ...]) -> tuple[str, ...]:
    """Create jobs that have passed the `admit` check, and return their ids. Consecutive jobs with
    the same placement (the fields in `placement_of`) are created together."""
    ids: list[str] = []
    for _, neighbours in groupby(specs, placement_of):
        alike = [*neighbours]
        if not kernel.divert_creation(alike, ids):
            place(kernel, new_ids := kernel.new_job_ids(len(alike)), alike)
            ids += new_ids
    return tuple(ids)


def place(kernel: Kernel, ids: Sequence[str], specs: Sequence[NewJob]) -> list[Job]:
    """Create jobs that have the same `placement_of`. They are enqueued, or scheduled if they must
    start later."""
    if due_wt := start_of(kernel, specs[0]):
        return create(kernel, ids, specs, SCHEDULED, start_data(kernel, specs[0], due_wt), due_wt)
    return create(kernel, ids, specs, ENQUEUED)


def start_of(kernel: Kernel, spec: NewJob) -> int:
    """Return the wall time that a job was asked to wait for, or 0 if it may start now."""
    due_wt = kernel.wt + spec.delay_ms if spec.at_wt is None else spec.at_wt
    return due_wt if due_wt > kernel.wt else 0


def start_data(kernel: Kernel, spec: NewJob, due_wt: int) -> StateData:
    return due_data(kernel, due_wt, spec.delay_ms if spec.at_wt is None else None)


def check_queue_capacity(kernel: Kernel, names: Collection[str]) -> Reply | None:
    """Return a refusal if creating these queues would exceed the limit."""
    limit = kernel.limits.max_queues
    count = len(kernel.queues)
    fresh = sum(name not in kernel.queues for name in names)
    if not fresh or count + fresh <= limit:
        return None
    if kernel.at_level.makes_room and count + fresh - len(kernel.queues.unused(names)) <= limit:
        return None
    return rejected("store_full", f"there are {count} queues of {limit}")
