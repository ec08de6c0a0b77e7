"""Finds the conditions of the core that decide nothing in any run.

A condition *decides* when a run would go another way without it: a guard leaves, an `if` skips its
body, or one operand of `and` or `or` settles the result alone. A mistake in a condition that never
decides cannot show, however often its line runs and however good the oracles are.

The conditions are the switches that `mutations` compiles for dropped conditions.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from importlib import import_module
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.campaigns.score.measure import RAFT_RUNS, in_forks
from quorker_sim.campaigns.score.mutations import Mutation, Switches, generate, switchable
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import seed_line
from quorker_sim.verification.instrument import functions_in, parse
from quorker_sim.workloads.profiles import PROFILES, expand

JOB_STORE: Final = "jobs/"
REST: Final = "the rest"
FLOORS: Final = {JOB_STORE: 90, "raft/": 78, "member/": 68, "disk/": 68, "wire/": 52, REST: 84}
"""This percentage of the conditions of each part must decide something with the default seeds."""
STORE_RUNS: Final = 50
"""The profile `store` runs this many times more seeds, because it has the most to decide."""


@dataclass(frozen=True, slots=True)
class Reach:
    """Counts the conditions whose file begins with `part`, and those that decided something."""

    part: str
    conditions: int
    decided: int

    @property
    def percent(self) -> float:
        return 100 * self.decided / self.conditions


def conditions(prefixes: tuple[str, ...] = ("",)) -> list[Mutation]:
    """Return the conditions of the core whose names begin with one of the prefixes. Their
    `function` includes the class."""
    found = [each for each in generate(prefixes) if each.change.endswith(("always True", "always False"))]
    return [replace(each, function=_functions(each.file)[int(each.name.split(":")[1])]) for each in found]


@cache
def _functions(file: str) -> dict[int, str]:
    """Return the name of the innermost function for each line of a file."""
    return {
        line: name
        for name, function in functions_in(parse(file))
        for line in range(function.lineno, (function.end_lineno or 0) + 1)
    }


def decided_by(switches: Switches, run: Callable[[], object]) -> set[str]:
    """Call `run`, and return the names of the conditions that decided something in it."""
    switches.effects = Counter()
    run()
    return {name for name, count in switches.effects.items() if count}


def undecided(watched: Sequence[Mutation], profiles: Sequence[str], seeds: int, jobs: int) -> list[Mutation]:
    """Return the conditions that decide nothing in the first seeds of these profiles. Raises
    `InvalidInput` if a run fails, because it then ends early."""
    if any(PROFILES[name].real for name in profiles):
        import_module("quorker_sim.workloads.jobs_on_stack.run")  # Otherwise each fork would import it.
    decided: set[str] = set()
    with switchable(watched) as switches:
        for profile, found in in_forks(partial(_run_seeds, switches, seeds), profiles, jobs):
            if not isinstance(found, set):
                command = found or f"quorker sim fuzz --profile {profile}"
                raise InvalidInput(f"a run fails, so it cannot be measured. Fix it first: {command}")
            decided |= found
    return [each for each in watched if each.name not in decided]


def _run_seeds(switches: Switches, seeds: int, name: str) -> set[str] | str:
    """Return the conditions that decide something, or the command that repeats a failed run."""
    profile = PROFILES[name]
    if profile.store_alone:
        seeds *= STORE_RUNS
    elif not profile.jobs:
        seeds *= RAFT_RUNS
    for seed in range(seeds):
        if run_case(expand(seed, profile)).violation:
            return seed_line(seed, name)
    return {name for name, count in switches.effects.items() if count}


def reach_of(watched: Sequence[Mutation], missed: Sequence[Mutation]) -> list[Reach]:
    """Return the counts for each folder or module at the top of the core."""
    total, lacking = (Counter(_part(each) for each in group) for group in (watched, missed))
    return [Reach(part, count, count - lacking[part]) for part, count in sorted(total.items())]


def _part(condition: Mutation) -> str:
    return "".join(condition.file.partition("/")[:2])


def by_floor(parts: Sequence[Reach]) -> list[Reach]:
    """Return the counts for each key of `FLOORS`, which adds up the small parts."""
    total = Counter[str]()
    decided = Counter[str]()
    for each in parts:
        part = each.part if each.part in FLOORS else REST
        total[part] += each.conditions
        decided[part] += each.decided
    return [Reach(part, total[part], decided[part]) for part in FLOORS if total[part]]


def fewest_reaching[T](decided: Mapping[T, Collection[str]]) -> list[T]:
    """Return a few runs in which all conditions decide that decide in any of the given runs. Each
    next run is the one that adds the most."""
    left = set[str]().union(*decided.values())
    chosen = list[T]()
    while left:
        chosen.append(max(decided, key=lambda run: len(left.intersection(decided[run]))))
        left.difference_update(decided[chosen[-1]])
    return chosen
