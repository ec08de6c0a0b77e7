"""Defines the jobs on BullMQ with Redis. As a script, it is a worker with the given number of
slots."""

import asyncio
import sys

import bullmq
import work
from redis.asyncio import BlockingConnectionPool, Redis

# By default BullMQ has one connection, on which each command would wait for its own fsync.
redis = Redis(connection_pool=BlockingConnectionPool.from_url(work.URL, decode_responses=True))
queue = bullmq.Queue("bench", {"connection": redis})


async def asend(kind, number):
    await queue.add(kind, [number, work.text_of(kind)], {"removeOnComplete": True})


async def send_many(kind, numbers):
    await queue.addBulk(
        [
            {"name": kind, "data": [number, work.text_of(kind)], "opts": {"removeOnComplete": True}}
            for number in numbers
        ]
    )


async def run(job, token):
    if job.name == "sleep":
        await work.sleep(*job.data)
    else:
        await asyncio.to_thread(work.receive if job.name in work.ORDERS else work.finish, *job.data)


async def serve(slots):
    await bullmq.Worker("bench", run, {"connection": redis, "concurrency": slots, "autorun": False}).run()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
