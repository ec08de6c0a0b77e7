"""A payment service whose clients retry. An idempotency key makes each payment count once."""

import sqlite3
from functools import partial

from json_calls import rpc, serve

from quorker_sim import Programs, Simulation, Workload


class Payments:
    def __init__(self):
        self.db = sqlite3.connect("/data/db")
        self.db.executescript("create table if not exists charges (id); create table if not exists keys (id)")

    async def pay(self, key):
        if not self.db.execute("select 1 from keys where id = ?", (key,)).fetchone():
            self.charge(key)
            self.db.execute("insert into keys values (?)", (key,))
            self.db.commit()

    def charge(self, key):
        self.db.execute("insert into charges values (?)", (key,))

    async def twice(self):
        return self.db.execute("select id from charges group by id having count(*) > 1").fetchall()


class StoresKeyLate(Payments):
    """Bug: the charge has its own transaction. After a crash, it may be there without its key."""

    def charge(self, key):
        super().charge(key)
        self.db.commit()


class Paying(Workload):
    count = 0

    def request(self, client, draw):
        self.count = key = self.count + 1
        for attempt in range(6):
            call = yield client.call(rpc, "pay", "pay", key)
            if call.ok:
                return
            yield self.cluster.sleep(200 * 2**attempt)

    def check(self, client):
        call = yield client.call(rpc, "pay", "twice")
        assert call.value == [], f"charged twice: {call.value}"


def simulate(payments):
    hosts = {"pay": partial(serve, payments)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts]), Paying)


correct = simulate(Payments)
key_stored_late = simulate(StoresKeyLate)
