"""Models which ended jobs a full store evicts for new ones, from level 4 on.

The store reports its evictions, and the model checks each: the job had ended, nothing may still
read its result, its minimum retention was over, and no other candidate would have expired sooner.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from quorker_sim.model.batches import record_evicted_member
from quorker_sim.model.lifecycle import remove_from_queues
from quorker_sim.model.state import BATCH, ENDED, RUNNABLE, ModelJob, ModelState
from quorker_sim.oracles.checks import Violation

ENDED_JOBS_GO: Final = "only ended jobs make room [J24]"


def begin_evicting(state: ModelState) -> None:
    """Enable eviction. For the minimum retention, jobs that ended earlier count as ended now."""
    if state.least_ms and not state.evicts:
        state.least_since = -1
        for job in state.jobs.values():
            job.entered_lt = state.lt
    state.evicts = True


def set_minimum_retention(state: ModelState, least_ms: int) -> None:
    """Adopt the minimum retention that is set at the end of an entry."""
    if not state.least_ms:
        state.least_since = state.lt
    state.least_ms = least_ms


def evictable(state: ModelState, needed: Collection[Any], *, surely: bool = False) -> list[ModelJob]:
    """Return the jobs that may be evicted, the soonest to expire first. The store measures ages
    roughly, so `surely` leaves out jobs younger than twice the minimum retention."""
    if not state.evicts:
        return []
    awaited = {job.parent for job in state.jobs.values() if job.state == "Awaiting"}
    queued = {entry[2] for entries in state.queues.values() for entry in entries}
    kept = {*needed, *awaited, *queued, *state.unresolved, *all_held(state)}
    free = [
        job
        for job in state.jobs.values()
        if job.state in ENDED and job.expires and job.id not in kept
        if job.state == "Deleted" or _is_old(state, job, surely)
    ]
    return sorted(free, key=lambda job: (job.expires, job.created))


def _is_old(state: ModelState, job: ModelJob, surely: bool) -> bool:
    if not state.least_ms:
        return True
    age_ms = state.lt - job.entered_lt
    return job.entered_lt + surely <= state.least_since or age_ms >= state.least_ms * (1 + surely)


def fits(state: ModelState, jobs: int, needed: Collection[str], *, actual: bool) -> bool:
    """Return whether new jobs fit. While both answers are allowed, return the store's."""
    missing = len(state.jobs) + jobs - state.jobs_max
    if missing <= 0 or len(evictable(state, needed, surely=True)) >= missing:
        return True
    return actual and len(evictable(state, needed)) >= missing


def evict_for(state: ModelState, jobs: int, needed: Collection[str] = ()) -> None:
    for _ in range(len(state.jobs) + jobs - state.jobs_max):
        free = {job.id: job for job in evictable(state, needed)}
        first = next(iter(evictable(state, needed, surely=True)), None)
        actual = next(state.evicted, "no job")
        job = free.get(actual)
        if job is None or (first is not None and first.expires < job.expires):
            raise Violation(ENDED_JOBS_GO, f"{actual} went at {state.index}, must be first of {[*free]}")
        state.note("ended job made room for a new one")
        drop(state, job.id)


def check_no_more_evicted(state: ModelState) -> None:
    if rest := [*state.evicted]:
        raise Violation(ENDED_JOBS_GO, f"{rest} went at {state.index}, although there was room")


def all_held(state: ModelState) -> set[str | int]:
    """Return the jobs that are leased, or whose result a continuation may still read."""
    held = {held for session in state.sessions.values() for held in session.held}
    held |= {lent.job_id for lent in state.fetched.values()}
    if not state.evicts:
        return held
    running = {job.parent for job in state.jobs.values() if job.state in RUNNABLE}
    waiting = {
        job.parent for job in state.jobs.values() if job.state == "Awaiting" and state.is_callback(job)
    }
    read = running | waiting
    return held | {job.id for job in state.jobs.values() if {job.id, BATCH + job.spec.batch_id} & read}


def drop(state: ModelState, job_id: str) -> int:
    """Remove a job, and return how many queue entries it had."""
    job = state.jobs.pop(job_id)
    state.touched[job_id] = None
    if state.unique.get(job.spec.unique_key) == (job_id, 0):
        del state.unique[job.spec.unique_key]
    record_evicted_member(state, job)
    return remove_from_queues(state, job_id)
