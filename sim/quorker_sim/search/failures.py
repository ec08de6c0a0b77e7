"""Shrinks a failure and saves it as a scenario, in the same way for every command."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol, Self

from quorker_sim.cases.report import RunReport, breach_words
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.scenario_files.changed_course import found_in
from quorker_sim.scenario_files.heading import Expect, ExpectedOutcome
from quorker_sim.scenario_files.scenario import Scenario
from quorker_sim.world.violation import plain_name


class Shrinkable(Protocol):
    """Describes a `CaseFailure`, or the `SimulationRun` of a user's simulation."""

    def shrink(self, runs: int, *, is_stopped: Callable[[], bool]) -> Self: ...

    def save_scenario(self, path: Path) -> None: ...


def shrink_and_save[FailureT: Shrinkable](
    failure: FailureT,
    to: Path,
    runs: int,
    is_stopped: Callable[[], bool] = lambda: False,
    on_saved: Callable[[], None] = lambda: None,
) -> tuple[FailureT, OSError | None]:
    """Return the smallest failure within `runs` runs, and the error if it cannot be saved.
    Shrinking takes time, so the failure is first saved as it is, and `on_saved` is called."""
    if runs > 0:
        is_pipe = to.exists() and not to.is_file()  # It must get only one scenario.
        if is_pipe or _try_to_save(failure, to) is None:
            on_saved()
        failure = failure.shrink(runs, is_stopped=is_stopped)
    return failure, _try_to_save(failure, to)


def _try_to_save(failure: Shrinkable, to: Path) -> OSError | None:
    try:
        failure.save_scenario(to)
    except OSError as error:
        return error
    return None


def saved_scenario(
    report: RunReport, name: str, expect: Expect, mutant: str = "", profile: str = ""
) -> Scenario:
    """Return the scenario with which a run is saved."""
    if mutant and report.violation and expect.outcome is ExpectedOutcome.PASS:
        expect = Expect(oracle=plain_name(report.violation.oracle), mutant=mutant)
    return Scenario(name, report.case, _origin_of(report), expect=expect, found=found_in(report, profile))


def _origin_of(report: RunReport) -> str:
    if isinstance(report.case.subject, UsersSimulation):
        return f"This case broke {report.violation}" if report.violation else ""
    return f"Saved from a run that {breach_words(report)}"
