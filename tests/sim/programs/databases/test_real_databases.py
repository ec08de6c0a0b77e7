"""A run never reaches a real PostgreSQL. A server of these tests stands in for the user's."""

import asyncio
import os
import re
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from contextvars import Context
from functools import partial
from pathlib import Path

import asyncpg
import pg8000.dbapi
import psycopg
import psycopg2.extras
import psycopg2.pool
import psycopg_pool
import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import InvalidInput
from quorker_sim import Postgres
from quorker_sim.programs.databases.drivers.for_psycopg import can_be_redirected
from tests.sim.programs.running import run_call, run_script
from tests.support import postgres

pytestmark = [
    postgres.needs_postgres,
    pytest.mark.slow,
]

WRITE = "INSERT INTO numbers VALUES (1)"
HOSTS = {"db": Postgres(user="shop", sql="CREATE TABLE numbers (n int)")}
SIMULATED = "host=db port=5432 user=shop dbname=postgres"


class StandIn(postgres.Postgres):
    def start(self):
        self.port = int(free_addresses(1)[0].rpartition(":")[2])
        self.url = f"postgresql://shop@127.0.0.1:{self.port}/postgres"
        options = (
            f"-h 127.0.0.1 -p {self.port} -k {self.directory} -c log_connections=on -c log_statement=all"
        )
        self.run("pg_ctl", "start", "--wait", "--log=postgres.log", f"--options={options}")

    def connect(self, driver):
        if driver is pg8000:
            connection = pg8000.dbapi.connect("shop", "127.0.0.1", "postgres", self.port)
        else:
            connection = driver.connect(self.url)
        connection.autocommit = True
        return closing(connection)

    def contacts(self):
        log = (self.directory / "postgres.log").read_text()
        return [log.count(each) for each in ("connection received", "statement:", "execute ")]

    def run_without_contact(self, attempt, hosts=None):
        """Return the run of a program that hides the error of its attempt."""

        def call():
            with suppress(Exception):
                attempt()

        before, run = self.contacts(), run_call(call, hosts)
        assert self.contacts() == before
        return run

    def refusal_of(self, attempt):
        violation = self.run_without_contact(attempt).violation
        assert violation.oracle == "programs stay in the simulation"
        return violation.detail


@pytest.fixture(scope="module")
def server():
    with tempfile.TemporaryDirectory(prefix="quorker-postgres-") as folder:
        Path(folder).chmod(0o711)
        server = StandIn(postgres.find_programs(), Path(folder, "postgres"))
        try:
            server.start()
            with server.connect(psycopg) as connection:
                connection.execute("CREATE TABLE numbers (n int)")
            yield server
        finally:
            server.stop("immediate")


@pytest.fixture
def real(server, monkeypatch):
    """Let libpq's defaults lead to the stand-in, and check that the test has added no row."""
    monkeypatch.setenv("PGHOST", str(server.directory))
    monkeypatch.setenv("PGPORT", str(server.port))
    yield server
    monkeypatch.undo()
    with server.connect(psycopg) as connection:
        assert connection.execute("DELETE FROM numbers").rowcount == 0


def rows(connection):
    cursor = connection.cursor()
    cursor.execute("SELECT count(*) FROM numbers")
    return cursor.fetchone()[0]


# ---------------------------------------------------------------------- new connections


class OwnConnection(psycopg.Connection): ...


class OwnConnection2(psycopg2.extensions.connection): ...


ENTRIES = {
    "psycopg3": psycopg.connect,
    "psycopg3 subclass": OwnConnection.connect,
    "psycopg3 async": lambda url, connect=psycopg.AsyncConnection.connect: asyncio.run(connect(url)),
    "connect_start": lambda url: psycopg.pq.PGconn.connect_start(url.encode()),
    "psycopg2": psycopg2.connect,
    "psycopg2 async": partial(psycopg2.connect, async_=True),
    "psycopg2 _connect": psycopg2._connect,
    "psycopg2 class": psycopg2.extensions.connection,
    "psycopg2 subclass": OwnConnection2,
    "psycopg2 pool": partial(psycopg2.pool.SimpleConnectionPool, 1, 1),
}


