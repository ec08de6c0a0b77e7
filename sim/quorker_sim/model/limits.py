"""Models concurrency limits, rates and the order of keys.

The next job is found by walking its queue: it is the first that no limit blocks and that passes no
job of the same key. Rates follow the textbook generic cell rate algorithm.
"""

from __future__ import annotations

from collections.abc import Iterator

from quorker_core.jobs.commands.catalogue import StartRules
from quorker_sim.model.state import ModelJob, ModelState, QueueEntry


def first_startable(state: ModelState, queue: str) -> QueueEntry | None:
    return next(startable(state, queue), None)


def startable(state: ModelState, queue: str) -> Iterator[QueueEntry]:
    held_up: set[str] = set()
    for entry in state.queues[queue]:
        rules = state.rules_of(entry[2])
        if (rules.ordered and is_behind(state, entry[2])) or (state.rules and is_stopped(state, rules)):
            continue
        if not rules.key or (rules.key not in held_up and has_capacity(state, rules)):
            yield entry
        else:
            held_up.add(rules.key)


def is_behind(state: ModelState, job_id: str) -> bool:
    """Return whether an earlier job is in the line of this job's ordered key."""
    since, key = state.jobs[job_id].in_line_since, state.rules_of(job_id).key
    return any(
        0 < job.in_line_since < since and state.rules_of(job.id).key == key for job in state.jobs.values()
    )


def is_stopped(state: ModelState, rules: StartRules) -> bool:
    """Return whether a job's key is paused, or its tenant is at its concurrency limit."""
    most = state.setting("tenant", rules.tenant, "concurrency")
    return bool(state.setting("limit", rules.key, "paused") or 0 < most <= running_of(state, rules.tenant))


def running_of(state: ModelState, tenant: str) -> int:
    held = [held for session in state.sessions.values() for held in session.held if isinstance(held, str)]
    held += [lent.job_id for lent in state.fetched.values()]
    return sum(state.rules_of(job_id).tenant == tenant for job_id in held)


def has_capacity(state: ModelState, rules: StartRules) -> bool:
    return not is_at_limit(state, rules) and not (rules.rate and rules.key in state.shut)


def is_at_limit(state: ModelState, rules: StartRules) -> bool:
    return 0 < rules.limit <= holders_of(state, rules.key)


def holders_of(state: ModelState, key: str) -> int:
    """Return how many jobs of the key run."""
    held = [held for session in state.sessions.values() for held in session.held if isinstance(held, str)]
    fetched = sum(lent.limit_key == key for lent in state.fetched.values())
    return fetched + sum(state.rules_of(job_id).key == key for job_id in held)


def count_start(state: ModelState, job: ModelJob) -> None:
    """Count a start against the job's rate limit, and clear its latest start."""
    job.start_by = 0
    rules = state.rules_of(job.id)
    if job.waited:
        job.waited = False
        state.note("started after waiting for its key")
    if not rules.rate:
        return
    key, now = rules.key, state.lt * 1000
    each = (rules.rate_ms * 1000 + rules.rate - 1) // rules.rate
    is_first = key not in state.used_until
    state.used_until[key] = max(state.used_until.get(key, 0), now) + each
    free = state.used_until[key] - each * (rules.burst - 1)
    if free > now:
        state.shut.add(key)
        state.wakes[key] = (free + 999) // 1000
        if not is_first:
            state.note("rate of a key used up")
    else:
        state.shut.discard(key)
        state.wakes[key] = (state.used_until[key] + 999) // 1000


def open_keys(state: ModelState) -> None:
    """Reopen the keys whose rate allows another start."""
    rows = sorted((at, key) for key, at in state.wakes.items())[: state.chunk_size]
    for at, key in rows:
        if at > state.lt:
            break
        state.shut.discard(key)
        del state.wakes[key]
        if state.used_until[key] > state.lt * 1000:
            state.wakes[key] = (state.used_until[key] + 999) // 1000
