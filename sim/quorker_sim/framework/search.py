"""Sums up what the runs of a search have tested, and judges whether their pass proves anything."""

from __future__ import annotations

import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from textwrap import fill
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import (
    RunReport,
)
from quorker_sim.framework.evidence import Demands, Evidence
from quorker_sim.framework.other_process import repeat_elsewhere, rerun_elsewhere
from quorker_sim.framework.simulation_run import DETERMINISTIC, UNNAMED, SimulationRun, unreliable_words
from quorker_sim.oracles.machine_journal import Journal
from quorker_sim.world.violation import Violation
from quorker_sim.world.warning import warn

PROGRESS_SECONDS: Final = 10  # of CPU time, between two lines about a long search
WIDTH: Final = 100
SEEDS: Final = 100
REPEATED_FIRST, REPEATED_EVERY = 3, 10  # which of the runs that pass a search repeats


@dataclass(slots=True)
class Search:
    """Sums up the runs of a search. Its text is one line."""

    runs: int = 0
    """The number of runs."""
    faults: int = 0
    """The number of built-in faults that struck."""
    calls: Counter[str] = field(default_factory=Counter[str])
    """The number of calls by outcome: "ok", "failed" and "unknown"."""
    failure: SimulationRun | None = None
    """The run that broke a guarantee, if any."""
    undecided: int = 0
    """The number of runs in which `Linearizable` reached no verdict."""
    struck: Counter[str] = field(default_factory=Counter[str])
    """The number of built-in faults that struck, by kind."""
    sometimes: Counter[str] = field(default_factory=Counter[str])
    """The number of runs that reached each situation of `sometimes`."""
    _requires_determinism: bool = field(default=False, repr=False)
    _suspicions: dict[str, str] = field(default_factory=dict[str, str], repr=False)
    _unreliable: str = field(default="", repr=False)  # the warning about a run that is not deterministic
    _remarks: Counter[str] = field(default_factory=Counter[str], repr=False)
    _switches: Counter[int] = field(default_factory=Counter[int], repr=False)
    _demands: Demands = field(default_factory=Demands, repr=False)
    _shown_at: float = field(default_factory=time.process_time, repr=False, compare=False)
    _journals: dict[int, Journal] = field(default_factory=dict[int, Journal], repr=False)
    _reports: list[RunReport] = field(default_factory=list[RunReport], repr=False)

    def add(self, run: SimulationRun) -> None:
        self.runs += 1
        if run.difference:
            self._unreliable = self._unreliable or unreliable_words(run.case.seed, run.difference)
        self.calls.update("ok" if call.ok else "failed" if call.failed else "unknown" for call in run.history)
        self.failure = run if run.violation is not None else None
        self.undecided += bool(run.undecided)
        if run.journal is not None and run.journal.saved and len(self._journals) < SEEDS:
            self._journals[run.case.seed] = run.journal
        if run.is_repeated and len(self._reports) < REPEATED_FIRST and run.case.simulation != UNNAMED:
            self._reports.append(run.report)

    @property
    def should_repeat(self) -> bool:
        """Return whether to repeat the next run, even if it passes."""
        return not self._unreliable and (self.runs < REPEATED_FIRST or not self.runs % REPEATED_EVERY)

    def weigh(self, seed: int, evidence: Evidence) -> None:
        for kind, text in evidence.suspicions.items():
            self._suspicions.setdefault(kind, f"in seed {seed}, {text}")
        self.faults += evidence.struck.total()
        self.struck.update(evidence.struck)
        self.sometimes.update({name: min(1, count) for name, count in evidence.sometimes.items()})
        self._remarks.update(evidence.remarks)
        self._switches.update({version: int(is_done) for version, is_done in evidence.switches.items()})
        self._demands.add(evidence.orders)
        self._demands.add(evidence.steps)
        self._demands.add(evidence.proofs)

    def show_progress(self, seed: int) -> None:
        if time.process_time() - self._shown_at >= PROGRESS_SECONDS:
            self._shown_at = time.process_time()
            sys.stderr.write(f"no failure up to seed {seed}: {self}\n")
            sys.stderr.flush()

    @property
    def warnings(self) -> list[str]:
        """Return the reasons why a replay is unreliable, or why a search without a failure has
        proved less than it should."""
        doubts = [*self._suspicions.values(), *self._demands.unmet(), *self._unreached()]
        return [*filter(None, [self._unreliable]), *(() if self.failure else doubts)]

    def _unreached(self) -> list[str]:
        advice = "run more seeds, or change the requests, the faults or the `duration`"
        names = (name for name, runs in self.sometimes.items() if not runs)
        return [f"{name!r} happened in none of {self.runs} runs: {advice}" for name in names]

    def evidence(self) -> str:
        """Return several lines about what was tested: the calls, the faults that struck, and the
        situations of `sometimes`."""
        struck = ", ".join(f"{count} {kind}" for kind, count in self.struck.most_common())
        lines = [
            str(self),
            fill(
                f"faults that struck: {struck or 'none'}",
                WIDTH,
                subsequent_indent="  ",
                break_on_hyphens=False,
            ),
        ]
        lines += [
            f"sometimes, {name}: in {runs} of {self.runs} runs" for name, runs in self.sometimes.items()
        ]
        lines += [f"in {runs} runs, {remark}" for remark, runs in sorted(self._remarks.items())]
        return "\n".join(lines)

    def require_situations(self) -> None:
        for problem in self._unreached():
            raise Violation("sometimes", problem)

    def repeat_in_other_processes(self) -> None:
        """Repeat the commands of a state machine, or some runs, in processes with other hash seeds.
        Raises a `Violation` if the commands differ. If a run differs, it warns by default."""
        repeat_elsewhere(self._journals)
        if not self._unreliable and (seed := rerun_elsewhere(self._reports)) is not None:
            advice = "do not let hash() or the order of a set decide, or set PYTHONHASHSEED"
            difference = f"takes another course in another process: {advice}"
            if self._requires_determinism:
                raise Violation(DETERMINISTIC, f"seed {seed} {difference}")
            warn(unreliable_words(seed, f"it {difference}"))

    def require_success(self) -> None:
        if not self.calls["ok"]:
            raise InvalidInput(f"nothing was tested, because no call succeeded ({self}): check the requests")

    def __str__(self) -> str:
        outcomes = ", ".join(f"{self.calls[each]} {each}" for each in ("ok", "failed", "unknown"))
        undecided = f"; Linearizable is undecided in {self.undecided} runs" if self.undecided else ""
        switches = "".join(
            f"; switched to code_version {version} in {runs} runs"
            for version, runs in sorted(self._switches.items())
        )
        calls = f"{self.calls.total()} calls ({outcomes})"
        return f"{self.runs} runs, {self.faults} faults, {calls}{undecided}{switches}"
