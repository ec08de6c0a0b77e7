"""Each host has its own SQLite databases, which keep what was committed."""

import asyncio
import os
import sqlite3
import threading
import time
from contextlib import closing, suppress
from functools import partial

import pytest

from tests.sim.programs.running import run_call, run_script, value_of


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_crash_keeps_only_what_was_committed(journal):
    found = []

    async def main():
        is_new, db = not os.path.exists("/data/db"), sqlite3.connect("/data/db")
        db.execute(f"pragma journal_mode = {journal}")
        if is_new:
            db.execute("create table t (n)")
        found.append(db.execute("select count(*) from t").fetchone()[0])
        with db:
            db.executemany("insert into t values (?)", [[1], [2]])
        db.execute("insert into t values (3)")
        half_read = db.execute("select * from t")
        await asyncio.Future(), half_read

    def script(cluster, client):
        for _ in range(2):
            yield cluster.inject("crash", "server", ms=100) & cluster.sleep(300)

    run_script(script, {"server": main}).check()
    assert found == [0, 2, 4]


def meet_locks(path):
    """Let a connection meet the lock of another, and return what happens."""

    def outcome(sql):
        try:
            return db.execute(sql).fetchall()
        except sqlite3.OperationalError as error:
            return str(error)

    def while_locked(begin, sql):
        other.executescript(begin)
        (timer := threading.Timer(0.1, other.commit)).start()
        try:
            return outcome(sql)
        finally:
            db.rollback()
            timer.join()

    connect = partial(sqlite3.connect, path, isolation_level=None, check_same_thread=False)
    with closing(connect(timeout=30)) as db, closing(connect(timeout=30)) as other:
        db.execute("create table t (n)")
        seen = [while_locked("begin immediate", "insert into t values (1)")]
        seen += [while_locked("begin; select * from t", "insert into t values (2) returning n")]
        db.executescript("begin; select * from t")
        seen += [while_locked("begin immediate", "delete from t")]  # A reader does not wait.
        db.execute("pragma busy_timeout = 1")
        other.execute("begin exclusive")
        return [*seen, outcome("select * from t")]


def test_locks_behave_as_in_real_sqlite(tmp_path):
    simulated = value_of(partial(meet_locks, tmp_path / "db"))
    assert not any(tmp_path.iterdir())
    assert simulated == meet_locks(tmp_path / "db") == [[], [(2,)], *["database is locked"] * 2]


def test_database_outside_of_data_dir_begins_as_a_copy_of_the_real_file(tmp_path):
    def add():
        with closing(sqlite3.connect(path)) as db, db:
            db.execute("insert into t values (1)")
            return db.execute("select count(*) from t").fetchone()[0]

    with closing(sqlite3.connect(path := tmp_path / "db")) as db:
        db.executescript("create table t (n); insert into t values (0)")
    before = path.read_bytes()
    assert [value_of(lambda: (add(), add()), {"server": add}) for _ in range(2)] == [(2, 3)] * 2
    assert path.read_bytes() == before


def test_removed_database_is_gone_and_a_connection_keeps_to_its_thread():
    def call():
        with closing(sqlite3.connect("/data/db")) as db:
            db.execute("create table t (n)")
        os.remove("/data/db")
        db = sqlite3.connect("file:/data/db?mode=rwc", uri=True)
        with pytest.raises(sqlite3.ProgrammingError, match="same thread"):
            asyncio.run(asyncio.to_thread(db.execute, "select 1"))
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            sqlite3.connect("/data/missing/db")
        return db.execute(
            "select count(*), random(), date('2020-01-01', '+1 day') from sqlite_master"
        ).fetchone()

    first = value_of(call)
    assert (first[::2], first) == ((0, "2020-01-02"), value_of(call))


def test_threads_that_create_a_database_together_share_it():
    def add():
        with closing(sqlite3.connect("/data/db")) as db, db:
            db.execute("create table if not exists t (id integer primary key)")
            return db.execute("insert into t default values").lastrowid

    async def call():
        return sorted(await asyncio.gather(*(asyncio.to_thread(add) for _ in range(4))))

    assert [value_of(call, seed=seed) for seed in range(4)] == [[1, 2, 3, 4]] * 4


def test_failed_fsync_is_an_error_of_sqlite():
    errors = []

    def main():
        db = sqlite3.connect("/data/db", isolation_level=None)
        db.execute("create table t (n)")
        while True:
            time.sleep(0.02)
            try:
                db.execute("insert into t values (1)")
            except sqlite3.OperationalError as error:
                errors.append(str(error))

    def script(cluster, client):
        yield cluster.inject("fsync-error", "server", ms=100) & cluster.sleep(150)

    run_script(script, {"server": main}).check()
    assert errors == ["disk I/O error"]


def test_database_in_memory_may_attach_another_and_use_functions_as_factories():
    def call():
        db = sqlite3.connect(":memory:")
        db.execute("attach ? as a", [":memory:"])
        db.execute("attach database :Name as b", {"Name": ""})
        db.executescript("attach ':memory:' as c; -- ; attach 'file' as d")
        other = sqlite3.connect(":memory:", factory=partial(sqlite3.Connection))
        cursors = db.cursor(partial(sqlite3.Cursor)), db, other
        with closing(db), closing(other):
            return {each.execute("select 'it''s; attach the file'").fetchone()[0] for each in cursors}

    assert value_of(call) == {"it's; attach the file"}


