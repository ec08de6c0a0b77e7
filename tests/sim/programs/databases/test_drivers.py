"""The drivers of PostgreSQL run unchanged on a simulated host."""

import asyncio
import ctypes.util
import io
import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import asyncpg
import pg8000.dbapi
import psycopg
import psycopg2.extras
import psycopg_pool
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from quorker_sim import Postgres
from tests.sim.programs.running import idle, run_call, run_script
from tests.support.postgres import needs_postgres

pytestmark = [
    needs_postgres,
    pytest.mark.slow,
]

URL = "postgresql://postgres:it's%20secret@db/postgres"
HOSTS = {"db": Postgres(sql="CREATE TABLE numbers (n int)"), "other": idle}
LOCK = "SELECT pg_advisory_lock(1)"
INSERT = "INSERT INTO numbers SELECT count(*) FROM numbers RETURNING n"
ON_LIBPQ = pytest.mark.parametrize("driver", [psycopg, psycopg2], ids=["psycopg3", "psycopg2"])


def value_of(function, hosts=HOSTS):
    """Return the result of a function, which must run the same way twice."""
    first, second = (run_call(function, hosts).check() for _ in range(2))
    (call,) = first.history
    assert call.ok, call.error
    assert (first.report.digest, call.value) == (second.report.digest, second.history[0].value)
    return call.value


def ask(connection, sql, *values):
    cursor = connection.cursor()
    cursor.execute(sql, values)
    return cursor.fetchone()[0]


@ON_LIBPQ
def test_threads_connect_at_once_and_share_a_connection(driver):
    def call():
        def work(n):
            with closing(driver.connect(URL)) as own:
                return ask(own, "SELECT %s", n) + ask(shared, "SELECT %s", n)

        with closing(driver.connect(URL)) as shared, ThreadPoolExecutor(4) as threads:
            return [*threads.map(work, range(4))], len(ask(shared, "SELECT %s", "x" * 700_000))

    assert value_of(call) == ([0, 2, 4, 6], 700_000)


def test_psycopg3_pool_pipeline_and_copy():
    def call():
        with psycopg_pool.ConnectionPool(URL, min_size=2) as pool, pool.connection() as connection:
            with connection.pipeline():
                connection.cursor().executemany("INSERT INTO numbers VALUES (%s)", [[1], [2]])
            with connection.cursor().copy("COPY numbers FROM STDIN") as copy:
                copy.write_row([3])
            with connection.cursor().copy("COPY numbers TO STDOUT") as copy:
                return b"".join(copy), connection.info.host, pool.name

    assert value_of(call) == (b"1\n2\n3\n", "db", "pool-1")


def test_psycopg3_async_pool_pipeline_copy_and_timeout():
    async def call():
        async def insert(n):
            async with pool.connection() as connection:
                async with connection.pipeline():
                    await connection.execute("INSERT INTO numbers VALUES (%s)", [n])
                async with connection.cursor().copy("COPY numbers FROM STDIN") as copy:
                    await copy.write_row([n])

        async with psycopg_pool.AsyncConnectionPool(URL, min_size=3, open=False) as pool:
            await asyncio.gather(*map(insert, range(4)))
            async with pool.connection() as holder, pool.connection() as waiter:
                await holder.execute(LOCK)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(waiter.execute(LOCK), 1)
                await waiter.rollback()
                return await (await waiter.execute("SELECT sum(n) FROM numbers")).fetchone()

    assert value_of(call) == (12,)


def test_psycopg2_subclass_named_cursor_and_asynchronous_connection():
    def call():
        with closing(psycopg2.connect(URL, async_=True)) as listener:
            psycopg2.extras.wait_select(listener)
            (listening := listener.cursor()).execute("LISTEN news")
            psycopg2.extras.wait_select(listener)
            with closing(psycopg2.extras.RealDictConnection(URL)) as connection, connection:
                (cursor := connection.cursor("named")).execute("SELECT 1 AS n, pg_notify('news', 'hello')")
                rows = [row["n"] for row in cursor]
            select.select([listener], [], [])
            time.sleep(1)
            listener.poll()
            return listening.statusmessage, rows, listener.notifies[0].payload

    assert value_of(call) == ("LISTEN", [1], "hello")


@ON_LIBPQ
def test_cancel_ends_a_wait_and_a_dropped_connection_frees_its_lock(driver, recwarn):
    def call():
        holder = driver.connect(URL)
        ask(holder, LOCK)
        with closing(driver.connect(URL)) as waiter:
            threading.Timer(1, waiter.cancel).start()
            with pytest.raises(driver.errors.QueryCanceled):
                ask(waiter, LOCK)
            waiter.rollback()
            del holder
            return ask(waiter, LOCK)

    assert value_of(call) == ""


def test_asyncpg_pool_timeout_and_dropped_connection(recwarn):
    async def call():
        holder = await asyncpg.connect(URL)
        await holder.execute(LOCK)
        async with asyncpg.create_pool(URL, min_size=3) as pool:
            with pytest.raises(TimeoutError):
                await pool.execute(LOCK, timeout=1)
            del holder
            await pool.execute(LOCK)
            return await asyncio.gather(*(pool.fetchval("SELECT $1::int", n) for n in range(3)))

    assert value_of(call) == [0, 1, 2]


