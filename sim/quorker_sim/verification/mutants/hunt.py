"""Searches for mutants with the cases that each mutant defines, or with the cases of a scenario.

The first violation decides. If an unexpected oracle reports it, the bug is not found: that was
luck, or the bug breaks something else.
"""

import json
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from quorker_core.optional import installed_by

with installed_by("quorker[sim]"):
    from quorker_sim.cases.case import Case
    from quorker_sim.cases.report import RunReport
    from quorker_sim.cluster.cases.oracle_names import ORACLES
    from quorker_sim.runner.any_case import run_case
    from quorker_sim.scenario_files.scenario import Scenario
    from quorker_sim.search.interpreter import Interpreter, ask
    from quorker_sim.verification.mutants.catalogue import MUTANTS
    from quorker_sim.verification.mutants.mutant import Mutant, planted
    from quorker_sim.world.violation import Violation, plain_name


class HuntResult(StrEnum):
    FOUND = "found"
    MISTAKEN = "found by another oracle"
    MISSED = "missed"
    SILENT = "equivalent"  # The bug changes no behavior, so it is right that no oracle reported it.


@dataclass(frozen=True, slots=True)
class BugSearch:
    """Holds the result of a search for a mutant. `report` is the run that broke a guarantee,
    and `runs` includes that run."""

    mutant: Mutant
    runs: int
    events: int
    report: RunReport | None = None

    @property
    def violation(self) -> Violation | None:
        return self.report.violation if self.report else None

    @property
    def verdict(self) -> HuntResult:
        if self.violation is None:
            return HuntResult.SILENT if self.mutant.equivalent else HuntResult.MISSED
        return HuntResult.FOUND if self.violation.oracle in self.mutant.oracles else HuntResult.MISTAKEN

    @property
    def is_right(self) -> bool:
        return self.verdict in (HuntResult.FOUND, HuntResult.SILENT)


def hunt(mutant: Mutant, runs_max: int = 0, first_seed: int = 0) -> BugSearch:
    """Run the bug's cases with rising seeds until one fails.

    Args:
        mutant: The mutant to plant.
        runs_max: The highest number of runs. With 0, the bug's own budget applies.
        first_seed: The seed of the first run.
    """
    events = runs = 0
    with planted(mutant):
        for runs in range(1, (runs_max or mutant.budget) + 1):
            report = run_case(mutant.case(first_seed + runs - 1))
            events += report.events
            if report.violation is not None:
                return BugSearch(mutant, runs, events, report)
    return BugSearch(mutant, runs, events)


# ---------------------------------------------------------------------- scenarios


def run_with(
    mutant: Mutant, cases: Sequence[Case], run: Callable[[Case], RunReport] = run_case
) -> list[RunReport]:
    """Runs each case with the mutant planted."""
    with planted(mutant):
        return [run(case) for case in cases]


def overlooked(scenario: Scenario, mutant: Mutant, reports: Sequence[RunReport]) -> str:
    """Return why these runs did not show the bug, or "".

    `expect.mutant` names the scenario's bug, `expect.oracle` the oracle that must report it.
    """
    expect = scenario.expect
    wanted = (
        [expect.oracle, *filter(expect.names, ORACLES)] if expect.mutant == mutant.name else mutant.oracles
    )
    seen = list(dict.fromkeys(report.violation.oracle for report in reports if report.violation is not None))
    if any(oracle in wanted for oracle in seen):
        return ""
    names, broken = (dict.fromkeys(map(plain_name, oracles)) for oracles in (wanted, seen))
    return f"{mutant.name} was not found (its oracles: {', '.join(names)}; failed: {', '.join(broken) or 'none'})"


def lost_mutant(scenario: Scenario) -> str:
    """Plant the bug of `expect.mutant`, if there is one. Return why no seed shows it, or ""."""
    if not scenario.expect.mutant:
        return ""
    mutant = MUTANTS[scenario.expect.mutant]
    reports = list[RunReport]()
    for case in scenario.cases():
        reports += run_with(mutant, [case])
        if not overlooked(scenario, mutant, reports[-1:]):
            return ""
    return overlooked(scenario, mutant, reports)


# ---------------------------------------------------------------------- replaying


def replay(name: str, seed: int, sink: Callable[[str], None] | None = None) -> RunReport:
    """Runs one case with one bug."""
    mutant = MUTANTS[name]
    with planted(mutant):
        return run_case(mutant.case(seed), sink)


def run_fingerprint(report: RunReport) -> str:
    """Return a text that is the same for two runs if their executions were the same."""
    return f"{report.digest} {report.violation}"


def digests(seeds: Mapping[str, int]) -> dict[str, str]:
    """Run each mutant with its seed, and return the digest of each run by the mutant's name."""
    return {name: run_fingerprint(replay(name, seed)) for name, seed in seeds.items()}


def digests_in(place: Interpreter, seeds: Mapping[str, int]) -> dict[str, str]:
    """Return the result of `digests`, computed in a process with another hash seed or another
    interpreter."""
    found: dict[str, str] = ask(place, dict(seeds), f"from {__name__} import answer_stdin; answer_stdin()")
    return found


def answer_stdin() -> None:
    """Compute the digests that standard input requests. The child process of `digests_in` calls
    this."""
    json.dump(digests(json.load(sys.stdin)), sys.stdout)
