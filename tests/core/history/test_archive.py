"""A store with a history answers like one that keeps all jobs in memory."""

from contextlib import closing

import pytest

from quorker_core.history import archive as archives
from quorker_core.history import limits, reads
from quorker_core.history.archive import Archive
from quorker_core.history.database import RecordScan
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history.table import RetentionRule
from quorker_core.jobs.records.limits import StoreLimits
from quorker_transport.history import sqlite
from quorker_transport.history.sqlite import SqliteDatabase
from tests.support.archived_store import ArchivedStore
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

JOBS = tuple(c.NewJob(f"task{n % 3}", b"arg%03d" % n, f"q{n % 2}", tags=(f"tag{n % 5}",)) for n in range(150))


class Stored(ArchivedStore):
    def __init__(self, database, memory_jobs=20, *, careful=False, **options):
        super().__init__(database, careful=careful, **options)
        self.do(c.ConfigureHistory(memory_jobs))
        self.batch, self.ids, _ = self.do(c.EnqueueBatch(name="batch", jobs=JOBS))
        self.do(c.DeleteJobs(self.ids[::7]))
        worker = self.worker("q0", "q1", slots=120)
        tokens = tuple(grant.token for grant in reversed(self.take_grants()))
        self.do(c.CompleteJobs(tokens, (b"result",) * len(tokens)), worker)

    def search(self, **args):
        page, rows = {"next": None}, []
        while page := self.query("search_jobs", count=7, examine=30, after=page["next"], **args):
            rows += page["rows"]
            if page["next"] is None:
                break
        return sorted(rows, key=lambda row: row["id"])

    @property
    def gaps(self):
        return self.archive.gaps(0, self.store.history.last)


