"""Defines the results that `quorker doctor` prints, and compares measurements with their
thresholds."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from quorker.admin.text import count_text
from quorker.cli.output import Columns, Format, print_line, print_note, print_rows

Result: TypeAlias = Literal["ok", "warning", "error", "plan"]


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check of `quorker doctor`. `remedy` is empty if the check passed. If the
    result shows a problem that the cluster itself reports (a `Finding`), `code` is the code of that
    finding. The rows of a plan have the result "plan", and either a fact in `found` or a step in
    `remedy`."""

    result: Result
    check: str
    found: str
    remedy: str = ""
    code: str = ""


COLUMNS: Final[Columns[CheckResult]] = {
    "RESULT": lambda row: row.result,
    "CHECK": lambda row: row.check,
    "FOUND": lambda row: row.found + (row.remedy and f": {row.remedy}") + (row.code and f" [{row.code}]"),
}


def judged(
    check: str, found: str, value: float, warning: float, error: float, remedy: str, *, low: bool = False
) -> CheckResult:
    """Return an ok, warning or error result by comparing `value` with the thresholds `warning` and
    `error`. High values are bad, unless `low` is set."""
    sign = -1 if low else 1
    if sign * value > sign * error:
        return CheckResult("error", check, found, remedy)
    if sign * value > sign * warning:
        return CheckResult("warning", check, found, remedy)
    return CheckResult("ok", check, found)


def print_results(output: Format, checks: Sequence[CheckResult]) -> bool:
    """Print the results of the checks and a summary. Return whether any check found an error."""
    plan = [each for each in checks if each.result == "plan"] if output == "table" else []
    print_rows(output, [each for each in checks if each not in plan], COLUMNS)
    if plan:
        print_line("")
        print_line("PLAN")
    for each in plan:
        print_line(each.found or f"  {each.check}: {each.remedy}")
    results = [each.result for each in checks]
    errors = results.count("error")
    warnings = results.count("warning")
    if errors or warnings:
        print_note(f"{count_text(errors, 'error')}, {count_text(warnings, 'warning')}")
    return errors > 0
