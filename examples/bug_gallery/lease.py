"""Clients read a list, extend it and write it back, under a lease of 500 ms.

A client cannot know that its lease is still valid when its write arrives. So each lease has a
fencing token, and the storage refuses a write once it has seen a higher token.
"""

import asyncio
import sqlite3
import time
from functools import partial

from json_calls import rpc, serve

from quorker_sim import Programs, Simulation, Workload

LEASE_SECONDS = 0.5


class Locks:
    def __init__(self):
        self.db = sqlite3.connect("/data/db", isolation_level=None)
        self.db.execute("create table if not exists tokens (token integer primary key)")
        self.token = 0
        self.held_until = time.monotonic() + LEASE_SECONDS  # The last process may have given a lease.

    async def acquire(self):
        if time.monotonic() < self.held_until:
            return None
        self.token = self.db.execute("insert into tokens values (null)").lastrowid
        self.held_until = time.monotonic() + LEASE_SECONDS
        return self.token

    async def release(self, token):
        if token == self.token:
            self.held_until = 0


class Storage:
    def __init__(self):
        self.db = sqlite3.connect("/data/db", isolation_level=None)
        self.db.execute("create table if not exists cell as select 0 as fence, '' as text")

    async def read(self, token):
        self.db.execute("update cell set fence = max(fence, ?)", (token,))
        return self.db.execute("select text from cell").fetchone()[0]

    async def write(self, token, text):
        return self.db.execute("update cell set text = ? where fence = ?", (text, token)).rowcount


class IgnoresTokens(Storage):
    """Bug: a client whose lease has expired overwrites the work of the next one."""

    async def write(self, token, text):
        return self.db.execute("update cell set text = ?", (text,)).rowcount


async def add(item):
    while True:
        if token := await rpc("locks", "acquire"):
            break
        await asyncio.sleep(0.2)
    text = await rpc("storage", "read", token)
    await asyncio.sleep(0.02)  # the work
    is_written = await rpc("storage", "write", token, f"{text} {item}")
    await rpc("locks", "release", token)
    return is_written


class Adding(Workload):
    def setup(self, client):
        self.count = 0
        self.added = set()

    def request(self, client, draw):
        self.count = item = self.count + 1
        call = yield client.call(add, item, timeout_ms=3000)
        if call.ok and call.value:
            self.added.add(str(item))

    def check(self, client):
        call = yield client.call(rpc, "storage", "read", 0)
        lost = self.added - set(call.value.split())
        assert not lost, f"lost: {sorted(lost)}"


def simulate(storage):
    hosts = {"locks": partial(serve, Locks), "storage": partial(serve, storage)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts]), Adding)


correct = simulate(Storage)
no_fencing = simulate(IgnoresTokens)
