"""The oracle that compares the answers from a member's history with those from memory."""

from contextlib import closing

import pytest

from quorker_core.history import reads
from quorker_core.history.database import RecordScan
from quorker_core.jobs.commands import catalogue as c
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.workloads.an_app.histories import _compare_answers
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from quorker_transport.history.sqlite import SqliteDatabase
from tests.support.archived_store import ArchivedStore


@pytest.fixture
def compare_with_an_expired_record(monkeypatch, tmp_path):
    monkeypatch.setattr("quorker_core.jobs.store.MOVE_EVERY", 1)
    with closing(SqliteDatabase(tmp_path / "history")) as database:
        lone = ArchivedStore(database)
        lone.do(c.ConfigureHistory(0))
        lone.do(c.DeleteJobs(lone.enqueue(c.NewJob("a", retention_ms=1000), c.NewJob("a"))))
        lone.advance(1000)
        lone.enqueue(c.NewJob("b"))  # The store learns the time from an entry.
        lone.archive.perform(lambda _: None)
        records = [*database.read([hit.number for hit in database.scan(RecordScan("number", 10))])]
        assert sorted(each.expires_lt <= lone.store.lt for each in records) == [False, True]
        yield lambda: _compare_answers("n1", lone.store, lone.archive, records, Stream(0, "queries"))


def test_oracle_accepts_a_missing_result_for_an_expired_job_that_is_still_on_disk(
    compare_with_an_expired_record,
):
    compare_with_an_expired_record()


def test_oracle_rejects_a_missing_result_for_a_job_that_has_not_expired(
    compare_with_an_expired_record, monkeypatch
):
    monkeypatch.delitem(reads._PLANNERS, "job_results")
    with pytest.raises(Violation, match=f"{SAME_ANSWERS}.*job_results"):
        compare_with_an_expired_record()
