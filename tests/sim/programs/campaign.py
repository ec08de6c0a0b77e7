"""The long forms of the tests of programs.

    python -m tests.sim.programs.campaign [PYTHON ...]

Each PYTHON is another interpreter with the test dependencies, whose digests must be the same.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.sim.programs import two_phase_commit
from tests.sim.programs.planted import BUGS, FIXED

ROOT = Path(__file__).parents[3]
SEEDS, DIGESTS = 200, 50
PASSING = {**FIXED, "two-phase commit": two_phase_commit.fixed}


def digests(seeds):
    return [
        f"{name} {seed} {each.run(seed).report.digest}"
        for name, each in FIXED.items()
        for seed in range(seeds)
    ]


def digests_elsewhere(seeds, hash_seed, python=sys.executable):
    code = f"from {__spec__.name} import digests; print(*digests({seeds}), sep='\\n')"
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.check_output([python, "-c", code], cwd=ROOT, env=environment, text=True).splitlines()


def main():
    for name, simulation in {**BUGS, "impatient participant": two_phase_commit.simulation}.items():
        failure = simulation.search(SEEDS).failure
        smallest = failure.shrink().case
        print(
            f"{name}: seed {failure.case.seed}, shrunk to {len(smallest.plan)} faults and {len(smallest.subject.custom)} requests"
        )
    for name, simulation in PASSING.items():
        print(f"{name}: {simulation.check(SEEDS)}")
    places = [(hash_seed, python) for python in (sys.executable, *sys.argv[1:]) for hash_seed in "123"]
    first, *others = (digests_elsewhere(DIGESTS, *place) for place in places)
    for place, found in zip(places[1:], others, strict=True):
        assert found == first, f"{place} differs in {sorted(set(found) - set(first))}"
    print(f"{len(first)} runs have the same digests in {len(places)} processes")


if __name__ == "__main__":
    main()
