"""Kills a single member while clients enqueue. No acknowledged job may be lost.

    python -m quorker_jepsen_like.kill_single --kills 200 [--seed 7]

The seed draws the moments of the kills: while the member starts and reads its log, or while it
works. Jobs are large enough that segments fill and snapshots are taken in between.
"""

import time
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random
from typing import Final

import trio

from quorker.application import App
from quorker.demo.ledger import read_ledger
from quorker.demo.verdict import Kill, RunVerdict, counted, judge
from quorker_core.errors import NotApplied, Unknown
from quorker_jepsen_like.enqueues import CallOutcomes, judge_calls, settled_jobs
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_jepsen_like.runner import Say, exit_code_of, parser_of, report_plan

WORKERS: Final = ("--workers", "4")
CLIENTS: Final = 3
CALLS_PER_CLIENT: Final = 2  # concurrent calls
BALLAST_BYTES_MAX: Final = 48 << 10
PAUSE_SECONDS_MAX: Final = 0.04
TASKS: Final = ("deliver",) * 5 + ("compute",)
JOB_SECONDS: Final = (0.0, 0.002, 0.01, 0.05, 0.2)
START_SHARE: Final = 0.25  # the share of kills that hit the member before it listens
START_SECONDS: Final = (0.2, 1.2)
WORK_SECONDS: Final = (0.0, 0.6)


@dataclass(frozen=True, slots=True)
class KillVerdict(RunVerdict):
    kills: int = counted("kills")
    acknowledged: int = counted("acknowledged")
    unknown: int = counted("outcome unknown to the client")
    repeated: int = counted("ran more than once")
    lost: int = counted("lost", wrong=True)
    stuck: int = counted("unfinished", wrong=True)
    completed_twice: int = counted("completed twice", wrong=True)
    doubled: int = counted("enqueued twice by one call", wrong=True)
    ghosts: int = counted("enqueued by a refused call, or by none", wrong=True)


class KillPlan:
    """Kills the member repeatedly while clients enqueue, and then checks the jobs."""

    def __init__(self, directory: Path, kills: int, seed: int, say: Say) -> None:
        self.cluster = ProcessCluster(directory, 1, options=WORKERS)
        self._wanted = kills
        self._kills: list[Kill] = []
        self._seed = seed
        self._say = say
        self._outcomes = CallOutcomes()
        self._numbers = count(1)

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        async with trio.open_nursery() as nursery:
            for client in range(CLIENTS):
                nursery.start_soon(self._run_client, client, healed)

    async def _run_client(self, client: int, healed: trio.Event) -> None:
        app = recorded_app()
        async with app.connect(self.cluster.addresses[1]), trio.open_nursery() as nursery:
            for call in range(CALLS_PER_CLIENT):
                nursery.start_soon(self._enqueue, app, Random(f"{self._seed} lane {client}.{call}"), healed)

    async def _enqueue(self, app: App, draw: Random, healed: trio.Event) -> None:
        while not healed.is_set():
            await self._call(app, next(self._numbers), draw)
            await trio.sleep(draw.uniform(0, PAUSE_SECONDS_MAX))

    async def _call(self, app: App, number: int, draw: Random) -> None:
        task = app.tasks[draw.choice(TASKS)].using(tags=[str(number)])
        ballast = draw.randbytes(draw.randrange(BALLAST_BYTES_MAX))
        try:
            job = await task.aenqueue(draw.choice(JOB_SECONDS), ballast)
        except Unknown:
            self._outcomes.unknown.add(number)
        except NotApplied:
            self._outcomes.refused.add(number)
        else:
            self._outcomes.acknowledged[job.id] = number

    async def inject_faults(self) -> None:
        draw = Random(f"{self._seed} kills")
        while len(self._kills) < self._wanted:
            await trio.sleep(draw.uniform(*WORK_SECONDS))
            await self._kill()
            while draw.random() < START_SHARE and len(self._kills) < self._wanted:
                with trio.move_on_after(draw.uniform(*START_SECONDS)):
                    await self.cluster.start(1)
                await self._kill()
            await self.cluster.start(1)
            acknowledged = len(self._outcomes.acknowledged)
            self._say(f"{len(self._kills)} of {self._wanted} kills, {acknowledged} jobs acknowledged")

    async def _kill(self) -> None:
        at = time.time()
        await self.cluster.kill(*self.cluster.running)
        self._kills.append(Kill(1, at))

    async def judge(self) -> KillVerdict:
        outcomes = self._outcomes
        records = await settled_jobs(self.cluster.addresses.values())
        jobs = judge(outcomes.acknowledged, records, read_ledger(self.cluster.ledger), self._kills)
        doubled, ghosts = judge_calls(outcomes, records)
        return KillVerdict(
            kills=len(self._kills),
            acknowledged=jobs.acknowledged,
            unknown=len(outcomes.unknown),
            repeated=jobs.repeated,
            lost=jobs.lost,
            stuck=jobs.stuck,
            completed_twice=jobs.completed_twice,
            doubled=doubled,
            ghosts=ghosts,
        )


async def kill_single(kills: int, seed: int, say: Say) -> KillVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    return await report_plan(lambda directory: KillPlan(directory, kills, seed, say), seed, say)


def main() -> int:
    parser = parser_of("kill_single", __doc__)
    parser.add_argument("--kills", type=int, default=200)
    given = parser.parse_args()
    return exit_code_of(kill_single, given.kills, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
