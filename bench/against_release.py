"""Compares this version with 0.1.0: speed, memory, start and snapshots. Exit code 1: a goal is
missed.

    python bench/against_release.py [--rounds 8] [--stored 1000000] [--rate 1000] [--folder DIR]

A cluster of each version runs at the same time, and they take turns in both orders. Each ratio is
the median of the rounds' ratios, so a machine that changes its speed does little harm. Each round
of speed has new clusters, as two of the same version differ by some percent. Memory, restart and
snapshots are measured once, on new clusters with a tenth of `--stored` waiting jobs and with all.
Snapshots take the longest: jobs run at `--rate` a second from one to the next.
"""

from __future__ import annotations

import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from member_protocol import FOLDER, Member
from rounds import in_turns, parser_of
from run import Figures, cpu_seconds, find_leader, quorker_cluster

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.released import python_with

WHEEL: Final = FOLDER.parent / "tests/released/quorker-0.1.0-py3-none-any.whl"
PATIENCE_SECONDS: Final = 300.0
SETTLE_SECONDS: Final = 1.0
WHOLE_JOBS: Final = 1500
TURNS: Final = 6  # in each round of speed: short turns see the same machine
UNTUNED_JOBS: Final = 150_000
PAUSES_JOBS: Final = 24_000  # a shorter turn often falls between two collections or snapshots
Pick = Callable[[list[float]], float]
Pair = list[Figures]
"""The figures of 0.1.0, and those of this version."""
FINISHED: Final = "bytes of a finished job that is kept"
SNAPSHOT_SHARE: Final = "bytes of snapshots for a byte of log"


class Goal(NamedTuple):
    """The most; for a ratio above 1, the least."""

    figure: float
    is_ratio: bool = True

    def holds(self, own: float, ratio: float) -> bool:
        if not self.is_ratio:
            return own <= self.figure
        return round(ratio, 2) >= self.figure if self.figure > 1 else round(ratio, 2) <= self.figure

    def __str__(self) -> str:
        return f"{self.figure:g}{' x' * self.is_ratio}"


GOALS: Final = {
    "whole jobs a second, 64 callers": Goal(2.1),
    "CPU ms of all members for a whole job": Goal(0.45),
    "sequential enqueue, p50 ms": Goal(0.75),
    "enqueue to start when idle, p50 ms": Goal(0.75),
    "p99 ms, 256 callers, nothing tuned": Goal(0.3),
    "CPU s of the import": Goal(0.4),
    FINISHED: Goal(500, is_ratio=False),
    "MiB of a member with 100,000 jobs": Goal(95, is_ratio=False),
    "MiB of a member with 1,000,000 jobs": Goal(450, is_ratio=False),
    "MiB after a restart with 1,000,000": Goal(450, is_ratio=False),
    "CPU s of a restart with 1,000,000": Goal(0.4),
    SNAPSHOT_SHARE: Goal(1, is_ratio=False),
}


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
    found = leader.ask("enqueue", concurrency=256, count=PAUSES_JOBS)
    return {"p99 ms, 256 callers, nothing tuned": found["p99_ms"]}


def measure_import(python: str) -> Figures:
    def used() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    before = used()
    subprocess.run([python, "-c", "from quorker.app import App"], check=True)
    return {"CPU s of the import": used() - before}


def settled(members: list[Member], what: str, figure: str, pick: Pick = statistics.median) -> float:
    """Of one member, once all have caught up."""
    for member in members:
        member.ask("caught_up")
    time.sleep(SETTLE_SECONDS)
    return pick([member.ask(what)[figure] for member in members])


