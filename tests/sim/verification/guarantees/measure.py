"""Measures which profiles test each guarantee, and what a run of each source costs.

    python -m tests.sim.verification.guarantees.measure [costs] [T3 ...]

A profile belongs to a guarantee if its runs exercise the guarantee, and if it finds one of the
guarantee's planted bugs within `SECONDS` of CPU time. The bugs take turns, one run each. A main
profile has `MAIN_SECONDS`. The results replace the lines `profiles` of `table.toml`, and
`costs.toml`. Without arguments, everything is measured.

If a guarantee needs the stack engine, a profile of stand-ins only has to find a bug.
"""

import json
import re
import sys
import time
from functools import cache
from itertools import count, cycle, takewhile

import tomli_w

from quorker_sim.cluster.cases.broken_guarantees import TABLE
from quorker_sim.cluster.cases.subjects import BareRaft, BuiltInApp, OnStack
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.guarantees.schedule import COSTS
from quorker_sim.verification.guarantees.sources import SourceKind, all_sources, source_named
from quorker_sim.verification.guarantees.table import GUARANTEES, selected
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.profiles import PROFILES

SECONDS, MAIN_SECONDS = 3, 60
SAMPLE_SECONDS = {SourceKind.SCENARIO: 0.1, SourceKind.CASE: 1, SourceKind.PROFILE: 8}
COSTS_HEADING = (
    "# The CPU milliseconds of one run. `make campaign RUN=guarantee-table ARGS=costs` measures them.\n"
)


def seeds_for(seconds):
    end = time.process_time() + seconds
    return takewhile(lambda _: time.process_time() < end, count())


@cache
def sample(name):
    """Return the mean cost of a source's runs without a bug, and the situations that they reach."""
    source, began = source_named(name), time.process_time()
    reports = [run_case(source.case(seed)) for seed in seeds_for(SAMPLE_SECONDS[source.kind])]
    assert not any(report.violation for report in reports), name
    cost_ms = round(1000 * (time.process_time() - began) / len(reports))
    return cost_ms, {situation for report in reports for situation in report.sometimes}


def layers_of(case):
    return (
        isinstance(case.subject, OnStack),
        isinstance(case.subject, BuiltInApp),
        not isinstance(case.subject, BareRaft),
    )


def bug_found(profile, guarantee):
    """Return the name of a bug of the guarantee that the profile finds, or None. Bugs come first
    if their own cases run the same code as the profile, and need few runs."""
    make, is_main = source_named(profile).case, profile in guarantee.mainly
    only_hunts = guarantee.real_code and not isinstance(make(0).subject, OnStack)
    if not (is_main or only_hunts or {*guarantee.situations} & sample(profile)[1]):
        return None
    layers, first_case = layers_of(make(0)), cache(lambda make: make(0))
    bugs = [bug for bug in MUTANTS.values() if guarantee.has_bug(bug)]
    bugs.sort(key=lambda bug: (layers_of(first_case(bug.case)) != layers, bug.budget))
    for seed, bug in zip(seeds_for(MAIN_SECONDS if is_main else SECONDS), cycle(bugs)):
        with planted(bug):
            violation = run_case(make(seed)).violation
        if violation and (violation.oracle in bug.oracles or guarantee.has_oracle(violation.oracle)):
            return bug.name
    return None


def measure_profiles(guarantee):
    found = {profile: bug for profile in PROFILES if (bug := bug_found(profile, guarantee))}
    print(
        guarantee.name, *(f"{profile} finds {bug}" for profile, bug in found.items()), sep="\n  ", flush=True
    )
    line = rf"(?ms)(^\[{guarantee.name}\]$.*?^profiles = )\[.*?\]"
    TABLE.write_text(re.sub(line, rf"\1{json.dumps([*found])}", TABLE.read_text(), count=1))


def main(words):
    run_case(source_named("api").case(0))  # The imports must not count as the cost of a source.
    if "costs" in words:
        costs = {source.name: sample(source.name)[0] for source in all_sources()}
        COSTS.write_text(COSTS_HEADING + tomli_w.dumps(costs))
    names = [word for word in words if word != "costs"]
    for guarantee in selected(names) if names else ():
        if not guarantee.command:
            measure_profiles(guarantee)


if __name__ == "__main__":
    main(sys.argv[1:] or ["costs", *GUARANTEES])
