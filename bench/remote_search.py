"""Compares the runs per CPU second of searches on a Dask cluster and in local processes.

    python bench/remote_search.py [--seconds 300] [--rounds 1] [--searches fuzz test]

Both sides have two processes for runs. The cluster listens on loopback, and the CPU time of its
scheduler and workers counts. The exit code is 1 if a median ratio misses the goal.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from statistics import median

import psutil
from rounds import Round, measure_rounds, parser_of, table

ROOT = Path(__file__).resolve().parents[1]
sys.path.append(str(ROOT))

from tests.support.dask_cluster import DaskCluster

GOAL = 0.85
SEARCHES = {"fuzz": ["fuzz"], "test": ["test", "checkout_sim.py:fixed"]}


def cpu_seconds(servers: list[subprocess.Popen[bytes]]) -> float:
    """Return the time of our ended children, and of these servers with their ended children."""
    return sum(os.times()[2:4]) + sum(sum(psutil.Process(each.pid).cpu_times()[:4]) for each in servers)


def runs_per_cpu_second(words: list[str], project: Path, servers: list[subprocess.Popen[bytes]]) -> float:
    before = cpu_seconds(servers)
    printed = subprocess.check_output(
        [sys.executable, "-m", "quorker", "sim", *words, "-o", "json"], cwd=project
    )
    return json.loads(printed)["runs"] / (cpu_seconds(servers) - before)


def compare(words: list[str], folder: Path, *, is_local_first: bool) -> Round:
    project = shutil.copytree(ROOT / "examples/double_charge", folder / "project")

    def local() -> float:
        return runs_per_cpu_second([*words, "--jobs", "2"], project, [])

    def remote() -> float:
        with DaskCluster(folder) as cluster:
            cluster.add_workers("one", "two")
            return runs_per_cpu_second([*words, "--scheduler", cluster.address], project, cluster.processes)

    here, there = (local(), remote()) if is_local_first else (remote(), local())[::-1]
    return {"local runs per CPU s": here, "remote runs per CPU s": there, "ratio": there / here}


def main() -> int:
    parser = parser_of(__doc__, rounds=1)
    parser.add_argument("--seconds", type=int, default=300, help="the length of each search")
    parser.add_argument("--searches", nargs="+", choices=SEARCHES, default=[*SEARCHES])
    given = parser.parse_args()

    def measure(number: int, folder: Path) -> Round:
        time = ["--time", f"{given.seconds}s"]
        return {
            name: compare([*SEARCHES[name], *time], folder / name, is_local_first=number % 2 == 0)
            for name in given.searches
        }

    rounds = measure_rounds(given, measure)
    ratios = {name: median(each[name]["ratio"] for each in rounds) for name in given.searches}
    missed = [
        f"missed: {name} has {ratio:.2f}; the goal is {GOAL}"
        for name, ratio in ratios.items()
        if ratio < GOAL
    ]
    print("\n".join([*table(rounds), *missed]))
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
