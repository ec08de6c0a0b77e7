"""Lays out a failure for all `sim` commands."""

from __future__ import annotations

from collections.abc import Sequence

from quorker_sim.cases.case import RunReport
from quorker_sim.runs.reports import consequences_in


def failure_lines(
    heading: str,
    report: RunReport,
    *,
    story: Sequence[str] = (),
    raised: str = "",
    commands: Sequence[str] = (),
) -> list[str]:
    """Return the lines about a failed run. `raised` is its traceback, and `commands` repeat it."""
    consequences = consequences_in(report.case, report.violation)
    return [heading, *story, *consequences, *raised.splitlines(), *(f"  {each}" for each in commands)]
