"""Typical bugs of background jobs, each with its right twin.

`town` is what the tasks import from the rest of their app; each scenario puts fakes there.
"""

import asyncio
import time
from collections import Counter
from types import SimpleNamespace

import trio

from quorker import App, Unknown, current_job

app = App("corpus")
town = SimpleNamespace(bank=None, db=None, mails=None, ledger=None, seats=None, site=None)


class Bank:
    """A bank that pays once for each key."""

    def __init__(self):
        self.paid = []
        self.keys = set()

    def pay(self, who, amount, key=None):
        if key is None or key not in self.keys:
            self.keys.add(key)
            self.paid.append((who, amount))


class Mails:
    def __init__(self):
        self.sent = []

    def send(self, to):
        self.sent.append(to)


# ---------------------------------------- charged twice


@app.task
def charge(customer):
    town.bank.pay(customer, 20)


@app.task
def charge_with_key(customer):
    town.bank.pay(customer, 20, key=current_job.id)


def charged_once(world, task):
    bank = world.outside(town, "bank", Bank)
    task.enqueue("ann")
    world.run()
    assert bank.paid == [("ann", 20)]


# ---------------------------------------- check, pay, mark as paid


@app.task
def pay_order(order):
    if town.db[order] == "open":
        town.bank.pay(order, 20)
        town.db[order] = "paid"


@app.task
def pay_order_with_key(order):
    if town.db[order] == "open":
        town.bank.pay(order, 20, key=f"order {order}")
        town.db[order] = "paid"


@app.task(runs_in="asyncio")
async def pay_order_later(order):
    if town.db[order] == "open":
        await asyncio.sleep(0.1)
        town.bank.pay(order, 20)
        town.db[order] = "paid"


@app.task(runs_in="asyncio")
async def pay_order_later_with_key(order):
    if town.db[order] == "open":
        await asyncio.sleep(0.1)
        town.bank.pay(order, 20, key=f"order {order}")
        town.db[order] = "paid"


@app.task
def mark_then_pay(order):
    if town.db[order] == "open":
        town.db[order] = "paid"
        town.bank.pay(order, 20)


@app.task
def note_as_refused(order):
    try:
        town.bank.pay(order, 20, key=f"order {order}")
    except OSError:
        town.db[order] = "refused"
    else:
        town.db[order] = "paid"


@app.task
def enqueue_once(order):
    """Its second attempt asks the bank; a third one believes that it has been paid."""
    before = town.db[order]
    if before == "open":
        town.db[order] = "started"
        town.bank.pay(order, 20, key=order)
    elif before == "started":
        town.db[order] = "asked"
        if not town.bank.paid:
            town.bank.pay(order, 20, key=order)
    town.db[order] = "paid"


def order_is_paid_once(world, task):
    bank = world.outside(town, "bank", Bank)
    db = world.outside(town, "db", lambda: {7: "open"})
    task.enqueue(7)
    world.run()
    assert (db[7], bank.paid) == ("paid", [(7, 20)])


# ---------------------------------------- a list, paid from the top again


@app.task
def payroll(names):
    for name in names:
        town.bank.pay(name, 3000)


@app.task
def payroll_with_keys(names):
    for name in names:
        town.bank.pay(name, 3000, key=f"{current_job.id} {name}")


def everybody_is_paid_once(world, task):
    bank = world.outside(town, "bank", Bank)
    task.enqueue(["ann", "bob", "cid", "dan", "eve"])
    world.run()
    assert Counter(bank.paid) == Counter({(name, 3000): 1 for name in ("ann", "bob", "cid", "dan", "eve")})


# ---------------------------------------- a duration by the wall clock


@app.task
def bill_by_the_clock():
    began = time.time()
    time.sleep(60)
    town.bank.pay("ann", round((time.time() - began) / 60), key=current_job.id)


@app.task
def bill_by_a_steady_clock():
    began = time.monotonic()
    time.sleep(60)
    town.bank.pay("ann", round((time.monotonic() - began) / 60), key=current_job.id)


