"""Runs a quorker member that measures how late its event loop is: how much longer a sleep of 5 ms
takes.

`busy_max_ms` is the CPU time of the loop's thread during a sleep: the part of the delay that other
programs did not cause. `call_max_ms` is the longest enqueue of the load.
"""

import ctypes
import json
import os
import sys
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast

import psutil
import trio
from machine import peak_mib
from member_protocol import commands

from quorker import App
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetLimits
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.node import Node
from quorker_transport.memory_pauses import tune_gc

PAYLOAD = b"x" * 200
BULK = 250
FILLERS = 4
SAMPLE_SECONDS = 0.005
PATIENCE_SECONDS = 300.0
LOAD_CALLERS = 20
LOAD_EVERY_SECONDS = 0.02  # the load adds up to 1,000 jobs a second

app = App("bench", runs_in="trio")


@dataclass
class Sampler:
    """Collects durations in milliseconds until `take` is called."""

    late: list[float] = field(default_factory=list[float])
    busy: list[float] = field(default_factory=list[float])
    call_max: float = 0.0

    async def run(self) -> None:
        while True:
            start, used = time.perf_counter(), time.thread_time()
            await trio.sleep(SAMPLE_SECONDS)
            self.late.append((time.perf_counter() - start - SAMPLE_SECONDS) * 1000)
            self.busy.append((time.thread_time() - used) * 1000)

    def take(self) -> dict[str, float]:
        late, busy = sorted(self.late), sorted(self.busy)
        calls = {"call_max_ms": self.call_max} if self.call_max else {}
        self.late, self.busy, self.call_max = [], [], 0.0
        if not late:
            return {"late_p99_ms": 0.0, "late_max_ms": 0.0, "busy_max_ms": 0.0}
        p99 = late[int(len(late) * 0.99)]
        return {"late_p99_ms": p99, "late_max_ms": late[-1], "busy_max_ms": busy[-1], **calls}


def reset_peak() -> None:
    """Reset the peak of resident memory. Freed memory goes back to the system first, because its
    reuse would not raise the peak."""
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5")


class Bench:
    """Carries out the commands of the benchmark."""

    def __init__(self, node: Node, nursery: trio.Nursery) -> None:
        self.node = node
        self.sampler = Sampler()
        self._nursery = nursery
        nursery.start_soon(self.sampler.run)

    async def perform(self, command: dict[str, Any]) -> dict[str, Any]:
        match command["do"]:
            case "status":
                return self._status()
            case "fill":
                return await self._fill(command["count"])
            case "load":
                for _ in range(LOAD_CALLERS):
                    self._nursery.start_soon(self._call)
                return self.sampler.take()
            case "snapshot":
                return await self._snapshot()
            case "saved":
                await self._wait_saved()
                await self._wait_freed()
                return {}
            case "lateness":
                return self.sampler.take()
            case "reset_peak":
                reset_peak()
                return {"mib": peak_mib(os.getpid())}
            case "peak":
                return {"mib": peak_mib(os.getpid())}
            case other:
                return {"error": f"unknown command {other}"}

    def _status(self) -> dict[str, Any]:
        replica = self.node.replica
        return {
            "leader": replica.raft.leader,
            "is_ready": replica.store.level == NEWEST and replica.raft.rejoining is None,
            "jobs": len(replica.store.jobs),
            "lag": replica.raft.last_index - replica.store_index,
            "rss_mib": psutil.Process().memory_info().rss / 2**20,
        }

    async def _fill(self, count: int) -> dict[str, float]:
        limits = replace(self.node.replica.store.limits, max_jobs=2 * count, max_state_bytes=2**32)
        await self.node.submit(SetLimits(limits.values()))
        left = count // BULK
        start = time.perf_counter()

        async def filler() -> None:
            nonlocal left
            while left > 0:
                left -= 1
                await self.node.submit(EnqueueJobs((NewJob("parked", PAYLOAD, queue="parked"),) * BULK))

        async with trio.open_nursery() as nursery:
            for _ in range(FILLERS):
                nursery.start_soon(filler)
        return {"jobs_per_second": count / (time.perf_counter() - start)}

    async def _call(self) -> None:
        """Enqueues one job after another, until the process is killed."""
        due = trio.current_time()
        while True:
            start = time.perf_counter()
            await self.node.submit(EnqueueJobs((NewJob("parked", PAYLOAD, queue="parked"),)), timeout=120)
            self.sampler.call_max = max(self.sampler.call_max, (time.perf_counter() - start) * 1000)
            due += LOAD_EVERY_SECONDS
            await trio.sleep_until(due)

    async def _wait_saved(self) -> None:
        await wait_until(
            lambda: self.node.replica.saving is None, "no snapshot is under way", PATIENCE_SECONDS
        )

    async def _wait_freed(self) -> None:
        await wait_until(
            lambda: not self.node.snapshots.disk_thread.users, "old files are freed", PATIENCE_SECONDS
        )

    async def _snapshot(self) -> dict[str, float]:
        replica = self.node.replica
        await self._wait_saved()
        self.sampler.take()
        start = time.perf_counter()
        replica.request_snapshot()
        self.node.driver.wake()
        await self._wait_saved()
        seconds = time.perf_counter() - start
        await self._wait_freed()
        size = self.node.disk.snapshots[-1].size
        return {"seconds": seconds, "mib": size / 2**20, **self.sampler.take()}


async def main() -> None:
    config = json.loads(sys.argv[1])
    members = {int(node): address for node, address in config["members"].items()}
    member = app.node(
        data_dir=Path(config["data_dir"]),
        node_id=config["node_id"],
        listen=members[config["node_id"]],
        members=members,
        profile="fast",
        workers=0,
    )
    async with member as connection, trio.open_nursery() as nursery:
        tune_gc()  # tune the garbage collector as `quorker node` does
        bench = Bench(cast("Node", connection.connection), nursery)
        async for command in commands():
            print(json.dumps(await bench.perform(command)), flush=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main)
