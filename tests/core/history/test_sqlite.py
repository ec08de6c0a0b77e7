"""The history works with the limits of older SQLite libraries, or says which version it needs."""

import sqlite3

import pytest

from quorker_core.jobs.records.finished import Record
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.history.sqlite import ROWS_AT_ONCE, sqlite_problem
from tests.support.local_cluster import local_cluster


def connecting_with(monkeypatch, prepare):
    connect = sqlite3.connect

    def connect_and_prepare(*args, **options):
        connection = connect(*args, **options)
        prepare(connection)
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_and_prepare)


def test_records_are_written_with_the_999_variables_of_sqlite_before_3_32(monkeypatch, new_database):
    connecting_with(monkeypatch, lambda each: each.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999))
    numbers = [*range(1, 5 * ROWS_AT_ONCE)]
    records = [Record(n, 1, f"job{n}", "Succeeded", "t", "q", n, n, 1, ("tag",), b"", 0) for n in numbers]
    database = new_database()
    database.write(records, (), ((1, len(numbers) + 1),))
    assert database.read(numbers) == records
    database.write((), numbers, ((1, len(numbers) + 1),))
    assert database.groups() == []


@pytest.mark.parametrize(("version", "is_usable"), [((3, 14, 2), False), ((3, 15, 0), True)])
def test_too_old_sqlite_is_named(monkeypatch, version, is_usable):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
    assert sqlite_problem() == "" if is_usable else "needs SQLite 3.15 or later" in sqlite_problem()


def test_sqlite_without_json_functions_is_named(monkeypatch):
    def deny_functions(action, *_):
        return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_FUNCTION else sqlite3.SQLITE_OK

    connecting_with(monkeypatch, lambda each: each.set_authorizer(deny_functions))
    assert "without JSON functions" in sqlite_problem()


@pytest.mark.trio
async def test_member_says_at_its_start_which_sqlite_it_needs(monkeypatch, tmp_path, caplog):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 7, 17))
    async with local_cluster(tmp_path, 1):
        await wait_until(lambda: "needs SQLite 3.15 or later" in caplog.text, "the member says so")
