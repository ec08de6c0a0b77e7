"""Measures the slowest start of a member with 1,000,000 waiting jobs.

A member and a worker run further jobs until a snapshot begins. The member is killed at that moment,
so it must load the previous snapshot and replay the longest log that it ever has. The figure is the
CPU time until it accepts a job. Exit code 1 means that the median misses the goal.
"""

import argparse
import shutil
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

import trio
from history import cpu_seconds, fill, member_on, run_until_snapshot, serving, snapshots_in, work
from rounds import parser_of, spread

from quorker_core.jobs.commands.catalogue import EnqueueJobs
from quorker_transport.client.client import open_client

GOAL_SECONDS: Final = 20
PARKED: Final = work.using(queue="parked").call(1, "x" * 200).job


async def kill_at_worst_moment(data: Path, jobs: int, at_once: int) -> None:
    async with serving(data) as (client, member):
        for _ in range(jobs // 1000):
            await client.submit(EnqueueJobs((PARKED,) * 1000))
        await run_until_snapshot(client, data, 500)
        while any(each.suffix != ".snap" for each in await trio.Path(data, "snap").iterdir()):  # noqa: ASYNC110
            await trio.sleep(0.1)
        saved = snapshots_in(data)
        await run_until_snapshot(client, data, at_once)
        member.kill()
    assert snapshots_in(data) <= saved, "the worst moment has passed: run this again"


async def seconds_to_start(data: Path) -> float:
    with member_on(data) as member:
        async with open_client([f"unix:{data}"], default_timeout=300) as client:
            await client.submit(EnqueueJobs((PARKED,)))
            return cpu_seconds(member)


def measure(given: argparse.Namespace, folder: Path) -> list[float]:
    killed, copy = folder / "killed", folder / "copy"
    fill(killed, 2000, max_jobs=2 * given.jobs)
    trio.run(kill_at_worst_moment, killed, given.jobs, given.at_once)
    found: list[float] = []
    for _ in range(given.rounds):
        shutil.copytree(killed, copy, ignore=shutil.ignore_patterns("*.sock"))
        found.append(trio.run(seconds_to_start, copy))
        shutil.rmtree(copy)
    return found


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000, help="waiting jobs, at least 20,000")
    parser.add_argument("--at-once", type=int, default=500, help="jobs in each command of the replayed log")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with TemporaryDirectory(dir=given.folder) as folder:
        seconds = measure(given, Path(folder))
    print(f"CPU seconds of a start (goal {GOAL_SECONDS}): {spread(seconds).strip()}")
    return int(median(seconds) > GOAL_SECONDS)


if __name__ == "__main__":
    raise SystemExit(main())
