"""A server with a thread for each request sells seats, which it keeps in SQLite or in memory.

A sale first checks that the seat is free, and then takes it. It holds the locks of both box offices
meanwhile, and always takes them in the same order.
"""

import json
import socketserver
import sqlite3
import threading
import uuid
from contextlib import closing
from functools import partial

from json_calls import PORT, line_of, rpc

from quorker_sim import Programs, Simulation, Workload


class SeatsInDatabase:
    def __init__(self):
        with closing(sqlite3.connect("/data/db", isolation_level=None)) as db:
            db.execute("create table if not exists seats (seat)")

    def take(self, seat):
        with closing(sqlite3.connect("/data/db", isolation_level=None, timeout=100)) as db:
            if db.execute("select 1 from seats where seat = ?", (seat,)).fetchall():
                return None
            db.execute("insert into seats values (?)", (seat,))
            return f"db/{seat}"


class SeatsInMemory:
    def __init__(self):
        self.show = uuid.uuid4().hex[:6]  # A restart forgets the seats, so it begins a new show.
        self.taken = set()

    def take(self, seat):
        if seat in self.taken:
            return None
        self.taken.add(seat)
        return f"{self.show}/{seat}"


class SeatsWithTickets(SeatsInMemory):
    def take(self, seat):
        if seat in self.taken:
            return None
        ticket = self.ticket_for(seat)
        self.taken.add(seat)
        return ticket

    def ticket_for(self, seat):
        return f"{self.show}/{seat}"


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        line = self.rfile.readline()
        if line.endswith(b"\n"):
            seat, office = json.loads(line)
            self.wfile.write(line_of(self.server.sell(seat, office)))


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, seats):
        super().__init__(("0.0.0.0", PORT), Handler)
        self.seats = seats
        self.locks = [threading.Lock(), threading.Lock()]

    def sell(self, seat, office):
        with self.locks[0], self.locks[1]:
            return self.seats.take(seat)


class TakesNoLock(Server):
    """Bug: two threads can both find a seat free. With `SeatsInMemory`, only the GIL prevents that,
    because no call comes between the check and the write."""

    def sell(self, seat, office):
        return self.seats.take(seat)


class LocksOwnOfficeFirst(Server):
    """Bug: two threads can each hold one lock, and wait for the other."""

    def sell(self, seat, office):
        with self.locks[office], self.locks[1 - office]:
            return self.seats.take(seat)


def main(server_class, seats_class):
    server_class(seats_class()).serve_forever(poll_interval=60)


class Booking(Workload):
    def setup(self, client):
        self.count = 0
        self.tickets = set()

    def request(self, client, draw):
        self.count += 1  # Four requests in a row want the same seat.
        call = yield client.call(rpc, "seats", self.count // 4, draw.below(2))
        if call.ok and call.value:
            assert call.value not in self.tickets, f"seat {call.value} was sold twice"
            self.tickets.add(call.value)

    def check(self, client):
        call = yield client.call(rpc, "seats", -1, 0)
        assert call.ok, "the server no longer answers"


def simulate(server, seats, **options):
    hosts = {"seats": partial(main, server, seats)}
    return Simulation(Programs(hosts, keeps_variables=[*hosts], **options), Booking)


correct = simulate(Server, SeatsInDatabase)
correct_in_memory = simulate(Server, SeatsInMemory)
correct_with_tickets = simulate(Server, SeatsWithTickets)
correct_with_the_gil = simulate(TakesNoLock, SeatsInMemory)
race_on_row = simulate(TakesNoLock, SeatsInDatabase)
race_across_call = simulate(TakesNoLock, SeatsWithTickets)
lock_order = simulate(LocksOwnOfficeFirst, SeatsInMemory)
