"""Defines what the jobs of every queue do. Each job sets its own byte in memory that the benchmark
reads.

The kinds of jobs are "parked" (never runs), "sync" (`finish`), "sleep" (`sleep`) and "hold".
"""

import importlib
import mmap
import os
import time

URL = os.environ["BENCH_URL"]
TEXT = "x" * 200

for module in os.environ.get("BENCH_IMPORTS", "").split():
    importlib.import_module(module)

with open(os.environ["BENCH_FINISHED"], "r+b") as file:
    finished = mmap.mmap(file.fileno(), 0)

with open(os.environ["BENCH_STARTED"], "r+b") as file:
    started = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")  # when the newest job started


def finish(number: int, text: str) -> None:
    started[0] = time.monotonic()
    finished[number] = 1


async def sleep(number: int, text: str) -> None:
    import asyncio

    await asyncio.sleep(0.05)
    finish(number, text)


def hold(number: int, text: str) -> None:
    """Keep a worker process busy, so that the next job needs another one."""
    finish(number, text)
    time.sleep(600)
