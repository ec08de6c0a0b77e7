"""Runs the workflows on DBOS. They start without a queue, whose polling would slow them down."""

import asyncio
import sys

import workload
from dbos import DBOS

DBOS(config={"name": "bench", "system_database_url": sys.argv[1], "log_level": "ERROR", "enable_otlp": False})


@DBOS.step()
async def step(number: int) -> int:
    return workload.step()


@DBOS.workflow()
async def workflow() -> int:
    return sum([await step(number) for number in range(workload.STEPS)])


async def run_workflow() -> int:
    handle = await DBOS.start_workflow_async(workflow)
    return await handle.get_result()


DBOS.launch()
asyncio.run(workload.run(run_workflow))
