"""The arguments of waiting and failed jobs can be edited."""

import pytest
import trio

from quorker import NO_RETRY, JobFailed
from quorker.admin.declared_tasks import publish
from quorker.admin.reads import run

pytestmark = pytest.mark.slow

OWN = {"Sec-Fetch-Site": "same-origin"}


async def edit(browser, see, job, **fields):
    """Submit the edit form, and return the page that the browser shows afterwards."""
    answer = await browser.post(f"/jobs/{job.id}/edit", data=fields, headers=OWN)
    assert answer.status_code == 303, answer.text
    return see((await browser.get(answer.headers["location"])).text).text


@pytest.mark.trio
async def test_edited_job_gets_other_arguments_and_keeps_everything_else(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        welcome = shop.tasks["welcome"]
        job = await welcome.using(priority=7, unique="one", delay=3600).aenqueue(1, name="Adda")
        child = await job.athen(welcome.call(2))
        old = await shop.monitoring.ajob(job.id)
        shown = see((await browser.get(f"/jobs/{job.id}/edit")).text)
        assert '{ "name": "Adda" }' in shown.text
        text = await edit(browser, see, job, args="[1]", kwargs='{"name": "Ada"}')
        assert "welcome(1, name='Ada')" in text
        assert "welcome(3)" in await edit(browser, see, child, args="[3]")
        assert f"Edit: job {job.id}" in see((await browser.get("/audit")).text).text
        new = await shop.monitoring.ajob(job.id)
        for name in ("state", "due", "priority", "failures"):
            assert getattr(new.summary, name) == getattr(old.summary, name)
        assert new.unique_key == "one"


@pytest.mark.trio
async def test_edit_that_races_with_a_worker_applies_fully_or_is_refused(shop, open_dashboard):
    """Edits race with workers: each job runs once, with the old or with the new arguments."""
    async with open_dashboard() as browser:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(1, name="old") for _ in range(30)])
        edited = set()

        async def change(job):
            answer = await browser.post(
                f"/api/v1/jobs/{job.id}/edit", json={"args": [1], "kwargs": {"name": "new"}}
            )
            assert answer.status_code in (200, 409), answer.text
            if answer.status_code == 200:
                edited.add(job.id)

        async with trio.open_nursery() as nursery:
            for job in reversed(jobs):
                nursery.start_soon(change, job)
        for job in jobs:
            wanted = "new" if job.id in edited else "old"
            found = await browser.get(f"/api/v1/jobs/{job.id}/result?wait=20")
            assert found.json()["result"] == wanted
        assert (await shop.monitoring.astatistics())["succeeded"] == len(jobs)


@pytest.mark.trio
async def test_deleted_job_cannot_be_edited(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        job = await shop.tasks["welcome"].aenqueue(1)
        await job.acancel()
        assert "Edit…" not in see((await browser.get(f"/jobs/{job.id}")).text).text
        for answer in (
            await browser.get(f"/jobs/{job.id}/edit"),
            await browser.post(f"/jobs/{job.id}/edit", data={"args": "[1]"}, headers=OWN),
        ):
            assert (answer.status_code, "it is Deleted" in answer.text) == (409, True), answer.text


@pytest.mark.trio
async def test_wrong_arguments_are_explained(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        job = await shop.tasks["welcome"].aenqueue(1)
        for fields, text in (
            ({"args": "[1"}, "not JSON"),
            ({"args": "1"}, "write [42]"),
            ({"kwargs": "[]"}, 'write {"name": 42}'),
            ({"args": "[NaN]"}, "NaN"),
        ):
            answer = await browser.post(f"/jobs/{job.id}/edit", data=fields, headers=OWN)
            assert (answer.status_code, text in see(answer.text).text) == (400, True), answer.text
        assert await job.astate() == "Enqueued"


@pytest.mark.trio
async def test_edit_keeps_hidden_arguments_without_showing_them(shop, open_dashboard, see):
    @shop.task(hide=["token"])
    async def charge(order_id: int, token: str) -> str:
        return token

    async with open_dashboard() as browser:
        job = await charge.using(delay=3600).aenqueue(1, "s3cret")
        pages = [f"/jobs/{job.id}", f"/jobs/{job.id}/edit", "/jobs", f"/jobs/{job.id}/cancel"]
        for path in (*pages, f"/api/v1/jobs/{job.id}", "/api/v1/jobs"):
            answer = await browser.get(path)
            assert ("s3cret" in answer.text, "hidden" in answer.text) == (False, True), path
        await edit(browser, see, job, args='[2, "<hidden>"]', kwargs="{}")
        await browser.post(f"/jobs/{job.id}/run", headers=OWN)
        assert await job.aresult(timeout=20) == "s3cret"


@pytest.mark.trio
async def test_failed_job_is_corrected_and_requeued(shop, open_embedded, see):
    @shop.task(retry=NO_RETRY)
    async def parse(text: str) -> int:
        return int(text)

    async with open_embedded(workers=1) as (browser, connection):
        await run(connection, publish(shop.tasks))
        job = await parse.aenqueue("seven")
        with pytest.raises(JobFailed):
            await job.aresult(timeout=60)
        assert f"/jobs/{job.id}/edit" in see((await browser.get(f"/jobs/{job.id}")).text).links()
        for wrong, why in (('["7"', "not JSON"), ("[1, 2, 3]", "too many positional arguments")):
            answer = await browser.post(f"/jobs/{job.id}/edit", data={"args": wrong, "requeue": "on"})
            assert answer.status_code == 400
            assert all(text in see(answer.text).text for text in (wrong, why, "Save and requeue"))
        assert "parse('6')" in await edit(browser, see, job, args='["6"]')
        assert await job.astate() == "Failed"
        assert "was requeued" in await edit(browser, see, job, args='["7"]', requeue="on")
        assert await job.aresult(timeout=60) == 7
