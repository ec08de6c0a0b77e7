"""Defines the jobs on ArdiQ with Redis. Its sync tasks run in threads."""

import work
from ardiq import Ardiq

app = Ardiq(redis_url=work.URL, concurrency=500, result_ttl_ms=0)
finish, sleep, receive = map(app.task, (work.finish, work.sleep, work.receive))
TASKS = {"sleep": sleep} | dict.fromkeys(work.ORDERS, receive)


async def asend(kind, number):
    await TASKS.get(kind, finish).enqueue(number, work.text_of(kind))


async def send_many(kind, numbers):
    task = TASKS.get(kind, finish)
    await app.enqueue_many([task.prepare(number, work.text_of(kind)) for number in numbers])