def one_minute_is_billed(world, task):
    bank = world.outside(town, "bank", Bank)
    task.enqueue()
    world.run()
    assert bank.paid == [("ann", 1)]


# ---------------------------------------- web requests


@app.task
def confirm(order):
    town.mails.send(order)


def enqueue_then_commit(order):
    confirm.enqueue(order)
    town.db[order] = "open"


def commit_then_enqueue(order):
    town.db[order] = "open"
    confirm.enqueue(order)


def only_orders_are_confirmed(world, place):
    mails = world.outside(town, "mails", Mails)
    db = world.outside(town, "db", dict)
    request = world.request(place, 7)
    world.run()
    assert set(mails.sent) <= set(db), "an order was confirmed that does not exist"
    assert mails.sent or not request.answered


def ignore_errors(order):
    try:
        confirm.enqueue(order)
    except Unknown:
        return "thank you"
    return "thank you"


def tell_errors(order):
    confirm.enqueue(order)
    return "thank you"


def who_is_thanked_gets_a_mail(world, place):
    mails = world.outside(town, "mails", Mails)
    request = world.request(place, 7)
    world.run()
    assert mails.sent or not request.answered


@app.task
def collect(order):
    town.bank.pay(order, 20, key=current_job.id)


def enqueue_again(order):
    try:
        collect.enqueue(order)
    except Unknown:
        collect.enqueue(order)


def enqueue_again_if_missing(order):
    once = collect.using(unique=f"collect {order}", unique_for=86400)
    try:
        once.enqueue(order)
    except Unknown:
        once.enqueue(order)


def order_is_collected_once(world, place):
    bank = world.outside(town, "bank", Bank)
    world.request(place, 7)
    world.run()
    assert len(bank.paid) <= 1


# ---------------------------------------- a chain that starts twice


@app.task
def pack(order):
    collect.enqueue(order)


@app.task
def pack_with_unique_step(order):
    collect.using(unique=f"collect {order}", unique_for=86400).enqueue(order)


def next_step_runs_once(world, task):
    bank = world.outside(town, "bank", Bank)
    task.enqueue(7)
    world.run()
    assert bank.paid == [(7, 20)]


# ---------------------------------------- a lock without its fence


class Ledger:
    """A ledger that refuses a fence smaller than one it has seen."""

    def __init__(self):
        self.numbers = {}
        self.fence = 0

    def last(self, fence=None):
        self._check(fence)
        return max(self.numbers.values(), default=0)

    def add(self, order, number, fence=None):
        self._check(fence)
        self.numbers[order] = number

    def _check(self, fence):
        if fence is not None and fence < self.fence:
            raise ValueError("another process has the lock")
        self.fence = fence or 0


@app.task
def number_invoice(order):
    with app.lock("invoices", ttl=8):
        town.ledger.add(order, town.ledger.last() + 1)


@app.task
def number_invoice_with_fence(order):
    with app.lock("invoices", ttl=8) as held:
        town.ledger.add(order, town.ledger.last(held.fence) + 1, held.fence)


def invoices_have_their_own_numbers(world, task):
    ledger = world.outside(town, "ledger", Ledger)
    task.enqueue("a")
    task.enqueue("b")
    world.run()
    assert len(ledger.numbers) == len(set(ledger.numbers.values())) == 2


# ---------------------------------------- read, change, write


class Shelf:
    def __init__(self):
        self.sold = set()
        self.left = 10

    def sell(self, sale):
        self.sold.add(sale)


@app.task
def sell():
    left = town.db["left"]
    town.db["left"] = left - 1


@app.task
def sell_in_one_step():
    town.db.sell(current_job.id)


def two_sales_count(world, task):
    is_right = task is sell_in_one_step
    db = world.outside(town, "db", Shelf if is_right else lambda: {"left": 10})
    task.enqueue()
    task.enqueue()
    world.run()
    assert (10 - len(db.sold) if is_right else db["left"]) == 8


# ---------------------------------------- an order that nobody promised


class Accounts:
    def __init__(self):
        self.states = {}

    def create(self, name):
        self.states.setdefault(name, "new")

    def activate(self, name):
        if name in self.states:
            self.states[name] = "active"


