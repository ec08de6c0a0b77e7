"""Tells a failure of quorker's own cluster: the verdict, and then the steps that led to it."""

from __future__ import annotations

from quorker_sim.cases.blame import breach_label, verdict_lines
from quorker_sim.cases.case import RunReport
from quorker_sim.experiments.narration.summary import Told, tell_failure
from quorker_sim.world.stuck import Hang


def without_story(report: RunReport, *reason: str) -> Told:
    return Told(report, report.violation.detail if report.violation else "", [*reason])


def retold(report: RunReport, *, full: bool = False) -> Told:
    """Repeat a failed run for its story. The caller plants its bug, if it had one."""
    violation = report.violation
    if violation is None or isinstance(violation, Hang):
        return without_story(report)
    told = tell_failure(report.case, breach_label(violation.oracle), full=full)
    if told.report.violation is None or told.report.violation.oracle != violation.oracle:
        return without_story(
            report, "The run has no story, because it ended differently when it was repeated."
        )
    return told


def failure_story(told: Told) -> list[str]:
    violation = told.report.violation
    assert violation is not None
    verdict = verdict_lines(violation.oracle, told.breach)
    return [*verdict, "", *told.lines] if told.lines else verdict
