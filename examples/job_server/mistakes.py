"""Runs the server of `server.py` with one of three classic bugs. Each function is a program."""

from server import QUEUE, add_report, current_period, is_due, perform, record, serve

MEMBERS = ["members:7701"]


async def acknowledge_first(storage):
    async with await storage.fetch_next_job(QUEUE) as fetched, fetched.renewing():
        job = await storage.get_job_data(fetched.job_id)
        error = await perform(job)
        if await fetched.remove_from_queue():  # A crash after this line loses the job.
            async with storage.create_write_transaction() as transaction:
                record(transaction, job, error)
                await transaction.commit()


async def write_without_lease(storage):
    async with await storage.fetch_next_job(QUEUE) as fetched, fetched.renewing():
        job = await storage.get_job_data(fetched.job_id)
        if job.state == "Enqueued":
            error = await perform(job)
            async with storage.create_write_transaction() as transaction:
                record(transaction, job, error)
                await transaction.commit()  # This applies even if another server has the job.
        await fetched.remove_from_queue()


async def read_before_lock(storage):
    if await is_due(storage, period := current_period()):  # This may be false once it has the lock.
        async with storage.create_write_transaction() as transaction:
            await transaction.acquire_distributed_lock("recurring-jobs:lock", timeout=5)
            add_report(transaction, period)
            await transaction.commit()


async def early_acknowledgement():
    await serve(MEMBERS, work=acknowledge_first)


async def late_write():
    await serve(MEMBERS, work=write_without_lease)


async def double_report():
    await serve(MEMBERS, enqueue_report=read_before_lock)
