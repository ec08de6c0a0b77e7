"""Runs a scheduler, a worker and a client of dask.distributed."""

import sys

from distributed import Client, Scheduler, Worker


async def scheduler():
    async with Scheduler(
        host="scheduler", port=8786, dashboard=False, dashboard_address="scheduler:8787"
    ) as each:
        await each.finished()


async def worker():
    async with Worker("tcp://scheduler:8786", host="worker", nthreads=1, local_directory="/data") as each:
        await each.finished()
    sys.exit(1)  # A worker closes when it loses its scheduler, so its supervisor must restart it.


async def upper(item="a"):
    async with Client("tcp://scheduler:8786", asynchronous=True) as client:
        assert await client.submit(str.upper, item) == item.upper()
