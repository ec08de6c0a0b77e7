"""The story says who waits on a connection whose peer has crashed silently."""

import asyncio
import socket
import time
from contextlib import closing

import psycopg
import pytest

from tests.sim.programs.databases.support import DB, URL, connect
from tests.sim.programs.running import run_script

pytestmark = pytest.mark.slow
WAITS = "c1      waits on a half-open connection to db, whose crash it has not noticed"


def receive():
    with socket.create_connection(("db", 5432)) as connection:
        connection.recv(1)


def query():
    with connect() as holder, connect() as waiter:
        holder.execute("SELECT pg_advisory_lock(1)")
        waiter.execute("SELECT pg_advisory_lock(1)")


async def listen():
    async with await psycopg.AsyncConnection.connect(URL, autocommit=True) as connection:
        await anext(connection.notifies())


async def read():
    reader, writer = await asyncio.open_connection("db", 5432)
    with closing(writer):
        await reader.read(1)


def stay_idle():
    with connect():
        time.sleep(10)


def story_of(function, fault="silent-crash"):
    def script(cluster, client):
        call = client.call(function, timeout_ms=5_000)
        yield cluster.sleep(500)
        cluster.inject(fault, "db", ms=100)
        yield call

    return run_script(script, {"db": DB}).outline()


@pytest.mark.parametrize("function", [receive, query, listen, read])
def test_wait_is_told_once(function):
    assert story_of(function).count(WAITS) == 1


def test_idle_connection_and_noticed_crash_are_not_told():
    assert "half-open" not in story_of(stay_idle)
    assert "half-open" not in story_of(receive, "crash")
