"""Models which session gets which job."""

import sys
from collections.abc import Container, Iterator

from quorker_core.jobs.commands.catalogue import PrefetchJobs
from quorker_sim.oracles.model.lifecycle import (
    ends_instead_of_starting,
    enter,
    remove_from_queues,
    resolve,
    schedule_in,
)
from quorker_sim.oracles.model.limits import (
    Lines,
    are_turns_taken,
    count_start,
    first_startable,
    has_capacity,
    is_at_limit,
    is_stopped,
    next_in_turn,
    running_of,
)
from quorker_sim.oracles.model.state import RUNNABLE, ModelJob, ModelSession, ModelState, QueueEntry


def dispatch(state: ModelState) -> Iterator[tuple[ModelSession, ModelJob]]:
    """Yield each job that is granted at the end of a log entry, with its session. The caller checks
    each grant before it is applied."""
    resolve(state, state.chunk_size)
    allow_takes(state)
    offers = _offers(state)
    while state.takes_left and (offer := next(offers, None)) is not None:
        session, queue = offer
        job = take_next(state, queue)
        if job is None:
            continue
        able = session_with_task(state, session, queue, job.spec.task)
        if able is None:
            defer(state, job)
            continue
        if is_suspect(state, job) and (able := _without_suspect(state, able, queue, job)) is None:
            _isolate(state, job)
            continue
        session = able
        yield session, job
        state.turns.remove(session.id)
        session.dispatched.append(job.id)
        grant_job(state, session, job)
        offer_slot(state, session)
    for session_id, request in state.prefetches.items():
        if session_id in state.sessions:
            yield from prefetch(state, state.sessions[session_id], request)


def prefetch(
    state: ModelState, session: ModelSession, request: PrefetchJobs
) -> Iterator[tuple[ModelSession, ModelJob]]:
    """Yield each job that the session prefetches while all its slots are busy, with that
    session."""
    while (
        state.takes_left
        and not session.slots_by_queue
        and 0 < session.slots <= len(session.dispatched) < session.slots + request.count
    ):
        queues = [
            each for each in session.queues if each not in state.paused and first_startable(state, each)
        ]
        queues = queues if session.weights else queues[:1]
        if not queues or not all(can_prefetch_from(state, each, request.tasks) for each in queues):
            return
        job = take_next(state, choose_queue(state, session, queues))
        assert job is not None
        yield session, job
        session.dispatched.append(job.id)
        grant_job(state, session, job)


def can_prefetch_from(state: ModelState, queue: str, tasks: tuple[str, ...]) -> bool:
    """Return whether the next job of the queue may be granted to a worker that has no free slot
    yet."""
    entry = None if are_turns_taken(state, queue) else first_startable(state, queue)
    job = state.jobs.get(entry[2]) if entry else None
    if job is None or job.state not in RUNNABLE or state.holder(job.id) is not None:
        return False
    depends_on_start = job.spec.start is not None or job.spec.unique_ms < 0
    return job.spec.task in tasks and not depends_on_start and not job.lost and len(job.spec.args) <= 32_768


def allow_takes(state: ModelState, more: int = 0) -> None:
    """Set how many queue entries the next dispatch or fetch may remove. Below format level 6 there
    is no limit."""
    state.takes_left = 2 * state.chunk_size + more if state.level >= 6 else sys.maxsize


def take_entry(state: ModelState, queue: str) -> QueueEntry | None:
    entry = next_in_turn(state, queue) if state.takes_left else None
    if entry is not None:
        state.queues[queue].remove(entry)
        state.takes_left -= 1
    return entry


def take_next(state: ModelState, queue: str) -> ModelJob | None:
    """Remove and return the first job that can run, dropping stale entries before it."""
    while (entry := take_entry(state, queue)) is not None:
        job = state.jobs.get(entry[2])
        if job is None or job.state not in RUNNABLE or state.holder(job.id) is not None:
            continue
        if not ends_instead_of_starting(state, job):
            job.taken_from = queue
            return job
    return None


def session_with_task(state: ModelState, session: ModelSession, queue: str, task: str) -> ModelSession | None:
    """Return the session that gets a job of this task, or None if no worker has the task."""
    if session.tasks == () or task in session.tasks:
        return session
    takers = _with_free_slot(state, queue)
    able = next((each for each in takers if task in each.tasks), None)
    serving = [each for each in state.sessions.values() if each.requested and queue in each.queues]
    may_be_had = any(each.tasks == () or task in each.tasks for each in serving)
    return able or (session if may_be_had or not state.untaken_ms else None)


