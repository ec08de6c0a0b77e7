"""A small database, and ways to run one function against it."""

import time

import psycopg

from quorker_sim import Postgres
from tests.sim.programs.running import run_call, value_of

URL = "postgresql://postgres@db/postgres"
DB = Postgres(
    sql="""
    CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0, at timestamptz DEFAULT CURRENT_TIMESTAMP);
    INSERT INTO t VALUES (1), (2);
    """
)


def run_on_db(function, db=DB, **options):
    return run_call(function, {"db": db}, **options)


def value_on_db(function, db=DB, **options):
    return value_of(function, {"db": db}, **options)


def connect(**more):
    return psycopg.connect(URL, autocommit=True, **more)


def one(connection, sql, *parameters):
    return connection.execute(sql, parameters or None).fetchone()


def timed(call, *arguments):
    """Return the name of the call's database error, or None, and the whole seconds that it took."""
    began, name = time.monotonic(), None
    try:
        call(*arguments)
    except psycopg.Error as error:
        name = type(error).__name__
    return name, round(time.monotonic() - began)
