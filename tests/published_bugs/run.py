"""Installs old versions of libraries, and checks that default settings find their published bugs.

    python -m tests.published_bugs.run [NAME ...]

docs/simulate/bugs-found.md has the results, and this campaign also runs the example of that page.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.project.test_simulation_guides import run_guide
from tests.published_bugs.catalogue import BUGS, HERE, installed

CPU_SECONDS, SEEDS_OF_FIX = 30, 100
SEARCH = """
import itertools, sys, time, catalogue, simulations
name, seeds_max, seconds = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
seeds = itertools.takewhile(lambda _: time.process_time() < seconds, range(seeds_max))
simulation, second_bug = getattr(simulations, name), catalogue.SECOND_BUGS.get(name)

def shows_second_bug(seed):
    failure = simulation.search([seed]).failure
    if is_shown := failure is not None and second_bug in str(failure.violation):
        print(f"{name}: seed {seed} shows the second bug: {failure.violation}", file=sys.stderr)
    return is_shown

search = simulation.search(itertools.filterfalse(shows_second_bug, seeds) if second_bug else seeds)
failure, spent = search.failure, f"{time.process_time():.1f} CPU s"
print(f"fails at seed {failure.case.seed}, {spent}: {failure.violation}" if failure else f"passes {search}, {spent}")
"""


def search(words, seeds):
    name, *packages = words.split()
    command = [sys.executable, "-c", SEARCH, name, str(seeds), str(CPU_SECONDS)]
    environment = os.environ | {"PYTHONPATH": installed(*packages)}
    result = subprocess.check_output(command, cwd=HERE, env=environment, text=True).strip()
    print(f"{words}: {result}", flush=True)
    return result


def is_found(name):
    broken, symptom, fixed = BUGS[name]
    has_failed = re.match(f"fails .*{symptom}", search(broken, 10**6))
    return (not fixed or re.match("passes (?!.*not tested)", search(fixed, SEEDS_OF_FIX))) and has_failed


def main(names):
    if wrong := [name for name in names or BUGS if not is_found(name)]:
        return f"not as expected: {', '.join(wrong)}"
    if not names:
        os.environ["PYTHONPATH"] = installed("redis==4.5.1")
        with tempfile.TemporaryDirectory() as folder:
            run_guide("simulate/bugs-found.md", Path(folder), "A cancelled command answers the next caller")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
