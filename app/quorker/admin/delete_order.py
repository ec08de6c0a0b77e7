"""Orders the jobs of a delete or cancel, so that it starts no job that it has selected.

Deleting a job can start others: its continuations, the callbacks of its batch, a durable job that
waits for it, the next job of its ordered key, and any enqueued job if it frees a worker's slot.
Such a job would have left the state in which it was selected, and would run. So it is deleted in an
earlier round.

All other jobs keep their order, with the oldest first. A continuation that waits for a success is
thus deleted with its parent, and returns when that parent is restored.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from quorker.admin.changes import States
from quorker.admin.side_effects import Deletions, EffectGraph, SideEffects
from quorker_core.jobs.queries.rows import Effect
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED

HALVED_MIN: Final = 8


@dataclass(frozen=True, slots=True)
class Selection:
    """Holds the jobs of a change. `expected` has the states in which each may be changed, `keys`
    the keys of the ordered jobs, and `effects` what deleting the jobs would do."""

    expected: Mapping[str, States]
    keys: Mapping[str, str]
    found: Mapping[str, States] = field(default_factory=dict[str, States])  # if `expected` says less
    effects: EffectGraph = field(default_factory=EffectGraph)

    def may_be(self, job_id: str, state: str) -> bool:
        states = self.found.get(job_id, self.expected[job_id])
        return not states or state in states

    @property
    def has_startable_jobs(self) -> bool:
        """Whether deleting one of the jobs might start another, so that `effects` are needed."""
        return any(
            not states or AWAITING in states or ENQUEUED in states for states in set(self.expected.values())
        )


def delete_rounds(selection: Selection) -> list[list[str]]:
    """Split the jobs into groups (rounds) that must be deleted one after the other."""
    ids = list(selection.expected)
    if selection.effects.is_complete and not selection.effects.by_cause:
        return [ids]
    pending = [ids] if selection.effects.is_complete else _cautious_rounds(selection)[::-1]
    rounds: list[list[str]] = []
    while pending:
        ids = pending.pop()
        if earlier := next((each for each in _startable(selection, ids) if 0 < len(each) < len(ids)), None):
            pending.append([each for each in ids if each not in earlier])
            pending += _parts(selection, [each for each in ids if each in earlier])
        elif ids:
            rounds.append(ids)
    return rounds


def _parts(selection: Selection, ids: list[str]) -> list[list[str]]:
    """Halve a long list of jobs that start only their own continuations, which are newer. A chain
    would otherwise be examined once for each of its jobs. A batch matters only if it ends."""
    if len(ids) < HALVED_MIN:
        return [ids]
    graph = selection.effects
    deletions = Deletions(graph)
    effects = deletions.add(ids)
    awaited_batches = effects.of("batch").intersection(graph.by_cause)
    if effects.of("cancelled", "woken", "slot", "key") or any(map(deletions.has_ended, awaited_batches)):
        return [ids]
    oldest_first = sorted(ids)
    half = len(ids) // 2
    return [oldest_first[:half], oldest_first[half:]]


def _cautious_rounds(selection: Selection) -> list[list[str]]:
    """Return rounds for jobs whose effects are not all known. Jobs that wait for another job come
    first, and the newest of them first, because a continuation is newer than its parent."""
    newest_first = sorted(selection.expected, reverse=True)
    oldest_by_key = {selection.keys[each]: each for each in newest_first if each in selection.keys}
    last = set(oldest_by_key.values())
    awaiting = {each for each in newest_first if selection.may_be(each, AWAITING)}
    others = [each for each in selection.expected if each not in awaiting]
    return [
        [each for each in newest_first if each in awaiting and each not in last],
        [each for each in newest_first if each in awaiting and each in last],
        [each for each in others if each not in last],
        [each for each in others if each in last],
    ]


def _startable(selection: Selection, ids: Sequence[str]) -> Iterator[set[str]]:
    """Yield the jobs among `ids` that deleting all of them would start.

    That can be every job, because a durable job cancels a child whose end would wake it. The
    further sets are smaller, and break such a cycle.
    """
    graph = selection.effects
    effects = graph.of(ids)
    started = _started(graph, ids, effects)
    startable = (started | effects.of("woken")).intersection(ids) | _next_in_line(selection, ids, effects)
    yield startable
    yield startable & started
    parents = [each for each in ids if _has_effect(graph, each, "cancelled")]
    yield startable - effects.of("cancelled") - set(parents)
    yield startable - {each for each in parents if graph.of([each]).of("slot")} - effects.of("cancelled")


def _started(graph: EffectGraph, ids: Sequence[str], effects: SideEffects) -> set[str]:
    """Return the continuations that deleting these jobs starts. A durable job cancels all its
    children before the end of one of them can start another."""
    started = effects.of("started")
    if children := started & effects.of("cancelled"):
        started -= children - graph.without("cancelled").of(ids).of("started")
    return started


def _next_in_line(selection: Selection, ids: Sequence[str], effects: SideEffects) -> set[str]:
    """Return the enqueued jobs that may wait for a slot or an ordered key that the delete frees."""
    graph = selection.effects
    keys = effects.of("key")
    frees_slot = bool(effects.of("slot"))
    continuations = effects.of("deleted")
    return {
        each
        for each in ids
        if selection.may_be(each, ENQUEUED)
        and each not in continuations
        and not _has_effect(graph, each, "slot")
        if frees_slot or (selection.keys.get(each) in keys and not _has_effect(graph, each, "key"))
    }


def _has_effect(graph: EffectGraph, job_id: str, effect: Effect) -> bool:
    return any(row.effect == effect for row in graph.by_cause.get(job_id, ()))
