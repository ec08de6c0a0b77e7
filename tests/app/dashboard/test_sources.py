"""No request stalls the member that serves the dashboard."""

import threading

import pytest
import trio

from quorker.admin import reads
from quorker.admin.rows import QueueView
from quorker.client.gateway import QueryRequest
from quorker.dashboard.api import jobs, streams
from quorker.dashboard.routing import Quota
from quorker.dashboard.sources import Cache
from quorker.values import hidden
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.jobs.queries import search
from quorker_jepsen_like.waiting import poll


@pytest.mark.trio
async def test_concurrent_viewers_share_a_read_until_it_expires(autojump_clock):
    reads = []

    async def read(key):
        await trio.sleep(10)
        reads.append(key)

    cache = Cache(read, seconds=1)
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(cache.get, "a")
    assert reads == ["a"]
    await trio.sleep(2)
    await cache.get("a")
    assert reads == ["a", "a"]


@pytest.mark.trio
async def test_large_arguments_are_decoded_outside_the_event_loop(shop, open_embedded, monkeypatch):
    threads, decode = [], hidden.call_values
    monkeypatch.setattr(
        hidden, "call_values", lambda row: threads.append(threading.get_ident()) or decode(row)
    )
    async with open_embedded() as (browser, _):
        job = f"/jobs/{(await shop.tasks['welcome'].aenqueue(1, 'x' * 5000)).id}"
        for path in (
            job,
            f"{job}/edit",
            f"{job}/cancel",
            f"/api/v1{job}",
            "/api/v1/jobs.csv",
            "/api/v1/jobs.jsonl",
        ):
            assert "x" * 200 in (await browser.get(path)).text
        assert (await browser.post(f"/api/v1{job}/edit", json={"args": [2]})).status_code == 200
    assert threads
    assert threading.get_ident() not in threads


@pytest.mark.trio
async def test_queries_of_an_embedded_member_let_other_trio_tasks_run(open_embedded):
    has_run = []

    async def other_task():
        has_run.append(True)

    async with open_embedded() as (_, connection), trio.open_nursery() as nursery:
        nursery.start_soon(other_task)
        for _ in range(2):
            await connection.query("clock", {})
        assert has_run


@pytest.mark.trio
async def test_long_requests_beyond_their_quota_are_refused_and_pages_still_work(
    shop, open_dashboard, monkeypatch
):
    monkeypatch.setattr(jobs, "WAITING_CALLERS", Quota("callers", 2))
    monkeypatch.setattr(streams, "EVENT_STREAMS", Quota("streams", 1))
    async with open_dashboard(workers=0) as browser:
        job, statuses = await shop.tasks["welcome"].aenqueue(1), []

        async def wait_for_result():
            answer = await browser.get(f"/api/v1/jobs/{job.id}/result?wait=30", timeout=90)
            statuses.append(answer.status_code)
            if answer.status_code == 503:
                assert (answer.json()["error"]["code"], answer.headers["retry-after"]) == ("busy", "1")
                assert (await browser.get("/")).status_code == 200
                await job.acancel()

        async def stream_is_free():
            return (await browser.head("/api/v1/events")).status_code == 200 or None

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(wait_for_result)
        await wait_for_result()
        assert statuses == [503, 200, 200, 200]
        async with browser.stream("GET", "/api/v1/events"):
            assert "already serves 1 streams" in (await browser.get("/api/v1/events")).text
        for _ in range(2):
            await poll(stream_is_free, "the stream has ended")


@pytest.mark.trio
async def test_each_page_of_a_long_list_is_converted_before_the_next_is_read(open_embedded, monkeypatch):
    steps, convert = [], QueueView.of
    monkeypatch.setattr(reads, "PAGE_ROWS", 2)
    monkeypatch.setattr(reads, "QueryRequest", lambda *args: steps.append(args[0]) or QueryRequest(*args))
    monkeypatch.setattr(
        QueueView, "of", lambda row, **more: steps.append(row["name"]) or convert(row, **more)
    )
    async with open_embedded() as (browser, connection):
        await connection.submit(EnqueueJobs(tuple(NewJob("send", queue=name) for name in "abc")))
        await browser.get("/api/v1/queues")
    assert steps[-5:] == ["queues", "a", "b", "queues", "c"]


@pytest.mark.parametrize("task", ["task29", "*29"])
@pytest.mark.trio
async def test_search_does_not_compare_the_names_of_all_tasks(open_embedded, monkeypatch, task):
    compared, is_like = [], search.is_like
    monkeypatch.setattr(search, "MATCHED_TASKS_MAX", 10)
    monkeypatch.setattr(search, "is_like", lambda *args: compared.append(args) or is_like(*args))
    async with open_embedded() as (_, connection):
        await connection.submit(EnqueueJobs(tuple(NewJob(f"task{number}") for number in range(30))))
        found = await connection.query("search_jobs", {"task": task, "examine": 5})
    assert [row["task"] for row in found.value["rows"]] == ["task29"]
    assert len(compared) <= 5
