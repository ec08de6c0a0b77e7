"""Keeps a leader busy with functions that only compute, and measures how late the event loops are.

The functions run in worker processes, so they must not delay heartbeats. `bench/loop_lateness.py`
prints the figures.
"""

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from quorker.application import App
from quorker.connection_context import OpenConnection
from quorker.members.local_members import LocalMembers
from quorker_jepsen_like.waiting import poll

MEMBERS: Final = 3
FUNCTIONS: Final = 8
TICK_SECONDS: Final = 0.02
PATIENCE_SECONDS: Final = 120.0

app = App("busy", runs_in="trio")


@app.task
def compute(seconds: float) -> None:
    """Keeps one core busy."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


@app.task
async def watch_loop(seconds: float) -> float:
    """Return the maximum delay of this member's event loop, in ms."""
    latest = 0.0
    end = trio.current_time() + seconds
    while (before := trio.current_time()) < end:
        await trio.sleep(TICK_SECONDS)
        latest = max(latest, trio.current_time() - before - TICK_SECONDS)
    return 1000 * latest


class BusyMembers(LocalMembers):
    """Runs three members, each of which runs the jobs of its own queue: n1, n2 or n3."""

    def __init__(self, directory: Path) -> None:
        module = f"{__name__}:app"
        super().__init__(directory, MEMBERS, module, options=("--workers", str(FUNCTIONS + 1)))

    def arguments(self, node: int) -> list[str]:
        return [*super().arguments(node), "--queues", f"n{node}"]


@dataclass(frozen=True, slots=True)
class BusyRun:
    """Holds the result of a run: the Raft `terms` before and after it, and the longest delay of
    each member's event loop in `late_ms`."""

    leader: int
    terms: tuple[int, int]
    late_ms: dict[int, float]


async def keep_leader_busy(directory: Path, seconds: float) -> BusyRun:
    """Start a cluster, run `FUNCTIONS` CPU-bound jobs at once on its leader, and return the
    measured delays."""
    members = BusyMembers(directory)
    try:
        await members.start_all()
        async with app.connect(*members.addresses.values(), timeout=PATIENCE_SECONDS) as client:
            return await _measure(client, seconds)
    finally:
        await members.stop_all()


async def _measure(client: OpenConnection, seconds: float) -> BusyRun:
    leader, before = await _leader_and_term(client)
    queue = f"n{leader}"
    # Start the worker processes first: only the computing is measured.
    for job in [await compute.using(queue=queue).aenqueue(0.0) for _ in range(FUNCTIONS)]:
        await job.aresult(PATIENCE_SECONDS)
    computing = [await compute.using(queue=queue).aenqueue(seconds) for _ in range(FUNCTIONS)]
    watching = {
        node: await watch_loop.using(queue=f"n{node}").aenqueue(seconds) for node in range(1, MEMBERS + 1)
    }
    late_ms = {node: await job.aresult(seconds + PATIENCE_SECONDS) for node, job in watching.items()}
    for job in computing:
        await job.aresult(PATIENCE_SECONDS)
    return BusyRun(leader, (before, (await _leader_and_term(client))[1]), late_ms)


async def _leader_and_term(client: OpenConnection) -> tuple[int, int]:
    """Return the current leader and term, confirmed by a linearizable read."""

    async def ask() -> tuple[int, int] | None:
        await client.connection.query("clock", {}, consistency="linearizable")
        status = await client.astatus()
        return (status.leader, status.term) if status.leader else None

    return await poll(ask, "somebody leads", PATIENCE_SECONDS)
