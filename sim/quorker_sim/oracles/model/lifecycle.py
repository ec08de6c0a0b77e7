"""Models the state changes of jobs, their queue entries and their continuations."""

from bisect import insort

from quorker_core.jobs.commands.catalogue import RetentionByEnd
from quorker_sim.oracles.model.batches import update_batch
from quorker_sim.oracles.model.state import ENDED, RELEASES, WAITING, ModelJob, ModelState


def schedule_in(state: ModelState, job: ModelJob, delay: int) -> None:
    """Schedule a job for when either wall time or log time has advanced by `delay`."""
    enter(state, job, "Scheduled", due=max(1, state.wt + delay))
    job.due_lt = max(1, state.lt + delay) if state.follows_clock else 0


def enter(state: ModelState, job: ModelJob, state_name: str, *, due: int = 0) -> None:
    """Change a job's state, and update the statistics and its expiry."""
    if job.state in ("Succeeded", "Deleted"):
        state.stats[job.state.lower()] -= 1
    job.token = job.expires = 0
    keeps_success = state.level >= 10 and (job.state, state_name) == ("Succeeded", "Deleted")
    set_state(state, job, state_name, due=due, keeps_success=keeps_success)
    if state_name in state.kept:
        job.expires = 0 if holds_its_key(job) else max(1, state.lt + retention(state, job))
        state.stats[state_name.lower()] += 1
        state.ended[state_name.lower()] += 1


def set_state(
    state: ModelState, job: ModelJob, state_name: str, *, due: int = 0, keeps_success: bool = False
) -> None:
    """Change a job's state, and update its unique key, its batch and its continuations."""
    was = job.state
    outcome = job.outcome
    job.had_succeeded = keeps_success
    job.is_being_cancelled = False
    job.former_due = (0, 0) if job.has_extra_transition else (job.due_wt, job.due_lt)
    job.former_start_by = 0
    job.deleted_with_parent = False
    job.has_extra_transition = False
    if was in ENDED and job.id in state.unresolved:
        state.unresolved.remove(job.id)
    job.state = state_name
    job.entered = state.change()
    job.due_wt = due
    job.due_lt = 0
    job.reported = 0
    job.entered_lt = state.lt
    if state_name in ENDED and not holds_its_key(job):
        job.in_line_since = 0
    elif job.spec.start and job.spec.start.ordered and state_name not in (*ENDED, "Awaiting"):
        job.in_line_since = job.in_line_since or job.entered
    add_transition(state, job, state_name)
    state.touched[job.id] = None
    if was in ENDED and job.spec.unique_key and not job.spec.unique_ms:
        state.retake_key(job)
    has_started = state_name == "Processing" and job.spec.unique_ms < 0
    if state_name in ENDED or has_started:
        state.free_key(job)
    if state_name in ENDED and state.children(job.id):
        state.leave_unresolved(job.id)
    update_batch(state, job, outcome)
    if state_name not in WAITING:
        job.start_by = 0


def holds_its_key(job: ModelJob) -> bool:
    return job.state in ("Failed", "Quarantined") and bool(
        job.spec.start and job.spec.start.ordered == "hold"
    )


def add_transition(state: ModelState, job: ModelJob, state_name: str) -> None:
    job.transitions = [*job.transitions, (state_name, state.index)][-state.transitions_max :]


def retention(state: ModelState, job: ModelJob) -> int:
    """Return how many milliseconds an ended job is kept."""
    requested = job.spec.retention_ms
    by_end = RetentionByEnd(requested, requested) if isinstance(requested, int) else requested
    own = dict(zip(state.kept, by_end, strict=True))
    key_ms = job.spec.unique_ms if job.spec.unique_key and state.level >= 5 else 0
    return own[job.state] or max(state.kept[job.state], key_ms)


def make_available(state: ModelState, job: ModelJob) -> None:
    """Enqueue or schedule a new or released job, and set its deadline for starting."""
    options = state.start_options_of(job.id)
    due = state.wt + job.spec.delay_ms if job.spec.at_wt is None else job.spec.at_wt
    if options.within_ms and not job.deliveries:
        limit = max(due, state.wt) + options.within_ms
        job.start_by = min(job.start_by or limit, limit)
    if job.spec.at_wt is None and job.spec.delay_ms:
        schedule_in(state, job, job.spec.delay_ms)
    elif (job.spec.at_wt or 0) > state.wt:
        enter(state, job, "Scheduled", due=job.spec.at_wt or 0)
    else:
        enqueue(state, job)


def enqueue(state: ModelState, job: ModelJob, *, head: bool = False, queue: str = "") -> None:
    enter(state, job, "Enqueued")
    add_to_queue(state, job, head=head, queue=queue)


def expire_if_late(state: ModelState, job: ModelJob) -> bool:
    if not 0 < job.start_by <= state.wt:
        return False
    state.too_late.add(job.id)
    remove_from_queues(state, job.id)
    start_by = job.start_by
    enter(state, job, "Deleted")
    job.former_start_by = start_by
    return True


def ends_instead_of_starting(state: ModelState, job: ModelJob) -> bool:
    """Delete a job that was taken from its queue if it is too late, or if it has start options and
    its batch is being cancelled."""
    if expire_if_late(state, job):
        return True
    if not job.is_being_cancelled or job.spec.start is None:
        return False
    remove_from_queues(state, job.id)
    enter(state, job, "Deleted")
    return True


def add_to_queue(state: ModelState, job: ModelJob, *, head: bool = False, queue: str = "") -> None:
    add_queue_entry(state, queue or job.last_queue or job.spec.queue, job.spec.priority, job.id, head=head)


def add_queue_entry(state: ModelState, queue: str, priority: int, job_id: str, *, head: bool = False) -> None:
    rank = -state.change() if head else state.change()
    insort(state.queues[queue], (-priority, rank, job_id))


def remove_from_queues(state: ModelState, job_id: str) -> int:
    """Remove a job from all queues, and return how many entries it had."""
    before = sum(map(len, state.queues.values()))
    for name, entries in state.queues.items():
        state.queues[name] = [entry for entry in entries if entry[2] != job_id]
    return before - sum(map(len, state.queues.values()))


def decide(state: ModelState, child: ModelJob, parent_state: str) -> None:
    if parent_state in RELEASES[child.spec.on]:
        make_available(state, child)
    elif parent_state in ("Succeeded", "Deleted"):
        enter(state, child, "Deleted")
        child.deleted_with_parent = parent_state == "Deleted"


def resolve(state: ModelState, budget: int) -> int:
    """Release or delete up to `budget` jobs whose parent has ended, in the order in which the
    parents ended. Return their number."""
    spent = 0
    while state.unresolved and spent < budget:
        parent_id = state.unresolved[0]
        state_name = state.outcome_of(parent_id) or ""
        decided = [child for child in state.children(parent_id) if is_decided(child, state_name)]
        for child in decided[: budget - spent]:
            if child.is_being_cancelled:
                enter(state, child, "Deleted")
            else:
                decide(state, child, state_name)
        spent += min(len(decided), budget - spent)
        if spent < budget:
            state.unresolved.remove(parent_id)
    return spent


def delete_children(state: ModelState, parent_id: str, limit: int) -> int:
    waiting = state.children(parent_id)[:limit]
    for child in waiting:
        enter(state, child, "Deleted")
    return len(waiting)


def is_decided(child: ModelJob, parent_state: str) -> bool:
    """Return whether a parent in this state either releases the child or can never release it."""
    return parent_state in RELEASES[child.spec.on] or parent_state in ("Succeeded", "Deleted")
