"""Applies a committed log to one store, and runs the general checks on it."""

from collections.abc import Callable
from typing import Final

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.general.calls import Calls
from quorker_sim.oracles.general.copies import OnDisk, Reloaded, check_drains
from quorker_sim.oracles.general.parents import Parents
from quorker_sim.oracles.general.results import Results
from quorker_sim.oracles.general.starts import Starts
from quorker_sim.oracles.general.steps import StepRecords
from quorker_sim.world.kernel import ignore
from quorker_sim.world.randomness import Stream

RELOAD_EVERY: Final = 16


class GeneralChecks:
    """Applies further log entries to `store`, and checks each of them. Each method may raise
    `Violation`.

    Loading and comparing a snapshot costs as much as many entries. So the store is reloaded from a
    snapshot only every `reload_every` entries on average, and less often if it has many jobs. Set
    `keeps_history` if the members of the run store the records of the history.
    """

    def __init__(
        self,
        store: JobStore,
        seed: int,
        note: Callable[[str], None] = ignore,
        *,
        keeps_history: bool = False,
        reload_every: int = RELOAD_EVERY,
    ) -> None:
        self.store = store
        self.calls = Calls(store)
        self.steps = StepRecords(store, self.calls.foreign, note)
        self._parents = Parents(store, self.calls.foreign, note)
        self._starts = Starts(store, self.calls.foreign)
        self._results = Results(store, note)
        self._note = note
        self._keeps_history = keeps_history
        self._reload_every = reload_every
        self._draw = Stream(seed, "general checks")
        self._reloaded: Reloaded | None = None
        self._on_disk: OnDisk | None = None

    def apply(self, index: int, data: bytes) -> ApplyResult:
        """Apply an entry with a batch of commands, and return its outcome."""
        first_token = self.store.first_future_token
        outcome = self.store.apply(index, data)
        accepted = [*self.calls.accepted(data, outcome)]
        self.calls.on_entry(accepted, outcome, first_token)
        self._parents.on_entry(accepted, outcome)
        self.steps.on_entry(accepted, outcome)
        if self._reloaded is not None:
            self._reloaded.follow(index, data, outcome)
        self._starts.on_entry(accepted, outcome)
        self._results.on_entry(accepted)
        if self._on_disk is not None and not self._on_disk.follow(index, data, outcome):
            self._on_disk = None
        if not self._draw.below(max(self._reload_every, len(self.store.jobs) // 2)):
            self._reload()
        return outcome

    def raise_level(self, index: int, level: int, founding: bytes = b"") -> None:
        self.store.raise_level(index, level, founding)
        if self._reloaded is not None:
            self._reloaded.store.raise_level(index, level, founding)
        self._on_disk = None

    def finish(self) -> None:
        """Check the final state, and check that a copy of the store becomes empty once everything
        is deleted or has expired."""
        self._reload()
        check_drains(self.store)

    def _reload(self) -> None:
        self.calls.check_none_is_lost()
        if self._reloaded is not None:
            self._reloaded.compare(self.store)
        self._reloaded = Reloaded(self.store, keeps_history=self._keeps_history)
        if self._on_disk is None and self.store.at_level.has_history:
            self._on_disk = OnDisk(self.store, self._reloaded.chunks, self._note)
        elif self._on_disk is not None and self._draw.chance(250_000):
            self._on_disk.check_invariants()
