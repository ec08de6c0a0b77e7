"""Models concurrency limits, rates, the order of keys and the turns of tenants.

The next job is found by walking its queue: it is the first that no limit blocks and that passes no
job of the same key. Rates follow the textbook generic cell rate algorithm.

The model does not repeat the store's scheduler. It accepts the store's choice among the jobs that
may start, if no other tenant runs fewer jobs for its weight. It also counts how often each other
tenant passes a tenant that runs nothing [F1].
"""

from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.catalogue import StartOptions
from quorker_sim.oracles.model.state import ModelJob, ModelState, QueueEntry
from quorker_sim.stories.events import LOG
from quorker_sim.world.phrases import counted
from quorker_sim.world.violation import Violation


def first_startable(state: ModelState, queue: str) -> QueueEntry | None:
    return next(startable(state, queue), None)


def startable(state: ModelState, queue: str) -> Iterator[QueueEntry]:
    held_up: set[str] = set()
    lines = Lines(state)
    for entry in state.queues[queue]:
        own = state.own_options_of(entry[2])
        if own.key in held_up or (own.ordered and lines.is_behind(entry[2])):
            continue
        options = state.start_options_of(entry[2])
        if state.rules and is_stopped(state, options):
            continue
        if not options.key or has_capacity(state, options):
            yield entry
        else:
            held_up.add(options.key)


class Lines:
    """Finds the first job of all ordered keys with one scan. It is valid until a job changes."""

    def __init__(self, state: ModelState) -> None:
        self._state = state

    def is_behind(self, job_id: str) -> bool:
        """Return whether this job must wait behind an earlier job with the same ordered key."""
        since = self._state.jobs[job_id].in_line_since
        return since > 0 and self._earliest[self._state.own_options_of(job_id).key] < since

    @cached_property
    def _earliest(self) -> dict[str, int]:
        in_line = [job for job in self._state.jobs.values() if job.in_line_since]
        in_line.sort(key=attrgetter("in_line_since"), reverse=True)
        return {self._state.own_options_of(job.id).key: job.in_line_since for job in in_line}


def is_stopped(state: ModelState, options: StartOptions) -> bool:
    """Return whether a job's key is paused, or its tenant is at its concurrency limit."""
    most = state.setting("tenant", options.tenant, "concurrency")
    return bool(
        state.setting("limit", options.key, "paused") or 0 < most <= running_of(state, options.tenant)
    )


def _granted(state: ModelState) -> list[str]:
    return [held for session in state.sessions.values() for held in session.held if isinstance(held, str)]


def running_of(state: ModelState, tenant: str) -> int:
    fetched = sum(lent.tenant == tenant for lent in state.fetched.values())
    return fetched + sum(state.own_options_of(job_id).tenant == tenant for job_id in _granted(state))


def has_capacity(state: ModelState, options: StartOptions) -> bool:
    return not is_at_limit(state, options) and not (options.rate and options.key in state.shut)


def is_at_limit(state: ModelState, options: StartOptions) -> bool:
    return 0 < options.limit <= holders_of(state, options.key)


def holders_of(state: ModelState, key: str) -> int:
    """Return how many jobs with this limit key are running."""
    fetched = sum(lent.limit_key == key for lent in state.fetched.values())
    return fetched + sum(state.own_options_of(job_id).key == key for job_id in _granted(state))


def count_start(state: ModelState, job: ModelJob) -> None:
    """Count a start against the job's rate limit, and clear the job's deadline for starting."""
    job.start_by = 0
    options = state.start_options_of(job.id)
    if job.waited:
        job.waited = False
        state.note("started after waiting for its key")
    if not options.rate:
        return
    key = options.key
    now = state.lt * 1000
    each = (options.rate_ms * 1000 + options.rate - 1) // options.rate
    is_first = key not in state.used_until
    state.used_until[key] = max(state.used_until.get(key, 0), now) + each
    free = state.used_until[key] - each * (options.burst - 1)
    if free > now:
        state.shut.add(key)
        state.wakes[key] = (free + 999) // 1000
        if not is_first:
            state.note("rate of a key used up")
    else:
        state.shut.discard(key)
        state.wakes[key] = (state.used_until[key] + 999) // 1000


def open_keys(state: ModelState) -> None:
    """Unblock the limit keys whose rate limit allows another job to start."""
    rows = sorted((at, key) for key, at in state.wakes.items())[: state.chunk_size]
    for at, key in rows:
        if at > state.lt:
            break
        state.shut.discard(key)
        del state.wakes[key]
        if state.used_until[key] > state.lt * 1000:
            state.wakes[key] = (state.used_until[key] + 999) // 1000


