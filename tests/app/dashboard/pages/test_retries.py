"""Retries are grouped, and are run or deleted without touching any other scheduled job."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from quorker.admin import bulk, retries
from quorker.admin.reads import run
from quorker_core.jobs.commands import catalogue as c
from tests.support.calls import ignore_cancel, receive

pytestmark = [pytest.mark.slow, pytest.mark.trio]
WEEK_MS = 7 * 86_400_000


async def fail(connection, task, error, count=1):
    """Return the ids of new jobs that wait for a retry."""
    ids = await connection.submit(
        c.EnqueueJobs((c.NewJob(task, retry=c.RetryPolicy(5, (WEEK_MS,))),) * count)
    )
    async with connection.worker(("default",), count, ignore_cancel) as worker:
        for grant in await receive(worker, count):
            worker.fail_nowait(grant, error, "<b>no</b> TimeoutError", "")
        await worker.wait_reported()
    return list(ids)


async def postpone(connection, job_id):
    """Let the next attempt of a job put the job off."""
    await connection.submit(c.RequeueJob(job_id))
    async with connection.worker(("default",), 1, ignore_cancel) as worker:
        (grant,) = await receive(worker, 1)
        await connection.submit(c.ReleaseJob(job_id, grant.token, WEEK_MS))


@pytest.fixture
def open_incident(open_embedded):
    @asynccontextmanager
    async def opening():
        async with open_embedded() as (browser, connection):
            moved, put_off, restored, *group = await fail(connection, "pay", "TimeoutError", 15)
            others = await fail(connection, "pay", "ReadTimeoutError") + await fail(connection, "mail", "")
            (delayed,) = await connection.submit(c.EnqueueJobs((c.NewJob("pay", delay_ms=WEEK_MS),)))
            await connection.submit(c.RescheduleJob(moved, delay_ms=WEEK_MS))
            for job_id in (put_off, restored):
                await postpone(connection, job_id)
            for job_id in (restored, group[0]):
                await connection.submit(c.DeleteJob(job_id))
                await connection.submit(c.RestoreJob(job_id))
            spared = {moved, put_off, restored, delayed}
            yield browser, connection, SimpleNamespace(group={*group}, others={*others}, spared=spared)

    return opening


async def found(browser, search):
    return {job["id"] for job in (await browser.get("/api/v1/jobs", params={"q": search})).json()["jobs"]}


async def test_pages_groups_and_searches_agree_on_what_a_retry_is(open_incident, see):
    async with open_incident() as (browser, _, jobs):
        groups = (await browser.get("/api/v1/retries/groups")).json()["groups"]
        assert [each["jobs"] for each in groups] == [12, 1, 1]
        assert [len(await found(browser, each["search"])) for each in groups] == [12, 1, 1]
        assert await found(browser, "state:retrying,failed") == jobs.group | jobs.others
        assert await found(browser, "-state:retrying") == jobs.spared
        assert "write either" in (await browser.get("/jobs?q=state:scheduled state:retrying")).text
        for path, text in {
            "/": "Task 'pay' keeps failing, most often with 'TimeoutError'",
            "/retries": "14 jobs waiting for another attempt",
            "/tasks": "17 – 13",  # noqa: RUF001  # the page shows this dash
            "/tasks?name=pay": "12 jobs will retry after TimeoutError in pay <b>no</b>",
            "/jobs?q=state:retrying": "14 retrying jobs",
            "/jobs/*/delete?q=state:retrying&all=on": "Delete 14 jobs",
            "/jobs/*/run?q=state:retrying&all=on": "uses one of its remaining attempts",
        }.items():
            assert text in see((await browser.get(path)).text).text


async def test_route_of_retries_has_full_pages_and_includes_postponed_jobs(open_incident):
    async with open_incident() as (browser, _, _):
        assert len((await browser.get("/api/v1/retries?limit=16")).json()["jobs"]) == 16


@pytest.mark.parametrize("action", ["run", "requeue", "delete", "cancel"])
async def test_group_and_then_all_retries_are_changed(open_incident, action):
    async with open_incident() as (browser, _, jobs):
        for terms, left in (("task:pay exception:TimeoutError", jobs.others), ("", set())):
            await browser.post(f"/api/v1/jobs/{action}", json={"q": f"state:retrying {terms}", "at_most": 12})
            assert await found(browser, "state:scheduled") == jobs.spared | left


@pytest.mark.parametrize("is_selected", [False, True])
async def test_retry_that_is_postponed_after_it_was_found_is_left_alone(
    open_incident, monkeypatch, is_selected
):
    async with open_incident() as (browser, connection, jobs):
        apply_all, late = bulk._apply_all, max(jobs.group)

        async def postpone_first(*args):
            await postpone(connection, late)
            await apply_all(*args)

        monkeypatch.setattr(bulk, "_apply_all", postpone_first)
        ids = " ".join(jobs.group | jobs.others) if is_selected else ""
        answer = await browser.post("/jobs/*/run", data={"q": "state:retrying", "at": 10**13, "ids": ids})
        assert "1 had changed meanwhile" in answer.text
        assert await found(browser, "state:scheduled") == {*jobs.spared, late}


async def test_many_retries_are_estimated_from_a_bounded_sample(open_embedded, monkeypatch):
    read, is_retrying = [], retries.is_retrying
    monkeypatch.setattr(retries, "EXAMINED_MAX", 20)
    monkeypatch.setattr(retries, "ROWS_AT_A_TIME", 2)
    monkeypatch.setattr(retries, "is_retrying", lambda row: read.append(row) or is_retrying(row))
    async with open_embedded() as (_, connection):
        await fail(connection, "pay", "OSError", 68)
        await fail(connection, "mail", "OSError", 32)
        for exact, counts, examined in ((False, [70, 30], 20), (True, [68, 32], 100)):
            read.clear()
            got = await run(connection, retries.retry_groups(exact=exact))
            assert ([each.jobs for each in got.groups], got.is_exact, len(read)) == (counts, exact, examined)


async def test_pages_show_no_misleading_figures(open_embedded, monkeypatch, see):
    monkeypatch.setattr(retries, "EXAMINED_MAX", 20)
    monkeypatch.setattr(retries, "ROWS_AT_A_TIME", 2)
    async with open_embedded() as (browser, connection):
        await connection.submit(c.EnqueueJobs((c.NewJob("pay"),)))
        async with connection.worker(("default",), 1, ignore_cancel) as worker:
            (grant,) = await receive(worker, 1)
            await connection.submit(c.CompleteJob(grant.job_id, grant.token))
        await fail(connection, "mail", "OSError", 2)
        await fail(connection, "pay", "OSError", 48)
        groups, tasks = [see((await browser.get(path)).text).text for path in ("/retries", "/tasks")]
        assert "Some jobs will retry after OSError in mail" in groups
        assert "About 45 jobs will retry after OSError in pay" in groups
        assert "0.0 %" not in tasks
