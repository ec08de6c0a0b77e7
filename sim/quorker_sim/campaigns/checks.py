"""Implements the campaigns `check`, which tries all states of a small Raft cluster, and
`check-determinism`."""

from dataclasses import asdict
from typing import Annotated, Final

from quorker.cli.output import print_json, print_result
from quorker.cli.values import check_range, option
from quorker.isolation.not_tested import require_assertions
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.campaigns.exhaustive.search import STATES_MAX, Scope, search
from quorker_sim.cases.case import Case
from quorker_sim.commands.replay import Bug, Output, Source, WhichRun, warn_unused, with_bug
from quorker_sim.runner import determinism
from quorker_sim.workloads.profiles import PROFILES

SEEDS: Final = 3  # `check-determinism` runs this many seeds of each profile.
COUNT_MAX: Final = 7
"""The most members, elections, proposals or crashes that `check` accepts. A larger exhaustive
search could not finish."""


def check(
    *,
    voters: Annotated[int, option("The number of members in the searched cluster.")] = 3,
    elections: Annotated[int, option("How many elections a history may have.")] = 1,
    proposals: Annotated[int, option("How many proposals a history may have.")] = 1,
    crashes: Annotated[int, option("How many crashes a history may have.")] = 1,
    instant_writes: Annotated[bool, option("Finish each write at once, which leaves fewer states.")] = False,
    max_states: Annotated[int, option("Give up after this many states.")] = STATES_MAX,
    mutant: Bug = "",
    output: Output = "table",
) -> int:
    """Try every order of messages, disk writes and crashes in a small cluster of real Raft cores.

    The defaults make about 32,000 states, and each further election, proposal or crash multiplies
    that number. Exit code 1 means that a state is unsafe, or that the search gave up.
    """
    for name, value, low, high in (
        ("--voters", voters, 1, COUNT_MAX),
        ("--elections", elections, 1, COUNT_MAX),
        ("--proposals", proposals, 0, COUNT_MAX),
        ("--crashes", crashes, 0, COUNT_MAX),
        ("--max-states", max_states, 1, 10**9),
    ):
        if not low <= value <= high:
            raise InvalidInput(f"{name} is {value}: give a number from {low} to {high:,}")
    require_assertions()
    with with_bug(mutant):
        result = search(Scope(voters, elections, proposals, crashes, instant_writes), max_states)
    if output != "table":
        print_json(asdict(result), output)
    elif result.violation:
        print(f"These steps end in an unsafe state: {result.violation.partition(': ')[2]}.\n")
        for number, step in enumerate(result.steps, start=1):
            print(f"{number:3}. {step}")
    elif result.is_complete:
        print(f"All {result.states:,} states are safe.")
    else:
        print(f"Gave up after {result.states:,} safe states. Search a smaller scope, or raise --max-states.")
    return EXIT_OK if result.is_complete else EXIT_REFUSED


def check_determinism(
    source: Source = None,
    /,
    *,
    which: WhichRun = WhichRun(),
    seeds: Annotated[
        int | None, option(f"Seeds of each profile, if no run is named. Default: {SEEDS}.")
    ] = None,
    output: Output = "table",
) -> int:
    """Repeat simulated runs with several hash seeds, and compare their events.

    Exit code 1 means that a run differs. The output names the first event that differs.
    """
    cases = _cases(source, which, seeds)
    environments = determinism.everywhere()
    differences = determinism.check(cases, environments)
    names = [each.name for each in environments]
    found = [asdict(each) for each in differences]
    counts = f"{len(cases)} runs in each of {len(environments)} environments, {len(differences)} differences"
    document = {"cases": len(cases), "places": names, "differences": found}
    lines = [line for each in (*names, *differences, counts) for line in str(each).split("\n")]
    print_result(output, document, *lines)
    return EXIT_REFUSED if differences else EXIT_OK


def _cases(source: str | None, which: WhichRun, seeds: int | None) -> dict[str, Case]:
    if source is not None or which.seed is not None:
        warn_unused("one run is named", seeds=seeds)
        return {source or which.name(None): which.case(source)}
    check_range("--seeds", seeds, 1)
    names = PROFILES if which.profile is None else [which.profile]
    runs = [WhichRun(seed=seed, profile=name) for name in names for seed in range(seeds or SEEDS)]
    return {each.name(None): each.case(None) for each in runs}