def defer(state: ModelState, job: ModelJob) -> None:
    """Postpone a job whose task no worker has, or quarantine it if it has waited too long.
    Postponing the job again adds nothing to its transitions."""
    if index := _postponed_at(job, job.deferred):
        job.transitions = job.transitions[:-2]
        since = job.deferred[index]
    else:
        since = state.lt
    remove_from_queues(state, job.id)
    waited = state.lt - since
    if waited >= state.untaken_ms:
        enter(state, job, "Quarantined")
        return
    schedule_in(state, job, min(max(waited, 1000), 30_000))
    job.deferred[state.index] = since


def _postponed_at(job: ModelJob, indexes: Container[int]) -> int:
    """Return the index of the job's previous transition if it is such a postponement, or 0."""
    return next((at for name, at in job.transitions[-2:-1] if name == "Scheduled" and at in indexes), 0)


def is_suspect(state: ModelState, job: ModelJob) -> bool:
    return state.level >= 5 and job.lost > 0 and job.lost >= state.lost_max // 2


def _without_suspect(
    state: ModelState, first: ModelSession, queue: str, job: ModelJob
) -> ModelSession | None:
    """Return a free session for a job that is suspected of killing workers, or None. The session
    must run no other suspected job, and `first` is preferred."""
    takers = _with_free_slot(state, queue)
    for session in [first, *(each for each in takers if not each.tasks or job.spec.task in each.tasks)]:
        if not any(is_suspect(state, state.jobs[job_id]) for job_id in session.dispatched):
            return session
    return None


def _isolate(state: ModelState, job: ModelJob) -> None:
    """Delay a job that is suspected of killing workers by one second. Repeated delays add nothing
    to the job's transitions."""
    if _postponed_at(job, job.isolated_at):
        job.transitions = job.transitions[:-2]
    remove_from_queues(state, job.id)
    schedule_in(state, job, 1000)
    job.isolated_at.add(state.index)


def _offers(state: ModelState) -> Iterator[tuple[ModelSession, str]]:
    """Yield the session whose turn it is, with the queue that it takes from. A queue without a
    rival is served to its end, even if that unblocks a job in another queue."""
    while choices := _choices(state):
        session, queues = choices[0]
        if len({queue for _, each in choices for queue in each}) > 1:
            yield session, choose_queue(state, session, queues)
            continue
        (queue,) = queues
        while first_startable(state, queue) is not None and (takers := _with_free_slot(state, queue)):
            yield takers[0], queue


def _choices(state: ModelState) -> list[tuple[ModelSession, list[str]]]:
    """Return the sessions that could get a job, in turn, each with the queues that have one."""
    sessions = [state.sessions[session_id] for session_id in state.turns]
    served = {queue for session in sessions for queue in session.queues if queue not in state.paused}
    able = {queue for queue in served if first_startable(state, queue) is not None}
    choices = [
        (each, [queue for queue in each.queues if queue in able and has_slot_for(state, each, queue)])
        for each in sessions
    ]
    return [(session, queues) for session, queues in choices if queues]


def _with_free_slot(state: ModelState, queue: str) -> list[ModelSession]:
    free = [state.sessions[session_id] for session_id in state.turns]
    return [each for each in free if queue in each.queues and has_slot_for(state, each, queue)]


def has_slot_for(state: ModelState, session: ModelSession, queue: str) -> bool:
    if not session.slots_by_queue:
        return True
    running = [job_id for job_id in session.dispatched if state.jobs[job_id].taken_from == queue]
    return len(running) < session.slots_by_queue[session.queues.index(queue)]


def choose_queue(state: ModelState, session: ModelSession, queues: list[str]) -> str:
    """Return the queue to serve next, by strict order or by smooth weighted round robin."""
    if not session.weights:
        return queues[0]
    weight = dict(zip(session.queues, session.weights, strict=True))
    for queue in queues:
        session.owed[queue] = session.owed.get(queue, 0) + weight[queue]
    chosen = max(queues, key=lambda queue: session.owed[queue])
    session.owed[chosen] -= sum(weight[queue] for queue in queues)
    return chosen


def offer_slot(state: ModelState, session: ModelSession) -> None:
    if session.slots_by_queue and session.id in state.turns and len(session.dispatched) < session.slots:
        state.turns.remove(session.id)  # It moves to the end of the turns, even if it was ready.
    if session.id not in state.turns and len(session.dispatched) < session.slots:
        state.turns.append(session.id)


def give_slots(state: ModelState, session: ModelSession) -> None:
    """Give a session the slots that it requested, or none while it is paused or suspended."""
    is_idle = session.suspended or session.name in state.paused_workers
    session.slots = 0 if is_idle else session.requested
    if session.id in state.turns:
        state.turns.remove(session.id)
    offer_slot(state, session)


