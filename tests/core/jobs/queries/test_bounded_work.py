"""One query does a bounded amount of work, however large the jobs and the store are."""

import pytest

from quorker_core.jobs.commands.catalogue import DeleteJob, NewJob
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.queries import activity, search
from quorker_core.jobs.records.ordered import merged_page
from quorker_core.jobs.store import JobStore
from tests.support.drawn_logs import drawn_log
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


@pytest.fixture
def large_jobs(monkeypatch):
    """Ten jobs, of which four use up the bytes of one query."""
    for module in (search, activity):
        monkeypatch.setattr(module, "EXAMINED_BYTES_MAX", 40_000)
    lone = LoneStore(careful=False)
    return lone.store, lone.enqueue(*(NewJob("t", bytes([n % 3]) * 10_000) for n in range(10)))


def test_search_continues_where_it_reached_its_byte_limit(large_jobs):
    store, ids = large_jobs
    pages = [store.query("search_jobs", {"args_hold": [b"\0"]})]
    while after := pages[-1]["next"]:
        pages.append(store.query("search_jobs", {"args_hold": [b"\0"], "after": after}))
    assert max(page["examined"] for page in pages) == 2
    assert tuple(row["id"] for page in pages for row in page["rows"]) == ids[::-3]


def test_charts_and_task_statistics_read_fewer_jobs_if_they_are_large(large_jobs):
    store, _ = large_jobs
    pages = [store.query("activity", {"state": "Enqueued"})]
    while below := pages[-1]["next"]:
        pages.append(store.query("activity", {"state": "Enqueued", "below": below}))
    assert [jobs for page in pages for *_, jobs in page["counts"]] == [4, 4, 2]
    assert store.query("task_figures", {"task": "t"})["sampled"] == 4


def test_sorted_queue_and_task_names_and_job_totals_stay_correct_after_every_change():
    def check(store):
        assert [name for (name,) in store.queues.names] == sorted(store.queues)
        assert [name for (name,) in store.index.task_names] == sorted(store.index.tasks)
        counts, queues = store.query("statistics", {}), store.queues.values()
        assert counts["queued"] == sum(queue.length for queue in queues)
        assert counts["limited"] == sum(bool(key) for queue in queues for *_, key, _ in queue.limited_rows)

    for seed in range(3):
        store = JobStore(level=NEWEST)
        for _ in drawn_log(seed, store):
            check(store)
        check(JobStore.restore(store.snapshot().chunks(1000)))


def test_first_jobs_of_a_queue_are_listed_without_visiting_all_limit_keys(monkeypatch):
    def listed(store, start, count):
        page = store.query("enqueued_jobs", {"queue": "default", "start": start, "count": count})
        return [job_id for job_id, _ in page]

    lone = LoneStore()
    rules = [(StartOptions(f"k{n % 20}", 1), None, StartOptions(tenant="a"))[n % 3] for n in range(40)]
    ids = lone.enqueue(*(NewJob("t", priority=n // 30, start=each) for n, each in enumerate(rules)))
    lone.worker("default")  # takes the first job, whose key is then blocked
    lone.do(DeleteJob(ids[31]))
    wanted = [*ids[32:], *ids[:30]]
    monkeypatch.delattr(lone.store.queues, "limiters")
    for store in (lone.store, lone.twin):
        assert [job_id for start in range(0, 40, 4) for job_id in listed(store, start, 4)] == wanted


@pytest.mark.parametrize(("left", "right"), [(0, 0), (0, 90), (90, 0), (200, 3), (3, 200), (100, 100)])
def test_page_of_merged_lists_does_not_read_the_skipped_rows(left, right):
    def pages_of(rows):
        return lambda start, stop: read.extend(rows[start:stop]) or rows[start:stop]

    first, second = [(n // 2, "a", n) for n in range(left)], [(n // 3, "b", n) for n in range(right)]
    for start in range(left + right + 5):
        read = []
        page = merged_page(pages_of(first), pages_of(second), start, start + 3)
        assert page == sorted(first + second)[start : start + 3]
        assert len(read) <= 2 * (start.bit_length() + 3)


def test_page_of_many_queues_lists_fewer_jobs_for_each_queue(monkeypatch):
    monkeypatch.setattr("quorker_core.jobs.queries.monitoring.PAGE_ROWS_MAX", 6)
    lone = LoneStore()
    lone.enqueue(*(NewJob("t", queue=queue) for queue in "abc" * 5))
    for count, shown in ((1, [5]), (3, [2, 2, 2])):
        assert [len(row["first"]) for row in lone.store.query("queues", {"count": count})] == shown
