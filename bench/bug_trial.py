"""Runs the seeds of one simulation for bug_search.py, and prints each trial as a line of JSON.

This file also runs on the last release, so it uses only the public API.
"""

import json
import re
import sys
import time
import warnings
from pkgutil import resolve_name
from typing import Any, NamedTuple

from quorker_sim import Simulation, SimulationWarning


class Budget(NamedTuple):
    """A trial ends after `failures` or `seeds`. Without any failure, it goes on to `seeds_max`."""

    failures: int
    seeds: int
    seeds_max: int


def trial(simulation: Simulation, first_seed: int, budget: Budget, symptom: str) -> dict[str, Any]:
    """Count the runs whose violation matches the pattern `symptom`."""
    began, runs, failures = time.process_time(), 0, []
    while len(failures) < budget.failures and runs < (budget.seeds if failures else budget.seeds_max):
        violation = simulation.run(first_seed + runs).violation
        runs += 1
        if violation is not None and re.search(symptom, str(violation)):
            failures.append({"runs": runs, "seconds": time.process_time() - began, "text": str(violation)})
    seconds = time.process_time() - began
    return {"first_seed": first_seed, "runs": runs, "seconds": seconds, "failures": failures}


def main(simulation: str, path: list[str], first_seeds: list[int], budget: list[int], symptom: str) -> None:
    sys.path[:1] = path
    warnings.simplefilter("ignore", SimulationWarning)
    found = resolve_name(simulation)
    found.run(first_seeds[0])  # The first run imports modules, which is not measured.
    for first_seed in first_seeds:
        print(json.dumps(trial(found, first_seed, Budget(*budget), symptom)))


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
