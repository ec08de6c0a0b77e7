"""Asks queries that are drawn from their declarations.

`Survey` knows the right answers to the queries that it asks. These checks know none, and so cover
any query with any arguments: it raises only `QueryError`, its answer can be sent, it changes
nothing, and a store that was loaded from a snapshot gives the same answer.
"""

from functools import cache
from typing import Final, get_type_hints

from quorker_core.jobs.queries.catalogue import QUERIES, QueryError
from quorker_core.jobs.queries.form import REQUIRED, PageChoice
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded, packb, unpackb
from quorker_sim.oracles.general.copies import CONTINUES
from quorker_sim.oracles.queries import difference
from quorker_sim.scenario_files.case_codec import TypeHint
from quorker_sim.workloads.store_alone.caps import OF_QUERIES, lowered
from quorker_sim.workloads.store_alone.mistakes import spoiled
from quorker_sim.workloads.store_alone.values import StateValues
from quorker_sim.world.violation import Violation

QUERIES_AT_ONCE: Final = 60
# A query with more arguments has more to decide, and is asked more often.
WEIGHTED: Final = [name for name, query in sorted(QUERIES.items()) for _ in (0, *query.arguments)]
ABOUT_A_JOB: Final = [name for name, query in sorted(QUERIES.items()) if "job_id" in query.arguments]


@cache
def _hints(name: str) -> dict[str, TypeHint]:
    return get_type_hints(PageChoice) | get_type_hints(QUERIES[name].answer)


def check_drawn_queries(store: JobStore, loaded: JobStore, values: StateValues) -> None:
    """Ask `store` and `loaded`, a copy of it, the same queries."""
    draw = values.draw
    digest = loaded.digest()
    with lowered(OF_QUERIES if draw.below(2) else (), draw):
        for _ in range(QUERIES_AT_ONCE):
            name = draw.choice(draw.choice((WEIGHTED, WEIGHTED, ABOUT_A_JOB)))
            arguments: Decoded = _arguments(name, values)
            if values.is_rare():
                name, arguments = draw.choice(((spoiled(name, draw), arguments), (name, spoiled(None, draw))))
            if found := difference(_answer(loaded, name, arguments), _answer(store, name, arguments)):
                raise Violation(
                    CONTINUES,
                    f"a store that was loaded from a snapshot answers differently: {name}({arguments}){found}",
                    entry=store.applied_index,
                )
    if store.digest() != digest:
        raise Violation(
            "store invariant",
            f"a query has changed the store after entry {store.applied_index}",
            entry=store.applied_index,
        )


def _arguments(name: str, values: StateValues) -> dict[str, Decoded]:
    draw = values.draw
    share_ppm = values.draw.choice((100_000, 400_000))
    running = [lease.job_id for lease in values.store.leases.values() if "token" in QUERIES[name].arguments]
    values.job_id = values.pick(running, values.any_job_id())
    values.lease = (
        values.store.leases.get(job.token) if (job := values.store.jobs.get(values.job_id)) else None
    )
    arguments = {
        each: values.of(name, each, _hints(name)[each], argument.default)
        for each, argument in QUERIES[name].arguments.items()
        if argument.default is REQUIRED or draw.chance(share_ppm)
    }
    if values.is_rare():
        arguments.pop(draw.choice([*arguments, ""]), None)
    if draw.chance(100_000):
        wrong = draw.choice([*arguments, "unknown"])
        arguments[wrong] = spoiled(arguments.get(wrong), draw)
    return arguments


def _answer(store: JobStore, name: str, arguments: Decoded) -> Decoded:
    try:
        return unpackb(packb(store.query(name, arguments)), strict_map_key=False)
    except QueryError as error:
        return error.reason
