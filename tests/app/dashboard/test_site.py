"""Properties of all pages together: unusual requests, unusual data, and long lists."""

import os
from itertools import product
from urllib.parse import quote

import pytest

from quorker.admin.changes import set_store_limits
from quorker.admin.reads import run
from quorker.dashboard.pages import overview, rendering, workers
from quorker.values.payload import encode_call
from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.jobs.commands.catalogue import (
    AddJobState,
    CompleteJob,
    CreateJob,
    EnqueueJobs,
    FetchJobs,
    NewJob,
    SetJobState,
    WriteJournal,
)
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.waiting import poll

NESTED = b"\x91" * 1000 + b"\x01"


async def store_unusual_jobs(connection):
    """Store what no task would, but the store accepts. Return the ids of the jobs."""
    odd_call = encode_call([float("inf"), b"\xff", {1: 2}], {"\u202e": "\x00"}, bytes_max=999)
    jobs = (
        *[NewJob("odd", args) for args in (odd_call, b"\xc1", b"\x92" + NESTED + b"\x80")],
        NewJob(
            "odd", at_wt=INSTANT_MAX, tags=('"',), headers=((RECURRING_HEADER, "r"), (SLOT_HEADER, "9" * 400))
        ),
    )
    ids = list(await connection.submit(EnqueueJobs(jobs)))
    for result in (NESTED, b"\xc1"):
        ((job_id, token, *_),) = await connection.submit(FetchJobs(("default",), 1))
        await connection.submit(WriteJournal(job_id, token, None, ("\x1b[2J",)))
        await connection.submit(CompleteJob(job_id, token, result))
    for state, text in [
        (None, ""),
        *product(("Failed", "Succeeded", "<My state>"), ('"a" \x1b\u202e', "x" * 3000, None)),
    ]:
        ids.append(await connection.submit(CreateJob("", "odd", b"", "default", (), 600_000)))
        data = tuple((name, text) for name in ("error_type", "message", "trace", "duration_ms", "worker"))
        for name in ("Processing", state) if state else ():
            await connection.submit(SetJobState(ids[-1], name, "", data))
    return ids


@pytest.mark.slow
@pytest.mark.trio
async def test_every_value_that_the_store_accepts_is_displayed(open_embedded):
    async with open_embedded() as (browser, connection):
        ids = await store_unusual_jobs(connection)
        paths = ["/", "/jobs", "/jobs?q=odd", "/tasks", "/tasks?name=odd", "/queues?name=default", "/log"]
        paths += [f"/api/v1/jobs{form}?q=odd" for form in ("", ".csv", ".jsonl")]
        for path in (*paths, *(f"{root}/jobs/{job_id}" for root in ("", "/api/v1") for job_id in ids)):
            answer = await browser.get(path)
            assert answer.status_code == 200, path
            assert not {"\x1b", "\x00", "\u202e"} & set(answer.text), path
        for job_id in ids:
            assert (await browser.get(f"/api/v1/jobs/{job_id}/result")).status_code < 500


@pytest.mark.trio
async def test_job_page_shows_the_traceback_even_if_the_history_has_an_acknowledged_state(open_embedded):
    async with open_embedded() as (browser, connection):
        job_id = await connection.submit(CreateJob("", "add", b"", "default", (), 600_000))
        await connection.submit(SetJobState(job_id, "Processing", "", ()))
        await connection.submit(AddJobState(job_id, "Acknowledged", "", ()))
        await connection.submit(SetJobState(job_id, "Failed", "", (("trace", "the traceback"),)))
        shown = (await browser.get(f"/jobs/{job_id}")).text
        assert "Acknowledged" in shown
        assert "the traceback" in shown


@pytest.mark.trio
async def test_non_ascii_prefixes_wrong_methods_and_odd_parameters_are_handled(open_embedded):
    async with open_embedded(root="/задачи") as (browser, _):
        created = await browser.post("/api/v1/jobs", json={"task": "welcome", "args": [1]})
        assert created.headers["location"] == quote(f"/задачи/api/v1/jobs/{created.json()['id']}")
        for path, methods in {"/api/v1/jobs": {"POST"}, "/jobs": set(), "/queues/pause": {"POST"}}.items():
            assert set((await browser.put(path)).headers["allow"].split(", ")) == {"GET", "HEAD", *methods}
        assert len((await browser.get("/api/v1/jobs?q=state:enqueued,enqueued")).json()["jobs"]) == 1
        for path in ("/jobs?q=after:", "/tasks?name=", "/queues?name=", "/retries?start=", "/audit?after="):
            assert (await browser.get(path + "9" * 400)).status_code == 400, path


@pytest.mark.trio
async def test_lists_are_paged(shop, open_embedded, see, monkeypatch):
    async def work(): ...

    for module in (overview, rendering, workers):
        monkeypatch.setattr(module, "ROWS", 2)
    tasks = [shop.task(name=name, queue=name, concurrency=1)(work) for name in "abc"]
    async with open_embedded() as (browser, _):
        for task in tasks:
            await task.aenqueue()
            await shop.schedules.aset(task.name, task.call(), every=86_400)
        for name in ("queues", "tasks", "limits", "recurring"):
            first = see((await browser.get(f"/{name}")).text)
            assert f"/{name}?start=2" in first.links()
            second = see((await browser.get(f"/{name}?start=2")).text)
            assert sorted(
                attrs["data-key"] for _, attrs in first.tags + second.tags if "data-key" in attrs
            ) == list("abc")
            page = (await browser.get(f"/api/v1/{name}?limit=2")).json()
            rest = (await browser.get(f"/api/v1/{name}?limit=2&after={page['next']}")).json()
            assert (len(page[name]), len(rest[name]), rest["next"]) == (2, 1, "")


@pytest.mark.slow
@pytest.mark.parametrize("finding", ["store_full", "disk_full"])
@pytest.mark.trio
async def test_operators_can_pause_cancel_and_delete_while_the_store_or_disk_is_full(
    shop, open_embedded, monkeypatch, finding
):
    async with open_embedded() as (browser, connection):
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(1, "x" * 60_000) for _ in range(30)])
        if finding == "store_full":
            await run(connection, set_store_limits("ada", {"max_state_bytes": 1 << 20}))
        else:
            real = os.statvfs(".")
            full = os.statvfs_result([*real[:4], (10 << 20) // real.f_frsize, *real[5:]])
            monkeypatch.setattr(os, "statvfs", lambda path: full)

        async def is_reported():
            return finding in (await browser.get("/api/v1/health")).text or None

        await poll(is_reported, finding)
        words = {"store_full": "store is full", "disk_full": "disk of member 1 is nearly full"}
        assert words[finding] in (await browser.get("/")).text
        assert (await browser.post("/store", data={"deleted_ttl_ms": "1h"})).status_code == 303
        assert (await browser.post("/queues/pause", data={"name": "default"})).status_code == 303
        assert (await browser.post(f"/jobs/{jobs[0].id}/cancel")).status_code == 303
        assert (await browser.delete(f"/api/v1/jobs/{jobs[1].id}")).json()["changed"]
        rest = await browser.post("/api/v1/jobs/cancel", json={"q": "queue:default", "at_most": 28})
        assert rest.json()["changed"] == 28
        audit = (await browser.get("/api/v1/audit?limit=4")).json()["entries"]
        assert [entry["what"].partition(":")[0] for entry in audit] == ["Cancel", "Delete", "Cancel", "Pause"]