@ON_LIBPQ
def test_next_host_is_tried_and_an_error_names_the_simulated_host(driver):
    def call():
        with pytest.raises(driver.OperationalError) as caught:
            driver.connect("host=other")
        with closing(driver.connect("host=other,db user=postgres sslmode=prefer")) as connection:
            return ask(connection, "SELECT 1"), str(caught.value)

    one, message = value_of(call)
    assert one == 1
    assert "Connection refused" in message
    assert "PGSQL" not in message


def insert(driver):
    with closing(driver.connect(URL)) as connection:
        connection.autocommit = True
        return ask(connection, INSERT)


async def insert_async():
    async with await psycopg.AsyncConnection.connect(URL, autocommit=True) as connection:
        return (await (await connection.execute(INSERT)).fetchone())[0]


@pytest.mark.parametrize("call", [lambda: insert(psycopg), lambda: insert(psycopg2), insert_async])
@pytest.mark.parametrize("step", ["before-send", "after-send"])
def test_crash_strikes_at_a_send_of_the_relay(call, step, caplog):
    def script(cluster, client):
        cluster.inject("client-crash", 1, ms=20, step=step, nth=2)  # The first message is the login.
        for _ in range(2):
            yield client.call(call)
            yield cluster.sleep(100)

    run = run_script(script, HOSTS).check()
    assert [each.ok for each in run.history] == [False, True]
    assert run.history[1].value == (step == "after-send")
    assert not run.repeated().difference
    assert not caplog.records  # trio only logs the errors of an instrument.


@ON_LIBPQ
def test_connect_timeout_follows_simulated_time(driver):
    def call():
        began = time.monotonic()
        with pytest.raises(driver.OperationalError, match="timeout expired"):
            driver.connect("host=silent connect_timeout=3")
        return round(time.monotonic() - began)

    def silent():
        with socket.create_server(("", 5432)):
            time.sleep(100)

    assert value_of(call, {"silent": silent}) == 3


@pytest.mark.parametrize("name", ["x" * 120, "a,b"], ids=["long", "comma"])
def test_relay_is_private_and_works_in_any_temporary_folder(name, tmp_path, monkeypatch):
    def call():
        with closing(psycopg2.connect(URL)) as connection:
            return connection.info.host, Path(connection.info.host).stat().st_mode & 0o777

    (tmp_path / name).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / name))
    folder, mode = run_call(call, HOSTS).check().history[0].value
    assert mode == 0o700
    assert not Path(folder).parent.exists()


REFUSED = {
    "psycopg2's copy_from": lambda: psycopg2.connect(URL).cursor().copy_from(io.StringIO("1"), "numbers"),
    "psycopg2's lobject": lambda: psycopg2.connect(URL).lobject(),
    "connect to the host 'db'": lambda: pg8000.dbapi.connect("postgres"),
}


@pytest.mark.parametrize("words", REFUSED)
def test_refusal_names_the_call_or_the_remedy(words):
    assert words in run_call(REFUSED[words], HOSTS).violation.detail


ALEMBIC = {
    "alembic.ini": "[alembic]\nscript_location = %(here)s\n",
    "env.py": """
from alembic import context
from sqlalchemy import create_engine
with create_engine("postgresql+psycopg2://").begin() as connection:
    context.configure(connection=connection)
    context.run_migrations()
""",
    "versions/first.py": """
from alembic import op
revision, down_revision = "first", None
def upgrade():
    op.execute("CREATE TABLE rooms AS SELECT 7 AS n")
""",
}


def test_sqlalchemy_reads_with_each_driver_what_alembic_has_set_up(tmp_path):
    (tmp_path / "versions").mkdir()
    for name, text in ALEMBIC.items():
        (tmp_path / name).write_text(text)
    query = sqlalchemy.text("SELECT n FROM rooms")

    def read(driver):
        engine = sqlalchemy.create_engine(f"postgresql+{driver}://postgres@db", poolclass=sqlalchemy.NullPool)
        with engine.connect() as connection:
            return connection.scalar(query)

    async def read_async(driver):
        engine = create_async_engine(f"postgresql+{driver}://postgres@db", poolclass=sqlalchemy.NullPool)
        async with engine.connect() as connection:
            return await connection.scalar(query)

    def call():
        values = [read(each) for each in ("psycopg", "psycopg2", "pg8000")]
        return values + [asyncio.run(read_async(each)) for each in ("psycopg", "asyncpg")]

    database = Postgres(f"PGHOST=db PGUSER=postgres alembic -c {tmp_path}/alembic.ini upgrade head")
    assert value_of(call, {"db": database}) == [7] * 5


def test_drivers_are_imported_only_by_a_program_and_the_pure_python_build_works():
    code = """
import sys
from quorker_sim import Postgres
from tests.sim.programs.running import value_of
def call():
    assert not {"psycopg", "psycopg2", "asyncpg", "pg8000"} & sys.modules.keys()
    import psycopg, psycopg2
    psycopg2.connect("host=db user=postgres").close()
    with psycopg.connect("host=db user=postgres") as connection:
        return connection.execute("SELECT %s", [psycopg.pq.__impl__]).fetchone()[0]
print(value_of(call, {"db": Postgres()}))
"""
    if ctypes.util.find_library("pq") is None:
        pytest.skip("the system has no libpq")
    root, variables = Path(__file__).parents[4], {**os.environ, "PSYCOPG_IMPL": "python"}
    assert subprocess.check_output([sys.executable, "-c", code], cwd=root, env=variables) == b"python\n"
