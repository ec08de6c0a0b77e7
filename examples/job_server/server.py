"""A small job server in the style of Hangfire, on quorker's storage API. Run any number of them:

python server.py 127.0.0.1:7701 127.0.0.1:7702 127.0.0.1:7703
"""

import random
import sys
import time

import trio

from quorker import App, NotApplied, Rejected, Unknown
from quorker_transport.hangfire_api.records import Invocation, LeaseLost, SetHolds, State
from quorker_transport.hangfire_api.storage import StorageConnection

app = App("shop")
QUEUE = "images"
DAY_MS = 86_400_000
RETRIES = 2
REPORT_SECONDS = 3


async def resize(args):
    await trio.sleep(0.1)  # downloads the image
    if random.random() < 0.1:
        raise OSError("the image service is busy")
    await trio.sleep(0.1)  # uploads the result


async def report(args):
    await trio.sleep(0.1)


TASKS = {"resize": resize, "report": report}


def add_job(transaction, task, args):
    job_id = transaction.create_job(Invocation(task, args, QUEUE), {}, DAY_MS)
    transaction.persist_job(job_id)
    enqueue(transaction, job_id)
    return job_id


def enqueue(transaction, job_id):
    transaction.set_job_state(job_id, State("Enqueued"))
    transaction.add_to_queue(QUEUE, job_id)


async def submit(storage, task, args):
    async with storage.create_write_transaction() as transaction:
        job_id = add_job(transaction, task, args)
        await transaction.commit()
    return job_id


async def perform(job):
    """Run a job, and return its error, or None."""
    try:
        await TASKS[job.invocation.task](job.invocation.args)
    except Exception as error:  # noqa: BLE001
        return error
    return None


def record(transaction, job, error):
    """Add the outcome of an attempt to a transaction: a success, a retry or a failure."""
    retries = int(job.parameters.get("RetryCount", 0))
    if error is None:
        transaction.set_job_state(job.job_id, State("Succeeded"))
        transaction.expire_job(job.job_id, DAY_MS)
        transaction.increment_counter("stats:succeeded")
    elif retries < RETRIES:
        transaction.set_job_state(job.job_id, State("Scheduled", repr(error)))
        transaction.set_job_parameter(job.job_id, "RetryCount", str(retries + 1))
        transaction.add_to_set("schedule", job.job_id, time.time() + 2**retries)
        transaction.add_to_set("retries", job.job_id)
    else:
        transaction.set_job_state(job.job_id, State("Failed", repr(error)))


async def work(storage):
    async with await storage.fetch_next_job(QUEUE) as fetched, fetched.renewing():
        job = await storage.get_job_data(fetched.job_id)
        error = await perform(job)
        async with storage.create_write_transaction() as transaction:
            record(transaction, job, error)
            transaction.remove_from_queue(fetched)  # All of this applies only under the lease.
            await transaction.commit()


async def enqueue_retries(storage):
    for job_id in await storage.get_lowest_scores_from_set("schedule", 0, time.time(), 100):
        async with storage.create_write_transaction() as transaction:
            transaction.require(SetHolds("schedule", job_id))  # Another server may be faster.
            transaction.remove_from_set("schedule", job_id)
            transaction.remove_from_set("retries", job_id)
            enqueue(transaction, job_id)
            await transaction.commit()


async def is_due(storage, period):
    return int(await storage.get_value_from_hash("recurring-job:report", "Last") or 0) < period


def add_report(transaction, period):
    add_job(transaction, "report", b"%d" % period)
    transaction.set_range_in_hash("recurring-job:report", {"Last": str(period)})
    transaction.add_to_set("recurring-jobs", "report", period + REPORT_SECONDS)


def current_period():
    return int(time.time()) // REPORT_SECONDS * REPORT_SECONDS


async def enqueue_report(storage):
    if await is_due(storage, period := current_period()):
        async with storage.create_write_transaction() as transaction:
            await transaction.acquire_distributed_lock("recurring-jobs:lock", timeout=5)
            if await is_due(storage, period):  # Another server may have had the lock meanwhile.
                add_report(transaction, period)
                await transaction.commit()


async def repeat(step, storage, pause):
    """Each step commits all of its changes or none, so it can start again after these errors."""
    while True:
        try:
            await step(storage)
        except (NotApplied, Unknown, Rejected, LeaseLost) as error:
            print(f"{step.__name__} goes on after {type(error).__name__}", flush=True)
            await trio.sleep(0.5)
        await trio.sleep(pause)


async def serve(addresses, work=work, enqueue_report=enqueue_report):
    async with app.connect(*addresses) as opened, trio.open_nursery() as nursery:
        storage = StorageConnection(opened.connection, "linearizable")
        nursery.start_soon(repeat, work, storage, 0)
        nursery.start_soon(repeat, enqueue_retries, storage, 1)
        nursery.start_soon(repeat, enqueue_report, storage, 1)


if __name__ == "__main__":
    trio.run(serve, sys.argv[1:])
