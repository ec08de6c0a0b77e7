"""Tells a failure of quorker's own cluster: the verdict, and then the steps that led to it."""

from collections.abc import Callable

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.broken_guarantees import verdict_lines
from quorker_sim.cluster.stories.narration.summary import Told
from quorker_sim.runner.narrated import told
from quorker_sim.scenario_files.scenario import Scenario
from quorker_sim.world.stuck import Hang


def without_story(report: RunReport, *reason: str) -> Told:
    return Told(report, "", [*reason])


def retold(report: RunReport, repeat: Callable[[Scenario, Case], Told] = told) -> Told:
    """Repeat a failed run for its story. The caller plants its bug, if it had one."""
    violation = report.violation
    if violation is None or isinstance(violation, Hang):
        return without_story(report)
    again = repeat(Scenario("", report.case), report.case)
    if again.report.violation is None or again.report.violation.oracle != violation.oracle:
        return without_story(
            report, "The run has no story, because it ended differently when it was repeated."
        )
    return again


def failure_story(run: Told) -> list[str]:
    violation = run.report.violation
    assert violation is not None
    verdict = verdict_lines(violation.oracle, run.breach or violation.detail)
    return [*verdict, "", *run.lines] if run.lines else verdict
