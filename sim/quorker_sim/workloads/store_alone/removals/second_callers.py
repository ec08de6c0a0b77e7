"""Checks that a job which a second caller got is not lost when its first caller is cancelled [W6].

The first caller is a durable job. In one copy of the store it is deleted or cancelled. In another
copy it ends through the storage API, which leaves its children alone. Then all other jobs succeed.
If the shared job can run in the second copy, it must be able to run in the first one.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorker_core.errors import Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.lifecycle import DELETED, ENDED, SUCCEEDED
from quorker_core.replay import UNDO
from quorker_sim.workloads.store_alone.removals.trial_store import TrialStore, waits_for_parent
from quorker_sim.workloads.store_alone.values import DURABLE, QUEUES
from quorker_sim.world.violation import Violation

SPARED: Final = "second callers keep their job [W6]"
FROM_LEVEL: Final = 10  # Level 9 does not spare the jobs of a batch for which the shared job waits.


def check_second_caller(chunks: Sequence[bytes], job_id: str, first_caller: str, *, cancels: bool) -> None:
    """Raise `Violation` if deleting or cancelling `first_caller` loses the shared job."""
    trial = TrialStore(chunks)
    trial.settle()
    if cancels:
        _cancel(trial, first_caller)
    else:
        trial.apply(c.DeleteJob(first_caller))
    if _can_run(trial, job_id, first_caller):
        return
    control = TrialStore(chunks)
    control.settle()
    if _can_run(control, job_id, first_caller):
        raise Violation(
            SPARED,
            f"a second caller has got job {job_id}, but it never runs if its first caller, job "
            f"{first_caller}, is {'cancelled' if cancels else 'deleted'}",
            job=(job_id, first_caller),
        )


def _cancel(trial: TrialStore, job_id: str) -> None:
    """Cancel a durable job. If a worker then gets it, ask to cancel its children, as a body
    does."""
    store = trial.store
    trial.apply(c.CancelJob(job_id))
    worker = trial.apply(c.OpenSession("trial", 60_000))
    trial.apply(c.Subscribe(QUEUES, 100, durable=((DURABLE, 2),)), worker)
    with suppress(Rejected):  # The job may be held back, or may have no room for more records.
        if not any(grant.job_id == job_id for grant in trial.grants):
            trial.apply(c.EndRun(job_id, store.jobs[job_id].token, "park"))
        for record in reversed([*store.steps.of(job_id).records.values()]):
            if record.children and trial.is_undoing(job_id):
                cancel = c.StepRecord(UNDO + record.place, "cancel", jobs=record.children)
                trial.apply(c.WriteStep(job_id, store.jobs[job_id].token, cancel))


def _can_run(trial: TrialStore, job_id: str, first_caller: str) -> bool:
    """End the first caller, and then each other job that gets its turn."""
    ends = {first_caller: DELETED}
    while ends:
        for each, state in ends.items():
            if trial.store.jobs.state_of(each) != state:
                trial.apply(c.SetJobState(each, state, "", ()))
        trial.settle()
        ends = {
            job.id: DELETED if trial.is_undoing(job.id) else SUCCEEDED
            for job in trial.jobs().values()
            if job.id != job_id and job.state not in ENDED and not waits_for_parent(job)
        }
    job = trial.store.jobs[job_id]
    return job.state != DELETED and not waits_for_parent(job) and not trial.is_undoing(job_id)
