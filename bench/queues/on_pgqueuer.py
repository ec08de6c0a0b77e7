"""Defines the jobs on PgQueuer. As a script, it is a worker with the given number of slots.

It follows PgQueuer's guide on performance: a pool for the client, one connection for a worker, the
largest batches that its slots allow, no periodic statistics, the settings of `pgq autovac`, and
uvloop as in `pgq run`. The tables keep the default durability, so a standby has all of them.
"""

import asyncio
import json
import sys
from datetime import timedelta

import asyncpg
import uvloop
import work
from pgqueuer import PgQueuer, Queries
from pgqueuer.db import AsyncpgDriver, AsyncpgPoolDriver

queries: Queries


async def connect(stack):
    global queries
    queries = Queries(AsyncpgPoolDriver(await stack.enter_async_context(asyncpg.create_pool(work.URL))))
    await queries.install()
    await queries.optimize_autovacuum()


async def asend(kind, number):
    await send_many(kind, [number])


async def send_many(kind, numbers):
    payloads = [json.dumps([number, work.text_of(kind)]).encode() for number in numbers]
    await queries.enqueue([kind] * len(numbers), payloads, [0] * len(numbers))


async def serve(slots):
    queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(work.URL)))

    @queuer.entrypoint("sync")
    async def finish(job):
        await asyncio.to_thread(work.finish, *json.loads(job.payload))

    @queuer.entrypoint("sleep")
    async def sleep(job):
        await work.sleep(*json.loads(job.payload))

    async def receive(job):
        await asyncio.to_thread(work.receive, *json.loads(job.payload))

    for kind in work.ORDERS:
        queuer.entrypoint(kind)(receive)

    await queuer.run(batch_size=slots // 2, max_concurrent_tasks=slots, log_aggregation_interval=timedelta(0))


if __name__ == "__main__":
    uvloop.run(serve(int(sys.argv[1])))
