"""Compares the CPU time of Celery and Dramatiq on one member and on a Redis that fsyncs each write.

    python bench/broker_costs.py [--rounds 3] [--libraries celery dramatiq]

A figure is the CPU time of the caller, the worker and the server for one task with its result.
Both servers run at the same time, and take turns.
"""

import os
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from deployments import cpu_seconds
from member_protocol import Member
from rounds import in_turns, parser_of, print_ratio
from servers import Server, members, redis

RATIO_MAX: Final = 1.5
LOADS: Final = {"one call after the other": ("calls", 30), "a group of 10": ("group", 10), "a group of 1,000": ("group", 1000)}  # fmt: skip
TASKS_MIN: Final = 30  # in one turn


def milliseconds(project: Member, server: Server, load: str, count: int) -> float:
    """Return the CPU time for one task."""
    pids = [project.process.pid, *server.pids]
    repeats = max(1, TASKS_MIN // count)
    before = cpu_seconds(pids)
    for _ in range(repeats):
        project.ask(load, count=count)
    return (cpu_seconds(pids) - before) * 1000 / count / repeats


def compare(library: str, folder: Path, rounds: int) -> bool:
    """Print the figures of a library, and return whether they meet the goal."""
    is_met = True
    with ExitStack() as running:
        servers = [running.enter_context(redis(folder)), running.enter_context(members(folder, 1))]
        projects: list[Member] = []
        for server, url in zip(servers, (servers[0].url, "quorker://"), strict=True):
            os.environ.update(server.environment, BENCH_BROKER=url, BENCH_LIBRARY=library)
            projects.append(Member("broker_sender.py", []))
            running.callback(projects[-1].process.communicate)
        for what, load in LOADS.items():
            turns = [partial(milliseconds, *each, *load) for each in zip(projects, servers, strict=True)]
            theirs, ours = zip(*in_turns(turns, rounds), strict=True)
            is_met &= print_ratio(f"{library}, {what}", {"member": ours, "Redis": theirs}) <= RATIO_MAX
    return is_met


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--libraries", nargs="+", default=["celery", "dramatiq"])
    given = parser.parse_args()
    met: list[bool] = []
    for library in given.libraries:
        with tempfile.TemporaryDirectory(prefix="quorker-bench-", dir=given.folder) as folder:
            met.append(compare(library, Path(folder), given.rounds))
    sys.exit(0 if all(met) else f"The goal of {RATIO_MAX} times the CPU time on Redis is missed.")


if __name__ == "__main__":
    main()