@app.task
def create_account(name):
    town.db.create(name)


@app.task
def activate_account(name):
    town.db.activate(name)


def enqueue_both(name):
    create_account.enqueue(name)
    activate_account.enqueue(name)


def enqueue_as_chain(name):
    create = create_account.call(name)
    app.enqueue_many([create, create.then(activate_account.call(name))])


def account_is_active(world, start):
    db = world.outside(town, "db", Accounts)
    start("ann")
    world.run()
    assert db.states == {"ann": "active"}


# ---------------------------------------- a stale value that arrives late


class Site:
    """A site that refuses a version older than the one it shows."""

    def __init__(self):
        self.price = None
        self.version = 0

    def show(self, price, version=None):
        if version is None or version >= self.version:
            self.price, self.version = price, version or 0


@app.task
def publish():
    town.site.show(town.db["price"])


@app.task
def publish_with_fence():
    town.site.show(town.db["price"], current_job.fence)


def site_shows_the_newest_price(world, task):
    site = world.outside(town, "site", Site)
    db = world.outside(town, "db", lambda: {"price": 1})

    def change_price():
        town.db["price"] = 2
        task.enqueue()

    task.enqueue()
    request = world.request(change_price)
    world.run()
    assert site.price == db["price"] or not request.answered


# ---------------------------------------- a cleanup that undoes the next delivery


class Seats:
    """A booking system that refuses a fence smaller than one it has seen."""

    def __init__(self):
        self.taken = {}
        self.fence = 0

    def take(self, seat, fence=0):
        if fence >= self.fence:
            self.taken[seat] = self.fence = fence

    def free(self, seat, fence=0):
        if fence >= self.fence:
            self.taken.pop(seat, None)


@app.task(runs_in="trio")
async def book(seat):
    await reserve(seat, 0)


@app.task(runs_in="trio")
async def book_with_fence(seat):
    await reserve(seat, current_job.fence)


async def reserve(seat, fence):
    is_paid = False
    town.seats.take(seat, fence)
    try:
        await trio.sleep(1)
        town.bank.pay(seat, 20, key=current_job.id)
        is_paid = True
    finally:
        if not is_paid:
            town.seats.free(seat, fence)


def paid_seat_is_taken(world, task):
    bank = world.outside(town, "bank", Bank)
    seats = world.outside(town, "seats", Seats)
    task.enqueue(7)
    world.run()
    assert (list(seats.taken), bank.paid) == ([7], [(7, 20)])


# (buggy scenario, its bug, the corrected scenario, the fault that shows the bug)
PAIRS = [
    (charged_once, charge, charge_with_key, "dies"),
    (order_is_paid_once, pay_order, pay_order_with_key, "dies"),
    (order_is_paid_once, pay_order_later, pay_order_later_with_key, "dies"),
    (order_is_paid_once, mark_then_pay, pay_order_with_key, "dies"),
    (order_is_paid_once, note_as_refused, pay_order_with_key, "raises"),
    (everybody_is_paid_once, payroll, payroll_with_keys, "dies"),
    (only_orders_are_confirmed, enqueue_then_commit, commit_then_enqueue, "dies"),
    (who_is_thanked_gets_a_mail, ignore_errors, tell_errors, "raises"),
    (order_is_collected_once, enqueue_again, enqueue_again_if_missing, "raises"),
    (next_step_runs_once, pack, pack_with_unique_step, "dies"),
    (invoices_have_their_own_numbers, number_invoice, number_invoice_with_fence, "freezes"),
    (two_sales_count, sell, sell_in_one_step, "is slow"),
    (account_is_active, enqueue_both, enqueue_as_chain, "is slow"),
    (site_shows_the_newest_price, publish, publish_with_fence, "is slow"),
    (
        one_minute_is_billed,
        bill_by_the_clock,
        bill_by_a_steady_clock,
        "has a clock that jumps an hour ahead",
    ),
    (paid_seat_is_taken, book, book_with_fence, "freezes"),
]
