"""Tests what happens to a program that ends because its database or Redis is down."""

import asyncio
import sys
import time
from contextlib import closing, suppress
from functools import partial
from itertools import pairwise

import asyncpg
import django.db
import pg8000.native
import psycopg
import psycopg2
import psycopg2.errors
import pytest
import redis
import sqlalchemy

from quorker_sim import Postgres, Redis, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.programs.verdict.outages import is_of_outage
from quorker_sim.world.units import MS
from tests.sim.programs.running import idle
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions
from tests.support.postgres import needs_postgres

pytestmark = pytest.mark.slow

URL = "postgresql://postgres@db/postgres"


def run_outage(program, server=None, seconds=1, **options):
    """Crash the server for a while, and return the run, the starts and the counted errors."""
    starts, errors = [], []

    def main():
        starts.append(time.monotonic())
        time.sleep(0.01)
        program()

    class Outage(Workload):
        def request(self, client, draw):
            yield self.cluster.inject("crash", "db", duration=seconds)

        def check(self, client):
            yield self.cluster.sleep(500)
            errors.extend(self.cluster.evidence.errors.elements())

    programs = with_functions({"db": server or Redis(), "worker": main}, **options)
    simulation = Simulation(programs, Outage, faults=[], duration=seconds + 0.5)
    return (
        simulation.run(changed(simulation.case(0), custom=(CustomStep(300 * MS, "Outage"),))),
        starts,
        errors,
    )


def poll(ask):
    while True:
        ask()
        time.sleep(0.2)


def with_redis():
    poll(redis.Redis.from_url("redis://db").ping)


def exits_in_its_handler():
    try:
        with_redis()
    except redis.RedisError:
        sys.exit("no Redis")


def exits_later():
    with suppress(redis.RedisError):
        with_redis()
    sys.exit(3)


def has_a_bug_in_its_handler():
    try:
        with_redis()
    except redis.RedisError as error:
        raise KeyError("reason") from error


def raises_after(seconds, error):
    time.sleep(seconds)
    raise error


@pytest.mark.parametrize("program", [with_redis, exits_in_its_handler, exits_later])
def test_program_restarts_and_its_errors_are_counted(program):
    run, starts, errors = run_outage(program)
    run.check()
    assert len(errors) == len(starts) - 1 > 0


def test_restarts_slow_down_in_a_long_outage_and_not_beyond_it():
    run, starts, _ = run_outage(with_redis, seconds=200)
    run.check()
    gaps = [int(later - earlier) for earlier, later in pairwise(starts)]
    assert gaps[1:9] == [1, 2, 4, 8, 16, 32, 60, 60]
    assert 200 < starts[-1] - starts[0] < 202


@pytest.mark.parametrize(
    ("program", "options", "words"),
    [
        (with_redis, {"strict_errors": True}, "strict_errors allows only"),
        (has_a_bug_in_its_handler, {}, "KeyError in worker"),
        (partial(raises_after, 0, redis.ConnectionError), {}, "ConnectionError in worker"),
        (partial(raises_after, 1, redis.ConnectionError), {"server": idle}, "ConnectionError in worker"),
        (partial(raises_after, 1, ConnectionResetError), {}, "ConnectionResetError in worker"),
        (partial(raises_after, 1.8, SystemExit(3)), {}, "SystemExit in worker"),
    ],
    ids=["strict", "bug", "before a fault", "no service", "no driver", "exit after the outage"],
)
def test_other_ends_fail_the_run(program, options, words):
    assert words in str(run_outage(program, **options)[0].violation)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (psycopg.OperationalError("connection failed"), True),
        (psycopg.errors.AdminShutdown(), True),
        (psycopg2.InterfaceError("connection already closed"), True),
        (redis.TimeoutError(), True),
        (psycopg.errors.DeadlockDetected(), False),
        (psycopg.errors.UniqueViolation(), False),
        (psycopg2.errors.DeadlockDetected(), False),
        (asyncpg.SerializationError(), False),
        (asyncpg.InterfaceError("another operation is in progress"), False),
        (pg8000.native.DatabaseError({"C": "23505", "D": "network error"}), False),
        (redis.WatchError(), False),
        (redis.ResponseError(), False),
    ],
)
def test_only_connection_errors_are_of_an_outage_even_if_wrapped(error, expected):
    wrapper = django.db.OperationalError()
    wrapper.__cause__ = error
    assert is_of_outage(error) is is_of_outage(wrapper) is expected


def with_dbapi(driver):
    with closing(driver.connect(host="db", user="postgres")) as connection:
        poll(partial(connection.cursor().execute, "SELECT 1"))


def with_sqlalchemy():
    with sqlalchemy.create_engine(URL.replace(":", "+psycopg2:")).connect() as connection:
        poll(partial(connection.exec_driver_sql, "SELECT 1"))


async def with_asyncpg():
    connection = await asyncpg.connect(URL)
    while await connection.fetchval("SELECT 1"):  # noqa: ASYNC110  # It polls the database.
        await asyncio.sleep(0.2)


@needs_postgres
def test_programs_restart_with_each_driver_of_postgresql():
    server, plain = Postgres(), [partial(with_dbapi, each) for each in (psycopg, psycopg2, pg8000)]
    for program in (*plain, with_sqlalchemy, lambda: asyncio.run(with_asyncpg())):
        run, starts, errors = run_outage(program, server)
        run.check()
        assert len(errors) == len(starts) - 1 == 2  # lost, and then refused
