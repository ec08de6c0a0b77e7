"""Compares simulated runs with real processes, on generated files with `[cluster]`.

It prints one line for each file, and keeps each file with its output. It then puts three former
faults of the simulator back, and counts the files in which the comparison finds them.
"""

import argparse
import sys
import tempfile
import warnings
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import patch

import tomli_w
from hypothesis import HealthCheck, Phase, given, seed, settings

from quorker_jepsen_like.real.deployments.conclusions import compare
from quorker_jepsen_like.real.deployments.run import run_deployment
from quorker_sim import SimulationWarning, deployments, run
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.deployment.run import DeploymentRun
from quorker_sim.deployment.unplanned import UnplannedEvents
from quorker_sim.scenario_files.scenario import load


def generated(count, first=0):
    """Return `count` files. Hypothesis often varies its last example, so every tenth is taken."""
    files = []

    @seed(first)
    @settings(
        max_examples=10 * count,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(deployments())
    def collect(file):
        files.append(file)

    collect()
    return files[9::10]


@contextmanager
def with_troubles(**changes):
    """Give deployments some troubles of the search, and turn the oracle off that would notice."""
    usual = DeploymentRun.settings_of
    with (
        patch.object(DeploymentRun, "settings_of", lambda *given: replace(usual(*given), **changes)),
        patch.object(UnplannedEvents, "check", lambda *_: None),
    ):
        yield lambda case: case


@contextmanager
def without_shutdown_timeout():
    yield partial(with_jobs, grace_ms=50)


FORMER_FAULTS = {
    "a restarted worker keeps its name": (partial(with_troubles, reuses_names=True), {"kill", "power-cut"}),
    "the operator makes more changes": (
        partial(with_troubles, tests_changes=True),
        {"add-member", "remove-member", "replace-member"},
    ),
    "a stopping worker does not wait": (without_shutdown_timeout, {"sigterm"}),
}


def is_noticed(name, scenario, real):
    """Return whether the simulator disagrees with the real run if it has this fault again."""
    with FORMER_FAULTS[name][0]() as changed:
        faulty = replace(scenario, case=changed(scenario.case))
        return compare(faulty, run(faulty), real).seed is None


def try_file(path, words):
    """Return how the two runs compare, and the former faults that this file shows."""
    warnings.simplefilter("ignore", SimulationWarning)
    scenario = load(path)
    if violation := run(scenario).violation:
        return f"FAILS in the simulator: {violation}", []
    with path.with_suffix(".txt").open("w") as output:
        try:
            outcome = run_deployment(scenario, 0, partial(print, file=output, flush=True))
        except Exception as error:  # noqa: BLE001
            return f"FAILS on real processes: {error!r}", []
    if broken := [each for each in outcome.wrong if not each.startswith("not tested")]:
        return f"FAILS on real processes: {broken}", []
    if outcome.comparison.seed is None:
        return f"DISAGREES: {outcome.comparison.words}", []
    shown = [
        name
        for name, (_, needs) in FORMER_FAULTS.items()
        if needs & words and is_noticed(name, scenario, outcome.real)
    ]
    return "agrees" if outcome.comparison.seed == 0 else "agrees with another seed", shown


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=60)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    folder, files = (
        Path(tempfile.mkdtemp(prefix="quorker-deployments-")),
        generated(options.files, options.seed),
    )
    paths = [folder / f"{number}.toml" for number in range(len(files))]
    for path, file in zip(paths, files, strict=True):
        path.write_text(tomli_w.dumps(file))
    words = [{line["kind"] for line in file["plan"]} for file in files]
    verdicts, found = Counter(), Counter(dict.fromkeys(FORMER_FAULTS, 0))
    with ProcessPoolExecutor(options.jobs, get_context("spawn")) as pool:
        for path, kinds, (verdict, shown) in zip(paths, words, pool.map(try_file, paths, words), strict=True):
            print(f"{path} ({', '.join(sorted(kinds))}): {verdict}", flush=True)
            verdicts[verdict.partition(":")[0]] += 1
            found.update(shown)
    for verdict, count in verdicts.most_common():
        print(f"{count} of {len(files)}: {verdict}")
    for name, count in found.items():
        print(f"{count} of {len(files)} notice it if {name}")
    return int(not all(verdict.startswith("agrees") for verdict in verdicts))


if __name__ == "__main__":
    sys.exit(main())
