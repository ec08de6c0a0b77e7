"""Checks that a delete or cancel has the effects that its preview names, and starts no job that it
has selected [D8].

The code of the command line, the dashboard and the HTTP API makes the preview and the change, on a
connection to a copy of the store. The effects are the differences between the jobs before and
after the change.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Final, cast
from unittest.mock import patch

import trio
from trio.testing import MockClock

from quorker.admin import bulk, changes, paged_change, reads, side_effects
from quorker.admin.found_jobs import open_found_jobs
from quorker.admin.search import JobSearch, search_page
from quorker.admin.side_effects import Preview
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.rows import JobSummaryRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    DELETED,
    ENDED,
    ENQUEUED,
    STATES,
    SUCCEEDED,
    WAITING,
)
from quorker_core.packing import Decoded, packb, unpackb
from quorker_sim.oracles.queries import RIGHT_ANSWERS
from quorker_sim.workloads.store_alone.removals.trial_store import TrialStore, waits_for_parent
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from quorker_transport.connection import Connection, QueryResult
from quorker_transport.task_order import tasks_ordered_by

AS_PREVIEWED: Final = "changes are as previewed [D8]"
NOT_STARTED: Final = "a delete starts no selected job [D8]"
ACTOR: Final = "simulation"
ALL: Final = 1000
BATCHES_FROM_LEVEL: Final = 10  # At lower levels, one command may start a job that the next one cancels.


class _TrialConnection:
    """Has the part of `Connection` that operators' changes use."""

    def __init__(self, trial: TrialStore) -> None:
        self._trial = trial

    async def submit(self, command: c.Command, **_: object) -> Decoded:
        return self._trial.apply(command)

    async def query(self, name: str, args: dict[str, Decoded], **_: object) -> QueryResult:
        value = unpackb(packb(self._trial.query(name, **args)), strict_map_key=False)
        if name == "search_jobs" and args.get("after") and value["next"]:
            _require_progress(args["after"], value)
        return QueryResult(value, self._trial.store.applied_index, 0)


@dataclass(frozen=True, slots=True)
class _Change:
    """Describes a change that an operator has confirmed. `make` makes it."""

    words: str
    selected: Sequence[str]
    preview: Preview
    make: Callable[[], Awaitable[object]]
    batch_id: str = ""


def check_preview(chunks: Sequence[bytes], draw: Stream, foreign: Sequence[str] = ()) -> None:
    """Preview and make a random change. Raises `Violation`."""
    trial = TrialStore(chunks)
    for job_id in foreign:  # Their callers decide their fate, and may have put them into any queue.
        trial.apply(c.DeleteJobs((job_id,)))
    trial.settle()
    trial.wt += 1  # An operator confirms the jobs as they were before the change.
    trial.settle()
    trial.store.limits = replace(trial.store.limits, piece=draw.choice((1, 2, 500)))
    with ExitStack() as undo:
        for name in ("PAGE_ROWS", "ROWS_AT_A_TIME"):
            undo.enter_context(patch.object(bulk, name, draw.choice((1, 2, 5, 500))))
        undo.enter_context(patch.object(paged_change, "PAGE_JOBS", vars(bulk)["PAGE_ROWS"]))
        undo.enter_context(tasks_ordered_by(Stream(trial.store.applied_index, "order of tasks")))
        trio.run(_check, trial, draw, clock=MockClock())


async def _check(trial: TrialStore, draw: Stream) -> None:
    connection = cast("Connection", _TrialConnection(trial))
    batch_ids = [batch.id for batch in trial.store.batches.values() if batch.pending]
    if batch_ids and not draw.below(3):
        change = await _of_batch(connection, draw.choice(batch_ids))
    else:
        change = await _of_jobs(connection, draw, trial.wt - 1)
    before = trial.jobs()
    undoing = set(filter(trial.is_undoing, before))
    trial.grants.clear()
    await change.make()
    trial.settle()
    if _has_no_safe_order(trial, change, before) or _met_mixed_limits(trial, before):
        return
    _check_selected(trial, change, before, undoing)
    _check_others(trial, change, before, undoing)
    _check_results(trial, change, before)


