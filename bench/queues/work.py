"""Defines what the jobs of every queue do. Each job sets its own byte in memory that the benchmark
reads.

The kinds of jobs are "parked" (never runs), "sync" (`finish`), "sleep" (`sleep`), "hold", and the
keys of `ORDERS`. Each queue is given the JSON of an order, which `receive` validates. quorker also
runs the keys of `MODELS`, for which it is given the same order as a model.
"""

import importlib
import mmap
import os
import time
lazy import asyncio

lazy import orders  # pydantic would be a large part of the time to a worker's first job

URL = os.environ["BENCH_URL"]
TEXT = "x" * 200
ORDERS = {"json-5": 5, "json-200": 200}  # the number of lines
MODELS = {"model-5": 5, "model-200": 200}

for module in os.environ.get("BENCH_IMPORTS", "").split():
    importlib.import_module(module)

with open(os.environ["BENCH_FINISHED"], "r+b") as file:
    finished = mmap.mmap(file.fileno(), 0)

with open(os.environ["BENCH_STARTED"], "r+b") as file:
    started = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")  # when the newest job started


def text_of(kind: str) -> str:
    """Return the argument of a job. An order is converted for each job, as a new order would be."""
    return orders.with_lines(ORDERS[kind]).model_dump_json() if kind in ORDERS else TEXT


def receive(number: int, text: str) -> None:
    finish(number, orders.Order.model_validate_json(text))


def finish(number: int, argument: object) -> None:
    started[0] = time.monotonic()
    finished[number] = 1


async def sleep(number: int, text: str) -> None:
    await asyncio.sleep(0.005)
    finish(number, text)


def hold(number: int, text: str) -> None:
    """Keep a worker process busy, so that the next job needs another one."""
    finish(number, text)
    time.sleep(600)
