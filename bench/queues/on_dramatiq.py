"""Defines the jobs on Dramatiq with Redis."""

import dramatiq
import work
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import AsyncIO

broker = RedisBroker(url=work.URL)
broker.add_middleware(AsyncIO())
dramatiq.set_broker(broker)
finish, sleep = dramatiq.actor(work.finish), dramatiq.actor(work.sleep)


def send(kind, number):
    (sleep if kind == "sleep" else finish).send(number, work.TEXT)
