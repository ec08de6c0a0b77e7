"""Simulates the views of hotel/bookings.py: `quorker sim test bookings_sim.py:double_booking`."""

from browser import book
from hotel.jobs import app

from quorker_sim import Postgres, Programs, Simulation, Workload


class Guests(Workload):
    requests = 6

    def request(self, client, draw):
        room = 100 + draw.below(900)
        ann = client.call(book, "book", room, "Ann")
        bob = client.call(book, "book", room, "Bob")
        ann = yield ann
        bob = yield bob
        if ann.ok and bob.ok:
            assert not (ann.value and bob.value), f"room {room} is booked twice"

    def check(self, client):
        call = yield client.call(book, "book", 1, "Eve", timeout_ms=10_000)
        assert call.ok, f"no service after the faults: {call.error}"


class Confirmations(Workload):
    requests = 12

    def __init__(self, view):
        self.view = view

    def request(self, client, draw):
        yield client.call(book, self.view, 100 + draw.below(900), "Ann")

    def check(self, client):
        yield self.cluster.sleep(5000)  # A delayed request may still arrive, and start a job.
        for room, is_confirmed in self.cluster.query("db", "SELECT room, is_confirmed FROM booking"):
            assert is_confirmed, f"room {room} is booked, but never confirmed"


web = "manage.py runserver 0.0.0.0:8000 --noreload"
first_db = Postgres("manage.py migrate hotel 0001", database="hotel")
double_booking = Simulation(Programs({"web": web, "db": first_db}), Guests)

db = Postgres("manage.py migrate", database="hotel")
with_constraint = Simulation(Programs({"web": web, "db": db}), Guests)

with_jobs = Programs({"web": web, "db": db}, app=app, workers_on=["web"])
early_job = Simulation(with_jobs, Confirmations("book_and_enqueue"))
lost_job = Simulation(with_jobs, Confirmations("book_on_commit"))

with_relay = Programs({"web": f"OUTBOX=1 {web}", "db": db}, app=app, workers_on=["web"])
with_outbox = Simulation(with_relay, Confirmations("book_with_outbox"))
