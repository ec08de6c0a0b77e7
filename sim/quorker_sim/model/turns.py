"""Judges the turns of tenants.

The model does not repeat the store's scheduler. It accepts the store's choice among the jobs that
may start, if no other tenant runs fewer jobs for its weight. It also counts how often each other
tenant passes a tenant that runs nothing [F1].
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from quorker_sim.model.limits import running_of, startable
from quorker_sim.model.state import ModelState, QueueEntry
from quorker_sim.world.violation import Violation

TURNS: Final = "tenants take turns [F1]"


def are_turns_taken(state: ModelState, queue: str) -> bool:
    """Return whether the store chooses by turns. A key keeps its own turn for a while after its
    last job with a tenant has left, so for such a key the store's next choice tells."""
    if not state.has_tenants:
        return False
    parties = {entry[2]: _party(state, entry) for entry in startable(state, queue)}
    has_choice = bool(state.taken_in_turn) and state.taken_in_turn[0] in parties
    return any(tenant or (shared_key and has_choice) for tenant, shared_key in parties.values())


def next_in_turn(state: ModelState, queue: str) -> QueueEntry | None:
    """Return the entry that leaves the queue now. If the store chose one that is not allowed, this
    is another entry, so that the comparison of the grants fails."""
    if not are_turns_taken(state, queue):
        return next(startable(state, queue), None)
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
    """Return the tenant of an entry, and its limit key if several tenants have used that key."""
    rules = state.rules_of(entry[2])
    return rules.tenant, rules.key if len(state.tenants_by_key.get(rules.key, ())) > 1 else ""


def _check_shares(
    state: ModelState, queue: str, oldest: dict[tuple[str, str], QueueEntry], chosen: QueueEntry
) -> None:
    """Check that the turn goes to a tenant that runs the fewest jobs of the queue for its weight.
    Shared keys take turns of their own, and the storage API can fetch a job from any queue."""
    winner, shared_key = _party(state, chosen)
    if shared_key or state.fetched:
        return
    running = Counter(
        state.rules_of(job.id).tenant
        for job in state.jobs.values()
        if job.taken_from == queue and state.holder(job.id) is not None
    )
    for tenant, key in oldest:
        if not key and running[tenant] // _weight(state, tenant) < running[winner] // _weight(state, winner):
            shares = f"{winner!r} runs {running[winner]} jobs, and {tenant!r} only {running[tenant]}"
            raise Violation(TURNS, f"at {state.index}, {chosen[2]} starts, although {shares}")


def _count_passing(
    state: ModelState, queue: str, oldest: dict[tuple[str, str], QueueEntry], chosen: QueueEntry
) -> None:
    winner, shared_key = _party(state, chosen)
    idle = [(*party, entry) for party, entry in oldest.items() if not running_of(state, party[0])]
    state.passed[queue] = {each: state.passed[queue].get(each, Counter()) for each in idle}
    for name, of_queue in state.passed.items():
        state.passed[name] = {each: counts for each, counts in of_queue.items() if each[0] != winner}
    for (tenant, key, entry), counts in state.passed[queue].items():
        counts[winner] += key == shared_key
        if counts[winner] > _weight(state, winner) // _weight(state, tenant) + 1:
            passing = f"{counts[winner]} jobs of tenant {winner!r} have passed {entry[2]} of {tenant!r}"
            raise Violation(TURNS, f"at {state.index}, {passing}")


def _weight(state: ModelState, tenant: str) -> int:
    return state.setting("tenant", tenant, "weight") or 1
