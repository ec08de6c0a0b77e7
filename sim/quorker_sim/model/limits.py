"""Models concurrency limits and rates.

The next job is found by walking its queue: it is the first that no limit blocks and that passes no
job of the same key. Rates follow the textbook generic cell rate algorithm.
"""

from __future__ import annotations

from quorker_core.jobs.commands.catalogue import StartRules
from quorker_sim.model.state import ModelJob, ModelState


def first_startable(state: ModelState, queue: str) -> tuple[int, int, str] | None:
    held_up: set[str] = set()
    for entry in state.queues[queue]:
        rules = state.rules_of(entry[2])
        if not rules.key or (rules.key not in held_up and has_capacity(state, rules)):
            return entry
        held_up.add(rules.key)
    return None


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
