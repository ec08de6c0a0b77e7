"""Saves each item in a job of RQ."""

import redis
import redis_notes
import rq


def add(item):
    with redis.Redis("cache") as cache:
        rq.Queue(connection=cache).enqueue(redis_notes.save, item)
