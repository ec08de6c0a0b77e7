"""Names the sources of a campaign's runs, and says which guarantees each source tests.

* A shipped scenario tests the guarantees of the oracles that it names.
* An aimed case of the catalogue tests the guarantees of the mutants that it finds. A campaign
  runs the case without those bugs.
* A profile tests the guarantees that list it in the table.

A profile keeps its own name, and the others are called `scenario NAME` and `case NAME`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cache, partial
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.scenario_files.scenario import SHIPPED, SUFFIX, load, shipped
from quorker_sim.verification.guarantees.table import GUARANTEES, Guarantee
from quorker_sim.verification.mutants import deployments
from quorker_sim.verification.mutants.acknowledgements import results_and_backlog
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import Mutant
from quorker_sim.verification.mutants.promises import linked_jobs
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.workloads.trials.disks import DISRUPTIONS
from quorker_sim.workloads.trials.waits import suspended_twice

WAIT_TRIALS_MIN: Final = 8  # Their share of the time would be one run.
CASE_RUNS_MIN: Final[Mapping[object, int]] = {
    suspended_twice: WAIT_TRIALS_MIN,
    linked_jobs: 20,
    results_and_backlog: 4,
}
"""Has the cases of which a single run seldom shows a bug."""


class SourceKind(StrEnum):
    SCENARIO = "scenario"
    CASE = "case"
    PROFILE = "profile"


@dataclass(frozen=True, slots=True)
class Source:
    """Makes a case from a seed. Only a scenario has fixed `seeds`, and only an aimed case has
    `bugs`."""

    name: str
    kind: SourceKind
    case: Callable[[int], Case]
    guarantees: Sequence[Guarantee]
    seeds: range | None = None
    bugs: Sequence[Mutant] = ()
    runs_min: int = 1  # in a `verify` without a time limit

    def at_stake(self, report: RunReport) -> list[str]:
        """Return the guarantees that a run of this source could have broken. The situation alone
        is not enough, because another source may lack the code or the oracle of the guarantee."""
        return [each.name for each in self.guarantees if each.is_at_stake(report)]


@cache
def source_named(name: str) -> Source:
    kind, _, rest = name.partition(" ")
    if kind == SourceKind.SCENARIO:
        scenario = load(SHIPPED / f"{rest}{SUFFIX}")
        tested = [each for each in GUARANTEES.values() if any(map(each.has_oracle, scenario.guarantees))]
        seeds = range(scenario.case.seed, scenario.case.seed + scenario.seeds)
        return Source(
            name, SourceKind.SCENARIO, lambda seed: replace(scenario.case, seed=seed), tested, seeds
        )
    if kind == SourceKind.CASE:
        bugs = [bug for bug in MUTANTS.values() if bug.case.__name__ == rest]
        tested = [each for each in GUARANTEES.values() if any(map(each.has_bug, bugs))]
        runs_min = CASE_RUNS_MIN.get(bugs[0].case, 1)
        return Source(name, SourceKind.CASE, bugs[0].case, tested, bugs=bugs, runs_min=runs_min)
    tested = [each for each in GUARANTEES.values() if name in each.profiles]
    runs_min = 2 * len(DISRUPTIONS) if PROFILES[name].disk_trials else 1
    if PROFILES[name].wait_trials:
        runs_min = WAIT_TRIALS_MIN
    return Source(
        name, SourceKind.PROFILE, partial(expand, profile=PROFILES[name]), tested, runs_min=runs_min
    )


def first_source(guarantee: Guarantee) -> Source:
    """Return the case that is aimed at the production code of a simulated guarantee."""
    return source_named(f"{SourceKind.CASE} {MUTANTS[guarantee.mutant].case.__name__}")


def all_sources() -> list[Source]:
    scenarios = [f"{SourceKind.SCENARIO} {path.stem}" for path in shipped()]
    bugs = (bug for bug in MUTANTS.values() if not bug.equivalent and bug.area != deployments.AREA)
    cases = {f"{SourceKind.CASE} {bug.case.__name__}" for bug in bugs}
    return [source_named(name) for name in (*scenarios, *sorted(cases), *PROFILES)]


def sources_of(guarantees: Iterable[Guarantee]) -> list[Source]:
    names = {each.name for each in guarantees}
    return [source for source in all_sources() if any(each.name in names for each in source.guarantees)]
