"""Defines the jobs on streaQ with Redis."""

import work
from streaq import Worker

app = Worker(redis_url=work.URL, concurrency=500)
finish, sleep, receive = map(app.task(ttl=0, silent=True), (work.finish, work.sleep, work.receive))
TASKS = {"sleep": sleep} | dict.fromkeys(work.ORDERS, receive)


async def connect(stack):
    await stack.enter_async_context(app)


def asend(kind, number):
    return TASKS.get(kind, finish).enqueue(number, work.text_of(kind))


async def send_many(kind, numbers):
    await app.enqueue_many([asend(kind, number) for number in numbers])