@pytest.mark.parametrize("entry", ENTRIES)
def test_entry_that_was_stored_before_the_run_is_guarded(entry, real):
    assert "on localhost" in real.refusal_of(lambda: ENTRIES[entry](real.url))
    assert "Unix socket" in real.refusal_of(lambda: ENTRIES[entry](""))


def test_entries_that_cannot_be_simulated_are_refused_by_name(real):
    assert "PGconn.connect," in real.refusal_of(lambda: psycopg.pq.PGconn.connect(real.url.encode()))
    assert "PGconn.ping," in real.refusal_of(lambda: psycopg.pq.PGconn.ping(real.url.encode()))
    assert "replication" in real.refusal_of(lambda: psycopg2.extras.PhysicalReplicationConnection(real.url))


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
@pytest.mark.parametrize(
    ("key", "value", "words"),
    [
        ("hostaddr", "127.0.0.1", "on localhost"),
        ("service", "mine", "service file"),
        ("sslmode", "require", "leave out sslmode"),
        ("sslmode", "verify-full", "it has no TLS"),
        ("gssencmode", "require", "gssencmode=require"),
    ],
)
def test_setting_is_refused_in_the_string_and_in_the_environment(
    driver, key, value, words, real, monkeypatch, tmp_path
):
    (tmp_path / "services").write_text(f"[mine]\nhostaddr=127.0.0.1\nport={real.port}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    assert words in real.refusal_of(lambda: driver.connect(f"host=server {key}={value}"))
    monkeypatch.setenv(f"PG{key.upper()}", value)
    assert words in real.refusal_of(lambda: driver.connect("host=server"))


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_variable_that_only_libpq_sees_does_not_lead_it_away(driver, real):
    os.putenv("PGHOSTADDR", "127.0.0.1")
    try:
        run = real.run_without_contact(lambda: driver.connect("host=server"))
    finally:
        os.unsetenv("PGHOSTADDR")
    assert f"cannot connect to server:{real.port}" in [event.text for event in run.story.events]


CONNECTING = {
    "psycopg": "psycopg.connect({url!r})",
    "psycopg2": "psycopg2.connect({url!r})",
    "psycopg_pool": "psycopg_pool.ConnectionPool({url!r}, open=True)",
    "asyncpg": "asyncio.run(asyncpg.connect({url!r}))",
    "pg8000": "pg8000.connect('shop', '127.0.0.1', 'postgres', {port})",
}


@pytest.mark.parametrize("driver", CONNECTING)
def test_shared_module_cannot_connect_while_a_program_imports_it(driver, real, tmp_path, monkeypatch):
    (tmp_path / "connects.py").write_text(
        f"import asyncio, {driver}\n{CONNECTING[driver].format(**vars(real))}"
    )
    monkeypatch.syspath_prepend(tmp_path)
    refusal = real.refusal_of(lambda: __import__("connects"))
    assert re.search(r"imports a shared module in \w+/\w+\.py:\d+, called at connects.py:2: ", refusal)


def test_drivers_on_sockets_reach_neither_the_port_nor_the_socket(real):
    real.run_without_contact(lambda: real.connect(pg8000)).check()
    real.run_without_contact(lambda: asyncio.run(asyncpg.connect(real.url))).check()
    path = f"{real.directory}/.s.PGSQL.{real.port}"
    assert "not for TCP" in real.refusal_of(lambda: pg8000.connect("shop", unix_sock=path))
    assert "not for TCP" in real.refusal_of(lambda: asyncio.run(asyncpg.connect()))


def test_empty_context_and_finalizer_cannot_connect(real):
    class Flushes:
        def __init__(self):
            self.cycle = self

        def __del__(self):
            psycopg2.connect(real.url)

    assert "empty contextvars.Context" in real.refusal_of(lambda: Context().run(psycopg.connect, real.url))
    real.run_without_contact(Flushes).check()


def test_psycopg_that_connects_in_another_way_is_refused(real, monkeypatch):
    monkeypatch.setattr(
        psycopg.generators, "connect_start", lambda text: psycopg.pq.PGconn.connect(text.encode())
    )
    can_be_redirected.cache_clear()
    assert "cannot be simulated" in real.refusal_of(partial(psycopg.connect, real.url))


# ---------------------------------------------------------------------- old connections


@pytest.mark.parametrize("driver", [psycopg, psycopg2, pg8000])
def test_old_connection_is_refused_and_works_afterwards(driver, real):
    with real.connect(driver) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        attempts = [
            lambda: cursor.execute(WRITE),
            lambda: connection.cursor().executemany("INSERT INTO numbers VALUES (%s)", [[1]]),
            *map(
                lambda name: lambda: getattr(connection, name)(),
                ["commit", "close"] + ["cancel"] * (driver is not pg8000),
            ),
        ]
        for attempt in attempts:
            assert "opened before the run" in real.refusal_of(attempt)
            assert rows(connection) == 0


def test_low_level_calls_of_old_connections_are_refused(real):
    with real.connect(psycopg) as three, real.connect(psycopg2) as two:
        (named := two.cursor("named", withhold=True)).execute("SELECT 1")
        cancel = three.pgconn.get_cancel()
        for attempt in (
            partial(three.execute, WRITE),
            lambda: three.pgconn.send_query(WRITE.encode()),
            lambda: [cancel.cancel()],
            lambda: [*named],
            lambda: setattr(two, "readonly", True),
            lambda: two.cursor(cursor_factory=psycopg2.extras.DictCursor).execute(WRITE),
        ):
            assert "opened before the run" in real.refusal_of(attempt)
        assert "PGconn.exec_" in real.refusal_of(lambda: three.pgconn.exec_(WRITE.encode()))
        assert (rows(three), rows(two), [*named]) == (0, 0, [(1,)])


@pytest.mark.parametrize("size", [0, 1])
def test_old_pool_is_refused_and_works_afterwards(size, real):
    def write():
        with pool.connection() as connection:
            connection.execute(WRITE)

    with psycopg_pool.ConnectionPool(real.url, min_size=size, max_size=2) as pool:
        pool.wait()
        assert "opened before the run" in real.refusal_of(write)
        with pool.connection() as connection:
            assert rows(connection) == 0


def test_old_async_connections_are_refused_and_work_afterwards(real):
    with closing(asyncio.new_event_loop()) as loop:
        wait = loop.run_until_complete
        one, pool = (
            wait(asyncpg.connect(real.url)),
            wait(asyncpg.create_pool(real.url, min_size=1, loop=loop)),
        )
        three = wait(psycopg.AsyncConnection.connect(real.url, autocommit=True))
        prepared = wait(one.prepare(WRITE))
        assert "opened before the run" in real.refusal_of(lambda: asyncio.run(prepared.fetch()))
        for each in (one, pool, three):
            assert "opened before the run" in real.refusal_of(
                lambda run=each.execute: asyncio.run(run(WRITE))
            )
            wait(each.execute("SELECT 1"))
            wait(each.close())


def test_stored_method_in_c_is_refused_before_the_run(real):
    with real.connect(psycopg) as three, real.connect(psycopg2) as two:
        for owner, name in (
            (two.cursor(), "execute"),
            (three.pgconn, "exec_"),
            (psycopg.pq.PGconn, "connect"),
        ):
            stored = [getattr(owner, name)]
            with pytest.raises(InvalidInput, match=f"{name} was stored before the run"):
                run_call(lambda stored=stored: stored[0](WRITE.encode()), HOSTS)
            stored.clear()


def test_connections_and_threads_of_the_test_keep_working(real):
    counts, stop = [], threading.Event()

    def use_real_server():
        psycopg2.extras.PhysicalReplicationConnection(real.url).close()
        for driver in (psycopg, psycopg2, pg8000):
            with real.connect(driver) as connection:
                counts.append(rows(connection))

    def keep_reading():
        while not stop.wait(0.001):
            assert rows(held) == 0

    def program():
        for driver in (psycopg, psycopg2):
            with closing(driver.connect(SIMULATED)) as connection:
                connection.cursor().execute(WRITE)
                connection.commit()

    def script(cluster, client):
        yield client.call(program)
        threads.submit(use_real_server).result()

    with real.connect(psycopg2) as held, ThreadPoolExecutor(2) as threads:
        reader = threads.submit(keep_reading)
        try:
            assert run_script(script, HOSTS).check().history[0].ok
        finally:
            stop.set()
        reader.result()
        assert (counts, rows(held), psycopg2.extensions.get_wait_callback()) == ([0, 0, 0], 0, None)
