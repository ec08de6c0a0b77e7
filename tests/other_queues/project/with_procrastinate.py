import asyncio
import sys

import procrastinate
from effects import finished

URL = "postgresql://postgres@db/postgres"
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=URL, min_size=1, max_size=2))


@app.task(name="work", retry=True)
async def work(key):
    await asyncio.sleep(0.1)
    finished.add(key)


@app.periodic(cron="* * * * * */20")
@app.task(name="rescue")
async def rescue(timestamp):
    """Without this task, a job whose worker has crashed keeps the status `doing` forever."""
    for job in await app.job_manager.get_stalled_jobs():
        await app.job_manager.retry_job(job)


def setup():
    with app.open():
        app.schema_manager.apply_schema()


def worker():
    app.run_worker(concurrency=2)
    sys.exit(1)  # The worker returns normally if its listener cannot reconnect, and must be restarted.


def enqueue(key):
    connector = procrastinate.SyncPsycopgConnector(conninfo=URL, min_size=1)
    with procrastinate.App(connector=connector).open() as producer:
        producer.configure_task("work").defer(key=key)
