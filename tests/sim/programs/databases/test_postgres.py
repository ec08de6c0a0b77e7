"""PostgreSQL's locks, clocks, timeouts and random values follow the simulation."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from warnings import catch_warnings

import asyncpg
import psycopg
import pytest

from quorker import InvalidInput
from quorker_sim import Postgres, Programs, Simulation, SimulationWarning, Workload
from tests.sim.programs.databases.support import DB, URL, connect, one, run_on_db, timed, value_on_db
from tests.sim.programs.databases.test_sql_rewriting import TRAPS, comment_forms, name_of, string_forms
from tests.sim.programs.running import run_script
from tests.support.function_hosts import with_functions
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]
WAIT = "UPDATE t SET n = 1"


def holder():
    (connection := connect()).execute("BEGIN; UPDATE t SET n = 5 WHERE id = 1")
    return connection


def statements_of(run):
    return [line.split(maxsplit=3)[3] for line in run.outline().splitlines() if " c1#" in line]


def test_clocks_and_random_values_follow_the_seed():
    def read():
        with connect() as db:
            db.execute('CREATE EXTENSION "uuid-ossp"')
            db.execute(
                "CREATE FUNCTION f() RETURNS date LANGUAGE plpgsql AS $$ BEGIN RETURN current_date; END $$"
            )
            db.execute("BEGIN")
            time.sleep(10.001)  # A simulated wall clock has whole milliseconds.
            assert one(db, "SELECT clock_timestamp() - now()")[0].seconds == 10
            times = one(db, "SELECT CURRENT_TIMESTAMP(0), localtimestamp, f(), timeofday()::date")
            assert {each.year for each in times} == {datetime.now(UTC).year} == {2023}
            assert db.execute("SELECT CURRENT_TIME").description[0].name == "current_time"
            assert one(db, "SELECT pg_backend_pid()") == (db.info.backend_pid,) == (1,)
            assert one(db, "SELECT bool_and(at < now()) FROM t") == (True,)
            newest = "uuidv7()" if db.info.server_version >= 180_000 else "gen_random_uuid()"
            values = db.execute(f"SELECT {newest} FROM generate_series(1, 20)").fetchall()
            assert (values == sorted(values)) == (newest == "uuidv7()")
            return one(db, f"SELECT random(), gen_random_uuid(), public.uuid_generate_v4(), {newest}")

    first, again, other = (value_on_db(read, seed=seed) for seed in (0, 0, 1))
    assert first == again
    assert {*first}.isdisjoint(other)


def test_the_server_finds_the_ends_of_strings_where_the_rewriting_does():
    def echo():
        draw = Random(0)
        with connect() as db:
            for text in ("".join(draw.choices(TRAPS, k=6)) for _ in range(60)):
                columns = (
                    f"{string}{draw.choice(comment_forms(text))} AS {name_of(text[:20])}, current_date"
                    for string in string_forms(text)
                )
                cursor = db.execute(f"SELECT {', '.join(columns)}")
                assert cursor.fetchone() == (text, date(2023, 11, 14)) * 5
                assert cursor.description[0].name == text[:20]

    value_on_db(echo)


def test_timeouts_strike_in_simulated_time():
    def wait():
        with holder() as held, connect(options="-c statement_timeout=3000") as db:
            assert timed(db.execute, WAIT) == ("QueryCanceled", 3)
            db.execute("BEGIN; SET LOCAL lock_timeout = '2s'")
            assert timed(db.execute, WAIT) == ("LockNotAvailable", 2)
            db.execute("ROLLBACK")
            assert timed(db.execute, WAIT) == ("QueryCanceled", 3)
            db.execute("ALTER ROLE postgres SET idle_session_timeout = '4s'")
            one(held, "SELECT set_config(%s, '1s', false)", "idle_in_transaction_session_timeout")
            assert timed(db.execute, WAIT) == (None, 1)
            assert timed(held.execute, "COMMIT")[0] == "IdleInTransactionSessionTimeout"
        with connect() as idle:
            assert timed(next, idle.notifies())[1] == 4

    value_on_db(wait)


def search_after(function, *parts):
    class Once(Workload):
        requests = 1

        def setup(self, client):
            call = yield client.call(function, timeout_ms=20_000)
            assert call.ok, call.error

        def request(self, client, draw):
            yield client.call(int)

    with catch_warnings(action="ignore", category=SimulationWarning):
        search = Simulation(Programs({"db": DB}), Once, *parts, faults=[]).search([0])
    assert search.failure is None
    return search


def missing_after(function, *parts):
    return " ".join(search_after(function, *parts).missing)


@pytest.mark.parametrize(
    ("of_waiter", "of_victim", "words"),
    [
        ("lock_timeout=0", "lock_timeout=500", "lock_timeout may strike first (55P03)"),
        ("lock_timeout=2500", "lock_timeout=0", "lock_timeout may strike first (55P03)"),
        ("lock_timeout=0", "statement_timeout=500", "statement_timeout may strike first (57014)"),
        ("lock_timeout=5000", "lock_timeout=2000", ""),
    ],
)
def test_deadlock_that_a_timeout_could_end_first_gets_a_warning(of_waiter, of_victim, words):
    def collide():
        waiter, victim = (connect(options=f"-c {each}") for each in (of_waiter, of_victim))
        with waiter, victim, ThreadPoolExecutor() as pool:
            waiter.execute(f"BEGIN; {WAIT} WHERE id = 1")
            victim.execute(f"BEGIN; {WAIT} WHERE id = 2")
            pool.submit(waiter.execute, WAIT)
            time.sleep(2)
            assert timed(victim.execute, WAIT) == ("DeadlockDetected", 0)

    warnings = " ".join(each for each in search_after(collide).warnings if "in PostgreSQL" in each)
    assert words in warnings if words else not warnings


@pytest.mark.parametrize(
    ("sql", "error", "is_missed"),
    [
        (f"DO $$ BEGIN {WAIT}; EXCEPTION WHEN OTHERS THEN END $$", "LockNotAvailable", True),
        (
            "DO $$ BEGIN PERFORM FROM t FOR UPDATE NOWAIT; EXCEPTION WHEN lock_not_available THEN END $$",
            None,
            False,
        ),
        (WAIT, "LockNotAvailable", False),
        (f"DO $$ BEGIN {WAIT}; END $$", "LockNotAvailable", False),
        ("CALL catches()", "LockNotAvailable", True),
    ],
)
def test_lock_timeout_that_a_handler_would_catch_is_not_tested(sql, error, is_missed):
    def wait():
        with holder(), connect(options="-c lock_timeout=500") as db:
            body = f"BEGIN {WAIT}; EXCEPTION WHEN lock_not_available THEN END"
            db.execute(f"CREATE PROCEDURE catches() LANGUAGE plpgsql AS $$ {body} $$")
            assert timed(db.execute, sql)[0] == error

    assert ("WHEN lock_not_available or OTHERS" in missing_after(wait)) == is_missed


def running(sql):
    def run():
        with connect() as db:
            db.execute(sql)

    return run


@pytest.mark.parametrize("sql", ["CREATE UNLOGGED TABLE u ()", "SET synchronous_commit = off"])
def test_data_that_a_real_crash_would_lose_is_not_tested_if_the_host_crashes(sql):
    def missing_with(kind):
        def fault(cluster):
            yield cluster.sleep(500)
            cluster.inject(kind, "db", ms=100)

        return missing_after(running(sql), fault)

    assert "loses no data in a simulated crash" in missing_with("crash")
    assert not missing_with("stop")


def test_timeout_of_a_function_is_not_tested_if_a_statement_waits():
    definition = f"CREATE PROCEDURE waits() LANGUAGE sql SET lock_timeout = 1 AS $$ {WAIT} $$"

    def wait():
        with holder() as held, connect() as db:
            threading.Timer(1, held.execute, ["COMMIT"]).start()
            db.execute(definition)
            db.execute("CALL waits()")

    assert "where it is not enforced" in missing_after(wait)
    assert not missing_after(running(definition))


def test_function_that_reads_the_real_clock_is_not_tested():
    assert "real clock" in missing_after(running("DO $$ BEGIN EXECUTE 'SELECT current_date'; END $$"))


def test_locks_isolation_and_notifications_are_those_of_postgresql():
    def use():
        with holder() as held, connect() as db:
            assert one(db, "SELECT id FROM t FOR UPDATE SKIP LOCKED") == (2,)
            assert timed(db.execute, "SELECT id FROM t FOR UPDATE NOWAIT") == ("LockNotAvailable", 0)
            db.execute("LISTEN news")
            db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            threading.Timer(4, held.execute, ["COMMIT"]).start()
            assert timed(db.execute, WAIT) == ("SerializationFailure", 4)
            db.execute("ROLLBACK")
            threading.Timer(2, held.execute, ["NOTIFY news, 'hi'"]).start()
            assert [*db.notifies(stop_after=1)] == [("news", "hi", 1)]

    value_on_db(use)


def test_the_story_of_a_deadlock_reads_like_the_race():
    def race():
        change = 'UPDATE "t" SET "n" = %s WHERE "t"."id" = %s'
        with psycopg.connect(URL) as first, psycopg.connect(URL) as second, ThreadPoolExecutor() as pool:
            first.execute("select pg_catalog.version()")
            first.rollback()
            first.execute(change, [10, 1])
            second.execute(change, [20, 2])
            waiting = pool.submit(first.execute, change, [10, 2])
            time.sleep(1)
            with pytest.raises(psycopg.errors.DeadlockDetected, match=r"Process 2 waits .* by process 1\."):
                second.execute(change, [20, 1])
            waiting.result()

    assert statements_of(run_on_db(race).check()) == [
        "c1#1 BEGIN",
        "c1#1 UPDATE t SET n = 10 WHERE id = 1 -> 1 row",
        "c1#2 BEGIN",
        "c1#2 UPDATE t SET n = 20 WHERE id = 2 -> 1 row",
        "c1#1 waits for a lock of c1#2: UPDATE t SET n = 10 WHERE id = 2",
        "c1#2 UPDATE t SET n = 20 WHERE id = 1 -> error 40P01: deadlock detected",
        "c1#1 UPDATE t SET n = 10 WHERE id = 2 -> 1 row",
        "c1#2 COMMIT -> rolled back",
        "c1#1 COMMIT",
    ]


def test_the_story_folds_a_poll_until_it_finds_something():
    def poll():
        with connect() as db, connect() as other:
            threading.Timer(1, other.execute, ["INSERT INTO t VALUES (3)"]).start()
            while not one(db, "SELECT id FROM t WHERE id > 2"):
                time.sleep(0.1)

    results = [line.partition(" -> ")[2] for line in statements_of(run_on_db(poll).check())]
    assert results[0].startswith("no rows  (and 9 more times until ")
    assert results[1:] == ["1 row, and commits", "(3)"]


def test_the_story_shows_binary_values_and_keeps_text_harmless():
    async def ask():
        db = await asyncpg.connect(URL)
        await db.fetch(
            "SELECT $1::numeric, $2::date, $3::text", Decimal("-12.50"), date(2020, 2, 3), "\x1b\n"
        )
        with pytest.raises(asyncpg.UndefinedTableError):
            await db.fetch("TABLE missing")
        await db.fetch("INSERT INTO t SELECT generate_series(3, $1) RETURNING id", 9)
        await db.close()

    assert statements_of(run_on_db(ask).check()) == [
        r"c1#1 SELECT -12.50::numeric, '2020-02-03'::date, '\x1b\n'::text -> (-12.50, '2020-02-03', '\x1b\n')",
        'c1#1 TABLE missing -> error 42P01: relation "missing" does not exist',
        "c1#1 INSERT INTO t SELECT generate_series(3, 9) RETURNING id -> (3), (4), (5) of 7 rows, and commits",
    ]


def test_a_connection_of_an_earlier_run_is_refused():
    kept = value_on_db(lambda: connect().execute)
    assert "opened before the run" in str(run_on_db(lambda: kept("TABLE t")).violation)


def test_a_client_of_another_protocol_or_database_is_turned_away():
    def stray():
        with socket.create_connection(("db", 5432)) as line:
            line.sendall(b"GET / HTTP/1.1\r\n\r\n")
            with pytest.raises((ConnectionError, IndexError)):
                line.recv(1)[0]
        with pytest.raises(psycopg.OperationalError, match=r'"shop" does not exist \(pass database='):
            connect(dbname="shop")

    value_on_db(stray)


# ---------------------------------------------------------------------- faults


async def add(sql):
    db = await asyncpg.connect(URL)
    try:
        for statement in sql:
            await db.execute(statement)
    finally:
        db.terminate()


IN_TRANSACTION = ["BEGIN", "TABLE t", "COMMIT", "BEGIN", "INSERT INTO t VALUES (3)", "COMMIT"]


@pytest.mark.parametrize(
    ("kind", "who", "step", "sql", "rows"),
    [
        ("connection-reset", "db", "after-commit", IN_TRANSACTION, 3),
        ("connection-reset", "db", "after-commit", ["DO $$ BEGIN INSERT INTO t VALUES (3); END $$"], 3),
        ("connection-reset", "all", "before-statement", ["INSERT INTO t VALUES (3)"], 2),
        ("crash", "db", "after-commit", IN_TRANSACTION, 3),
        ("crash", "db", "before-commit", IN_TRANSACTION, 2),
        ("client-crash", 1, "after-commit", IN_TRANSACTION, 3),
        ("client-crash", 1, "before-commit", IN_TRANSACTION, 2),
    ],
)
def test_a_fault_at_a_step_loses_the_reply_and_keeps_exactly_what_was_committed(kind, who, step, sql, rows):
    def script(cluster, client):
        cluster.inject(kind, who, step=step, ms=10)
        assert (yield client.call(add, sql)).unknown
        yield cluster.sleep(200)
        assert (yield client.call(add, ["BEGIN", "LOCK t NOWAIT", "COMMIT"])).ok
        assert cluster.query("db", "SELECT count(*) FROM t") == [(rows,)]

    run_script(script, {"db": DB}).check()


def test_a_crash_does_not_let_a_waiter_commit():
    def script(cluster, client):
        cluster.inject("hold", "db", step="before-commit", ms=1_000)
        client.call(add, ["BEGIN", "UPDATE t SET n = 5", "COMMIT"])
        yield cluster.sleep(200)
        waiter = client.call(add, [WAIT])
        yield cluster.sleep(200)
        cluster.inject("crash", "db", ms=10)
        assert (yield waiter).unknown
        assert cluster.query("db", "SELECT sum(n) FROM t") == [(0,)]

    assert run_script(script, {"db": DB}).check().sometimes["PostgreSQL waits for a lock"] == 1


class Readers(Workload):
    def request(self, client, draw):
        yield client.call(add, ["SELECT count(*) FROM pg_locks"])


def test_default_seeds_lose_the_replies_of_commits_only_where_there_is_a_database():
    def seeds(hosts, **options):
        plans = (Simulation(with_functions(hosts), Readers, **options).case(seed).plan for seed in range(20))
        return sum(("connection-reset", "after-commit") in {(f.kind, f.step) for f in plan} for plan in plans)

    assert seeds({"db": DB}) >= 5
    assert seeds({"db": int}) == seeds({"db": DB}, faults=["crash"]) == 0


# ---------------------------------------------------------------------- queries and limits


def test_a_workload_reads_committed_data_and_cannot_change_it():
    def script(cluster, client):
        row = (1, None, "it's", Decimal("1.50"), b"\0", True, date(2020, 1, 2))
        sql = "SELECT $1::int, $2::int, $3, $4::numeric, $5::bytea, $6::bool, $7::date, '[1]'::jsonb"
        assert cluster.query("db", sql, *row) == [(*row, [1])]
        with pytest.raises(InvalidInput, match="read-only transaction"):
            cluster.query("db", WAIT)
        with pytest.raises(InvalidInput, match="'web': name one that is a Postgres"):
            cluster.query("web", "TABLE t")
        cluster.inject("hold", "db", step="before-commit", ms=500)
        locking = client.call(add, ["BEGIN", "TRUNCATE t", "COMMIT"])
        yield cluster.sleep(300)
        with pytest.raises(InvalidInput, match="would wait for a lock"):
            cluster.query("db", "TABLE t")
        yield locking
        assert cluster.query("db", "TABLE t") == []

    run_script(script, {"db": DB}).check()


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("SELECT 'now'::date", "reads the real clock"),
        ("DO $$ BEGIN EXECUTE 'SELECT pg_' || 'sleep(9)'; END $$", "calls pg_sleep"),
        ("SELECT pg_terminate_backend(1)", "calls pg_terminate_backend"),
        (f"SET lock_timeout = 50; {WAIT}", "in one message"),
        ("SET lock_timeout = 'soon'", "sets lock_timeout to 'soon'"),
        ("SET standard_conforming_strings = off", "sets standard_conforming_strings to off"),
        ("GRANT pg_write_server_files TO postgres", "can reach real files"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE; TABLE t", "leave DEFERRABLE out"),
    ],
)
def test_what_cannot_be_simulated_is_refused_by_name(sql, words):
    async def attempt():
        held = await asyncpg.connect(URL)
        try:
            await held.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {WAIT}")
            await add([sql])
        finally:
            held.terminate()

    assert words in str(run_on_db(attempt).violation)


def test_sql_reaches_no_real_file_program_or_server(tmp_path):
    def attempt():
        with connect() as db:
            for sql in (
                f"COPY t TO '{tmp_path}/rows'",
                "COPY t TO PROGRAM 'true'",
                "CREATE EXTENSION dblink",
                "CREATE EXTENSION postgres_fdw",
                "ALTER SYSTEM SET fsync = on",
                "SET deadlock_timeout = '1h'",
            ):
                assert timed(db.execute, sql)[0] == "InsufficientPrivilege", sql

    value_on_db(attempt)


# ---------------------------------------------------------------------- the setup


def test_a_setup_runs_once_and_its_warnings_reach_the_search():
    calls = []

    async def migrate():
        calls.append(time.time())
        await add(["CREATE UNLOGGED TABLE made AS SELECT count(*) FROM earlier"])

    db = Postgres(migrate, sql="\ufeffCREATE TABLE earlier ();\r\n", extensions=["pg_buffercache"])

    class Drop(Readers):
        requests = 4

        def setup(self, client):
            assert (yield client.call(add, ["DROP TABLE made"])).ok

    with pytest.warns(SimulationWarning):
        warnings = "\n".join(Simulation(Programs({"db": db}), Drop, faults=[]).search([0, 1]).warnings)
    assert "db-setup uses unlogged" in warnings
    assert "uses pg_locks" in warnings
    assert len(calls) == 1


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"setup": lambda: add(["TABLE missing"])}, '(?s)the setup of db fails: .*"missing" does not exist'),
        ({"setup": lambda: time.sleep(100)}, "does not end within 60 simulated seconds"),
        ({"sql": "CREATE EXTENSION pg_buffercache"}, r"pass extensions=\["),
        ({"sql": "BEGIN; CREATE TABLE t ()"}, "end it with COMMIT"),
    ],
)
def test_a_setup_that_fails_is_an_error_and_no_verdict(options, words):
    with pytest.raises(InvalidInput, match=words):
        run_on_db(int, Postgres(**options))
