"""Runs the workflows on quorker, in a worker that is a client of the members."""

import asyncio
import sys

import workload

from quorker import App, current_job
from quorker.client.gateway import SubmitOne
from quorker_core.jobs.commands.job_log import WriteJournal

app = App("bench", runs_in="asyncio")


@app.step
async def step(number: int) -> int:
    return workload.step()


@app.task(durable=True, name="steps")
async def steps() -> int:
    return sum([await step(number) for number in range(workload.STEPS)])


@app.task(name="writes")
async def writes() -> int:
    """Wait for one fenced write instead of each step. A step cannot cost less than that."""
    for _ in range(workload.STEPS):
        workload.step()
        await app.gateway().request(
            SubmitOne(WriteJournal(current_job.id, current_job.fence, lines=("done",)))
        )
    return workload.STEPS


async def run_workflow() -> int:
    job = await app.tasks[sys.argv[1]].aenqueue()
    return await job.aresult()


async def main() -> None:
    async with app.connect(workers=workload.CALLERS, timeout=120):
        await workload.run(run_workflow)


asyncio.run(main())
