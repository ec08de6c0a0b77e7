"""The oracle that compares the answers of a store with a history with those from memory."""

from typing import Annotated

import pytest

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import StateName
from quorker_core.jobs.queries.catalogue import QUERIES, check
from quorker_core.jobs.queries.form import query
from quorker_core.jobs.tables import Tables
from quorker_sim.oracles import history_answers
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.oracles.history_answers import NOT_COMPARED
from quorker_sim.stories.trace import Trace
from quorker_sim.verification.mutants.cases import reads_with_a_history
from quorker_sim.verification.mutants.history_reads import READS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.store_alone.run import StoreRun
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow


def run(seed=0):
    StoreRun(reads_with_a_history(seed), Trace()).run()


def test_each_query_is_compared_with_valid_arguments_or_names_its_reason(monkeypatch):
    from_both = history_answers.from_both
    compared = set()

    def noting(store, archive, name, args):
        check(name, args)
        compared.add(name)
        return from_both(store, archive, name, args)

    monkeypatch.setattr(history_answers, "from_both", noting)
    run()
    assert sorted([*compared, *NOT_COMPARED]) == sorted(QUERIES)


def test_new_query_that_forgets_the_history_is_rejected(monkeypatch):
    def ended(tables: Tables, state: StateName) -> int:
        return tables.index.count(state)

    monkeypatch.setitem(QUERIES, "ended", query(ended))
    with pytest.raises(Violation, match=f"{SAME_ANSWERS}.*ended"):
        run()


def test_new_query_with_an_unknown_argument_asks_for_a_value_or_a_reason(monkeypatch):
    def painted(tables: Tables, colour: Annotated[str, bounds.NAME]) -> int:
        return 0

    monkeypatch.setitem(QUERIES, "painted", query(painted))
    with pytest.raises(LookupError, match=r"`colour`.*painted"):
        run()


@pytest.mark.parametrize("mutant", READS, ids=lambda mutant: mutant.name)
def test_oracle_rejects_an_answer_that_depends_on_the_history(mutant):
    def run_its_budget():
        for seed in range(mutant.budget):
            run(seed)

    with planted(mutant), pytest.raises(Violation, match=SAME_ANSWERS):
        run_its_budget()
