"""Chooses the moments and the jobs for the checks of this package."""

from collections.abc import Callable, Sequence
from typing import Final

from quorker_core.jobs.levels import OLDEST_SERVED
from quorker_core.jobs.records.lifecycle import ENDED, FINISHED, SUCCEEDED
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.oracles.general.checks import GeneralChecks
from quorker_sim.workloads.store_alone.removals import second_callers, succeeded_jobs
from quorker_sim.world.randomness import Stream

TRIALS: Final = 16  # how often each check is tried in a run, if jobs depend on others all the time
JOBS_MAX: Final = 4


class RemovalTrials:
    """Runs the checks on copies of the store of `general`. Its draws change no later move."""

    def __init__(self, general: GeneralChecks, case: Case[StoreAlone], note: Callable[[str], None]) -> None:
        self._general = general
        self._store = general.store
        self._draw = Stream(case.seed, "removals")
        self._moves = len(case.subject.moves)
        self._note = note
        self._tried: set[str] = set()  # Each shared job is tried at once, and later by chance.

    def on_entry(self) -> None:
        """Raises `Violation`."""
        store = self._store
        if store.level >= second_callers.FROM_LEVEL:
            self._try_shared_jobs()
        if store.level >= succeeded_jobs.FROM_LEVEL and (store.unresolved or self._is_due()):
            self._try_succeeded_jobs()
        has_dependents = store.continuations.children or store.index.read_later or store.ordered_keys
        if store.level >= OLDEST_SERVED and has_dependents and self._is_due():
            # The playground loads this module, and has neither the App nor trio.
            from quorker_sim.workloads.store_alone.removals.previews import check_preview

            self._note("delete compared with its preview")
            check_preview(self._chunks(), self._draw, [*self._general.calls.foreign])

    def _is_due(self) -> bool:
        return self._draw.below(self._moves) < TRIALS

    def _chunks(self) -> Sequence[bytes]:
        return [*self._store.snapshot().chunks()]

    def _try_shared_jobs(self) -> None:
        state_of = self._store.jobs.state_of
        for job_id, first_caller in self._general.steps.shared_children():
            is_due = job_id not in self._tried or self._is_due()
            self._tried.add(job_id)
            is_own = job_id not in self._general.calls.foreign
            if (
                is_due
                and is_own
                and state_of(job_id) not in (None, *ENDED)
                and state_of(first_caller) not in (None, *FINISHED)
            ):
                self._note("first caller of a shared job cancelled")
                cancels = bool(self._draw.below(2))
                second_callers.check_second_caller(self._chunks(), job_id, first_caller, cancels=cancels)

    def _try_succeeded_jobs(self) -> None:
        store = self._store
        jobs = map(store.jobs.__getitem__, store.index.states[SUCCEEDED].values())
        ids = [
            job.id
            for job in jobs
            if job.spec.batch_id or job.id in store.unresolved or store.index.is_pinned(job)
        ]
        if ids:
            self._note("succeeded job removed")
            succeeded_jobs.check_removal(self._chunks(), self._draw.sample(ids, JOBS_MAX))
