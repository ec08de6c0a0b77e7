"""Notices when a saved failure no longer repeats the execution that showed its bug.

A scenario fixes the faults and requests, but a later core may send other messages at other times.
The run may then pass without ever reaching the bug, and a regression test would test nothing. So a
saved failure records its version and its digest, in the table `[found]`.
"""

import re
import warnings
from collections.abc import Sequence
from typing import Final

from quorker_core.version import VERSION
from quorker_sim.cases.report import RunReport, is_own_failure
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.scenario_files.heading import DESCRIPTION_OF_0_4, Found
from quorker_sim.scenario_files.replay_tokens import code_hash
from quorker_sim.scenario_files.scenario import Scenario
from quorker_sim.world.violation import plain_name

BEFORE_0_10: Final = re.compile(r"0\.\d\.")
"""Matches the versions in which the random numbers of hosts did not follow the seed."""


class CourseChanged(UserWarning):
    """Warns that a saved failure passes, but may no longer reach its bug.

    A replay warns if both quorker's version and the execution differ from those in the file's table
    `[found]`. The JSON of `quorker sim run` and `replay` has the warning under `course`.
    """


def found_in(report: RunReport, profile: str = "") -> Found:
    """Return what a file records about its run. For a pass, that is only the version."""
    if report.violation is None:
        return Found(VERSION)
    missed = () if is_own_failure(report) else report.missed
    idle = tuple(f"plan[{position}]" for position in missed)
    return Found(
        VERSION, code_hash(report.case), report.digest, plain_name(report.violation.oracle), profile, idle
    )


def change_of_course(scenario: Scenario, report: RunReport) -> str:
    """Return a warning if this run of a saved failure may prove nothing, or else "".

    A fix changes the execution, so it is no reason to warn. The fix of a user's simulation leaves
    quorker's sources as they are. The fix of a bug in quorker changes them, but not their version.
    """
    found = scenario.found
    violation = report.violation
    if report.case.seed != scenario.case.seed:
        return ""
    if report.digest == found.digest and not _passes_with_other_numbers(found, report):
        return ""
    if not found.digest:
        if violation is not None or not DESCRIPTION_OF_0_4.match(scenario.description):
            return ""
        change = "was saved by quorker 0.4.0 or earlier, which did not record its execution"
    elif found.version == VERSION and (
        _is_bug_of_quorker(scenario) or found.sources in ("", code_hash(report.case))
    ):
        return ""
    else:
        change = (
            f"was saved by quorker {found.version} (sources {found.sources or 'unknown'}), and runs differently "
            f"with {VERSION} (sources {code_hash(report.case)})"
        )
    if violation is not None and plain_name(violation.oracle) == found.oracle:
        return f"{scenario.name} {change}, but it still {report.case.subject.breach_label(found.oracle)}"
    if mutant := scenario.expect.mutant:
        return (
            f"{scenario.name} {change}. It may no longer reach its bug. Renew the file with `quorker sim shrink "
            f"FILE --to FILE --mutant {mutant}`. If that finds no failure, find the bug again, and replace the file"
        )
    warning = (
        f"{scenario.name} {change}. It may no longer reach its bug. To check, undo the fix and replay it. "
        f"If it fails then, renew the file with `quorker sim shrink FILE --to FILE`. If it passes, find the "
        f"failure again with {_search(scenario)}, and replace the file"
    )
    if _is_bug_of_quorker(scenario):
        return warning
    return f"{warning}. If the fix is in quorker itself, also delete the line `sources` from the new file"


def _passes_with_other_numbers(found: Found, report: RunReport) -> bool:
    """The digest cannot show this, because it leaves out what hosts store and say."""
    return report.violation is None and report.hosts_drew and bool(BEFORE_0_10.match(found.version))


def _is_bug_of_quorker(scenario: Scenario) -> bool:
    return not scenario.expect.mutant and scenario.case.subject.blames_quorker(scenario.found.oracle)


def warn_of_another_course(scenario: Scenario, report: RunReport) -> None:
    """Issue `CourseChanged` if a saved failure passes, but may no longer reach its bug."""
    if report.violation is None and (change := change_of_course(scenario, report)):
        warnings.warn(change, CourseChanged, stacklevel=3)


def warn_of_other_sources(change: str, report: RunReport) -> None:
    """Issue `CourseChanged` if a replay token passes, and `case_of` has returned a warning."""
    if report.violation is None and change:
        warnings.warn(f"{change}, and miss its bug. Undo the fix to check that", CourseChanged, stacklevel=3)


def lost_faults(scenario: Scenario, reports: Sequence[RunReport], *, has_trapped: bool) -> str:
    """Return a warning if a fault of a saved failure has struck in none of these runs, or else "".
    Faults that did not strike in the failure itself are left out."""
    lost = [
        f"the {fault.kind} of plan[{position}]"
        for position, fault in enumerate(scenario.case.plan)
        if f"plan[{position}]" not in scenario.found.idle and all(position in each.missed for each in reports)
    ]
    if scenario.case.traps and not has_trapped:
        lost.append("the crashes of `traps`")
    if not lost:
        return ""
    return (
        f"{scenario.name} may no longer reach its bug, because {' and '.join(lost)} struck in none of "
        f"{len(reports)} runs. Undo the fix, find the failure again with {_search(scenario)}, and replace the "
        f"file. If the fix has removed the step at which a fault struck, delete the file"
    )


def _search(scenario: Scenario) -> str:
    if isinstance(subject := scenario.case.subject, UsersSimulation):
        simulation = subject.simulation
        return f"`quorker sim test {simulation}`" if ".py" in simulation else "`simulation.search()`"
    profile = scenario.found.profile
    return f"`quorker sim fuzz --profile {profile}`" if profile else "`quorker sim verify`"
