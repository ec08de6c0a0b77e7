"""Plants bugs that break a promise to callers or operators, and that a reference model can share
with the store. Their case runs without the model, so only the oracles of the promises find them."""

from collections.abc import Callable, Generator, Iterable
from dataclasses import replace
from typing import Final

from quorker_core.jobs.batches.table import Batches
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.operators import control, effects
from quorker_core.jobs.options import enqueue
from quorker_core.jobs.steps import children
from quorker_core.jobs.tables import Tables
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import StoreKnobs
from quorker_sim.cluster.cases.operations import Move
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.oracles.general.parents import PARENTS_FIRST
from quorker_sim.verification.mutants.mutant import Argument, always, around, bug, instead
from quorker_sim.workloads.store_alone.removals.second_callers import SPARED
from quorker_sim.workloads.store_alone.removals.succeeded_jobs import SUCCESS_STAYS
from quorker_sim.world.randomness import Stream

# pyright: reportPrivateUsage=false

AS_PREVIEWED: Final = "changes are as previewed [D8]"
NOT_STARTED: Final = "a delete starts no selected job [D8]"
MOVES: Final = (*3 * ("EnqueueJobs", "WriteStep"), "EnqueueBatch", "CompleteJob", "EndRun", "work", "wait")


def linked_jobs(seed: int) -> Case:
    """Return a short case of the store's fuzzer that mostly builds chains, batches and children."""
    draw = Stream(seed, "linked jobs")
    moves = tuple(Move(draw.choice(MOVES), draw.below(DRAW_MAX)) for _ in range(80))
    knobs = replace(StoreKnobs(), level=NEWEST, model=False, focus="steps")
    return Case(StoreAlone(store=knobs, moves=moves), seed)


def _only_continuations(tables: Tables, reference: str) -> Iterable[str]:
    return tables.continuations.children.get(reference, ())


def _in_one_round(selection: Argument) -> list[list[str]]:
    return [list(selection.expected)]


def _without_side_effects(
    preview_batch: Callable[..., Generator[object, object, Argument]], *args: object
) -> Generator[object, object, object]:
    rows, preview = yield from preview_batch(*args)
    return rows, replace(preview, counts=type(preview.counts)())


PROMISES: Final = (
    bug("chains-of-duplicates-are-torn", "A chain of two existing jobs is accepted, although they do not wait for each other.",
        instead(enqueue, "_is_torn", enqueue._is_torn_at_level_9), oracles=(PARENTS_FIRST,), case=linked_jobs),
    bug("shared-callbacks-are-lost", "A cancelled job cancels the batch of a callback that another caller has enqueued too.",
        instead(children, "_waiting_for", _only_continuations), oracles=(SPARED,), case=linked_jobs),
    bug("deleted-successes-fail-batches", "A batch fails if one of its succeeded jobs is deleted.",
        instead(control, "HAD_SUCCEEDED", ("unknown", 1)), oracles=(SUCCESS_STAYS, AS_PREVIEWED), case=linked_jobs),
    bug("deleted-successes-end-chains", "A new continuation is deleted if its parent was deleted after its success.",
        instead(Tables, "outcome_of_parent", Tables.state_of_parent), oracles=(SUCCESS_STAYS,), case=linked_jobs),
    bug("deletes-start-selected-jobs", "A bulk delete takes the oldest jobs first, which starts selected continuations.",
        instead("quorker.admin.bulk", "delete_rounds", _in_one_round), oracles=(NOT_STARTED,), case=linked_jobs),
    bug("batch-cancels-start-their-jobs", "One command of a batch's cancel starts a job that the next one cancels.",
        instead(Batches, "is_cancelling", always(answer=False)), oracles=(NOT_STARTED,), case=linked_jobs),
    bug("batch-previews-are-empty", "The preview of a batch's cancel names no job outside of the batch.",
        around("quorker.admin.side_effects", "preview_batch", _without_side_effects), oracles=(AS_PREVIEWED,), case=linked_jobs),
    bug("previews-omit-needed-results", "A preview does not say that a waiting job needs the result of a deleted one.",
        instead(effects, "_of_succeeded_job", always(())), oracles=(AS_PREVIEWED,), case=linked_jobs),
)  # fmt: skip
