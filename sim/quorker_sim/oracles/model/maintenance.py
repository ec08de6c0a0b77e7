"""Models the maintenance that leaders propose. Each function returns how much it did."""

from quorker_sim.oracles.model.eviction import all_held, archive, drop, is_kept_failure, stays_in_history
from quorker_sim.oracles.model.leases import lose_fetched, revoke, spend_attempt
from quorker_sim.oracles.model.lifecycle import delete_children, enqueue, expire_if_late, resolve
from quorker_sim.oracles.model.state import CLOCK_ERROR_MS, DAY_MS, ModelJob, ModelState


def release_due(state: ModelState) -> int:
    waiting = sorted((job.start_by, job.id) for job in state.jobs.values() if job.start_by)
    late = [job_id for _, job_id in waiting[: state.chunk_size] if expire_if_late(state, state.jobs[job_id])]
    scheduled = [job for job in state.jobs.values() if job.due_wt]
    first = sorted(scheduled, key=lambda job: (job.due_wt, job.entered))[: state.chunk_size]
    due = [job for job in first if job.due_wt <= state.wt]
    delayed = sorted((job for job in scheduled if job.due_lt), key=lambda job: (job.due_lt, job.entered))
    for job in delayed[: state.chunk_size - len(due)]:
        if job.due_lt + CLOCK_ERROR_MS <= state.lt and job not in due:
            state.note("delay ended by log time")
            due.append(job)
    for job in due:
        enqueue(state, job)
    return len(late) + len(due) + resolve(state, state.chunk_size)


def time_out(state: ModelState) -> int:
    late = sorted((at, state.jobs[job_id].token, job_id) for job_id, at in state.deadlines.items())
    due = [entry for entry in late[: state.chunk_size] if entry[0] <= state.lt]
    for _, token, job_id in due:
        job = state.jobs[job_id]
        revoke(state, job)
        spend_attempt(state, job, token, final=False)
    return len(due)


def reclaim(state: ModelState, invisibility_ms: int) -> int:
    """Take back a chunk of the fetched jobs that were not renewed, and return how many."""
    stale = [token for token, lent in state.fetched.items() if lent.renewed + invisibility_ms <= state.lt]
    chunk = stale[: state.chunk_size]
    for token in reversed(chunk):
        lose_fetched(state, token)
    return len(chunk)


def evict_jobs(state: ModelState) -> tuple[int, int]:
    """Evict expired jobs after deleting their continuations. Return (jobs, queue entries)."""
    held = all_held(state)
    free = [job for job in state.jobs.values() if job.expires and job.id not in held]
    rows = sorted((job.expires, job.created, job.id) for job in free)[: state.chunk_size]
    evicted = orphans = spent = 0
    for expires, _, job_id in rows:
        if expires > state.lt or spent >= state.chunk_size or job_id in state.unresolved:
            break
        if state.jobs[job_id].expires != expires:
            continue
        if _must_stay(state, state.jobs[job_id]):
            state.jobs[job_id].expires = state.lt + DAY_MS
            state.prolonged.add(job_id)
            state.touched[job_id] = None
            continue
        spent += 1 + delete_children(state, job_id, state.chunk_size - spent)
        if state.children(job_id):
            break
        archive(state, state.jobs[job_id])
        orphans += drop(state, job_id)
        evicted += 1
    return evicted, orphans


def _must_stay(state: ModelState, job: ModelJob) -> bool:
    """Return whether a failed job stays in memory after its retention: a job waits for it, or it
    cannot move to the history now."""
    is_awaited = is_kept_failure(state, job) and bool(state.children(job.id))
    return is_awaited or (state.history_is_paused and stays_in_history(state, job))


def evict_batches(state: ModelState) -> int:
    rows = sorted((batch.expires, batch.id) for batch in state.batches.values() if batch.expires)
    evicted = spent = 0
    for expires, batch_id in rows[: state.chunk_size]:
        reference = state.batches[batch_id].reference
        if expires > state.lt or spent >= state.chunk_size or reference in state.unresolved:
            break
        has_failures = not {"Failed", "Quarantined"}.isdisjoint(state.batches[batch_id].states())
        if state.level >= 9 and has_failures and state.children(reference):
            state.batches[batch_id].expires = state.lt + DAY_MS
            state.prolonged.add(reference)
            continue
        spent += 1 + delete_children(state, reference, state.chunk_size - spent)
        if state.children(reference):
            break
        del state.batches[batch_id]
        evicted += 1
    return evicted


def expire_keys(state: ModelState) -> int:
    due = sorted((held[1], key) for key, held in state.unique.items() if held[1])[: state.chunk_size]
    gone = [key for expires, key in due if expires <= state.lt]
    for key in gone:
        del state.unique[key]
    return len(gone)
