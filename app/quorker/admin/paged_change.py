"""Changes the jobs that a preview has counted, one page at a time (decision 206)."""

from collections.abc import Callable, Sequence
from itertools import batched, filterfalse
from typing import Final

import trio

from quorker.admin import bulk
from quorker.admin.changes import RESTORE, ChangeResult, JobVerb
from quorker.admin.delete_order import Selection
from quorker.admin.found_jobs import FoundJob, FoundJobs
from quorker.admin.reads import run
from quorker.admin.side_effects import EffectGraph, SideEffectCounts, read_effects
from quorker_core.errors import QuorkerError
from quorker_core.jobs.history.commands import RECORDS_MAX
from quorker_core.jobs.records.lifecycle import DELETED
from quorker_transport.connection import Connection

PAGE_JOBS: Final = RECORDS_MAX  # One recall brings this many jobs back from the history.


async def change_found(
    connection: Connection,
    actor: str,
    verb: JobVerb,
    found: FoundJobs,
    scope: str,
    on_result: Callable[[ChangeResult], None],
) -> SideEffectCounts:
    """Change each job if it is still in the state in which the search `scope` has found it. Pass
    each outcome to `on_result`, and return the side effects."""
    change = _PagedChange(connection, verb, on_result)
    try:
        effects = await run(connection, read_effects(found if verb.deletes else (), cancels=verb.cancels))
    except QuorkerError as error:
        bulk.report_untried(found, error, on_result)
        return SideEffectCounts()
    if len(found) > PAGE_JOBS:
        await run(connection, bulk.record_change(actor, verb, len(found), scope, "started"))
    try:
        await change.apply(found, effects)
    finally:
        totals = change.add_up()
        if totals.jobs:
            with trio.CancelScope(shield=True):
                await run(connection, bulk.record_change(actor, verb, totals.jobs, scope, totals.note))
    return totals.side_effects


class _PagedChange:
    """Changes the jobs that depend on no other job page by page, and then all others together.

    Deleting the former starts no job, and has no effect that another page would count again. So
    only the latter need rounds, and stay in memory.
    """

    def __init__(
        self, connection: Connection, verb: JobVerb, on_result: Callable[[ChangeResult], None]
    ) -> None:
        self._connection = connection
        self._verb = verb
        self._on_result = on_result
        self._totals = bulk.Totals()
        self._results: list[ChangeResult] = []  # These are not in the totals yet.
        self._last: list[FoundJob] = []
        self._failed_id = ""
        self._is_answered = True

    async def apply(self, found: FoundJobs, effects: EffectGraph) -> None:
        named = effects.named_ids()

        def is_independent(job: FoundJob) -> bool:
            if self._verb.deletes:
                return effects.is_complete and job.id not in named
            return not job.key

        for page in batched(found.oldest_first(by_id=self._verb == RESTORE), PAGE_JOBS, strict=False):
            self._last += filterfalse(is_independent, page)
            await self._apply_to([*filter(is_independent, page)], self._note_or_put_off)
        if self._failed_id and self._verb.deletes and self._is_answered:  # They could start that job.
            bulk.report_held_back([job.id for job in self._last], self._failed_id, self._note)
        else:
            await self._apply_to(self._last, self._note)

    def add_up(self) -> bulk.Totals:
        self._totals.add(self._results)
        self._results.clear()
        return self._totals

    async def _apply_to(self, jobs: Sequence[FoundJob], note: Callable[[ChangeResult], None]) -> None:
        selection = Selection(
            {job.id: (job.state,) for job in jobs}, {job.id: job.key for job in jobs if job.key}
        )
        if self._is_answered:
            self._is_answered = await bulk.apply_with_effects(self._connection, self._verb, selection, note)
        else:
            bulk.report_untried(selection.expected, None, note)
        self.add_up()

    def _note_or_put_off(self, result: ChangeResult) -> None:
        if result.waits_for_parent:  # A later page may have the parent.
            self._last.append(FoundJob(result.id, DELETED, ""))
        else:
            self._note(result)

    def _note(self, result: ChangeResult) -> None:
        if result.id in self._totals.along:
            result = ChangeResult(result.id, "changed")
        if bulk.has_failed(result):
            self._failed_id = self._failed_id or result.id
        self._results.append(result)
        self._on_result(result)
