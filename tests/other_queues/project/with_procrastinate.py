import asyncio

import procrastinate
from effects import finished

app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo="postgresql://postgres@db/postgres", min_size=1, max_size=2))


@app.task(name="work", retry=True)
async def work(key):
    await asyncio.sleep(0.1)
    finished.add(key)


def setup():
    with app.open():
        app.schema_manager.apply_schema()


def worker():
    app.run_worker(concurrency=2)


def enqueue(key):
    connector = procrastinate.SyncPsycopgConnector(conninfo="postgresql://postgres@db/postgres", min_size=1)
    with procrastinate.App(connector=connector).open() as producer:
        producer.configure_task("work").defer(key=key)