def measure_store(python: str, folder: Path, stored: int, rate: float) -> Figures:
    """`rate`: 0 to leave out snapshots."""
    addresses = free_addresses(3)
    with quorker_cluster(folder, python, addresses) as members:
        find_leader(members, PATIENCE_SECONDS)[0].ask("fill", count=stored)
        found = {f"MiB of a member with {stored:,} jobs": settled(members, "memory", "rss_mib")}
    with quorker_cluster(folder, python, addresses) as members:
        find_leader(members, PATIENCE_SECONDS)
        found[f"MiB after a restart with {stored:,}"] = settled(members, "memory", "rss_mib")
        found[f"CPU s of a restart with {stored:,}"] = settled(members, "cpu", "cpu")
        if rate:
            leader, _ = find_leader(members, PATIENCE_SECONDS)
            found[SNAPSHOT_SHARE] = leader.ask("snapshot_share", per_second=rate)["share"]
    if rate:
        with quorker_cluster(folder, python, addresses) as members:
            find_leader(members, PATIENCE_SECONDS)
            found["CPU s of a restart with the longest log"] = settled(members, "cpu", "cpu", max)
            found["MiB after that restart"] = settled(members, "memory", "rss_mib", max)
    return found


def measure_finished(python: str, folder: Path, jobs: int) -> Figures:
    with quorker_cluster(folder, python) as members:
        leader, _ = find_leader(members, PATIENCE_SECONDS)
        leader.ask("whole", concurrency=64, count=jobs // 3)  # buffers and the log fill up
        before_mib = settled(members, "memory", "rss_mib")
        leader.ask("whole", concurrency=64, count=jobs)
        return {FINISHED: (settled(members, "memory", "rss_mib") - before_mib) * 2**20 / jobs}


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

        def turn(members: list[Member]) -> Figures:
            for member in chain(*clusters):  # a snapshot of an earlier turn would take the cores
                member.ask("until_saved")
            return measure(members)

        return in_turns([partial(turn, members) for members in clusters], rounds)


def show(pairs: list[Pair]) -> bool:
    """Whether all goals are met."""
    is_met = True
    for name in pairs[0][0]:
        released, own = (statistics.median(pair[side][name] for pair in pairs) for side in (0, 1))
        ratios = sorted(new[name] / old[name] for old, new in pairs)
        ratio, goal = statistics.median(ratios), GOALS.get(name)
        spread = f"{ratio:.2f}" + f" ({ratios[0]:.2f} .. {ratios[-1]:.2f})" * (len(ratios) > 1)
        misses = goal is not None and not goal.holds(own, ratio)
        is_met &= not misses
        print(
            f"{name:42}{released:12,.2f}{own:14,.2f}   {spread:22}{goal or ''}{' MISSED' * misses}",
            flush=True,
        )
    return is_met


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--stored", type=int, default=1_000_000)
    parser.add_argument("--rate", type=float, default=1000, help="0: leave out snapshots")
    given = parser.parse_args()
    pythons = [str(python_with(WHEEL)), sys.executable]
    print(f"{'':42}{'0.1.0':>12}{'this version':>14}   {'ratio':22}goal")
    with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as name:
        folder = Path(name)

        def once(measure: Callable[..., Figures], *arguments: float) -> list[Pair]:
            pair = [
                measure(each, folder / "once" / str(place), *arguments) for place, each in enumerate(pythons)
            ]
            shutil.rmtree(folder / "once")
            return [pair]

        speeds = (
            on_clusters(pythons, folder / f"speed{at}", measure_speed, TURNS) for at in range(given.rounds)
        )
        are_met = [
            show([*chain.from_iterable(speeds)]),
            show(
                on_clusters(pythons, folder / "pauses", measure_pauses, (given.rounds + 1) // 2, UNTUNED_JOBS)
            ),
            show(in_turns([partial(measure_import, python) for python in pythons], TURNS * given.rounds)),
            show(once(measure_finished, given.stored // 5)),
            show(once(measure_store, given.stored // 10, 0)),
            show(once(measure_store, given.stored, given.rate)),
        ]
    return int(not all(are_met))


if __name__ == "__main__":
    sys.exit(main())
