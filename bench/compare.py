"""Compares quorker with other queues, and prints Markdown tables.

    python bench/compare.py --rounds 1 --systems quorker-3 celery --workloads enqueue drain

bench/README.md describes the workloads. `store` and `trio` measure only quorker, whatever
`--systems` says. It needs Linux. Exit code 1 means a regression against the last release.
"""

import argparse
import platform
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import option_costs
from deployments import WORKLOADS, Deployment, Figures
from disturbance import ForeignLoad, disturbed
from member_protocol import Member
from regressions import DEPLOYED, EMBEDDED, find_regressions
from report import report
from rounds import Round, in_turns, measure_rounds, parser_of
from run import cpu_seconds, find_leader, quorker_cluster
from servers import INSTALLED, LAST_RELEASE, CannotInstall, install_servers, python_of
from systems import REPLICATED_PEERS, SINGLE_PEERS, SYSTEMS, programs_of


class Part(NamedTuple):
    """Workloads that run in this order on the same servers, and the systems that run them unless
    `--systems` names others."""

    workloads: tuple[str, ...]
    systems: Sequence[str]


_FASTEST: Final = (*REPLICATED_PEERS, *reversed(DEPLOYED), "ardiq")
PARTS: Final = (
    Part(("enqueue", "callers", "drain", "asyncio", "bulk", "first-job"), [*SYSTEMS]),
    Part(("backlog",), _FASTEST),
    Part(("steady",), _FASTEST),
    Part(
        ("quiet", "paced", "json-5", "json-200", "model-5", "model-200", "start", "start-fresh"),
        (*reversed(DEPLOYED), "quorker-1", *SINGLE_PEERS),
    ),
)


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


def measure_system(given: argparse.Namespace, name: str, workloads: Sequence[str]) -> Round:
    """Run the chosen ones of these workloads on new servers."""
    chosen = [each for each in workloads if each in given.workloads]
    programs = programs_of(SYSTEMS[name], given.peers)
    began, others = time.monotonic(), ForeignLoad()
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder))
        home = Path(folder).absolute() / name
        home.mkdir()
        deployment = Deployment(SYSTEMS[name], programs, home, given.scale, stack)
        found = {each: WORKLOADS[each](deployment) for each in chosen}
    print(f"{name} took {time.monotonic() - began:.0f} s for {', '.join(chosen)}", file=sys.stderr)
    load = {"foreign_cores": others.cores()}
    return {workload: figures | load for workload, figures in found.items()}


def chosen_parts(given: argparse.Namespace) -> list[Part]:
    """Return the parts that have a chosen workload. `--systems` replaces their own systems."""
    return [
        part._replace(systems=[*dict.fromkeys(given.systems or part.systems)])
        for part in PARTS
        if {*part.workloads} & {*given.workloads}
    ]


def install(given: argparse.Namespace) -> None:
    """Install everything before the first round, and print the versions that the figures need."""
    systems = [SYSTEMS[name] for part in chosen_parts(given) for name in part.systems]
    servers = install_servers(sorted({each.program for each in systems if each.program}))
    for system in systems:
        programs_of(system, given.peers)
    print(", ".join([f"Python {platform.python_version()}", *servers]), flush=True)


def disturbed_parts(rounds: list[Round]) -> dict[tuple[int, str, tuple[str, ...]], str]:
    """Return a reason for each round, system and part's workloads that were disturbed."""
    part_of = {workload: part.workloads for part in PARTS for workload in part.workloads}
    return {
        (index, name, part_of[workload]): f"{name} in round {index + 1}, {workload}: {reason}"
        for index, name, workload, reason in disturbed(rounds, SYSTEMS)
    }


def repeat_disturbed(given: argparse.Namespace, rounds: list[Round]) -> None:
    """Measure a part of a round again where it was disturbed, and warn of those that stay so."""
    for _ in range(given.repeats):
        for (index, name, workloads), reason in disturbed_parts(rounds).items():
            print(f"repeating {reason}", flush=True)
            rounds[index][name] |= measure_system(given, name, workloads)
    for reason in disturbed_parts(rounds).values():
        print(f"Do not publish the figures of {reason}")


def measure_round(given: argparse.Namespace, number: int, folder: Path) -> Round:
    step = -1 if number % 2 else 1  # so that a machine that slows down favours no system
    found: Round = {}
    for part in chosen_parts(given):
        for name in part.systems[::step]:
            found.setdefault(name, {}).update(measure_system(given, name, part.workloads))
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
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, help="default: depends on the workload")
    parser.add_argument("--workloads", nargs="+", choices=workloads, default=workloads)
    parser.add_argument("--scale", type=float, default=1, help="factor for all sizes and time limits")
    parser.add_argument("--peers", type=Path, default=INSTALLED, help="where the other queues are installed")
    parser.add_argument("--repeats", type=int, default=2, help="how often a disturbed system is repeated")
    given = parser.parse_args()
    if given.rounds < 1 or given.scale <= 0:
        parser.error("--rounds and --scale must be greater than 0")
    try:
        install(given)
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