@pytest.fixture(autouse=True)
def move_after_each_entry(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.store.MOVE_EVERY", 1)


@pytest.fixture
def database(new_database):
    return new_database()


def test_queries_answer_the_same_for_jobs_in_memory_and_on_disk(database, new_database):
    moved, kept = Stored(database), Stored(new_database(), 1000)
    assert (len(moved.store.jobs), len(kept.store.jobs)) == (28, 150)
    lists = {
        "state": {"state": "Succeeded"},
        "task": {"task": "task1"},
        "tag": {"tag": "tag2"},
        "batch": {"batch_id": kept.batch},
    }
    pages = [
        {},
        {"start": 15},
        {"newest_first": False},
        {"after": 100},
        {"after": 100, "newest_first": False},
    ]
    queries = [
        *[(name, {"job_id": job_id}) for name in ("job_details", "job_journal") for job_id in kept.ids[::9]],
        *[(f"jobs_by_{name}", args | page) for name, args in lists.items() for page in pages],
        ("job_results", {"job_ids": [*kept.ids, "unknown"]}),
        ("task_figures", {"task": "task0"}),
        ("state_count", {"state": "Deleted"}),
        ("state_counts", {}),
        ("tasks", {"start": 1}),
    ]
    for name, args in queries:
        assert moved.query(name, **args) == kept.query(name, **args), (name, args)
    for args in (
        {},
        {"states": ["Deleted"]},
        {"task": "t*1", "queue": "q0"},
        {"tag": "tag1"},
        {"args_hold": [b"arg07"]},
    ):
        assert moved.search(**args) == kept.search(**args) != []


def test_deep_page_decodes_no_job_on_the_event_loop(monkeypatch, new_database):
    lone, args = Stored(new_database(), 100), {"task": "task0", "start": 30, "count": 5}
    expected = lone.query("jobs_by_task", **args)
    lone.store.jobs.pack()
    with monkeypatch.context() as patch:
        patch.delattr("quorker_core.jobs.records.job_map.unpack_job")
        read, as_of = reads.plan(lone.store, "jobs_by_task", args), lone.store.history.last
    lone.do(c.DeleteJobs(lone.ids))
    assert lone.archive.perform(read, as_of) == expected


def test_history_limits_remove_the_oldest_jobs_and_leave_no_gap(database):
    lone = Stored(database)
    lone.archive.perform(
        lambda archive: limits.trim(archive, 0, 10**9, {("queue", "q0"): RetentionRule(0, 5000)})
    )
    sizes = {
        queue: sum(each.size for each in database.groups() if each.queue == queue) for queue in ("q0", "q1")
    }
    assert 4000 < sizes["q0"] <= 5000 < sizes["q1"]
    assert lone.query("job", job_id=lone.ids[0]) is None
    assert lone.query("job", job_id=lone.ids[7])
    limits.trim(lone.archive, 0, 3000, {})
    assert 2000 < sum(each.size for each in database.groups()) <= 3000
    limits.trim(lone.archive, StoreLimits().succeeded_ttl_ms, 10**9, {})
    assert (database.groups(), database.count("tag:tag1"), lone.gaps) == ([], 0, ())


def test_retention_of_the_job_overrides_that_of_the_task_and_the_queue():
    lone = LoneStore()
    lone.do(c.SetRetention("queue", "default", 3000))
    lone.do(c.SetRetention("task", "a", 2000))
    ids = lone.enqueue(c.NewJob("a", retention_ms=1000), c.NewJob("a"), c.NewJob("b"))
    lone.do(c.DeleteJobs(ids))
    assert [lone.job(each).expires_lt for each in ids] == [1000, 2000, 3000]


def test_full_store_moves_finished_jobs_to_the_history_on_disk(database):
    lone = Stored(database, 1000, limits=StoreLimits(max_jobs=150))
    lone.enqueue(*JOBS[:50])
    assert len(lone.store.jobs) == 150
    assert all(lone.query("job_results", job_ids=lone.ids))


def test_stalled_disk_causes_a_history_gap_that_is_filled_from_another_member_in_parts(
    database, new_database, monkeypatch
):
    source = Stored(database)
    monkeypatch.setattr(archives, "UNWRITTEN_BYTES_MAX", -1)
    monkeypatch.setattr(archives, "COPY_RECORDS", 50)
    stalled = Stored(new_database())
    for first in (1, 51, 101):
        assert stalled.gaps == ((first, 123),)
        stalled.archive.store(source.archive.perform(lambda archive: archive.copy(stalled.gaps)))
    assert stalled.search() == source.search()


@pytest.mark.parametrize("part_bytes", [archives.COPY_BYTES, 2000])
def test_one_part_fills_many_gaps_and_has_only_the_wanted_records(
    database, new_database, monkeypatch, part_bytes
):
    source, holed = Stored(database), Stored(new_database())
    holed.archive.perform(lambda archive: archive.uncover([*range(2, 122, 2)]))
    monkeypatch.setattr(archives, "COPY_RECORDS", 50)
    monkeypatch.setattr(archives, "COPY_BYTES", part_bytes)
    assert (len(holed.gaps), holed.archive.gaps(0, 122, limit=1)) == (60, ((2, 3),))
    parts = []
    while holed.gaps:
        parts.append(source.archive.perform(lambda archive: archive.copy(holed.gaps)))
        holed.archive.store(parts[-1])
    assert [record.number for part in parts for record in part.records] == [*range(2, 122, 2)]
    assert len(parts) == 3 if part_bytes > 2000 else 3 < len(parts) < 30
    assert holed.search() == source.search()


def test_sync_that_a_full_disk_prevented_is_done_when_there_is_space_again(database, tmp_path):
    lone = Stored(database)
    lone.archive.has_space = False
    lone.archive.perform(Archive.sync)  # as before a snapshot
    lone.archive.has_space = True
    lone.archive.perform(lambda archive: None)
    after_power_cut = tmp_path / "copy"
    after_power_cut.write_bytes((tmp_path / "history-0").read_bytes())
    with closing(SqliteDatabase(after_power_cut)) as left:
        assert left.covered() == ((1, 123),)


def test_finished_jobs_are_found_if_the_disk_is_full_at_the_first_write(database, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sqlite, "_SETUP", f"PRAGMA max_page_count = 1; {sqlite._SETUP}")
        lone = Stored(database)
        assert lone.query("job", job_id=lone.ids[0]) is not None
        assert "disk is full" in lone.archive.trouble
    lone.archive.perform(Archive.sync)
    assert lone.archive.database.covered() == ((1, 123),)


def test_changed_byte_in_the_file_becomes_a_gap(tmp_path):
    path = tmp_path / "db"
    with closing(SqliteDatabase(path)) as database:
        lone = Stored(database)
        lone.archive.perform(Archive.sync)
        database.close()
        path.write_bytes(path.read_bytes().replace(b"arg000", b"arg999"))
        assert lone.query("job", job_id=lone.ids[0]) is None
        assert lone.gaps == ((1, 2),)


def numbers_in(database):
    return [hit.number for hit in database.scan(RecordScan("number", 1000))]


def test_deleted_records_go_even_if_later_ones_are_stored_and_a_restart_keeps_the_later_ones(database):
    """A member can copy records from one that has applied more of the log."""
    lone = Stored(database)
    records = lone.archive.perform(lambda archive: archive.copy(((1, 123),)))
    lone.archive.perform(lambda _: None, deleted=100)
    assert (numbers_in(database), lone.gaps) == ([], ((101, 123),))
    lone.archive.store(records)
    Archive(database).perform(lambda _: None, deleted=100)
    assert numbers_in(database) == [*range(101, 123)]


def test_records_that_a_full_disk_keeps_in_the_queue_are_found_unless_they_were_deleted(database):
    lone = Stored(database)
    lone.archive.has_space = False
    found = lone.archive.perform(lambda archive: archive.find(lone.ids), deleted=100)
    assert ([record.number for record in found.records], numbers_in(database)) == ([*range(101, 123)], [])


@pytest.fixture
def damaged(database):
    """Return a store whose oldest record differs from its checksum."""
    lone = Stored(database)
    lone.archive.perform(Archive.sync)
    database._rows("UPDATE records SET data = x'c0' WHERE number = 1")
    return lone


def test_page_leaves_out_a_damaged_record(damaged):
    page = damaged.query("jobs_by_state", state="Deleted", count=3, newest_first=False)
    assert ([row["id"] for row in page["rows"]], damaged.gaps) == ([*damaged.ids[7:15:7]], ((1, 2),))


def test_copy_does_not_end_at_a_part_whose_records_are_all_damaged(damaged, monkeypatch):
    monkeypatch.setattr(archives, "COPY_RECORDS", 1)
    assert damaged.archive.copy(((1, 123),)).covered == ((2, 3),)


def test_archive_is_behind_while_it_cannot_write_or_much_is_queued(database, monkeypatch):
    archive = Stored(database).archive
    monkeypatch.setattr(archives, "UNWRITTEN_BYTES_MAX", 3000)
    assert archive.is_behind
    monkeypatch.undo()
    for archive.has_space in (False, True):
        archive.perform(lambda _: None)
        assert archive.is_behind != archive.has_space
