"""Counts the steps of 64 callers, each of which runs one workflow of ten steps after the other."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

CALLERS: Final = 64
STEPS: Final = 10
WARM_UP_SECONDS: Final = 4
SECONDS: Final = 8
counted = {"steps": 0}


def step() -> int:
    counted["steps"] += 1
    return 1


async def keep_calling(run_workflow: Callable[[], Awaitable[int]]) -> None:
    while True:
        assert await run_workflow() == STEPS


async def run(run_workflow: Callable[[], Awaitable[int]]) -> None:
    """Print the number of steps so far at the start and at the end of the measurement, and continue
    until the process is killed."""
    assert await run_workflow() == STEPS
    async with asyncio.TaskGroup() as group:
        for _ in range(CALLERS):
            group.create_task(keep_calling(run_workflow))
        for seconds in (WARM_UP_SECONDS, SECONDS):
            await asyncio.sleep(seconds)
            print(counted["steps"], flush=True)
