"""The HTTP API of queues, recurring jobs, batches, workers, limits and locks."""

import pytest
import trio

from quorker.client.operations import PAGE_ROWS
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import StartOptions
from quorker_core.jobs.store import JobStore


async def read(browser, path):
    answer = await browser.get(f"/api/v1/{path}")
    assert answer.status_code == 200, answer.text
    return answer.json()


@pytest.mark.trio
async def test_queues_workers_and_recurring_jobs_are_paused(shop, open_dashboard):
    async with open_dashboard() as browser:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), cron="0 3 * * *")
        (worker,) = (await read(browser, "workers"))["workers"]
        for path in ("queues/mail", "recurring/nightly", f"workers/{worker['name']}"):
            for action, changed in (("pause", True), ("pause", False), ("resume", True), ("resume", False)):
                answer = await browser.post(f"/api/v1/{path}/{action}")
                assert answer.json() == {"id": path.partition("/")[2], "changed": changed}
        await browser.post("/api/v1/queues/mail/pause", params={"reason": "new disk"})
        (mail,) = [row for row in (await read(browser, "queues"))["queues"] if row["name"] == "mail"]
        assert (mail["paused"], mail["reason"]) == (True, "new disk")


@pytest.mark.slow
@pytest.mark.trio
async def test_recurring_job_is_triggered_and_removed(shop, open_dashboard):
    async with open_dashboard() as browser:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1, name="Ada"), cron="0 3 * * *")
        (row,) = (await read(browser, "recurring"))["recurring"]
        assert (row["when"], row["kwargs"]) == ("At 03:00 every day", {"name": "Ada"})
        job_id = (await browser.post("/api/v1/recurring/nightly/trigger")).json()["id"]
        assert (await read(browser, f"jobs/{job_id}/result?wait=20"))["result"] == "Ada"
        assert (await browser.delete("/api/v1/recurring/nightly")).json()["changed"]
        assert (await browser.delete("/api/v1/recurring/nightly")).status_code == 404


@pytest.mark.trio
async def test_api_returns_batches_limits_and_locks(shop, open_dashboard):
    @shop.task(queue="slow", concurrency=1)
    async def export():
        """A task that stays waiting, because no worker takes jobs from a paused queue."""

    async with open_dashboard() as browser:
        await shop.queues.apause("slow")
        async with shop.batch("import") as batch, shop.lock("stock"):
            await export.using(batch=batch).aenqueue()
            assert [row["resource"] for row in (await read(browser, "locks"))["locks"]] == ["stock"]
        assert (await read(browser, f"batches/{batch.id}"))["pending"] == 1
        assert (await read(browser, "limits"))["limits"] == [
            {"key": "export", "running": 0, "waiting": 1, "next_start_in_ms": 0}
        ]


@pytest.mark.slow
@pytest.mark.trio
async def test_api_returns_complete_lists_but_reads_them_from_the_member_in_pages(open_embedded, monkeypatch):
    def measuring(store, *args):
        reply = query(store, *args)
        sizes.append(len(reply) if isinstance(reply, list) else 0)
        return reply

    async def create(name):
        await connection.submit(
            c.EnqueueJobs((c.NewJob("t", queue=name, start=StartOptions(key=name, limit=1)),))
        )
        await connection.submit(c.SetRecurring(name, c.NewJob("t"), every_ms=10**9))
        await connection.submit(c.AnnounceServer(name, 1, (name,)))
        await connection.submit(c.TryLock(name, "owner", 10**6))

    query, sizes = JobStore.query, []
    async with open_embedded() as (browser, connection):
        async with trio.open_nursery() as nursery:
            for number in range(PAGE_ROWS + 1):
                nursery.start_soon(create, f"n{number}")
        monkeypatch.setattr(JobStore, "query", measuring)
        for name in ("queues", "workers", "recurring", "limits", "locks"):
            assert len((await read(browser, name))[name]) == PAGE_ROWS + 1, name
            assert max(sizes) == PAGE_ROWS, name
