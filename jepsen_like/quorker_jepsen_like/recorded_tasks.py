"""Defines tasks that record their runs outside the cluster. Members serve `app`."""

from __future__ import annotations

import time
from typing import Final

import trio

from quorker.application import App
from quorker.context import current_job
from quorker.demo.ledger import own_ledger

RECORDED_APP: Final = "quorker_jepsen_like.recorded_tasks:app"


async def deliver(seconds: float, ballast: bytes) -> None:
    """Sleep for `seconds` on the member's event loop, and record the run. `ballast` only makes the
    log entry larger."""
    with own_ledger().execution(current_job):
        await trio.sleep(seconds)


def compute(seconds: float, ballast: bytes) -> None:
    """Keep a worker process busy for `seconds`, and record the run."""
    with own_ledger().execution(current_job):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass


def recorded_app() -> App:
    made = App("recorded")
    made.task(deliver)
    made.task(compute)
    return made


app = recorded_app()
