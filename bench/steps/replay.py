"""Measures the CPU time of a run that reads and replays the most step records that a job can have.

The store is in this process, so its share is included. The exit code is 1 if the run takes more
than a second.
"""

import sys
import time

from quorker import App, current_job
from quorker_core.jobs.steps.commands import STEP_RECORDS_MAX

app = App("bench", runs_in="trio")
ends: list[float] = []


@app.step
async def step(number: int) -> int:
    return number


@app.task(durable=True)
async def flow() -> float:
    for number in range(STEP_RECORDS_MAX - 1):
        await step(number)
    await current_job.areceive("go")
    ends.append(time.process_time())
    return ends[0]  # The test store replays the body once more.


with app.testing() as store:
    job = flow.enqueue()
    store.drain()
    began = time.process_time()
    job.signal("go")
    seconds = job.result() - began
print(f"CPU seconds to replay {STEP_RECORDS_MAX:,} records, at most 1: {seconds:.2f}")
sys.exit(seconds > 1)
