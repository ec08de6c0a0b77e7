"""Cache-aside: a reader fills the cache after a miss, and a writer invalidates it.

The cache gives out a token with each miss. An invalidation revokes the token, so that a slow reader
cannot fill the cache with what it has read before the write.
"""

import random
import sqlite3
from functools import partial

from json_calls import rpc, serve

from quorker_sim import Programs, Simulation, Workload


class Database:
    def __init__(self):
        self.db = sqlite3.connect("/data/db", isolation_level=None)
        self.db.execute("create table if not exists cell as select 1 as version")

    async def select(self):
        return self.db.execute("select version from cell").fetchone()[0]

    async def update(self):
        self.db.execute("update cell set version = version + 1")
        return await self.select()


class Cache:
    def __init__(self):
        self.entry = {}

    async def get(self):
        return self.entry.get("value"), self.entry.setdefault("token", random.getrandbits(30))

    async def fill(self, value, token):
        if token == self.entry.get("token"):
            self.entry.setdefault("value", value)

    async def delete(self):
        self.entry.clear()


class AcceptsAnyFill(Cache):
    """Bug: a fill that arrives after the invalidation brings the old value back."""

    async def fill(self, value, token):
        self.entry.setdefault("value", value)


async def read():
    value, token = await rpc("cache", "get")
    if value is None:
        value = await rpc("db", "select")
        await rpc("cache", "fill", value, token)
    return value


async def write():
    version = await rpc("db", "update")
    await rpc("cache", "delete")
    return version


class Users(Workload):
    newest = 1

    def request(self, client, draw):
        if draw.chance(0.5):
            yield from self.check(client)
            return
        call = yield client.call(write)
        if call.ok:
            self.newest = max(self.newest, call.value)

    def check(self, client):
        least = self.newest
        call = yield client.call(read)
        assert not call.ok or call.value >= least, f"read version {call.value} after {least} was written"


def simulate(cache):
    hosts = {"db": partial(serve, Database), "cache": partial(serve, cache)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts]), Users)


correct = simulate(Cache)
stale_fill = simulate(AcceptsAnyFill)
