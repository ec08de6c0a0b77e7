"""Compares quorker with other queues, and prints Markdown tables.

    python bench/compare.py --rounds 1 --systems quorker-3 celery --workloads enqueue drain

bench/README.md describes the workloads. `store` and `trio` measure only quorker, whatever
`--systems` says. It needs Linux. Exit code 1 means a regression against the last release.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import option_costs
from deployments import SYSTEMS, WORKLOADS, Deployment, Figures, programs_of
from disturbance import ForeignLoad, disturbed
from member_protocol import Member
from regressions import DEPLOYED, EMBEDDED, find_regressions
from report import report
from rounds import Round, in_turns, measure_rounds, parser_of
from run import cpu_seconds, find_leader, quorker_cluster
from servers import INSTALLED, LAST_RELEASE, CannotInstall, python_of


def run_trio_jobs(members: list[Member], jobs: int) -> Figures:
    leader, _ = find_leader(members, patience=120)
    before = sum(cpu_seconds(members))
    per_second = leader.ask("whole", concurrency=64, count=jobs)["per_second"]
    return {"per_second": per_second, "cpu_us": (sum(cpu_seconds(members)) - before) / jobs * 1e6}


def compare_trio(folder: Path, scale: float) -> Round:
    """Let a cluster of each version take short turns, so that both see the same machine."""
    pythons = dict(zip(EMBEDDED, (sys.executable, str(python_of(LAST_RELEASE))), strict=True))
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(quorker_cluster(folder / name, python)) for name, python in pythons.items()
        ]
        turns = in_turns([partial(run_trio_jobs, each, max(64, int(2000 * scale))) for each in clusters], 6)
    return {
        name: {"trio": {figure: median(turn[figure] for turn in own) for figure in own[0]}}
        for name, own in zip(pythons, zip(*turns, strict=True), strict=True)
    }


def measure_system(given: argparse.Namespace, name: str, folder: Path) -> Round:
    system, home = SYSTEMS[name], folder.absolute() / name
    home.mkdir()
    programs = programs_of(system, given.peers)
    began, others = time.monotonic(), ForeignLoad()
    with ExitStack() as stack:
        deployment = Deployment(system, programs, home, given.scale, stack)
        found = {each: run(deployment) for each, run in WORKLOADS.items() if each in given.workloads}
    print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    return found | {"machine": {"foreign_cores": others.cores()}}


def repeat_disturbed(given: argparse.Namespace, rounds: list[Round]) -> None:
    """Measure a system again where its round was disturbed, and warn of rounds that stay so."""
    for _ in range(given.repeats):
        for index, name, reason in list(disturbed(rounds, SYSTEMS)):
            print(f"repeating {name} of round {index + 1}: {reason}", flush=True)
            with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
                rounds[index][name] = measure_system(given, name, Path(folder))
    for index, name, reason in disturbed(rounds, SYSTEMS):
        print(f"Do not publish these figures. {name} was disturbed in round {index + 1}: {reason}")


def measure_round(given: argparse.Namespace, number: int, folder: Path) -> Round:
    systems = [*dict.fromkeys(given.systems)] if WORKLOADS.keys() & given.workloads else []
    step = -1 if number % 2 else 1  # so that a machine that slows down favours no system
    found: Round = {name: measure_system(given, name, folder) for name in systems[::step]}
    if "store" in given.workloads:
        count = int(20_000 * given.scale)
        found |= {
            name: {"store": option_costs.measure(job, count)} for name, job in option_costs.JOBS.items()
        }
    return found | (compare_trio(folder, given.scale) if "trio" in given.workloads else {})


def measure_suspects(given: argparse.Namespace, number: int, workloads: list[str]) -> Round:
    """Measure another round with only this version and the last release."""
    narrowed = argparse.Namespace(**vars(given) | {"systems": DEPLOYED, "workloads": workloads})
    with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
        return measure_round(narrowed, number, Path(folder))


def main() -> int | str:
    workloads = [*WORKLOADS, "store", "trio"]
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=[*SYSTEMS])
    parser.add_argument("--workloads", nargs="+", choices=workloads, default=workloads)
    parser.add_argument("--scale", type=float, default=1, help="factor for all sizes and time limits")
    parser.add_argument("--peers", type=Path, default=INSTALLED, help="where the other queues are installed")
    parser.add_argument("--repeats", type=int, default=2, help="how often a disturbed system is repeated")
    given = parser.parse_args()
    if given.rounds < 1 or given.scale <= 0:
        parser.error("--rounds and --scale must be greater than 0")
    try:
        rounds = measure_rounds(given, partial(measure_round, given))
        repeat_disturbed(given, rounds)
        report(rounds)
        worse = find_regressions(rounds, partial(measure_suspects, given))
    except CannotInstall as reason:
        return f"{reason}; or choose other --systems"
    return f"Worse than {LAST_RELEASE}: {', '.join(worse)}" if worse else 0


if __name__ == "__main__":
    # Handle SIGTERM like Ctrl-C, so that child processes are stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
