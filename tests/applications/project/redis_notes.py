"""A list of items in Redis."""

import redis


def save(item):
    print(f"saves {item}")
    with redis.Redis("cache") as cache:
        cache.rpush("items", item)


def listing():
    with redis.Redis("cache") as cache:
        return str(cache.lrange("items", 0, -1))