async def _of_batch(connection: Connection, batch_id: str) -> _Change:
    batch = await reads.run(connection, reads.batch(batch_id))
    rows, preview = await reads.run(connection, side_effects.preview_batch(batch_id))
    ids = [*(row.id for row in rows), *sorted(preview.refused)]
    cancel = changes.cancel_batch(ACTOR, batch)
    return _Change(
        f"cancelling batch {batch_id}", ids, preview, lambda: reads.run(connection, cancel), batch_id
    )


async def _of_jobs(connection: Connection, draw: Stream, shown_wt: int) -> _Change:
    """Return a change of some named jobs, or of all that match, in one of the ways of `bulk`."""
    way = draw.choice(("named", "named", "found", "in steps", "purge"))
    verb = changes.DELETE if way == "purge" or draw.below(3) else changes.CANCEL
    allowed = WAITING if way == "purge" else verb.states or [each for each in STATES if each != DELETED]
    states = tuple([each for each in allowed if draw.below(4)]) or (AWAITING,)
    search = JobSearch(states=states).unchanged_since(shown_wt)
    rows, _ = await reads.run(connection, search_page(search, ALL))
    if way == "named":
        rows = draw.sample(rows, draw.choice((1, 2, len(rows) // 2, ALL)))
    ids = [row.id for row in rows]
    previewing = side_effects.preview_search(search, ALL, cancels=verb.cancels)
    if way in ("named", "found"):
        previewing = side_effects.preview(ids, cancels=verb.cancels)
    preview = await reads.run(connection, previewing)
    ways: dict[str, Callable[[], Awaitable[object]]] = {
        "named": lambda: bulk.change_jobs(connection, ACTOR, verb, dict.fromkeys(ids, states)),
        "found": lambda: _change_found(connection, verb, rows),
        "in steps": lambda: bulk.change_step(connection, ACTOR, verb, search),
        "purge": lambda: reads.run(connection, bulk.change_matches(ACTOR, verb, search)),
    }
    return _Change(f"the {verb.name} of {listed(ids[:8])} ({way})", ids, preview, ways[way])


async def _change_found(connection: Connection, verb: changes.JobVerb, rows: Sequence[JobSummaryRow]) -> None:
    with open_found_jobs() as found:
        found.add(rows)
        await paged_change.change_found(connection, ACTOR, verb, found, "all", lambda _: None)


def _has_no_safe_order(trial: TrialStore, change: _Change, before: dict[str, Job]) -> bool:
    """Return whether the change met the limit of D8: several enqueued durable jobs have running
    children, so deleting any of them frees a slot for another."""
    steps = trial.store.steps

    def has_running_child(job_id: str) -> bool:
        children = (child for record in steps.of(job_id).records.values() for child in record.children)
        return any(
            child in before and (before[child].token or has_running_child(child)) for child in children
        )

    return sum(before[each].state == ENQUEUED and has_running_child(each) for each in change.selected) > 1


def _met_mixed_limits(trial: TrialStore, before: dict[str, Job]) -> bool:
    """Return whether the change met the other limit of D8: a job has started after a deleted one
    with the same limit key, but with stricter limits, had held it back."""
    enqueued = {job.id: job.spec.start for job in before.values() if job.state == ENQUEUED and job.spec.start}
    started = [enqueued[grant.job_id] for grant in trial.grants if grant.job_id in enqueued]
    deleted = [rules for job_id, rules in enqueued.items() if trial.store.jobs.state_of(job_id) == DELETED]
    return any(one.key and one.key == other.key and one != other for one in started for other in deleted)


def _require(holds: object, oracle: str, problem: str, job_ids: Sequence[str]) -> None:
    if not holds:
        raise Violation(oracle, problem, job=tuple(job_ids[:8]))


def _require_progress(after: Decoded, page: Decoded) -> None:
    """A change would never end if a page of its search did not move the cursor."""
    ids = [row["id"] for row in page["rows"]]
    problem = f"a search gets no further with its page of {listed(ids) if ids else 'no jobs'}"
    _require(page["next"][1] < after[1], RIGHT_ANSWERS, problem, ids)


def _is_released(before: Job, after: Job) -> bool:
    """Return whether a continuation has left its wait, other than by being deleted."""
    return waits_for_parent(before) and any(
        each.name != DELETED for each in after.states if each not in before.states
    )


def _awaits_its_turn(job: Job) -> bool:
    """Return whether a job that has never run is enqueued with an option such as an ordered key."""
    return job.state == ENQUEUED and job.spec.start is not None and not job.deliveries


def _check_selected(trial: TrialStore, change: _Change, before: dict[str, Job], undoing: set[str]) -> None:
    selected = [each for each in change.selected if each not in change.preview.refused]
    strangers = sorted(change.preview.refused.difference(change.selected))
    problem = f"the preview of {change.words} counts {listed(strangers)} among the selected jobs"
    _require(not strangers, AS_PREVIEWED, problem, strangers)
    started = {each for each in selected if _is_released(before[each], trial.store.jobs[each])}
    # A cancelled durable job runs once more, to undo its steps.
    granted = {grant.job_id for grant in trial.grants if not (grant.steps and grant.steps.closing)}
    if change.batch_id:  # Workers can take its other enqueued jobs until the last command.
        granted = {each for each in granted.intersection(before) if _awaits_its_turn(before[each])}
    started |= granted
    if not change.batch_id or trial.store.level >= BATCHES_FROM_LEVEL:
        wrong = sorted(started.intersection(selected))
        _require(not wrong, NOT_STARTED, f"{change.words} starts {listed(wrong)}", wrong)
    for job_id in (each for each in change.selected if each not in undoing):
        state = trial.store.jobs.state_of(job_id)
        is_gone = state == DELETED or trial.is_undoing(job_id)
        was_released = before[job_id].state == AWAITING != state and job_id in selected
        _require(is_gone or not was_released, NOT_STARTED, f"{change.words} makes {job_id} {state}", [job_id])
        problem = f"{change.words} leaves {job_id} {state}, unlike its preview"
        _require(is_gone == (job_id in selected), AS_PREVIEWED, problem, [job_id])


def _check_others(trial: TrialStore, change: _Change, before: dict[str, Job], undoing: set[str]) -> None:
    """Compare the numbers that the operator has read with what became of the other jobs."""
    after = trial.jobs()
    newly_undoing = set(filter(trial.is_undoing, after)) - undoing
    others = [job for job in before.values() if job.id not in change.selected and job.state != DELETED]
    gone = [job.id for job in others if after[job.id].state == DELETED or job.id in newly_undoing]
    released = [job for job in others if job.state == AWAITING != after[job.id].state and job.id not in gone]
    ended = [job for job in before.values() if job.state not in ENDED and after[job.id].state in ENDED]
    batch_ids = {job.spec.batch_id for job in ended}.intersection(trial.store.batches) - {change.batch_id}
    counts = change.preview.counts.by_effect
    # The rest follows when a durable job has undone its steps, which no worker does here.
    is_over = not newly_undoing and undoing.isdisjoint(change.selected)
    for what, ids, named, is_exact in (
        ("deletes", gone, counts["deleted"] + counts["cancelled"], is_over),
        ("starts", [job.id for job in released if not job.is_parked], counts["started"], is_over),
        ("wakes", [job.id for job in released if job.is_parked], counts["woken"], False),
        ("fails", sorted(batch_ids), counts["batch"], is_over and trial.store.level >= BATCHES_FROM_LEVEL),
    ):
        problem = f"{change.words} also {what} {listed(ids) or 'nothing'}, but its preview says: {change.preview.counts.text()!r}"
        _require(len(ids) == named or (len(ids) < named and not is_exact), AS_PREVIEWED, problem, ids)


def _check_results(trial: TrialStore, change: _Change, before: dict[str, Job]) -> None:
    """Check that the preview counts each result which a continuation, a callback or a durable
    parent can still ask for."""
    wanted = set[str]()
    for job in trial.jobs().values():
        if job.state not in ENDED:
            wanted.add(job.spec.parent_id)
            wanted.update(*(record.children for record in trial.store.steps.of(job.id).records.values()))
    lost = [
        job.id
        for job in map(before.__getitem__, change.selected)
        if job.state == SUCCEEDED and not wanted.isdisjoint((job.id, c.BATCH_REFERENCE + job.spec.batch_id))
    ]
    problem = f"{change.words} removes the needed results of {listed(lost)}, which its preview does not say"
    _require(len(lost) <= change.preview.counts.by_effect["result"], AS_PREVIEWED, problem, lost)
