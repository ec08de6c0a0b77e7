"""Compares quorker with other queues, and prints Markdown tables. Exits with 1 if a goal is missed.

    python bench/compare.py --rounds 1 --systems quorker-3 celery --workloads enqueue drain

docs/benchmarks.md describes the workloads. `store` and `trio` measure only quorker, whatever
`--systems` says. It needs Linux.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

import option_costs
from deployments import SYSTEMS, WORKLOADS, Deployment, Figures, programs_of
from member_protocol import FOLDER, Member
from report import report
from rounds import Round, in_turns, measure_rounds, parser_of
from run import cpu_seconds, find_leader, quorker_cluster
from servers import INSTALLED, CannotInstall

from quorker_jepsen_like.released import python_with

WHEEL: Final = FOLDER.parent / "tests/released/0.2.0/quorker-0.2.0-py3-none-any.whl"


def run_trio_jobs(members: list[Member], jobs: int) -> Figures:
    leader, _ = find_leader(members, patience=120)
    before = sum(cpu_seconds(members))
    per_second = leader.ask("whole", concurrency=64, count=jobs)["per_second"]
    return {"per_second": per_second, "cpu_us": (sum(cpu_seconds(members)) - before) / jobs * 1e6}


def compare_trio(folder: Path, scale: float) -> Round:
    """Let a cluster of each version take short turns, so that both see the same machine."""
    pythons = {"this version": sys.executable, "0.2.0": str(python_with(WHEEL))}
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(quorker_cluster(folder / name, python)) for name, python in pythons.items()
        ]
        turns = in_turns([partial(run_trio_jobs, each, max(64, int(2000 * scale))) for each in clusters], 6)
    return {
        name: {"trio": {figure: median(turn[figure] for turn in own) for figure in own[0]}}
        for name, own in zip(pythons, zip(*turns, strict=True), strict=True)
    }


def measure_round(given: argparse.Namespace, _: int, folder: Path) -> Round:
    found: Round = {}
    workloads = {name: run for name, run in WORKLOADS.items() if name in given.workloads}
    for name in dict.fromkeys(given.systems) if workloads else ():
        system, home = SYSTEMS[name], folder.absolute() / name
        home.mkdir()
        programs, began = programs_of(system, given.peers), time.monotonic()
        with ExitStack() as stack:
            deployment = Deployment(system, programs, home, given.scale, stack)
            found[name] = {workload: run(deployment) for workload, run in workloads.items()}
        print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    if "store" in given.workloads:
        count = int(20_000 * given.scale)
        found |= {
            name: {"store": option_costs.measure(job, count)} for name, job in option_costs.JOBS.items()
        }
    return found | (compare_trio(folder, given.scale) if "trio" in given.workloads else {})


def main() -> int | str:
    workloads = [*WORKLOADS, "store", "trio"]
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=[*SYSTEMS])
    parser.add_argument("--workloads", nargs="+", choices=workloads, default=workloads)
    parser.add_argument("--scale", type=float, default=1, help="factor for all sizes and time limits")
    parser.add_argument("--peers", type=Path, default=INSTALLED, help="where the other queues are installed")
    given = parser.parse_args()
    if given.rounds < 1 or given.scale <= 0:
        parser.error("--rounds and --scale must be greater than 0")
    try:
        return int(not report(measure_rounds(given, partial(measure_round, given))))
    except CannotInstall as reason:
        return f"{reason}; or choose other --systems"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that its processes are stopped
    sys.exit(main())
