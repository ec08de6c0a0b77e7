"""Defines the jobs on streaQ with Redis."""

import work
from streaq import Worker

app, sleepers = Worker(redis_url=work.URL), Worker(redis_url=work.URL, concurrency=500)
finish, sleep = (app.task(ttl=0, silent=True)(function) for function in (work.finish, work.sleep))
sleepers.task(ttl=0, silent=True)(work.sleep)


async def connect(stack):
    await stack.enter_async_context(app)


def asend(kind, number):
    return (sleep if kind == "sleep" else finish).enqueue(number, work.TEXT)


async def send_many(kind, numbers):
    await app.enqueue_many([asend(kind, number) for number in numbers])
