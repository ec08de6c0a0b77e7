"""`quorker sim ls` and `keys` list the shipped scenarios, and the words of scenario files."""

import re
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from itertools import zip_longest
from typing import Annotated, Final

from quorker.cli.output import print_json, print_table
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK
from quorker_sim.cases.fault_table import KINDS
from quorker_sim.cases.faults import Point
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.files.key_listing import (
    NOTES,
    Section,
    common_sections,
    deployment_sections,
    sections,
)
from quorker_sim.cluster.files.real_processes import obstacles
from quorker_sim.commands.replay import Output
from quorker_sim.scenario_files.scenario import Scenario, load, shipped
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.workloads.profiles import PROFILES
from quorker_sim.world.violation import plain_name
from quorker_sim.world.warning import printed_warnings

SCREEN_COLUMNS: Final = 80


@printed_warnings()
def ls(
    *,
    everything: Annotated[
        bool, option("Also list the test cases and the parts of the search.", "--all", negative="")
    ] = False,
    output: Output = "table",
) -> int:
    """List the shipped scenarios with `[cluster]`, which predict what a deployment does.

    `--all` adds the test cases, which are the files without `[cluster]`, and says which files run
    on real processes. It also lists oracles, profiles, faults, operations, crash points and
    mutants. A mutant is a bug that `--mutant` plants on purpose. JSON always has everything.
    """
    loaded = {path.stem: load(path) for path in shipped()}
    deployments = {name: each for name, each in loaded.items() if isinstance(each.case.subject, Deployment)}
    if output == "table" and not everything:
        _print_deployments(deployments)
        return EXIT_OK
    scenarios = deployments | loaded
    hindered = {name: obstacles(scenario) for name, scenario in scenarios.items()}
    if output != "table":
        document = {
            "scenarios": {name: scenario.description for name, scenario in scenarios.items()},
            "real_processes": {
                name: {"runs": not found, "obstacles": found} for name, found in hindered.items()
            },
            "profiles": {name: asdict(profile) for name, profile in PROFILES.items()},
            "faults": list(map(str, KINDS)),
            "operations": list(map(str, OpKind)),
            "points": list(map(str, Point)),
            "oracles": ORACLES,
            "mutants": {name: mutant.wrong for name, mutant in MUTANTS.items()},
        }
        print_json(document, output)
        return EXIT_OK
    rows = [
        (
            name,
            "deployment" if name in deployments else "test case",
            each.expect.outcome.value,
            "no" if hindered[name] else "yes",
            _first_sentence(each.description),
        )
        for name, each in scenarios.items()
    ]
    print_table(("SCENARIO", "KIND", "EXPECTED", "REAL PROCESSES", "WHAT HAPPENS"), rows)
    print("\nA test case has no [cluster], and does not predict what your cluster will do.\n")
    reasons = [(name, "; ".join(dict.fromkeys(found.values()))) for name, found in hindered.items() if found]
    print_table(("ONLY SIMULATED", "BECAUSE"), reasons)
    print()
    print_table(("ORACLE", "CHECKS"), [(plain_name(name), checks) for name, checks in ORACLES.items()])
    print()
    print(f"profiles:   {', '.join(PROFILES)}")
    print(f"faults:     {', '.join(KINDS)}")
    print(f"operations: {', '.join(OpKind)}")
    print(f"points:     {', '.join(Point)}")
    print()
    print_table(("MUTANT", "WHAT IS WRONG"), [(name, mutant.wrong) for name, mutant in MUTANTS.items()])
    return EXIT_OK


def _print_deployments(scenarios: Mapping[str, Scenario]) -> None:
    width = SCREEN_COLUMNS - max(map(len, scenarios)) - 2
    rows: list[tuple[str, str]] = []
    for name, scenario in scenarios.items():
        rows += zip_longest([name], textwrap.wrap(_first_sentence(scenario.description), width), fillvalue="")
    print_table(("SCENARIO", "WHAT HAPPENS"), rows)
    print(f"\nTo replay a scenario: quorker sim replay {rows[0][0]}")
    print("For test cases, oracles and mutants: quorker sim ls --all")


def _first_sentence(text: str) -> str:
    return re.split(r"(?<=[.?!]) ", " ".join(text.split()), maxsplit=1)[0]


@printed_warnings()
def keys(
    *,
    everything: Annotated[
        bool, option("Also list the rare keys, and those of files without `[cluster]`.", "--all", negative="")
    ] = False,
    output: Output = "table",
) -> int:
    """List the keys of a scenario file, with their defaults and meanings."""
    of_deployments = [*deployment_sections()]
    others = [*sections()]
    if output != "table":
        document = {
            "notes": NOTES,
            "sections": [*map(asdict, others)],
            "cluster": [*map(asdict, of_deployments)],
        }
        print_json(document, output)
        return EXIT_OK
    print("\n".join(NOTES))
    if everything:
        _print_sections(of_deployments)
        print("\nA file without [cluster] is a test case of the search, and has these keys.")
        _print_sections(others)
    else:
        common, special = common_sections()
        _print_sections(common)
        print(f"\nFor an App and for lessons: {', '.join(special)}")
        print("For these, and for saved failures and your own simulations: quorker sim keys --all")
    return EXIT_OK


def _print_sections(sections: Sequence[Section]) -> None:
    for section in sections:
        print(f"\n{section.title}\n{section.meaning}".rstrip())
        print_table(section.heads, section.rows)
