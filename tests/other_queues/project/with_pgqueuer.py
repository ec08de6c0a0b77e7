import asyncio

import asyncpg
from effects import finished
from pgqueuer import AsyncpgDriver, PgQueuer, Queries

URL = "postgresql://postgres@db/postgres"


def setup():
    async def install():
        await Queries(AsyncpgDriver(await asyncpg.connect(URL))).install()

    asyncio.run(install())


async def worker():
    queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(URL)))

    @queuer.entrypoint("work")
    async def work(job):
        await asyncio.sleep(0.1)
        finished.add(int(job.payload))

    await queuer.run()


async def enqueue(key):
    connection = await asyncpg.connect(URL)
    try:
        await Queries(AsyncpgDriver(connection)).enqueue("work", b"%d" % key)
    finally:
        connection.terminate()
