"""Simulates the functions of bank.py: `quorker sim test bank_sim.py:deadlock`."""

from quorker_sim import Postgres, Programs, Redis, Simulation, Workload

TABLES = """
    CREATE TABLE payment (bill int, key text UNIQUE);
    CREATE TABLE account (id int PRIMARY KEY, balance int);
    CREATE TABLE invoices (last int);
    INSERT INTO account VALUES (1, 100), (2, 100), (3, 100);
    INSERT INTO invoices VALUES (0);
"""


class Payments(Workload):
    def __init__(self, pay):
        self.pay = pay

    def request(self, client, draw):
        yield client.call(self.pay, draw.below(10**9), timeout_ms=4000)

    def check(self, client):
        for bill, times in self.cluster.query("db", "SELECT bill, count(*) FROM payment GROUP BY bill"):
            assert times == 1, f"bill {bill} was paid {times} times"


class Transfers(Workload):
    requests = 10

    def __init__(self, transfer):
        self.transfer = transfer

    def request(self, client, draw):
        for each in [client.call(self.transfer, *draw.sample([1, 2, 3], 2)) for _ in range(2)]:
            call = yield each
            assert "deadlock detected" not in str(call.error), "a transfer ends in a deadlock"

    def check(self, client):
        [(total,)] = self.cluster.query("db", "SELECT sum(balance) FROM account")
        assert total == 300, f"the accounts hold {total} instead of 300"


class Invoices(Workload):
    def __init__(self, issue):
        self.issue = issue

    def setup(self, client):
        self.numbers = set()

    def request(self, client, draw):
        call = yield client.call(self.issue, timeout_ms=10_000)
        if call.ok and call.value:
            assert call.value not in self.numbers, f"invoice {call.value} was issued twice"
            self.numbers.add(call.value)


db = Postgres(sql=TABLES)
double_payment = Simulation(Programs({"db": db}), Payments("bank:pay"))
with_key = Simulation(Programs({"db": db}), Payments("bank:pay_with_key"))

deadlock = Simulation(Programs({"db": db}), Transfers("bank:transfer"))
with_lock_order = Simulation(Programs({"db": db}), Transfers("bank:transfer_in_order"))

expired_lock = Simulation(Programs({"db": db, "cache": Redis()}), Invoices("bank:issue_invoice"))
with_condition = Simulation(Programs({"db": db}), Invoices("bank:issue_invoice_if_unchanged"))
