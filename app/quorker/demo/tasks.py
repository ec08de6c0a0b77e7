"""Defines the tasks of the demo: they do little, and record their runs in the ledger. Members serve
`app`."""

import time

import trio

from quorker.application import App
from quorker.context import current_job
from quorker.demo.ledger import own_ledger
from quorker.retry import Retry


async def deliver(number: int, seconds: float) -> int:
    """Sleep on the member's event loop, and return the job's number."""
    with own_ledger().execution(current_job):
        await trio.sleep(seconds)
    return number


async def stumble(number: int, seconds: float) -> int:
    """Sleep and return the job's number, but fail on purpose in the first attempt."""
    with own_ledger().execution(current_job):
        await trio.sleep(seconds)
        if current_job.attempt == 1:
            raise ConnectionError("the first attempt fails on purpose")
    return number


def compute(number: int, seconds: float) -> int:
    """Keep one core busy in a worker process, and return the job's number."""
    with own_ledger().execution(current_job):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass
    return number


def register_tasks(on: App) -> App:
    """Register the demo's tasks with an App and return the App. Each member and each client has its
    own App."""
    retry = Retry(max=5, delays=[0.2])
    on.task(retry=retry, timeout=20, runs_in="trio")(deliver)
    on.task(retry=retry, timeout=20, runs_in="trio")(stumble)
    on.task(retry=retry, timeout=20, queue="heavy")(compute)
    return on


app = register_tasks(App("demo"))
