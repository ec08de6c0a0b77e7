"""Defines mutants that drop an acknowledged signal or result, and tell nobody."""

from dataclasses import replace
from typing import Final

from quorker_core.jobs import capacity
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.steps import handlers as steps
from quorker_core.jobs.tables import Tables
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.knobs import StoreKnobs
from quorker_sim.cluster.cases.operations import Move, UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp, StoreAlone
from quorker_sim.cluster.cases.variants import with_only_ops
from quorker_sim.oracles.general.results import KEPT
from quorker_sim.oracles.general.steps import RECEIVED
from quorker_sim.verification.mutants.application import of_enqueues
from quorker_sim.verification.mutants.mutant import always, bug, instead
from quorker_sim.world.randomness import Stream


def results_and_backlog(seed: int) -> Case[StoreAlone]:
    """Return a case in which results and waiting jobs compete for a small store."""
    draw = Stream(seed, "results and backlog")
    moves = tuple(Move(name, draw.below(DRAW_MAX)) for name in ("backlog", "work") * 10)
    return Case(StoreAlone(store=StoreKnobs(NEWEST, model=False), moves=moves), seed)


def unfit_signals(seed: int) -> Case[BuiltInApp]:
    """Return a case without faults whose durable jobs get signals of the wrong type."""
    case = of_enqueues(seed)
    return with_only_ops(case, (replace(op.of(UseOp), action="unfit-signals") for op in case.subject.ops))


def _evict_uncounted(tables: Tables, key: str) -> None:
    tables.collections.hashes.drop(key)


async def _never(*_: object) -> bool:
    return False


DROPPED: Final = (
    bug("backlog-evicts-results", "A full store evicts results however little of it they fill.",
        instead(capacity, "surplus_result_bytes", lambda tables: tables.state_bytes),
        oracles=(KEPT,), budget=6, case=results_and_backlog, known="quorker 0.12.0"),
    bug("results-are-evicted-silently", "A full store evicts results without a finding.",
        instead(capacity, "_evict_result", _evict_uncounted),
        oracles=(KEPT,), budget=6, case=results_and_backlog, known="quorker 0.12.0"),
    bug("skipped-signals-keep-their-keys", "A corrected signal is ignored as a duplicate of the skipped one.",
        instead(steps, "release_skipped_key", always(None)),
        oracles=(RECEIVED,), budget=6, case=unfit_signals, known="quorker 0.12.0"),
    bug("skipped-signals-time-out", "A wait that has skipped a signal ends as an ordinary timeout.",
        instead("quorker.durable.body", "looks_once_more", _never),
        oracles=(RECEIVED,), budget=6, case=unfit_signals, known="quorker 0.12.0"),
)  # fmt: skip
