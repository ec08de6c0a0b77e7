"""The client process: it enqueues jobs as each line of stdin says, and prints a line of figures.

Its argument names the module of a queue. That module has `send` or `asend` for one job. It may have
`send_many`, the fastest way that the queue documents, and `connect`.
"""

import asyncio
import importlib
import json
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from itertools import islice, takewhile
from time import monotonic, perf_counter, sleep

import work

CALLERS = 64
PACE_SECONDS = 0.1
THREADS = 40  # as many as Starlette has for sync calls

queue = importlib.import_module(sys.argv[1])


async def send_each(kind, numbers):
    """Enqueue one job after the other. A queue without a sync client is awaited."""
    if hasattr(queue, "send"):
        await asyncio.to_thread(lambda: [queue.send(kind, number) for number in numbers])
    else:
        for number in numbers:
            await queue.asend(kind, number)


async def one_by_one(kind, numbers, pause=0.0):
    """Time each call."""
    seconds = []

    def timed():
        for number in numbers:
            began = perf_counter()
            yield number
            seconds.append(perf_counter() - began)
            if pause:
                sleep(max(0, pause - seconds[-1]))

    await send_each(kind, timed())
    return {"jobs": len(seconds), "p50_ms": statistics.median(seconds) * 1000}


async def paced(kind, numbers):
    return await one_by_one(kind, numbers, PACE_SECONDS)


async def until_started(kind, numbers):
    """Time each job from the call until its function begins, at ten jobs a second."""
    seconds = []

    def timed():
        for number in numbers:
            work.finished[number], began = 0, monotonic()
            yield number
            sleep(PACE_SECONDS)
            while not work.finished[number]:
                sleep(PACE_SECONDS)
            seconds.append(work.started[0] - began)

    await send_each(kind, timed())
    return {"jobs": len(seconds), "p50_ms": statistics.median(seconds) * 1000}


async def concurrently(kind, numbers):
    send = getattr(queue, "asend", None) or partial(asyncio.to_thread, queue.send)

    async def caller():
        return len([await send(kind, number) for number in numbers])

    return {"jobs": sum(await asyncio.gather(*[caller() for _ in range(CALLERS)]))}


async def in_bulk(kind, numbers):
    if not hasattr(queue, "send_many"):
        return await concurrently(kind, numbers)
    jobs = 0
    while chunk := list(islice(numbers, 1000)):
        await queue.send_many(kind, chunk)
        jobs += len(chunk)
    return {"jobs": jobs}


async def measure(how, kind, first, count, seconds):
    began = perf_counter()
    numbers = takewhile(
        lambda number: number == first or perf_counter() < began + seconds, range(first, first + count)
    )
    ways = {way.__name__: way for way in (one_by_one, paced, until_started, concurrently, in_bulk)}
    return await ways[how](kind, numbers) | {"seconds": perf_counter() - began}


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    async with AsyncExitStack() as stack:
        if hasattr(queue, "connect"):
            await queue.connect(stack)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await measure(*json.loads(line))), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
