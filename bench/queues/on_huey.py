"""Defines the jobs on Huey with Redis. Huey does not acknowledge jobs."""

import work
from huey import RedisHuey

app = RedisHuey("bench", url=work.URL, results=False)
finish = app.task()(work.finish)


def send(kind, number):
    finish(number, work.TEXT)
