"""Models which ended jobs a full store evicts for new ones, from level 4 on.

The store reports its evictions, and the model checks each: the job had ended, nothing may still
read its result, its minimum retention was over, and no other candidate would have expired sooner.
From level 5 on, failed jobs go last, only down to half of the store, and from the queue with most.
"""

from collections import Counter
from collections.abc import Callable, Collection
from operator import length_hint
from typing import Final

from quorker_sim.oracles.model.batches import record_evicted_member
from quorker_sim.oracles.model.lifecycle import remove_from_queues
from quorker_sim.oracles.model.state import BATCH, ENDED, RUNNABLE, ModelJob, ModelState
from quorker_sim.stories.events import LOG
from quorker_sim.world.phrases import listed
from quorker_sim.world.violation import Violation

ENDED_JOBS_GO: Final = "only ended jobs make room"


def begin_evicting(state: ModelState) -> None:
    """Enable eviction. For the minimum retention, jobs that ended earlier count as ended now."""
    if state.least_ms and not state.evicts:
        state.least_since = -1
        for job in state.jobs.values():
            job.entered_lt = state.lt
    state.evicts = True


def set_minimum_retention(state: ModelState, least_ms: int) -> None:
    """Adopt the minimum retention that is set at the end of an entry. A job that has outlived the
    former retention may stay evictable, and the store measures ages anew for a shorter one."""
    if not state.least_ms:
        state.least_since = state.lt
    elif least_ms != state.least_ms:
        state.outlived_until = max(state.outlived_until, state.lt - state.least_ms)
        state.least_changed_lt = state.lt
    state.least_ms = least_ms


def evictable(state: ModelState, needed: Collection[str], *, surely: bool = False) -> list[ModelJob]:
    """Return the jobs that may be evicted, in the order of eviction. If `surely` is true, leave out
    jobs younger than twice the minimum retention, because the store measures ages only roughly."""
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
    may_evict_failed = _failed_surplus(state) > 0
    return sorted((job for job in free if may_evict_failed or not _goes_last(state, job)), key=_rank(state))


def _failed_surplus(state: ModelState) -> int:
    return max(0, sum(_goes_last(state, job) for job in state.jobs.values()) - state.jobs_max // 2)


def _how_many_can_go(state: ModelState, candidates: list[ModelJob]) -> int:
    failed = sum(_goes_last(state, job) for job in candidates)
    return len(candidates) - failed + min(failed, _failed_surplus(state))


def _goes_last(state: ModelState, job: ModelJob) -> bool:
    return state.level >= 5 and job.state == "Failed"


def _rank(state: ModelState) -> Callable[[ModelJob], tuple[bool, int, str, int, int]]:
    """Return the sort key that puts the next job to evict first."""
    held = all_held(state)
    failed = [job for job in state.jobs.values() if job.state == "Failed" and job.expires]
    counts = Counter(job.spec.queue for job in failed if job.id not in held)

    def rank(job: ModelJob) -> tuple[bool, int, str, int, int]:
        queue = job.spec.queue if _goes_last(state, job) else ""
        return bool(queue), -counts[queue], queue, job.expires, job.created

    return rank


def _is_old(state: ModelState, job: ModelJob, surely: bool) -> bool:
    if not state.least_ms:
        return True
    if surely:
        age_ms = state.lt - max(job.entered_lt, state.least_changed_lt)
        return job.entered_lt < state.least_since or age_ms >= 2 * state.least_ms
    return job.entered_lt <= max(state.least_since, state.outlived_until, state.lt - state.least_ms)


def fits(state: ModelState, jobs: int, needed: Collection[str], *, actual: bool) -> bool:
    """Return whether `jobs` new jobs fit into the store. If the rules allow either answer, return
    `actual`, which is the store's answer."""
    missing = len(state.jobs) + jobs - state.jobs_max
    if missing <= 0 or _how_many_can_go(state, evictable(state, needed, surely=True)) >= missing:
        return True
    return actual and _how_many_can_go(state, evictable(state, needed)) >= missing


def evict_for(state: ModelState, jobs: int, needed: Collection[str] = ()) -> None:
    for _ in range(len(state.jobs) + jobs - state.jobs_max):
        free = {job.id: job for job in evictable(state, needed)}
        first = next(iter(evictable(state, needed, surely=True)), None)
        actual = next(state.evicted, "no job")
        job = free.get(actual)
        rank = _rank(state)
        if job is None or (first is not None and rank(first) < rank(job)):
            raise Violation(
                ENDED_JOBS_GO,
                f"the store evicts {actual} to make room, "
                f"but should evict {first.id if first else 'an ended job that nothing needs'}",
                blames=LOG,
                job=(actual if actual in state.jobs else "", first.id if first else ""),
            )
        state.note("ended job made room for a new one")
        if _goes_last(state, job):
            state.on_failed_evicted()
        archive(state, job)
        drop(state, job.id)


def evict_surplus(state: ModelState, needed: Collection[str] = ()) -> bool:
    """Evict jobs until the store is within its job limit, and return whether that was possible. A
    store can be above the limit after it has used its reserve. Until it is within the limit again,
    no record may grow."""
    may_grow = fits(state, 0, needed, actual=length_hint(state.evicted) > 0)
    if may_grow:
        evict_for(state, 0, needed)
    return may_grow


def check_no_more_evicted(state: ModelState) -> None:
    if rest := [*state.evicted]:
        raise Violation(
            ENDED_JOBS_GO, f"the store evicts {listed(rest)}, although it has room", blames=LOG, job=rest
        )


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


def is_kept_failure(state: ModelState, job: ModelJob) -> bool:
    """Return whether a job has failed, and the storage API has not set its expiry."""
    return (
        state.level >= 9
        and job.state == "Failed"
        and not state.is_of_api(job)
        and job.api_expires != job.expires
    )


def stays_in_history(state: ModelState, job: ModelJob) -> bool:
    has_own_retention = not isinstance(job.spec.retention_ms, int) and job.spec.retention_ms.failed_ms > 0
    return is_kept_failure(state, job) and not has_own_retention


def archive(state: ModelState, job: ModelJob) -> None:
    """Note what the history must get of a job that leaves the memory, from level 9 on."""
    if state.level < 9 or job.has_reusable_id:
        return
    if stays_in_history(state, job):
        state.archived[job.id] = 0
    elif job.expires > state.lt:
        state.archived[job.id] = job.expires


def drop(state: ModelState, job_id: str) -> int:
    """Remove a job, and return how many queue entries it had."""
    job = state.jobs.pop(job_id)
    state.touched[job_id] = None
    state.free_key(job)
    record_evicted_member(state, job)
    return remove_from_queues(state, job_id)
