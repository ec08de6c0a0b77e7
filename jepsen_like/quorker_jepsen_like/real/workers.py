"""Runs the clients of a scenario as `quorker worker` processes, which can freeze and die."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

import trio

from quorker.demo.ledger import ledger_environment, read_ledger
from quorker.members.local_members import MemberProcess
from quorker_jepsen_like.real.cluster import SLOTS, LinkedCluster
from quorker_jepsen_like.real.machine import PROGRAM, SETTINGS
from quorker_jepsen_like.real.pace import LEASE_SECONDS
from quorker_jepsen_like.recorded_tasks import MORTAL, RECORDED_APP
from quorker_sim.cases.case import QUEUES, Case, FaultKind

OF_CLIENTS: Final = frozenset(
    {FaultKind.CLIENT_CRASH, FaultKind.CLIENT_PAUSE, FaultKind.CLIENT_CLOCK_RATE, FaultKind.CLIENT_WALL_JUMP}
)
LEDGER_OFFSET: Final = 100  # In the ledger, the worker of client 1 has the number 101.


def separate_workers(case: Case) -> range:
    """Return the clients that need a worker process, because the case does something to clients.
    In other cases, the members run all jobs."""
    is_hit = any(fault.kind in OF_CLIENTS for fault in case.plan) or any(op.poison for op in case.ops)
    if case.jobs is None or not (is_hit or len(case.clocks) > len(case.nodes)):
        return range(0)
    return range(case.jobs.colocated + 1, case.jobs.clients + 1)


def job_holder(ledger: Path) -> int | None:
    """Return the client that has last started a job which has neither ended nor been taken over.
    A client inside a member has the number of that member."""
    newest = {run.job_id: run for run in read_ledger(ledger)}
    running = [run for run in newest.values() if not run.ending]
    return max(running, key=lambda run: run.fence).node % LEDGER_OFFSET if running else None


class SupervisedWorker:
    """Runs the worker of one client, and restarts it whenever it has ended."""

    def __init__(self, cluster: LinkedCluster, number: int) -> None:
        self._cluster = cluster
        self._number = number
        self._process: MemberProcess | None = None
        self._down_seconds = 0.0

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        process = await self._start()
        task_status.started()
        while True:
            try:
                await process.wait_ended()
            finally:
                self._process = None
                await process.destroy()
            await trio.sleep(self._down_seconds)
            self._down_seconds = 0.0
            process = await self._start()

    async def _start(self) -> MemberProcess:
        cluster = self._cluster
        arguments = (
            *(RECORDED_APP, "--address", ",".join(front.address for front in cluster.links.fronts.values())),
            *("--workers", SLOTS, "--queues", ",".join(QUEUES), "--lease", str(LEASE_SECONDS)),
        )
        environment = {
            **ledger_environment(cluster.ledger, LEDGER_OFFSET + self._number),
            SETTINGS: json.dumps({"controls": str(cluster.client_controls[self._number].path)}),
            MORTAL: "1",
        }
        log = cluster.directory / f"c{self._number}.log"
        with cluster.stopwatch.held():
            self._process = await MemberProcess.start(arguments, log, environment, PROGRAM, "worker")
        return self._process

    def crash(self, seconds: float) -> bool:
        """Kill the worker for `seconds`. Return False if it is down."""
        if self._process is None:
            return False
        self._down_seconds = seconds
        self._process.kill()
        return True

    async def freeze(self, seconds: float) -> bool:
        """Freeze the worker for `seconds`. Return False if it is down."""
        if (process := self._process) is None:
            return False
        process.pause()
        await trio.sleep(seconds)
        process.resume()
        return True
