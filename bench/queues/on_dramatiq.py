"""Defines the jobs on Dramatiq with Redis."""

import dramatiq
import work
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import AsyncIO

broker = RedisBroker(url=work.URL)
broker.add_middleware(AsyncIO())
dramatiq.set_broker(broker)
finish = dramatiq.actor(work.finish)
TASKS = {"sleep": dramatiq.actor(work.sleep)} | dict.fromkeys(work.ORDERS, dramatiq.actor(work.receive))


def send(kind, number):
    TASKS.get(kind, finish).send(number, work.text_of(kind))
