"""Defines tasks that record their runs outside the cluster. Members serve `app`."""

import os
import signal
import time
from typing import Final

import trio

from quorker.application import App
from quorker.context import current_job
from quorker.demo.ledger import own_ledger

RECORDED_APP: Final = "quorker_jepsen_like.recorded_tasks:app"
MORTAL: Final = "QUORKER_RECORDED_MORTAL"  # This variable lets `poison` kill the process.


async def deliver(seconds: float, ballast: bytes) -> None:
    """Sleep for `seconds` on the member's event loop, and record the run. `ballast` only makes the
    log entry larger."""
    with own_ledger().execution(current_job):
        await trio.sleep(seconds)


async def poison(seconds: float, ballast: bytes) -> None:
    """Kill the worker that runs this job. On a member, act like `deliver`."""
    if MORTAL in os.environ:
        os.kill(os.getpid(), signal.SIGKILL)
    await deliver(seconds, ballast)


def compute(seconds: float, ballast: bytes) -> None:
    """Keep a worker process busy for `seconds`, and record the run."""
    with own_ledger().execution(current_job):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass


def recorded_app() -> App:
    made = App("recorded", runs_in="trio")
    made.task(deliver)
    made.task(compute)
    made.task(poison)
    return made


app = recorded_app()
