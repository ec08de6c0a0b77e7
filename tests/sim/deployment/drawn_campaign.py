"""Checks what the simulator says about generated files, and compares some with real processes.

It prints one line for each file, and keeps each file with its story.
"""

import argparse
import sys
import tempfile
import warnings
from collections import Counter
from pathlib import Path

import tomli_w

from quorker_sim import SimulationWarning
from quorker_sim.cluster.files.real_processes import obstacles
from quorker_sim.scenario_files.scenario import parse
from tests.jepsen_like.drawn_deployments import try_file
from tests.sim.deployment.conclusion_checks import checked
from tests.sim.deployment.drawn_files import drawn_file

PASSES = "passes"


def verdict_of(number, folder, *, compares):
    file = drawn_file(number)
    path = folder / f"{number}.toml"
    path.write_text(tomli_w.dumps(file))
    try:
        ending, problems, story = checked(file)
    except Exception as error:  # noqa: BLE001
        return f"FAILS with an error: {error!r}"
    path.with_suffix(".story").write_text(story)
    if problems:
        return f"FAILS in the {problems[0]}"
    if compares:
        verdict, _ = try_file(path, set())
        return verdict
    return f"{PASSES}: {ending}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=500)
    parser.add_argument("--start", type=int, default=0, help="the number of the first file")
    parser.add_argument("--processes", type=int, default=0, help="how many also run on real processes")
    options = parser.parse_args()
    warnings.simplefilter("ignore", SimulationWarning)
    folder = Path(tempfile.mkdtemp(prefix="quorker-conclusions-"))
    verdicts = Counter()
    compared = 0
    for number in range(options.start, options.start + options.files):
        compares = compared < options.processes and not obstacles(parse(drawn_file(number)))
        compared += compares
        verdict = verdict_of(number, folder, compares=compares)
        print(f"{folder / f'{number}.toml'}: {verdict}", flush=True)
        verdicts[verdict.partition(":")[0]] += 1
    for verdict, count in verdicts.most_common():
        print(f"{count} of {options.files}: {verdict}")
    return int(not verdicts or not all(verdict.startswith((PASSES, "agrees")) for verdict in verdicts))


if __name__ == "__main__":
    sys.exit(main())
