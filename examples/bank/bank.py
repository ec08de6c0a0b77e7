"""A bank on SQLAlchemy and redis-py. Each function with a bug is followed by its fix."""

import time
from contextlib import suppress

from redis import Redis
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError

engine = create_engine("postgresql+psycopg://postgres@db/postgres", pool_pre_ping=True)
cache = Redis("cache")


def execute(statement, **values):
    """Run a statement in its own transaction, and return its first value or None."""
    with engine.begin() as connection:
        return connection.scalar(text(statement), values)


def execute_with_retries(statement, **values):
    for _ in range(4):
        with suppress(OperationalError):
            return execute(statement, **values)
        time.sleep(0.3)
    return execute(statement, **values)


def pay(bill):
    """Bug: if only the reply to COMMIT was lost, the retry pays again."""
    execute_with_retries("INSERT INTO payment (bill) VALUES (:bill) RETURNING bill", bill=bill)


def pay_with_key(bill):
    """Fix: the retry has the same unique key, so it changes nothing."""
    insert = "INSERT INTO payment (bill, key) VALUES (:bill, :key) ON CONFLICT DO NOTHING RETURNING bill"
    execute_with_retries(insert, bill=bill, key=f"bill-{bill}")


def change_balances(changes):
    update = text("UPDATE account SET balance = balance + :amount WHERE id = :id")
    with engine.begin() as connection:
        for account, amount in changes:
            connection.execute(update, {"id": account, "amount": amount})


def transfer(source, target):
    """Bug: two transfers in opposite directions each lock one row, and wait for the other."""
    change_balances([(source, -10), (target, 10)])


def transfer_in_order(source, target):
    """Fix: all transfers lock their rows in the same order."""
    change_balances(sorted([(source, -10), (target, 10)]))


def last_invoice():
    last = execute("SELECT last FROM invoices")
    time.sleep(0.05)  # stands for rendering the next invoice
    return last


def issue_invoice():
    """Bug: the lock of a slow process expires, and another process reads the same number. If the
    clock of Redis is set back, the lock also lasts far longer than its second."""
    with cache.lock("invoices", timeout=1, raise_on_release_error=False):
        return execute("UPDATE invoices SET last = :last + 1 RETURNING last", last=last_invoice())


def issue_invoice_if_unchanged():
    """Fix: instead of a lock, the database refuses a late write, and the caller gets None."""
    update = "UPDATE invoices SET last = :last + 1 WHERE last = :last RETURNING last"
    return execute(update, last=last_invoice())
