"""Counts and figures include the jobs in the history, or say that they cannot."""

from collections import Counter
from unittest.mock import Mock

import pytest

from quorker_core.history import archive, reads
from quorker_core.history.counts import DiskCounts, LatestCounts
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries import search
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from tests.support.archived_store import ArchivedStore

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def move_after_each_entry(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.store.MOVE_EVERY", 1)


@pytest.fixture
def lone(new_database):
    """Return a store that moves succeeded jobs at once, and failed jobs after an hour."""
    limits = StoreLimits(failed_ttl_ms=HOUR_MS, succeeded_ttl_ms=24 * HOUR_MS)
    store = ArchivedStore(new_database(), limits=limits, careful=False)
    store.do(c.ConfigureHistory(0))
    return store


def run_jobs(lone, count, fails, **options):
    """Run jobs of the task `invoice`. Those fail for whose numbers `fails` returns true."""
    worker = lone.worker("default", slots=count)
    ids = lone.enqueue(*[c.NewJob("invoice", **options)] * count)
    reports = [
        c.FailJob(job_id, token, "Error", "it happens", "", final=True)
        if fails(ids.index(job_id))
        else c.CompleteJob(job_id, token)
        for job_id, token in ((grant.job_id, grant.token) for grant in lone.take_grants())
    ]
    lone.entry(*((worker, report) for report in reports))
    lone.do(c.CloseSession(), worker)
    return ids


def test_statistics_count_the_failed_jobs_in_the_history(lone):
    run_jobs(lone, 30, lambda number: number < 20)
    for wait_ms, in_memory in ((0, 20), (HOUR_MS, 0)):
        lone.pass_time(wait_ms)
        counts = lone.query("statistics")
        assert len(lone.store.jobs) == in_memory
        assert (counts["failed"], counts["jobs"], "uncertain" in counts) == (20, 30, False)


def test_statistics_admit_a_gap_until_an_operator_gives_it_up(lone):
    run_jobs(lone, 5, lambda _: True)
    lone.pass_time(HOUR_MS)
    lone.archive.perform(lambda archive: archive.uncover([2, 3]))
    assert lone.query("statistics").items() >= {"failed": 3, "uncertain": 2}.items()
    lone.do(c.ConfigureHistory(forget_gaps=True))
    assert "uncertain" not in lone.query("statistics")


def test_statistics_admit_that_a_restarted_member_counts_jobs_twice_until_it_has_replayed_its_log(lone):
    run_jobs(lone, 6, lambda number: number > 0)
    restarted = JobStore.restore(lone.store.snapshot().chunks())
    lone.pass_time(HOUR_MS)
    counts = lone.archive.perform(reads.plan(restarted, "statistics", {}))
    assert (counts["failed"], counts["uncertain"]) == (10, 5)


def test_estimate_adds_the_jobs_that_have_moved_since_the_latest_count(lone):
    run_jobs(lone, 3, lambda number: number > 0)
    history = lone.store.history
    latest = LatestCounts()
    assert latest.estimate(history) == (Counter(), 1, 1)
    latest.on_counted(lone.archive.perform(lambda archive: DiskCounts.read(archive, 0, 1)), Counter())
    assert latest.estimate(history) == (Counter(Succeeded=1), 0, 1)
    lone.archive.add = latest.on_moved
    lone.pass_time(HOUR_MS)
    assert latest.estimate(history) == (Counter(Succeeded=1, Failed=2), 2, 3)
    lone.do(c.ConfigureHistory(max_bytes=0))
    assert latest.estimate(history) == (Counter(), 0, 3)


def test_figures_of_a_task_come_from_its_newest_jobs_although_only_failed_ones_are_in_memory(lone):
    run_jobs(lone, 200, lambda number: number % 10 == 0)
    assert len(lone.store.jobs) == 20
    figures = lone.query("task_figures", task="invoice", sample=20)
    assert (figures.total, figures.states) == (200, {"Succeeded": 18, "Failed": 2})


def test_large_jobs_shorten_the_sample_of_a_task_without_leaving_holes(lone, monkeypatch):
    run_jobs(lone, 40, lambda number: number < 20, args=bytes(5_000))
    for module in (reads, search):
        monkeypatch.setattr(module, "EXAMINED_BYTES_MAX", 30_000)
    assert [*lone.query("task_figures", task="invoice").states] == ["Succeeded"]


@pytest.mark.parametrize(
    ("rule_ms", "own_ms", "kept_ms"), [(0, 0, 24 * HOUR_MS), (HOUR_MS, 0, HOUR_MS), (HOUR_MS, 5_000, 5_000)]
)
def test_failures_are_old_once_the_successes_of_their_time_have_expired(lone, rule_ms, own_ms, kept_ms):
    lone.do(c.SetRetention("task", "invoice", rule_ms))
    run_jobs(lone, 10, lambda number: number < 3, retention_ms=own_ms)
    for wait_ms, old_failures in ((kept_ms - 1, 0), (1, 3)):
        lone.pass_time(wait_ms)
        lone.do(c.ExpireRecords())  # The store learns the time from an entry.
        assert lone.query("task_figures", task="invoice").old_failures == old_failures


def test_list_of_awaiting_jobs_shows_the_state_of_a_parent_in_the_history(lone):
    (parent,) = run_jobs(lone, 1, lambda _: False)
    (child,) = lone.enqueue(c.NewJob("child", queue="idle"))
    lone.do(c.SetJobState(child, "Awaiting", "", (("ParentId", parent),)))
    assert parent not in lone.store.jobs
    (row,) = lone.query("jobs_by_state", state="Awaiting").rows
    assert (
        row.parent == lone.query("job_details", job_id=child).parent == {"id": parent, "state": "Succeeded"}
    )


@pytest.mark.parametrize("criteria", [{}, {"queue": "default", "changed_until": 2**50}])
def test_search_decodes_only_the_jobs_of_its_page(lone, monkeypatch, criteria):
    ids = run_jobs(lone, 30, lambda _: False)
    monkeypatch.setattr(reads, "decode_record", decode := Mock(wraps=reads.decode_record))
    page = lone.query("search_jobs", states=["Succeeded"], count=4, **criteria)
    assert [row["id"] for row in page["rows"]] == list(ids[::-1][:4])
    assert decode.call_count == 4


def test_search_reads_on_until_it_finds_a_rare_job(lone, monkeypatch):
    monkeypatch.setattr(reads, "READ_AHEAD", 2)
    (rare,) = run_jobs(lone, 1, lambda _: False, args=b"rare")
    run_jobs(lone, 9, lambda _: False)
    page = lone.query("search_jobs", args_hold=[b"rare"], count=2)
    assert ([row["id"] for row in page["rows"]], page["examined"], page["next"]) == ([rare], 10, None)


@pytest.mark.parametrize("name", ["job_results", "details_of_jobs"])
def test_rows_of_jobs_are_whole_although_one_lookup_cannot_read_them_all(lone, monkeypatch, name):
    monkeypatch.setattr(archive, "COPY_BYTES", 5000)
    ids = run_jobs(lone, 9, lambda _: False, args=bytes(2000))
    rows = lone.query(name, job_ids=[*ids, "missing", ids[0]])
    assert [row and row["id"] for row in rows] == [*ids, None, ids[0]]
