"""Defines the index in which a debounced enqueue finds the waiting job to merge into.

Calls with one unique key can be of several kinds, for example of two tenants. The key has only one
holder, so it cannot lead to the waiting job of each kind. The index follows from the jobs, and a
restore rebuilds it.
"""

from typing import TypeAlias

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import Table, Weights

Kind: TypeAlias = tuple[str, ...]
"""Debounced calls are merged if they agree in these fields; see `kind_of`."""


def kind_of(spec: NewJob) -> Kind | None:
    """Return the fields that two debounced calls must share to be merged, or None for a call that
    is never merged."""
    options = spec.start
    if options is None or not options.debounce or not spec.unique_key or spec.parent_id:
        return None
    return spec.unique_key, spec.task, spec.queue, spec.batch_id, options.tenant, options.key, options.ordered


def _waits(job: Job | None) -> bool:
    return job is not None and not job.deliveries and job.state in (ENQUEUED, SCHEDULED)


class DebouncedJobs(Table):
    """Holds (kind, -created, job id) of the debounced jobs that wait for their first start."""

    def __init__(self) -> None:
        self.rows: OrderedRows[tuple[Kind, int, str]] = OrderedRows()

    def follow(self, old: Job | None, new: Job | None) -> None:
        """Update the index for a debounced job that was created, changed or removed."""
        job = new or old
        if job is not None and (kind := kind_of(job.spec)):
            self.rows.toggle((kind, -job.created, job.id), was=_waits(old), now=_waits(new))
            self.use_weights(self.weights)

    def use_weights(self, weights: Weights) -> None:
        self.weights = weights
        self._bytes = self.rows.size * weights.debounced_row

    def newest(self, kind: Kind) -> str | None:
        """Return the id of the newest waiting job of a kind, or None."""
        first = next(self.rows.since((kind, -(2**63), "")), None)
        return first[2] if first is not None and first[0] == kind else None
