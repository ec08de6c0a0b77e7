"""What tasks may do and what they may not. Worker processes import this, too."""

import asyncio

import trio

from quorker import NO_RETRY, App, current_job

app = App("rules")


@app.task
def noop():
    pass


def lock_without_ttl():
    with app.lock("a"):
        pass


def lock_with_ttl():
    with app.lock("b", ttl=5) as held:
        held.check()


async def async_lock():
    async with app.lock("c") as held:
        held.check()


async def blocking_lock():
    with app.lock("d", ttl=5):
        pass


def enqueue():
    noop.enqueue()


def enqueue_batch():
    with app.batch("some") as batch:
        noop.using(batch=batch).enqueue()


def enqueue_unknown_parent():
    noop.using(after="00000FFFFF001").enqueue()


async def async_enqueue():
    await noop.aenqueue()


async def blocking_enqueue():
    noop.enqueue()


async def enqueue_on_thread_of_trio():
    await trio.to_thread.run_sync(noop.enqueue)


async def enqueue_on_thread_of_asyncio():
    await asyncio.to_thread(noop.enqueue)


def enqueue_with_own_loop():
    asyncio.run(async_enqueue())


def result_that_is_no_data():
    return object()


def wrong_arguments():
    noop.enqueue(1)


def result_of_no_parent():
    return current_job.parent_result()


def read_and_change():
    app.schedules.set("nightly", noop.call(), cron="0 3 * * *")
    app.schedules.remove("nightly")
    return len(app.queues.list()) > 0


def exit_early():
    raise SystemExit(3)


PLAIN = (
    lock_with_ttl, enqueue, enqueue_batch, enqueue_unknown_parent, enqueue_with_own_loop, result_that_is_no_data,
    wrong_arguments, result_of_no_parent, read_and_change, exit_early, lock_without_ttl,
)  # fmt: skip
ASYNC = async_lock, blocking_lock, async_enqueue, blocking_enqueue
RULES = [
    *(("process", each) for each in PLAIN),
    *(("thread", each) for each in PLAIN),
    *(("trio", each) for each in (*ASYNC, enqueue_on_thread_of_trio)),
    *(("asyncio", each) for each in (*ASYNC, enqueue_on_thread_of_asyncio)),
]
"""Each entry says where the task runs, and gives its function."""
TASKS = [
    app.task(name=f"{place}:{each.__name__}", runs_in=place, retry=NO_RETRY)(each) for place, each in RULES
]
