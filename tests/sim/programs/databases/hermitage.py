"""Plays Martin Kleppmann's tests of isolation levels in a simulation, with three drivers, and
compares the waits, errors and rows with his comments.

Usage: python -m tests.sim.programs.databases.hermitage [postgres.md]; without a file, it
is downloaded.
"""

import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import pg8000.dbapi
import psycopg
import psycopg2

from quorker_sim import Postgres
from tests.sim.programs.databases.support import URL, value_on_db

SOURCE = "https://raw.githubusercontent.com/ept/hermitage/master/postgres.md"
DRIVERS = {
    "psycopg": lambda: psycopg.connect(URL),
    "psycopg2": lambda: psycopg2.connect(URL),
    "pg8000": lambda: pg8000.dbapi.connect("postgres", "db"),
}


def execute(connection, sql):
    cursor = connection.cursor()
    cursor.execute(sql.replace("abort;", "rollback;"))  # pg8000 itself refuses "abort" after an error.
    return {tuple(row) for row in cursor.fetchall()} if sql.startswith("select") else None


def play(connect, test):
    with ExitStack() as stack:
        connections = {name: stack.enter_context(closing(connect())) for name in "123"}
        for each in connections.values():
            each.autocommit = True
        pool, pending = ThreadPoolExecutor(), []
        for line in test.strip().splitlines():
            sql, comment = line.split("--")
            name = found[1] if (found := re.match(r" T(\d)", comment)) else "1"
            pending.append(future := pool.submit(execute, connections[name], sql))
            time.sleep(0.2)
            errors = [str(each.exception()) for each in pending if each.done() and each.exception()]
            pending = [each for each in pending if not each.done()]
            assert agrees(comment, future, errors), line


def agrees(comment, future, errors):
    wanted = re.findall(r'ERROR: (.*?)"', comment)
    rows = {(int(key), int(value)) for key, value in re.findall(r"(\d+) => (\d+)", comment)}
    return (
        future.done() != ("BLOCKS" in comment)
        and all(text in error for text, error in zip(wanted, errors, strict=True))
        and (not rows or rows <= future.result())
        and not ("returns nothing" in comment.lower() and future.result())
    )


if __name__ == "__main__":
    page = Path(sys.argv[1]).read_text() if sys.argv[1:] else urlopen(SOURCE, timeout=30).read().decode()
    schema, _, *tests = re.findall(r"```sql\n(.*?)```", page, re.DOTALL)
    db = Postgres(sql=schema)
    for driver, connect in DRIVERS.items():
        for test in tests:
            value_on_db(partial(play, connect, test), db)
        print(f"{driver}: all {len(tests)} tests agree")
