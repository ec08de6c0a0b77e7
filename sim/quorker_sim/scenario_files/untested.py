"""Finds what the runs of a written scenario have left untested, although they passed.

A scenario that was drawn or saved has no author who could move a fault, and many of its faults miss
by chance. So only its `sometimes` is demanded.
"""

from collections.abc import Callable, Sequence

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.scenario_files.doubtful_cases import (
    missed_faults,
    missed_words,
)
from quorker_sim.scenario_files.formats import format_of
from quorker_sim.scenario_files.scenario import Scenario, is_handwritten, unreached


def mistakes_in(scenario: Scenario) -> list[str]:
    """Return the keys of a written scenario that do not do what they seem to say."""
    if scenario.written is None or not is_handwritten(scenario):
        return []
    case = scenario.case
    found = format_of(case).mistakes(case, scenario.guarantees)
    return [f"{scenario.name}.{each}" for each in found]


def misses(scenario: Scenario, reports: Sequence[RunReport]) -> list[str]:
    """Return the planned faults and the oracles that have acted in none of these runs. A single
    fault among several of its kind counts only if these are all the runs of the scenario."""
    if not is_handwritten(scenario) or any(each.violation for each in reports):
        return []
    are_all = len(reports) >= scenario.seeds
    found = format_of(scenario.case).misses(reports, are_all=are_all)
    return found + _unmet(reports) if are_all else found


def untested(scenario: Scenario, reports: Sequence[RunReport]) -> list[str]:
    """Return all that these runs of the scenario have left untested, or nothing if one failed."""
    if any(each.violation for each in reports):
        return []
    found = mistakes_in(scenario) + misses(scenario, reports)
    if len(reports) >= scenario.seeds:
        names = unreached(scenario, [*reports])
        found += [f"{scenario.name}.sometimes: no run reaches {name!r}" for name in names]
    return found


def untested_by_run(scenario: Scenario, report: RunReport, run: Callable[[Case], RunReport]) -> list[str]:
    """Return what one run has left untested. If it has missed something that only some seed of the
    scenario must reach, `run` gets the other seeds until one has reached it."""
    reports = [report]
    if found := untested(scenario, reports):
        return found
    for case in scenario.cases():
        if not _may_lack(scenario, reports):
            return []
        if case.seed != report.case.seed:
            reports.append(run(case))
    return untested(scenario, reports)


def _may_lack(scenario: Scenario, reports: list[RunReport]) -> bool:
    if any(each.violation for each in reports):
        return False
    has_missed = is_handwritten(scenario) and bool(missed_faults(reports, missed_words) or _unmet(reports))
    return has_missed or bool(unreached(scenario, reports))


def _unmet(reports: Sequence[RunReport]) -> list[str]:
    demands = [each.demands for each in reports]
    texts = dict.fromkeys(text for each in demands for text in each)
    return [text for text in texts if not any(each.get(text) for each in demands)]
