"""Defines the jobs on Dramatiq with Redis or Valkey."""

import dramatiq
import waitaof
import work
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import AsyncIO
from redis import Redis

# This is the variable dramatiq_queue_prefetch. By default, a process fetches two jobs for each
# thread, and sleeps for at least 5 ms whenever it holds that many.
dramatiq.worker.QUEUE_PREFETCH = 1000

# By default a pool has 100 connections, and a thread that gets none pauses for seconds.
broker = RedisBroker(client=Redis.from_url(work.URL, max_connections=1000))
broker.add_middleware(AsyncIO())
dramatiq.set_broker(broker)
finish = dramatiq.actor(work.finish)
TASKS = {"sleep": dramatiq.actor(work.sleep)} | dict.fromkeys(work.ORDERS, dramatiq.actor(work.receive))


class WaitingRedis(Redis):
    def evalsha(self, *args):
        pipeline = waitaof.with_wait(self.pipeline(transaction=False).evalsha(*args))
        return waitaof.confirmed(pipeline.execute())[0]


async def connect(stack):
    if waitaof.IS_WANTED:
        waiting = RedisBroker(client=WaitingRedis.from_url(work.URL))
        for actor in (finish, *TASKS.values()):
            actor.broker = waiting


def send(kind, number):
    TASKS.get(kind, finish).send(number, work.text_of(kind))