def grant_job(state: ModelState, session: ModelSession, job: ModelJob) -> None:
    has_key = job.spec.unique_ms < 0 and state.key_of(job) is not None
    job.gave_up = (job.start_by, has_key)
    enter(state, job, "Processing")
    job.deliveries += 1
    session.held.append(job.id)
    if job.spec.timeout_ms:
        state.deadlines[job.id] = state.lt + job.spec.timeout_ms + state.grace_ms
    if state.is_callback(job):
        state.note("callback of a batch granted")
        batch = state.batch_of(job.parent)
        if job.spec.on == "success" and batch is not None and batch.has_failed:
            state.note("batch succeeded after it had failed")
    count_start(state, job)
    _note_rivals(state, job)


def _note_rivals(state: ModelState, job: ModelJob) -> None:
    """Note with which other jobs a job that starts has competed."""
    options = state.start_options_of(job.id)
    if is_at_limit(state, options):
        state.note("limit of a key reached")
    if options.tenant and running_of(state, options.tenant) > 1:
        state.note("tenant got a further slot")
    queued = (each.id for each in state.jobs.values() if each.state == "Enqueued")
    of_its_key = (each for each in queued if state.own_options_of(each).key == options.key)
    if options.ordered and any(map(Lines(state).is_behind, of_its_key)):
        state.note("job waited in its line")


def what_forbids(state: ModelState, job_id: str) -> str:
    """Return the name of the guarantee that starting this job would break, or ""."""
    job = state.jobs.get(job_id)
    if job_id in state.too_late or (job is not None and 0 < job.start_by <= state.wt):
        return "not too late"
    if job is None:
        return ""
    if state.holder(job_id) is not None:
        return "one holder"
    if job.due_wt > state.wt and not 0 < job.due_lt <= state.lt:
        return "not before it is due [T6]"
    if state.is_callback(job) and job.state not in ("Enqueued", "Scheduled"):
        return "callbacks come last"
    if job.state == "Succeeded":
        return "completed once"
    return _what_limits(state, job)


def _what_limits(state: ModelState, job: ModelJob) -> str:
    options = state.start_options_of(job.id)
    if Lines(state).is_behind(job.id):
        return "in the order of its key [F3]"
    if is_stopped(state, options) or (options != job.spec.start and not has_capacity(state, options)):
        return "rules hold at once [F5]"
    if is_at_limit(state, options):
        return "within its limit"
    return "" if has_capacity(state, options) else "within its rate"


# -------------------------------------------------------------------- lending a place under a limit


def lend(state: ModelState, lender: ModelJob, borrower_id: str) -> ModelSession | None:
    """Start a job on the share of a concurrency limit that the running job `lender` holds. Return
    the session that gets the job, or None if the job may not start."""
    job = state.jobs.get(borrower_id)
    if job is None or not _may_borrow(state, lender, job):
        return None
    queue = job.spec.queue
    own = state.holder(lender.id)
    takers = [own] if own and own.slots and queue in own.queues else []
    takers += _with_free_slot(state, queue)
    session = next((each for each in takers if not each.tasks or job.spec.task in each.tasks), None)
    if session is None:
        return None
    remove_from_queues(state, job.id)
    job.taken_from = queue
    state.turns[:] = [each for each in state.turns if each != session.id]
    session.dispatched.append(job.id)
    grant_job(state, session, job)
    offer_slot(state, session)
    return session


def _may_borrow(state: ModelState, lender: ModelJob, job: ModelJob) -> bool:
    options = state.start_options_of(job.id)
    lent = state.start_options_of(lender.id)
    if any(each.token and each.token == state.lent.get(lender.token) for each in state.jobs.values()):
        return False
    if job.state != "Enqueued" or not state.is_queued(job.id) or job.spec.queue in state.paused:
        return False
    if any(each.job_id == job.id for each in state.fetched.values()) or is_suspect(state, job):
        return False
    if 0 < job.start_by <= state.wt or Lines(state).is_behind(job.id):
        return False
    if state.setting("limit", options.key, "paused") or (options.rate and options.key in state.shut):
        return False
    by_tenant = (
        0 < state.setting("tenant", options.tenant, "concurrency") <= running_of(state, options.tenant)
    )
    by_key = is_at_limit(state, options)
    is_foreign = (by_tenant and lent.tenant != options.tenant) or (by_key and lent.key != options.key)
    return (by_tenant or by_key) and not is_foreign
