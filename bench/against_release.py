"""Compares this version with 0.1.0: speed, memory and start.

    python bench/against_release.py [--rounds 8] [--stored 100000] [--folder DIR]

A cluster of each version runs at the same time, and they take turns in both orders. Each ratio is
the median of the rounds' ratios, so a machine that changes its speed does little harm. Memory and
restart are measured once, on new clusters with `--stored` waiting jobs.
"""

from __future__ import annotations

import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from member_protocol import FOLDER, Member
from rounds import in_turns, parser_of
from run import Figures, cpu_seconds, find_leader, quorker_cluster

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.released import python_with

WHEEL: Final = FOLDER.parent / "tests/released/quorker-0.1.0-py3-none-any.whl"
PATIENCE_SECONDS: Final = 300.0
WHOLE_JOBS: Final = 1500
TURNS: Final = 6  # in each round of speed: short turns see the same machine
UNTUNED_JOBS: Final = 150_000
Pair = list[Figures]
"""The figures of 0.1.0, and those of this version."""


def measure_speed(members: list[Member]) -> Figures:
    leader, _ = find_leader(members, PATIENCE_SECONDS)
    before = sum(cpu_seconds(members))
    whole = leader.ask("whole", concurrency=64, count=WHOLE_JOBS)
    cpu_ms = (sum(cpu_seconds(members)) - before) * 1000 / WHOLE_JOBS
    return {
        "whole jobs a second, 64 callers": whole["per_second"],
        "CPU ms of all members for a whole job": cpu_ms,
        "enqueues a second, 64 callers": leader.ask("enqueue", concurrency=64, count=2000)["per_second"],
        "whole jobs a second, 1 caller": leader.ask("whole", concurrency=1, count=60)["per_second"],
        "sequential enqueue, p50 ms": leader.ask("enqueue", concurrency=1, count=100)["p50_ms"],
        "enqueue to start when idle, p50 ms": leader.ask("idle", count=10)["p50_ms"],
    }


def measure_pauses(members: list[Member]) -> Figures:
    leader, _ = find_leader(members, PATIENCE_SECONDS)
    return {
        "p99 ms, 256 callers, nothing tuned": leader.ask("enqueue", concurrency=256, count=8000)["p99_ms"]
    }


def measure_import(python: str) -> Figures:
    def used() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    before = used()
    subprocess.run([python, "-c", "from quorker.app import App"], check=True)
    return {"CPU s of the import": used() - before}


def measure_store(python: str, folder: Path, stored: int) -> Figures:
    """Those of the member in the middle."""
    addresses = free_addresses(3)

    def settled(members: list[Member], what: str, figure: str) -> float:
        for member in members:
            member.ask("caught_up")
        return statistics.median(member.ask(what)[figure] for member in members)

    with quorker_cluster(folder, python, addresses) as members:
        find_leader(members, PATIENCE_SECONDS)[0].ask("fill", count=stored)
        filled_mib = settled(members, "memory", "rss_mib")
    with quorker_cluster(folder, python, addresses) as members:
        find_leader(members, PATIENCE_SECONDS)
        return {
            f"MiB of a member with {stored:,} jobs": filled_mib,
            "the same after a restart": settled(members, "memory", "rss_mib"),
            "CPU s of the restart": settled(members, "cpu", "cpu"),
        }


def on_clusters(
    pythons: list[str], folder: Path, measure: Callable[[list[Member]], Figures], rounds: int, stored: int = 0
) -> list[Pair]:
    """With `stored` jobs, the members leave Python's collector as it is."""
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(quorker_cluster(folder / str(number), python, tuned=not stored))
            for number, python in enumerate(pythons)
        ]
        for members in clusters if stored else ():
            find_leader(members, PATIENCE_SECONDS)[0].ask("fill", count=stored)
        return in_turns([partial(measure, members) for members in clusters], rounds)


def show(pairs: list[Pair]) -> None:
    for name in pairs[0][0]:
        released, own = (statistics.median(pair[side][name] for pair in pairs) for side in (0, 1))
        ratios = sorted(new[name] / old[name] for old, new in pairs)
        spread = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} .. {ratios[-1]:.2f})"
        print(f"{name:42}{released:12,.2f}{own:14,.2f}   {spread}", flush=True)


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--stored", type=int, default=100_000)
    given = parser.parse_args()
    pythons = [str(python_with(WHEEL)), sys.executable]
    print(f"{'':42}{'0.1.0':>12}{'this version':>14}   ratio")
    with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as name:
        folder = Path(name)
        show(on_clusters(pythons, folder / "speed", measure_speed, TURNS * given.rounds))
        show(on_clusters(pythons, folder / "pauses", measure_pauses, given.rounds, UNTUNED_JOBS))
        show(in_turns([partial(measure_import, python) for python in pythons], given.rounds))
        show([[measure_store(each, folder / str(place), given.stored) for place, each in enumerate(pythons)]])


if __name__ == "__main__":
    main()
