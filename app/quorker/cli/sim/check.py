"""`quorker sim check` searches all states of a small Raft cluster."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import asdict
from typing import Annotated, Final

from quorker.cli.output import print_json
from quorker.cli.sim.runs import Bug, Output
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.exhaustive.search import STATES_MAX, Scope, search
from quorker_sim.mutants.catalogue import mutant_named
from quorker_sim.mutants.mutant import planted

COUNT_MAX: Final = 7
"""No search with more members, elections, proposals or crashes could finish."""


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

    Exit code 1 means that a state is unsafe, or that the search gave up.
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
    with planted(mutant_named(mutant, "--mutant")) if mutant else nullcontext():
        result = search(Scope(voters, elections, proposals, crashes, instant_writes), max_states)
    if output != "table":
        print_json(asdict(result), output)
    elif result.violation:
        for number, step in enumerate(result.steps, start=1):
            print(f"{number:3}. {step}")
        print(f"Violation of {result.violation}.")
    elif result.is_complete:
        print(f"All {result.states:,} states are safe.")
    else:
        print(f"Gave up after {result.states:,} safe states. Search a smaller scope, or raise --max-states.")
    return EXIT_OK if result.is_complete else EXIT_REFUSED
