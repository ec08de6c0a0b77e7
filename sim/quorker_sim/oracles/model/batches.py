"""Models batches. The model keeps no counters, so each check looks at all jobs of the batch."""

from collections.abc import Sequence

from quorker_core.jobs.commands.catalogue import NewJob
from quorker_sim.oracles.model.state import BATCH, ENDED, PENDING, ModelBatch, ModelJob, ModelState, counted


def key_refusal(state: ModelState, members: Sequence[NewJob], callbacks: Sequence[NewJob]) -> str | None:
    """Return a refusal if another job holds the unique key of a new batch's member or callback."""
    jobs = [*members, *callbacks]
    is_held = any(state.key_holders(job) for job in jobs if job.unique_key)
    is_shared = any(
        state.share_key(jobs[at], other) for at in range(len(members), len(jobs)) for other in jobs[:at]
    )
    return "key_held" if is_held or is_shared else None


def parent_refusal(state: ModelState, jobs: Sequence[NewJob]) -> str | None:
    for position, job in enumerate(jobs):
        parent = job.parent_id
        if not parent or (parent[0] == "#" and int(parent[1:]) < position):
            continue
        if state.state_of(parent) is None:
            return "not_found"
        if parent.startswith(BATCH) and job.on == "deleted":
            return "wrong_condition"
    return None


def joining_refusal(state: ModelState, jobs: Sequence[NewJob]) -> str | None:
    """Return why jobs cannot join existing batches, or None."""
    members = [job for job in jobs if job.batch_id]
    for job in members:
        batch = state.batches.get(job.batch_id)
        if batch is None:
            return "not_found"
        if batch.state() != PENDING:
            return "batch_ended"
        if job.parent_id == batch.reference:
            return "waits_for_itself"
    return _joining_key_refusal(state, members)


def _joining_key_refusal(state: ModelState, members: Sequence[NewJob]) -> str | None:
    """Return a refusal if a job outside the batch holds the unique key of a joining job."""
    keyed = [job for job in members if job.unique_key]
    for job in keyed:
        rivals = [state.jobs[holder].spec for holder in state.key_holders(job) if holder in state.jobs]
        rivals += [other for other in keyed if state.share_key(job, other)]
        if any(rival.batch_id != job.batch_id for rival in rivals):
            return "key_held"
    return None


def join_batch(state: ModelState, job: ModelJob) -> None:
    batch = state.batches.get(job.spec.batch_id)
    if batch is not None:
        batch.members.append(job)


def finish_creating(state: ModelState, batch: ModelBatch) -> None:
    """Record that all members and callbacks of a new batch exist, so that it can end."""
    batch.making = False
    _conclude(state, batch)


def update_batch(state: ModelState, job: ModelJob, was: str) -> None:
    batch = state.batches.get(job.spec.batch_id)
    if batch is not None and counted(was) != counted(job.outcome):
        _conclude(state, batch)


def record_evicted_member(state: ModelState, job: ModelJob) -> None:
    """Record in its batch how an evicted job has ended."""
    batch = state.batches.get(job.spec.batch_id)
    if batch is not None:
        batch.fates[job.id] = job.outcome if job.state in ENDED else "Deleted"
        if job.state not in ENDED:
            _conclude(state, batch)


def _conclude(state: ModelState, batch: ModelBatch) -> None:
    state_name = batch.state()
    if batch.reference in state.unresolved:
        state.unresolved.remove(batch.reference)
    batch.expires = 0
    if state_name != PENDING:
        batch.has_failed |= state_name == "Failed"
        batch.expires = max(1, state.lt + (batch.retention or state.kept[state_name]))
        if state.children(batch.reference):
            state.leave_unresolved(batch.reference)
