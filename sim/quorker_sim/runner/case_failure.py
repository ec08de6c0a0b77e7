"""Shrinks and saves the failure of any case. A `SimulationRun` does that itself."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from quorker_core.errors import InvalidInput
from quorker_sim.cases.report import RunReport, is_own_failure
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome
from quorker_sim.scenario_files.scenario import Scenario, save
from quorker_sim.search.failures import saved_scenario
from quorker_sim.search.shrink import Interrupted, ShrinkStep, shrink
from quorker_sim.world.violation import plain_name


@dataclass(frozen=True, slots=True)
class CaseFailure:
    """Holds a failed run, how to shrink it, and what its file says. By default the file expects a
    pass, so it is a regression test. The caller plants `mutant`."""

    report: RunReport
    mutant: str = ""
    profile: str = ""  # of the campaign that found it
    expect: Expect = field(default_factory=Expect)
    reseeds: int = 1
    on_step: Callable[[ShrinkStep], None] | None = None
    runs: int = 1  # how many runs it took to get this small
    is_interrupted: bool = False  # whether Ctrl-C has ended the shrinking

    def shrink(self, runs: int, *, is_stopped: Callable[[], bool]) -> Self:
        case = self.report.case
        is_interrupted = False
        try:
            found = shrink(
                case,
                run_case,
                report=self.report,
                runs_max=runs,
                reseeds=self.reseeds,
                on_step=self.on_step,
                is_stopped=is_stopped,
            )
        except Interrupted as end:
            found = end.found
            is_interrupted = True
        # Once the bug is fixed, the run goes on, and needs more events than its failure.
        smallest = replace(found.case, events_max=max(case.events_max, found.case.events_max))
        report = replace(found.report, case=smallest)
        return replace(self, report=report, runs=found.runs, is_interrupted=is_interrupted)

    def scenario(self, name: str) -> Scenario:
        return saved_scenario(self.report, name, self.expect, self.mutant, self.profile)

    def save_scenario(self, path: Path) -> None:
        """Raises `OSError`."""
        save(self.scenario(path.stem), path)


def failure_to_shrink(report: RunReport, saved: Scenario | None, mutant: str, profile: str) -> CaseFailure:
    """Return the failure of `quorker sim shrink`. `saved` is the scenario that it came from, if
    any. Raises `InvalidInput` for a run that has passed."""
    if report.violation is None:
        raise InvalidInput(
            f"the case of seed {report.case.seed} breaks no guarantee: only a run that fails can be shrunk"
        )
    if saved is not None:
        return CaseFailure(report, mutant, saved.found.profile, saved.expect)
    if mutant or not is_own_failure(report):
        return CaseFailure(report, mutant, profile)
    return CaseFailure(
        report, mutant, profile, Expect(ExpectedOutcome.VIOLATION, plain_name(report.violation.oracle))
    )
