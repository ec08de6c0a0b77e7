"""Lists every read of the job store, by name. Reads answer from indexes, not by scanning jobs."""

from typing import Final

from quorker_core.jobs.batches import queries as batches
from quorker_core.jobs.operators import effects
from quorker_core.jobs.queries import activity, blockers, form, jobs, monitoring, search
from quorker_core.jobs.queries.form import DeclaredQuery, QueryError
from quorker_core.jobs.schedules import queries as recurring
from quorker_core.jobs.steps import queries as steps
from quorker_core.jobs.storage_api import queries as collections
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants import queries as tenants
from quorker_core.packing import Decoded

__all__ = ["QUERIES", "QueryError", "check", "run"]

QUERIES: Final[dict[str, DeclaredQuery]] = {
    **activity.QUERIES,
    **collections.QUERIES,
    **effects.QUERIES,
    **jobs.QUERIES,
    **monitoring.QUERIES,
    **recurring.QUERIES,
    **batches.QUERIES,
    **blockers.QUERIES,
    **search.QUERIES,
    **steps.QUERIES,
    **tenants.QUERIES,
}


def run(tables: Tables, name: object, arguments: object) -> Decoded:
    """Return the value of a query. Raises only `QueryError`, for an unknown name or bad
    arguments."""
    return form.run(tables, _query(name), arguments)


def check(name: object, arguments: object) -> None:
    """Raise `QueryError` for an unknown name or bad arguments, without needing a store."""
    form.checked_arguments(_query(name), arguments)


def _query(name: object) -> DeclaredQuery:
    query = QUERIES.get(name) if isinstance(name, str) else None
    if query is None:
        raise QueryError(f"query: {str(name)[:100]!r} is not known here")
    return query
