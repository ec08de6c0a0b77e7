"""Runs a member that serves the dashboard, stores jobs, and runs some at a constant rate."""

import json
import sys
from functools import partial
from typing import Any, cast

import trio
from member_protocol import DASHBOARD_TOKEN, commands

from quorker import App
from quorker.client.gateway import LoopGateway
from quorker.dashboard.guard import Access
from quorker.dashboard.serving import serve
from quorker.values.payload import PAYLOAD_BYTES_MAX, encode_call
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.memory_pauses import tune_gc
from quorker_transport.network.endpoint import Endpoint

BULK = 500
STEP_SECONDS = 0.02

app = App("bench", runs_in="trio")


@app.task(retention=60)
async def add(one: int, other: int) -> int:
    return one + other


async def fill(gateway: LoopGateway, count: int) -> None:
    """Enqueue jobs that never run, of ten tasks in ten queues."""
    for start in range(0, count, BULK):
        jobs = [
            NewJob(
                f"send_{number % 10}",
                encode_call((number,), {"to": f"user {number % 1000}"}, bytes_max=PAYLOAD_BYTES_MAX),
                queue=f"parked-{number % 10}",
            )
            for number in range(start, min(start + BULK, count))
        ]
        await gateway.connection.submit(EnqueueJobs(tuple(jobs)), timeout=60)


async def run_jobs(rate: int) -> None:
    """Run jobs at this rate until cancelled."""
    start, done = trio.current_time(), 0
    while True:
        due = int((trio.current_time() - start) * rate)
        if due > done:
            await app.aenqueue_many([add.call(number, 1) for number in range(done, due)])
            done = due
        await trio.sleep(STEP_SECONDS)


async def main(folder: str) -> None:
    node = app.node(folder, listen="127.0.0.1:0", profile="fast", workers=100)
    async with node, trio.open_nursery() as nursery:
        tune_gc()  # tune the garbage collector as `quorker node` does
        gateway = cast("LoopGateway", app.gateway())
        tell = partial(print, flush=True)
        at = Endpoint("127.0.0.1", 0), Access(DASHBOARD_TOKEN), trio.Event()
        nursery.start_soon(serve, gateway.clients, gateway.connection, *at, tell)
        async for command in commands():
            await perform(command, gateway, nursery)
            print(json.dumps({}), flush=True)
        nursery.cancel_scope.cancel()


async def perform(command: dict[str, Any], gateway: LoopGateway, nursery: trio.Nursery) -> None:
    match command["do"]:
        case "fill":
            await fill(gateway, command["count"])
        case "run":
            nursery.start_soon(run_jobs, command["rate"])
        case other:
            raise ValueError(other)


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
