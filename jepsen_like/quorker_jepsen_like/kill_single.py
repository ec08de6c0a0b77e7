"""Kills a single member while clients enqueue. No acknowledged job may be lost.

    python -m quorker_jepsen_like.kill_single --kills 200 [--seed 7]

The seed draws the moments of the kills: while the member starts and reads its log, or while it
works. Jobs are large enough that segments fill and snapshots are taken in between.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

import trio

from quorker.admin.search import JobSearch, search_page
from quorker.application import App
from quorker.client.operations import ConnectionHost, run_operation
from quorker.demo.ledger import read_ledger
from quorker.demo.story import read_jobs as read_records
from quorker.demo.story import wait_settled
from quorker.demo.verdict import JobRecord, Kill, Verdict, counted, judge
from quorker_core.errors import NotApplied, Unknown
from quorker_jepsen_like.processes import ProcessCluster, Say, exit_code_of, judged_run, parser_of
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection

WORKERS: Final = ("--workers", "4")
CLIENTS: Final = 3
CALLS_PER_CLIENT: Final = 2  # at the same time
BALLAST_BYTES_MAX: Final = 48 << 10
PAUSE_SECONDS_MAX: Final = 0.04
TASKS: Final = ("deliver",) * 5 + ("compute",)
JOB_SECONDS: Final = (0.0, 0.002, 0.01, 0.05, 0.2)
START_SHARE: Final = 0.25  # of the kills hit the member before it listens
START_SECONDS: Final = (0.2, 1.2)
WORK_SECONDS: Final = (0.0, 0.6)
EVERYTHING: Final = 1 << 31


@dataclass(slots=True)
class CallOutcomes:
    """Records the outcomes of the clients' enqueue calls. Each call has a number, which is also the
    tag of its job."""

    acknowledged: dict[str, int] = field(default_factory=dict[str, int])
    unknown: set[int] = field(default_factory=set[int])
    refused: set[int] = field(default_factory=set[int])


@dataclass(frozen=True, slots=True)
class KillVerdict(Verdict):
    kills: int = counted("kills")
    acknowledged: int = counted("acknowledged")
    unknown: int = counted("outcome unknown to the client")
    repeated: int = counted("ran more than once")
    lost: int = counted("lost", wrong=True)
    stuck: int = counted("unfinished", wrong=True)
    completed_twice: int = counted("completed twice", wrong=True)
    doubled: int = counted("enqueued twice by one call", wrong=True)
    ghosts: int = counted("enqueued by a refused call, or by none", wrong=True)


def judge_calls(asked: CallOutcomes, records: Mapping[str, JobRecord]) -> tuple[int, int]:
    """Count the calls that made several jobs, and the jobs that no call made. `records` has all
    jobs of the store."""
    made = Counter(int(tag) for record in records.values() for tag in record["tags"])
    possible = set(asked.acknowledged.values()) | asked.unknown
    ghosts = sum(number not in possible for number in made)
    swapped = sum(
        list(records[job_id]["tags"]) != [str(number)]
        for job_id, number in asked.acknowledged.items()
        if job_id in records
    )
    return sum(count > 1 for count in made.values()), ghosts + swapped


class Callers:
    """Runs clients that enqueue until they are stopped."""

    def __init__(self, seed: int, address: str) -> None:
        self.asked = CallOutcomes()
        self._seed = seed
        self._address = address
        self._next = 0
        self._stopping = False

    def stop(self) -> None:
        """Stop enqueueing, and let the calls in progress finish."""
        self._stopping = True

    async def run_client(self, client: int) -> None:
        app = recorded_app()
        async with app.connect(self._address), trio.open_nursery() as nursery:
            for call in range(CALLS_PER_CLIENT):
                nursery.start_soon(self._enqueue, app, Random(f"{self._seed} lane {client}.{call}"))

    async def _enqueue(self, app: App, draw: Random) -> None:
        while not self._stopping:
            self._next += 1
            await self._call(app, self._next, draw)
            await trio.sleep(draw.uniform(0, PAUSE_SECONDS_MAX))

    async def _call(self, app: App, number: int, draw: Random) -> None:
        task = app.tasks[draw.choice(TASKS)].using(tags=[str(number)])
        ballast = draw.randbytes(draw.randrange(BALLAST_BYTES_MAX))
        try:
            job = await task.aenqueue(draw.choice(JOB_SECONDS), ballast)
        except Unknown:
            self.asked.unknown.add(number)
        except NotApplied:
            self.asked.refused.add(number)
        else:
            self.asked.acknowledged[job.id] = number


class KillRun:
    """Kills the member repeatedly while clients enqueue, and then checks the jobs."""

    def __init__(self, cluster: ProcessCluster, kills: int, seed: int, say: Say) -> None:
        self.kills: list[Kill] = []
        self._cluster = cluster
        self._wanted = kills
        self._draw = Random(f"{seed} kills")
        self._callers = Callers(seed, cluster.addresses[1])
        self._say = say

    async def run(self) -> KillVerdict:
        await self._cluster.start(1)
        async with trio.open_nursery() as nursery:
            for client in range(CLIENTS):
                nursery.start_soon(self._callers.run_client, client)
            while len(self.kills) < self._wanted:
                await self._kill_once()
            self._callers.stop()
        return await self._judge()

    async def _kill_once(self) -> None:
        """Kill the running member and start it again."""
        await trio.sleep(self._draw.uniform(*WORK_SECONDS))
        await self._kill()
        while self._draw.random() < START_SHARE and len(self.kills) < self._wanted:
            with trio.move_on_after(self._draw.uniform(*START_SECONDS)):
                await self._cluster.start(1)
            await self._kill()
        await self._cluster.start(1)
        acknowledged = len(self._callers.asked.acknowledged)
        self._say(f"{len(self.kills)} of {self._wanted} kills, {acknowledged} jobs acknowledged")

    async def _kill(self) -> None:
        at = time.time()
        await self._cluster.kill(*self._cluster.running)
        self.kills.append(Kill(1, at))

    async def _judge(self) -> KillVerdict:
        outcomes = self._callers.asked
        async with open_client([self._cluster.addresses[1]], name="judge") as connection:
            await wait_settled(connection)
            records = await read_jobs(connection)
        jobs = judge(outcomes.acknowledged, records, read_ledger(self._cluster.ledger), self.kills)
        doubled, ghosts = judge_calls(outcomes, records)
        return KillVerdict(
            kills=len(self.kills),
            acknowledged=jobs.acknowledged,
            unknown=len(outcomes.unknown),
            repeated=jobs.repeated,
            lost=jobs.lost,
            stuck=jobs.stuck,
            completed_twice=jobs.completed_twice,
            doubled=doubled,
            ghosts=ghosts,
        )


async def read_jobs(connection: Connection) -> dict[str, JobRecord]:
    """Return everything that the store knows of all its jobs."""
    rows, _ = await run_operation(search_page(JobSearch(), EVERYTHING), ConnectionHost(connection))
    records = await read_records(connection, [row.id for row in rows])
    return {job_id: record for job_id, record in records.items() if record is not None}


async def kill_single(kills: int, seed: int, say: Say) -> KillVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    member = partial(ProcessCluster, count=1, options=WORKERS)
    return await judged_run(
        member, lambda cluster: KillRun(cluster, kills, seed, say).run(), seed, say, start=False
    )


def main() -> int:
    parser = parser_of("kill_single", __doc__)
    parser.add_argument("--kills", type=int, default=200)
    given = parser.parse_args()
    return exit_code_of(kill_single, given.kills, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
