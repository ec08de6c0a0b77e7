"""`quorker sim pairs` reports which features of a job have met in simulated runs."""

from __future__ import annotations

from typing import Annotated, Final

from quorker.cli.output import print_json, print_line, print_table
from quorker.cli.sim.fuzz import FuzzOptions
from quorker.cli.sim.runs import Output
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.campaign.pairs import OCCASIONS, Pairs, possible_pairs
from quorker_sim.cases.expansion import FEATURES, PROFILES, expand
from quorker_sim.cases.replay import seed_line

SHOWN_MAX: Final = 10


def pairs(
    *,
    seeds: Annotated[int, option("The most seeds of each profile.")] = 1000,
    start: Annotated[int, option("First seed.")] = 0,
    profile: Annotated[str, option("Profiles, separated by commas.")] = FEATURES.name,
    output: Output = "table",
) -> int:
    """Run seeds until every pair of job features has met, and report the pairs.

    Each pair must meet in one job, and in jobs that live through a snapshot, a restart and a change
    of leader. The exit code is 1 if a pair is missing, or if a run breaks a guarantee.
    """
    names = FuzzOptions(seeds=seeds, start=start, profile=profile).plan().profiles
    for name in names:
        if not PROFILES[name].jobs or PROFILES[name].real:
            raise InvalidInput(
                f"--profile {name!r} has no simulated clients of a job store: try {FEATURES.name}"
            )
    found, runs, failures = Pairs(), 0, list[str]()
    for seed, name in ((seed, name) for seed in range(start, start + seeds) for name in names):
        runs += 1
        if violation := found.run(expand(seed, PROFILES[name])).violation:
            failures.append(f"{violation.oracle}: {seed_line(seed, name)}")
        if not any(map(found.missing, OCCASIONS)):
            break
    missing = {occasion: found.missing(occasion) for occasion in OCCASIONS}
    if output == "table":
        _print_report(runs, missing, failures)
    else:
        print_json(
            {"runs": runs, "pairs": len(possible_pairs()), "missing": missing, "failures": failures}, output
        )
    return EXIT_REFUSED if failures or any(missing.values()) else EXIT_OK


def _print_report(runs: int, missing: dict[str, list[tuple[str, str]]], failures: list[str]) -> None:
    total = len(possible_pairs())
    print_line(f"Runs: {runs:,}. Pairs of features: {total:,}.")
    print_table(
        ("occasion", "met", "missing"),
        [(name, total - len(each), len(each)) for name, each in missing.items()],
    )
    for occasion, unmet in missing.items():
        for first, second in unmet[:SHOWN_MAX]:
            print_line(f"never {occasion}: {first} and {second}")
    for failure in failures:
        print_line(f"failed: {failure}")