# ---------------------------------------------------------------------- turns of tenants

TURNS: Final = "tenants take turns [F1]"


def are_turns_taken(state: ModelState, queue: str) -> bool:
    """Return whether tenants take turns in this queue.

    A limit key that several tenants share takes turns like a tenant. It still does so for a while
    after its last job with a tenant has left the queue. For such a key, the model looks at the job
    that the store chose.
    """
    if not state.has_tenants:
        return False
    parties = {entry[2]: _party(state, entry) for entry in startable(state, queue)}
    has_choice = bool(state.taken_in_turn) and state.taken_in_turn[0] in parties
    return any(tenant or (shared_key and has_choice) for tenant, shared_key in parties.values())


def next_in_turn(state: ModelState, queue: str) -> QueueEntry | None:
    """Return the queue entry that leaves the queue now. That is the store's choice if the rules
    allow it. Otherwise it is a different entry, so that the comparison with the store fails."""
    if not are_turns_taken(state, queue):
        first = first_startable(state, queue)
        if first and state.taken_in_turn[:1] == [first[2]]:
            del state.taken_in_turn[0]
        return first
    entries = list(startable(state, queue))
    oldest: dict[tuple[str, str], QueueEntry] = {}
    for entry in [each for each in entries if each[0] == entries[0][0]]:
        oldest.setdefault(_party(state, entry), entry)
    job_id = state.taken_in_turn.pop(0) if state.taken_in_turn else ""
    chosen = next((entry for entry in oldest.values() if entry[2] == job_id), None)
    if chosen is not None:
        _check_shares(state, queue, oldest, chosen)
        _count_passing(state, queue, oldest, chosen)
    return chosen or entries[0]


def _party(state: ModelState, entry: QueueEntry) -> tuple[str, str]:
    """Return the tenant of a queued job, and its limit key if several tenants have used that
    key."""
    options = state.own_options_of(entry[2])
    return options.tenant, options.key if len(state.tenants_by_key.get(options.key, ())) > 1 else ""


def _check_shares(
    state: ModelState, queue: str, oldest: dict[tuple[str, str], QueueEntry], chosen: QueueEntry
) -> None:
    """Check that the chosen job's tenant runs the fewest jobs of this queue, relative to its
    weight.

    The check is skipped if several tenants share the job's limit key, because such a key takes its
    own turns. It is also skipped while the storage API holds fetched jobs, which may come from any
    queue.
    """
    winner, shared_key = _party(state, chosen)
    if shared_key or state.fetched:
        return
    running = Counter(
        state.own_options_of(job.id).tenant
        for job in state.jobs.values()
        if job.taken_from == queue and state.holder(job.id) is not None
    )
    for tenant, key in oldest:
        if not key and running[tenant] // _weight(state, tenant) < running[winner] // _weight(state, winner):
            shares = f"{winner!r} runs {counted(running[winner], 'job')}, which is more for its weight than the {running[tenant]} of {tenant!r}"
            raise Violation(
                TURNS,
                f"the store starts job {chosen[2]}, although its tenant {shares}",
                blames=LOG,
                job=(chosen[2], oldest[tenant, key][2]),
            )


def _count_passing(
    state: ModelState, queue: str, oldest: dict[tuple[str, str], QueueEntry], chosen: QueueEntry
) -> None:
    winner, shared_key = _party(state, chosen)
    idle = [(*party, entry) for party, entry in oldest.items() if not running_of(state, party[0])]
    state.passed[queue] = {each: state.passed[queue].get(each, Counter()) for each in idle}
    for name, of_queue in state.passed.items():
        state.passed[name] = {each: counts for each, counts in of_queue.items() if each[0] != winner}
    for (tenant, key, entry), counts in state.passed[queue].items():
        state.note("idle tenant was passed")
        counts[winner] += key == shared_key
        if counts[winner] > _weight(state, winner) // _weight(state, tenant) + 1:
            passing = f"{counts[winner]} jobs of tenant {winner!r} have passed {entry[2]} of {tenant!r}"
            raise Violation(
                TURNS,
                f"{passing}, which is more than their weights allow",
                blames=LOG,
                job=(chosen[2], entry[2]),
            )


def _weight(state: ModelState, tenant: str) -> int:
    return state.setting("tenant", tenant, "weight") or 1
