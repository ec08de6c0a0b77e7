"""Defines planted bugs that need bulk enqueues or surveys."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.kernel import enqueue
from quorker_core.jobs.records.ordered import Numbered
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import AIMED, expand_plain
from quorker_sim.mutants.jobs import MODEL
from quorker_sim.mutants.mutant import around, bug


def aimed(seed: int) -> Case:
    return expand_plain(seed, AIMED)


BUSY_CLIENTS: Final = (
    bug("cursors-repeat-a-row", "The next page begins with the last row of the page before it.",
        around(Numbered, "before", lambda before, timeline, number: before(timeline, number + 1)),
        oracles=("queries match the records",), budget=6, case=aimed),
    bug("bulk-jobs-share-their-arguments", "Plain jobs of one command all get the arguments of the first.",
        around(enqueue, "place", lambda place, tables, ids, specs:
            place(tables, ids, specs if specs[0].retry else specs[:1] * len(specs))),
        oracles=MODEL, budget=6, case=aimed),
)  # fmt: skip
