"""Limits and small disks remove routine jobs, and protect failed jobs and tombstones."""

from contextlib import closing

import pytest

from quorker_core.history import limits
from quorker_core.history.archive import Archive, Copy
from quorker_core.history.database import REPORTED_MS, HistoryDamaged, RecordScan, Removals
from quorker_core.jobs.history.table import RetentionRule
from quorker_core.jobs.records.finished import NEVER_LT, Record
from quorker_transport.history import sqlite
from quorker_transport.history.sqlite import SqliteDatabase

STATES = {"F": "Failed", "S": "Succeeded", "D": "Deleted"}
SIZE = 1000
UNLIMITED = 1 << 40


def records(*kinds):
    """Return records from 1 on. A letter is a job in that state, and a number is its tombstone."""
    return [
        Record(at, NEVER_LT, f"job{at}", STATES[kind], "task", "queue", at, at, data=bytes(SIZE - 200))
        if kind in STATES
        else Record(at, NEVER_LT, replaces=kind)
        for at, kind in enumerate(kinds, 1)
    ]


@pytest.fixture
def history(new_database):
    def make(*kinds):
        archive = Archive(new_database())
        archive.store(Copy.of(records(*kinds)))
        return archive

    return make


def left(archive):
    return [hit.number for hit in archive.database.scan(RecordScan("number", 100))]


def trim(archive, max_bytes=UNLIMITED, rules=None, **options):
    while limits.trim(archive, 0, max_bytes, rules or {}, **options):
        pass


def test_lack_of_disk_space_removes_only_routine_jobs_and_leaves_no_gap(history):
    archive = history(*"FSFDS", 1)
    trim(archive, routine_bytes=SIZE)
    assert left(archive) == [3, 5, 6]
    trim(archive, routine_bytes=0)
    assert (left(archive), archive.gaps(0, 6), archive.removals) == ([3, 6], (), Removals())


@pytest.mark.parametrize("scope", ["queue", "task"])
def test_rule_neither_removes_nor_counts_failed_jobs(history, scope):
    archive = history(*"FFFSDS")
    trim(archive, rules={(scope, scope): RetentionRule(0, 2 * SIZE)})
    assert left(archive) == [1, 2, 3, 5, 6]


@pytest.mark.parametrize("removed_at_once", [1, limits.REMOVED_BYTES])
def test_limit_removes_failed_jobs_last_and_counts_them(history, monkeypatch, removed_at_once):
    monkeypatch.setattr(limits, "REMOVED_BYTES", removed_at_once)
    archive = history(*"FFFSDS")
    trim(archive, 3 * SIZE)
    assert (left(archive), archive.removals.jobs) == ([1, 2, 3], 0)
    archive.store(Copy.of(records(*"FFFSDSSS")))
    trim(archive, SIZE, wt=77)
    assert (left(archive), archive.gaps(0, 8)) == ([3], ())
    restarted = Archive(archive.database)
    assert restarted.perform(lambda opened: opened.removals) == Removals(2, 77, SIZE)


def test_tombstones_that_are_older_than_all_jobs_make_room_before_any_job(history):
    archive = history(*"FFFFF", 1, 2, 3, 4, 5, *"SS")
    trim(archive, 2 * SIZE + 200)
    assert (left(archive), archive.gaps(0, 12), archive.removals) == ([10, 11, 12], (), Removals())


@pytest.mark.parametrize("is_missing", [False, True])
def test_tombstone_stays_while_an_older_job_is_stored_or_missing(history, is_missing):
    archive = history(*"FF", 2, *"SS")
    if is_missing:
        archive.uncover([1])
    trim(archive, sum(limits.usage_of(archive)) - 1)
    assert left(archive)[-2:] == [3, 5]


def test_expired_jobs_make_room_before_a_failed_job_is_removed(new_database, monkeypatch):
    monkeypatch.setattr(limits, "REMOVED_BYTES", 1)
    archive = Archive(new_database())
    lasting, *others = records(*"FFFF")
    archive.store(Copy.of([lasting, *(each._replace(expires_lt=5) for each in others)]))
    while limits.trim(archive, 5, SIZE, {}):
        pass
    assert (left(archive), archive.removals.jobs) == ([1], 0)


def test_removal_is_reported_for_a_day_or_until_the_limit_is_raised():
    removals = Removals(1, 50, SIZE)
    assert removals.is_reported(49 + REPORTED_MS, SIZE)
    assert not removals.is_reported(50 + REPORTED_MS, SIZE)
    assert not removals.is_reported(50, SIZE + 1)


def test_routine_trimming_keeps_a_gap_that_may_have_failed_jobs(history):
    archive = history(*"FSSS")
    archive.uncover([1])
    trim(archive, SIZE)
    assert (left(archive), archive.gaps(0, 4)) == ([4], ((1, 2),))


def test_deleting_the_history_forgets_its_removals(history):
    archive = history(*"FF")
    trim(archive, SIZE)
    archive.perform(lambda _: None, deleted=2)
    assert archive.removals == archive.database.removals() == Removals()


def test_damaged_count_of_removals_is_damage(history):
    archive = history(*"FF")
    trim(archive, SIZE)
    archive.database._rows("UPDATE removals SET last_wt = 'text'")
    with pytest.raises(HistoryDamaged, match="count of removed jobs"):
        archive.database.removals()


def test_removals_can_be_read_from_a_file_that_cannot_grow(tmp_path, monkeypatch):
    with closing(SqliteDatabase(tmp_path / "db")) as database:
        database.write(records("F"), (), ((1, 2),))
        database.close()
        monkeypatch.setattr(sqlite, "_SETUP", f"PRAGMA max_page_count = 1; {sqlite._SETUP}")
        assert Archive(database).perform(lambda archive: archive.removals) == Removals()


def test_jobs_that_are_given_up_are_one_gap_that_is_not_passed_on(history):
    archive = history(*"FSFSF")
    trim(archive, routine_bytes=0)
    leader = history(*"FSFSF")
    limits.give_up(archive, leader.copy(((1, 4),)))
    assert (left(archive), archive.gaps(0, 5)) == ([5], ((1, 4),))
    assert archive.copy(((1, 6),)).covered == ((4, 6),)
    archive.store(leader.copy(((1, 4),)))
    assert (left(archive), archive.gaps(0, 5)) == ([1, 2, 3, 5], ())


def test_only_failed_jobs_that_the_other_member_has_shown_are_given_up(history):
    archive = history(*"FFSF")
    leader = history(*"FFSF")
    leader.uncover([1])
    leader.remove([2], leader.covered)
    limits.give_up(archive, leader.copy(((1, 5),)))
    assert (left(archive), archive.gaps(0, 4)) == ([1, 2, 3], ((4, 5),))


def test_copying_back_from_an_outdated_member_revives_no_job(history):
    archive = history(*"FFF", 2)
    limits.give_up(archive, history(*"FFF", 2).copy(((1, 4),)))
    archive.store(history(*"FFF").copy(archive.gaps(0, 4)))
    assert left(archive) == [1, 3, 4]
