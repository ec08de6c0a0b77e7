import asyncio

import arq
from arq.connections import RedisSettings
from effects import finished


async def work(context, key):
    await asyncio.sleep(0.1)
    finished.add(key)


async def worker():
    await arq.Worker(
        [work], redis_settings=RedisSettings("cache"), job_timeout=5, handle_signals=False
    ).main()


async def enqueue(key):
    async with await arq.create_pool(RedisSettings("cache")) as pool:
        await pool.enqueue_job("work", key)
