"""Measures what a member spends on its workers while their number grows to 1,000.

    python bench/fleet.py [--workers 10 100 1000] [--rounds 3]

The member is a separate process. All workers share this process, but each has its own App,
connection and session, 50 tasks in five queues, and eight slots. The CPU time of a job includes
the heartbeats of all workers meanwhile. They cannot be subtracted, because they are cheaper when
they share their writes with jobs.
"""

import gc
import os
import resource
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from deployments import PATIENCE_SECONDS, Figures, cpu_seconds
from rounds import Round, measure_rounds, parser_of, table
from servers import members

from quorker import App, AsyncTask

TASKS: Final = 50
QUEUES: Final = 5
SLOTS: Final = 8
SINGLE_JOBS: Final = 200
BULK_JOBS: Final = 2000  # so few that no size of the fleet pays for moving jobs to the history
SETTLE_SECONDS: Final = 1.0


class Fleet:
    """Adds workers to one member, and measures the member."""

    def __init__(self, member: int, idle_seconds: float) -> None:
        self._member, self._idle_seconds = member, idle_seconds
        self._workers = 0
        self._finished = trio.Semaphore(0)
        self._stop = trio.Event()
        self._client, self._tasks = self._new_app()

    async def grow(self, sizes: list[int]) -> Round:
        async with self._client.connect(timeout=PATIENCE_SECONDS), trio.open_nursery() as nursery:
            await self._client.aenqueue_many([self._tasks[0].using(queue="parked").call()])  # elects a leader
            found = {f"{size} workers": await self._measure(nursery, size) for size in sizes}
            self._stop.set()
        return found

    async def _measure(self, nursery: trio.Nursery, size: int) -> Figures:
        while self._workers < size:
            await nursery.start(self._run_worker)
            self._workers += 1
        gc.freeze()  # a collection of so many apps would pause all workers at once
        await trio.sleep(SETTLE_SECONDS)
        cpu, seconds = await self._cost(partial(trio.sleep, self._idle_seconds))
        found = {"idle, % of a core": cpu / seconds * 100}
        for name, run, jobs in (
            ("single", self._run_singly, SINGLE_JOBS),
            ("bulk", self._run_bulk, BULK_JOBS),
        ):
            cpu, _ = await self._cost(run)
            found[f"CPU ms of a job, {name}"] = cpu / jobs * 1000
        return found | {"memory, MiB": psutil.Process(self._member).memory_info().rss / 2**20}

    async def _cost(self, run: Callable[[], Awaitable[None]]) -> tuple[float, float]:
        """Return the member's CPU time during `run`, and the time that has passed."""
        before, began = cpu_seconds([self._member]), time.monotonic()
        with trio.fail_after(PATIENCE_SECONDS + self._idle_seconds):
            await run()
        return cpu_seconds([self._member]) - before, time.monotonic() - began

    async def _run_singly(self) -> None:
        for number in range(SINGLE_JOBS):
            await self._tasks[number % TASKS].aenqueue()
            await self._finished.acquire()

    async def _run_bulk(self) -> None:
        await self._client.aenqueue_many([self._tasks[number % TASKS].call() for number in range(BULK_JOBS)])
        for _ in range(BULK_JOBS):
            await self._finished.acquire()

    async def _run_worker(self, task_status: trio.TaskStatus[None]) -> None:
        app, _ = self._new_app()
        async with app.connect(workers=SLOTS, timeout=PATIENCE_SECONDS):
            task_status.started()
            await self._stop.wait()

    def _new_app(self) -> tuple[App, list[AsyncTask[[], Any]]]:
        async def work() -> None:
            self._finished.release()

        app = App("bench", runs_in="trio")
        return app, [
            app.task(name=f"shop.tasks.task_{number}", queue=f"queue-{number % QUEUES}")(work)
            for number in range(TASKS)
        ]


def measure(sizes: list[int], idle_seconds: float, _: int, folder: Path) -> Round:
    gc.unfreeze()
    with members(folder, 1) as server:
        os.environ.update(server.environment)
        return trio.run(Fleet(server.pids[0], idle_seconds).grow, sizes)


def main() -> None:
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--workers", type=int, nargs="+", default=[10, 100, 1000], help="sizes of the fleet")
    parser.add_argument("--idle", type=float, default=5, help="seconds for which idle workers are measured")
    given = parser.parse_args()
    if min(*given.workers, given.rounds, given.idle) <= 0:
        parser.error("--workers, --rounds and --idle must be greater than 0")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    rounds = measure_rounds(given, partial(measure, sorted(set(given.workers)), given.idle))
    print("\n".join(table(rounds)))


if __name__ == "__main__":
    main()
