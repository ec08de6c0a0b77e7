"""Defines the jobs on Huey with Redis. Huey does not acknowledge jobs."""

import work
from huey import RedisHuey

app = RedisHuey("bench", url=work.URL, results=False)
finish, receive = app.task()(work.finish), app.task()(work.receive)


def send(kind, number):
    (receive if kind in work.ORDERS else finish)(number, work.text_of(kind))
