"""A saga reserves stock for an order, and cancels the reservation if it gets no answer.

The saga is logged as "open" before its first step, so that a restart can compensate it. A
cancellation leaves a tombstone, "off", because it may overtake the reservation.
"""

import asyncio
import sqlite3
from functools import partial

from json_calls import NO_ANSWER, rpc, serve

from quorker_sim import Programs, Simulation, Workload


class OrderTable:
    def __init__(self):
        self.db = sqlite3.connect("/data/db", isolation_level=None)
        self.db.execute("create table if not exists orders (id primary key, state)")

    def mark(self, order, state):
        self.db.execute("replace into orders values (?, ?)", (order, state))

    def find(self, state):
        rows = self.db.execute("select id from orders where state = ? order by id", (state,))
        return [order for (order,) in rows]

    async def having(self, state):
        return self.find(state)


class Stock(OrderTable):
    async def reserve(self, order):
        self.db.execute("insert or ignore into orders values (?, 'done')", (order,))

    async def cancel(self, order):
        self.mark(order, "off")


class Shop(OrderTable):
    def __init__(self):
        super().__init__()
        self.tasks = [asyncio.create_task(self.compensate(order)) for order in self.find("open")]

    async def order(self, order):
        self.mark(order, "open")
        await self.reserve(order)

    async def reserve(self, order):
        try:
            await asyncio.wait_for(rpc("stock", "reserve", order), 0.3)
            self.mark(order, "done")
        except NO_ANSWER:
            self.mark(order, "open")
            self.tasks.append(asyncio.create_task(self.compensate(order)))

    async def compensate(self, order):
        while True:
            try:
                await asyncio.wait_for(rpc("stock", "cancel", order), 2)
                self.mark(order, "off")
                return
            except NO_ANSWER:
                await asyncio.sleep(1)


class LeavesNoTombstone(Stock):
    """Bug: a reservation that arrives after its cancellation stays for ever."""

    async def cancel(self, order):
        self.db.execute("delete from orders where id = ?", (order,))


class LogsLate(Shop):
    """Bug: after a crash during the first step, nobody knows that there is something to cancel."""

    async def order(self, order):
        await self.reserve(order)


class Orders(Workload):
    count = 0

    def request(self, client, draw):
        self.count += 1
        yield client.call(rpc, "orders", "order", self.count)

    def check(self, client):
        yield self.cluster.sleep(5000)
        done = yield client.call(rpc, "orders", "having", "done")
        held = yield client.call(rpc, "stock", "having", "done")
        assert done.value == held.value, f"orders {done.value}, but reservations {held.value}"


def simulate(shop, stock):
    hosts = {"orders": partial(serve, shop), "stock": partial(serve, stock)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts]), Orders)


correct = simulate(Shop, Stock)
no_tombstone = simulate(Shop, LeavesNoTombstone)
logged_late = simulate(LogsLate, Stock)
