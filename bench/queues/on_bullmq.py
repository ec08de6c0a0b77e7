"""Defines the jobs on BullMQ with Redis or Valkey. As a script, it is a worker with the given
number of slots."""

import asyncio
import sys

import bullmq
import waitaof
import work
from redis.asyncio import BlockingConnectionPool, Redis


class WaitingRedis(Redis):
    async def evalsha(self, *args):
        pipeline = waitaof.with_wait(self.pipeline(transaction=False).evalsha(*args))
        return waitaof.confirmed(await pipeline.execute())[0]


def pool(size=64):
    """By default BullMQ has one connection, on which each command would wait for its own fsync."""
    return BlockingConnectionPool.from_url(work.URL, decode_responses=True, max_connections=size)


async def connect(stack):
    global queue, bulk_redis, bulk_queue
    redis = (WaitingRedis if waitaof.IS_WANTED else Redis)(connection_pool=pool())
    queue = bullmq.Queue("bench", {"connection": redis})
    # A bulk is a transaction, in which WAITAOF would not wait. It follows on the same connection.
    bulk_redis = Redis(connection_pool=pool(1))
    bulk_queue = bullmq.Queue("bench", {"connection": bulk_redis})


async def asend(kind, number):
    await queue.add(kind, [number, work.text_of(kind)], {"removeOnComplete": True})


async def send_many(kind, numbers):
    await bulk_queue.addBulk(
        [
            {"name": kind, "data": [number, work.text_of(kind)], "opts": {"removeOnComplete": True}}
            for number in numbers
        ]
    )
    if waitaof.IS_WANTED:
        waitaof.confirmed(await waitaof.with_wait(bulk_redis.pipeline(transaction=False)).execute())


async def run(job, token):
    if job.name == "sleep":
        await work.sleep(*job.data)
    else:
        await asyncio.to_thread(work.receive if job.name in work.ORDERS else work.finish, *job.data)


async def serve(slots):
    redis = Redis(connection_pool=pool())
    await bullmq.Worker("bench", run, {"connection": redis, "concurrency": slots, "autorun": False}).run()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