def test_statements_that_attach_no_file_work():
    def call():
        with closing(sqlite3.connect("/data/db")) as db, closing(sqlite3.connect(":memory:")) as copy:
            db.executescript("create table t (n); vacuum; vacuum main; attach '' as a")
            db.execute("/* ? */ attach ?2 as ?1", ["it's", "file::memory:"])
            db.execute("insert into t values (?) -- attach", [0.1 + 0.2])
            db.commit()
            copy.deserialize(db.serialize())
            names = [row[1] for row in db.execute("pragma database_list") if row[1] != "temp"]
            return names, copy.execute("select n from t").fetchall()

    assert value_of(call) == (["main", "a", "it's"], [(0.1 + 0.2,)])


WAYS_TO_EXECUTE = {
    "connection": lambda db: db.execute,
    "class of the connection": lambda db: partial(sqlite3.Connection.execute, db),
    "cursor from its class": lambda db: sqlite3.Cursor(db).execute,
}


@pytest.mark.parametrize("explain", ["explain", "/* why */ explain -- how\n query plan"])
@pytest.mark.parametrize("way", WAYS_TO_EXECUTE)
def test_any_cursor_attaches_memory_and_explains_an_attach(way, explain, tmp_path):
    def call():
        with closing(sqlite3.connect(":memory:")) as db:
            execute = WAYS_TO_EXECUTE[way](db)
            steps = execute(f"{explain} attach ? as b", [str(tmp_path / "db")]).fetchall()
            execute("attach ? as a", [":memory:"])
            return [row[1] for row in db.execute("pragma database_list")], steps

    assert value_of(call) == call()
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("sql", ["attach '{}' as a", "vacuum into '{}'"])
def test_adapter_opens_no_real_file_during_an_explain(sql, tmp_path):
    class Name:
        def __init__(self, db):
            self.db = db

        def __conform__(self, _):
            with suppress(sqlite3.OperationalError):
                self.db.execute(sql.format(tmp_path / "db"))
            return "file"

    def call():
        with closing(sqlite3.connect(":memory:")) as db:
            db.execute("explain attach ? as b", [Name(db)]).fetchall()
            db.execute(sql.format(tmp_path / "db"))  # The connection has cached this statement.

    assert "uses ATTACH or VACUUM INTO" in str(run_call(call).violation)
    assert not [*tmp_path.iterdir()]


def test_own_authorizer_decides_first():
    def hide(action, name, *_):
        if (action, name) == (sqlite3.SQLITE_READ, "t"):
            return sqlite3.SQLITE_IGNORE
        return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_ATTACH else sqlite3.SQLITE_OK

    class Hiding(sqlite3.Connection):
        def __init__(self, *args, **named):
            super().__init__(*args, **named)
            sqlite3.Connection.set_authorizer(self, hide)

    def call():
        with closing(sqlite3.connect(":memory:", factory=Hiding)) as db:
            db.executescript("create table t (n); insert into t values (1)")
            with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
                db.execute("attach '/data/other' as a")
            hidden = db.execute("select n from t").fetchone()
            db.set_authorizer(None)
            return hidden, db.execute("select n from t").fetchone()

    assert value_of(call) == ((None,), (1,))


WAYS_TO_ATTACH = {
    "byte order mark": lambda db, path: db.executescript(f"\ufeffattach '{path}' as a"),
    "cursor from its class": lambda db, path: sqlite3.Cursor(db).execute("attach ? as a", [path]),
    "cursor from a function": lambda db, path: db.cursor(partial(sqlite3.Cursor)).execute(
        "vacuum into ?", [path]
    ),
    "after an explain": lambda db, path: db.executescript(f"explain attach '' as a; attach '{path}' as a"),
    "expression": lambda db, path: db.execute("attach ? || ? as a", ["", path]),
    "second parameter": lambda db, path: db.execute("attach ?2 as ?1", [":memory:", path]),
    "same statement again": lambda db, path: [
        db.execute("attach ? as ?", each) for each in (["", "a"], [path, "b"])
    ],
}
WAYS_TO_LOSE_THE_GUARD = {
    "none": lambda db: db.set_authorizer(None),
    "allow all": lambda db: db.set_authorizer(lambda *_: sqlite3.SQLITE_OK),
    "through the class": lambda db: sqlite3.Connection.set_authorizer(db, None),
    "explain": lambda db: db.execute("explain attach 'file' as a"),
    "deserialize": lambda db: sqlite3.Connection.deserialize(db, db.serialize()),
}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("way", [*WAYS_TO_ATTACH, *WAYS_TO_LOSE_THE_GUARD])
def test_guard_of_attach_holds_even_if_its_error_is_caught(way, is_async, tmp_path):
    def call():
        with closing(sqlite3.connect(":memory:")) as db, suppress(Exception):
            db.execute("create table t (n)")
            WAYS_TO_LOSE_THE_GUARD.get(way, id)(db)
            WAYS_TO_ATTACH.get(way, WAYS_TO_ATTACH["byte order mark"])(db, str(tmp_path / "db"))

    async def call_in_loop():
        call()

    assert "uses ATTACH or VACUUM INTO" in str(run_call(call_in_loop if is_async else call).violation)
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize(
    "sql", ["/**/ attach '{}' as a; select ':memory:'", "attach '' || '{}' as a", "vacuum main into '{}'"]
)
def test_statement_that_would_open_a_real_file_is_refused(sql, tmp_path):
    def call():
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript(sql.format(tmp_path / "db"))

    run = run_call(call)
    assert "uses ATTACH or VACUUM INTO" in str(run.violation)
