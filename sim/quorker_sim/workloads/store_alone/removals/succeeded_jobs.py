"""Checks that removing a succeeded job changes the outcome of no other job or batch [D8]."""

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_sim.workloads.store_alone.removals.trial_store import TrialStore, waits_for_parent
from quorker_sim.world.violation import Violation

SUCCESS_STAYS: Final = "a success stays a success [D8]"
FROM_LEVEL: Final = 10  # At lower levels, the batch of such a job fails.
_COUNTS: Final = ("pending", "succeeded", "failed", "deleted", "quarantined")


def check_removal(chunks: Sequence[bytes], job_ids: Sequence[str]) -> None:
    """Raise `Violation` if deleting these succeeded jobs makes a difference to any other."""
    trial = TrialStore(chunks)
    trial.apply(c.DeleteJobs(tuple(job_ids)))
    outcomes = _outcomes(trial, job_ids)
    for name, expected in _outcomes(TrialStore(chunks), job_ids).items():
        if name not in job_ids and outcomes[name] != expected:
            raise Violation(
                SUCCESS_STAYS,
                f"{name} is {expected}, but becomes {outcomes[name]} if the succeeded jobs "
                f"{', '.join(job_ids)} are deleted",
                job=tuple(job_ids),
            )


def _outcomes(trial: TrialStore, parent_ids: Sequence[str]) -> dict[str, str]:
    """Describe each job and batch, and a new continuation of each of these parents."""
    trial.settle()
    outcomes = {job.id: _outcome(job) for job in trial.jobs().values()}
    for batch_id in trial.store.batches:
        row: dict[str, object] = trial.query("batch", batch_id=batch_id)
        counts = ", ".join(f"{row[name]} {name}" for name in _COUNTS if row[name])
        outcomes[f"batch {batch_id}"] = f"{row['state']} ({counts})"
    for parent_id in parent_ids:
        (job_id,) = trial.apply(c.EnqueueJobs((c.NewJob("next", parent_id=parent_id),)))
        outcomes[f"a new continuation of {parent_id}"] = _outcome(trial.store.jobs[job_id])
    return outcomes


def _outcome(job: Job) -> str:
    """It is no outcome whether a worker has taken a job yet."""
    return job.state if job.state in ENDED or waits_for_parent(job) else "under way"
