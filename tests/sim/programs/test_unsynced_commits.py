"""A loss of power undoes the commits that SQLite has not synced, and no others."""

import asyncio
import gc
import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.programs.disk.sqlite_syncs import UnsyncedCommits
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow
PATH = "/data/shop.db"
SEEDS = range(4)
ROWS = 4
ALL = {ROWS}


def connect(level, journal="wal", **options):
    db = sqlite3.connect(PATH, **{"isolation_level": None, **options})
    db.execute(f"pragma journal_mode = {journal}")
    db.execute(f"pragma synchronous = {level}")
    return db


def insert(db, count=ROWS):
    """Each commit adds a pair of rows."""
    for _ in range(count):
        db.execute("insert into t values (1), (-1)")
    return db


def after_fault(write, seed, fault="crash", **changes):
    """Return how many commits of `write` a restart finds, and the run. What `write` returns stays
    open."""
    found = []

    async def main():
        if os.path.exists(PATH):
            with closing(sqlite3.connect(PATH)) as db:
                assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
                count, total = db.execute("select count(*), total(n) from t").fetchone()
            assert total == 0, "half of a commit"
            found.append(count // 2)
            return
        with closing(sqlite3.connect(PATH)) as db:
            db.execute("create table t (n)")
        await asyncio.sleep(0.01)
        kept = write()
        await asyncio.Future(), kept

    class Script(Workload):
        def request(self, client, draw):
            yield self.cluster.inject(fault, "server", ms=100) & self.cluster.sleep(300)

    simulation = Simulation(with_functions({"server": main}), Script, faults=[])
    case = changed(simulation.case(seed), custom=(CustomStep(100 * MS, "Script"),), plan=(), **changes)
    run = simulation.run(case).check()
    return found[0], run


def outcomes(write, **options):
    return {after_fault(write, seed, **options)[0] for seed in SEEDS}


def assert_loses(write, least=0):
    """Some run loses a commit, and each keeps at least `least`."""
    assert least <= min(outcomes(write)) < ROWS


@pytest.mark.parametrize("journal", ["delete", "truncate", "persist", "memory", "off", "wal"])
@pytest.mark.parametrize("level", ["off", "normal", "full", "extra"])
def test_pragmas_decide_whether_commits_are_lost(level, journal):
    def write():
        return insert(connect(level, journal))

    if level == "off" or (level, journal) == ("normal", "wal"):
        assert_loses(write)
    else:
        assert outcomes(write) == ALL


def test_each_earlier_commit_can_be_the_last():
    found = {after_fault(lambda: insert(connect("normal")), seed)[0] for seed in range(40)}
    assert found == set(range(ROWS + 1))


def by_checkpoint(db):
    db.execute("pragma wal_checkpoint")
    return db


def by_automatic_checkpoint(db):
    db.execute("pragma wal_autocheckpoint = 1")
    db.execute("pragma user_version = 1")
    db.execute("pragma wal_autocheckpoint = 1000")
    return db


def by_last_close(db):
    db.close()
    return connect("normal")


def by_full_commit(db):
    with closing(connect("full")) as other:
        other.execute("pragma user_version = 1")
    return db


def by_raised_level(db):
    db.executescript("pragma synchronous = full; pragma user_version = 1; pragma synchronous = normal")
    return db


def by_os_sync(db):
    os.sync()
    return db


@pytest.mark.parametrize(
    "sync",
    [by_checkpoint, by_automatic_checkpoint, by_last_close, by_full_commit, by_raised_level, by_os_sync],
)
def test_sync_saves_all_earlier_commits(sync):
    assert_loses(lambda: insert(sync(insert(connect("normal"), 3)), 1), least=3)


def test_os_sync_saves_files_renames_and_removals_without_a_real_sync(monkeypatch):
    def write():
        os.makedirs("/data/new/deep")
        for name in ("kept", "moved", "removed"):
            Path("/data/new", name).write_text(name)
        os.rename("/data/new/moved", "/data/new/deep/moved")
        os.remove("/data/new/removed")
        os.sync()
        Path("/data/late").write_text("late")

    real_syncs = []
    monkeypatch.setattr(os, "sync", lambda: real_syncs.append("sync"))
    stories = [after_fault(write, seed)[1].outline() for seed in SEEDS]
    assert {*re.findall(r"loses unsynced data of .*|has .* again", "\n".join(stories))} == {
        "loses unsynced data of late"
    }
    assert ("syncs all files" in stories[0], real_syncs) == (True, [])


@pytest.mark.filterwarnings("ignore:unclosed database")
def test_connection_that_python_closes_makes_a_checkpoint():
    def write():
        insert(connect("normal"))
        gc.collect()

    assert outcomes(write) == ALL


def test_program_may_sync_the_file_itself():
    def write():
        insert(connect("off", "delete")).close()
        os.fsync(file := os.open(PATH, os.O_RDONLY))
        os.close(file)

    assert outcomes(write) == ALL


def test_close_syncs_nothing_beside_another_connection_or_without_syncs():
    def beside_another():
        other = connect("normal")
        other.execute("select * from t").fetchall()
        insert(connect("normal")).close()
        return other

    assert_loses(beside_another)
    assert_loses(lambda: by_checkpoint(insert(connect("off"))).close())


def with_returning():
    db = connect("normal")
    for _ in range(ROWS):
        db.execute("insert into t values (1), (-1) returning n").fetchall()
    return db


def with_returning_beside_a_reader():
    reader = connect("full")
    reader.execute("select * from t").fetchall()
    return reader, with_returning()


def test_synced_commit_with_returning_follows_an_unsynced_one():
    def write():
        lax = with_returning()
        strict = connect("full")
        strict.execute("insert into t values (0) returning n").fetchall()
        return lax, strict

    assert outcomes(write) == ALL


def in_transactions(**options):
    db = connect("normal", isolation_level="deferred")
    for name, value in options.items():
        setattr(db, name, value)
    for _ in range(ROWS):
        db.execute("insert into t values (1)")
        db.execute("insert into t values (-1)")
        db.commit()
    db.execute("insert into t values (1)")
    return db


class Tuned(sqlite3.Connection):
    def __init__(self, *args, **named):
        super().__init__(*args, **named)
        self.executescript("PRAGMA journal_mode=WAL; PRAGMA main.synchronous(1)")


def with_exclusive_lock():
    db = sqlite3.connect(PATH, isolation_level=None)
    db.executescript("pragma locking_mode = exclusive; pragma journal_mode = wal; pragma synchronous = 1")
    return insert(db)


@pytest.mark.parametrize(
    "write",
    [
        with_returning,
        with_returning_beside_a_reader,
        in_transactions,
        lambda: in_transactions(autocommit=False),
        lambda: insert(sqlite3.connect(PATH, factory=Tuned, isolation_level=None)),
        with_exclusive_lock,
    ],
)
def test_commits_of_each_style_can_be_lost(write):
    assert_loses(write)


@pytest.mark.parametrize("journal", ["delete", "memory", "wal"])
def test_large_open_transaction_is_no_commit(journal):
    def write():
        db = connect("off", journal)
        db.executescript("pragma cache_size = 5; pragma user_version")
        db.execute("begin")
        db.executemany("insert into t values (?)", [["x" * 1000]] * 200)
        db.rollback()
        return db

    for seed in range(4):
        count, run = after_fault(write, seed)
        assert count == 0
        assert "loses all commits" not in run.outline()


def test_killed_process_loses_nothing():
    assert outcomes(lambda: insert(connect("off")), fault="stop") == ALL


def test_older_file_keeps_every_commit():
    assert parse({"simulation": "shop_sim.py", "real": True}).case.subject.loses_commits is False
    assert outcomes(lambda: insert(connect("off")), loses_commits=False) == ALL


def test_full_syncs_cost_no_look_at_the_files(monkeypatch):
    monkeypatch.delattr(UnsyncedCommits, "_written")
    assert after_fault(lambda: insert(connect("full")), 0)[0] == ROWS


def test_story_tells_the_first_lost_commit_and_repeats():
    def write():
        return insert(connect("normal"))

    for seed in range(8):
        count, run = after_fault(write, seed)
        story = run.outline()
        words = (
            r"loses all commits to shop.db from ([\d.]+) ms on, because .* synchronous = NORMAL in WAL mode"
        )
        told = re.search(words, story)
        assert bool(told) == (count < ROWS)
        if told:
            times = re.findall(r"([\d.]+) ms +server +SQL: insert", story)
            assert told[1] == times[count]
        assert after_fault(write, seed)[0] == count
