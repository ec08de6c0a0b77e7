"""The buttons of jobs."""

import pytest

OWN = {"Sec-Fetch-Site": "same-origin"}


@pytest.mark.slow
@pytest.mark.trio
async def test_scheduled_job_is_run_and_requeued(shop, open_dashboard, see, press):
    async with open_dashboard() as browser:
        job = await shop.tasks["welcome"].using(delay=3600).aenqueue(1)
        assert "Run now" in see((await browser.get(f"/jobs/{job.id}")).text).text
        assert "Enqueued. It runs when a worker is free." in await press(browser, f"/jobs/{job.id}/run")
        await job.aresult(timeout=20)
        assert "left the state" in await press(browser, f"/jobs/{job.id}/run")
        assert "Requeued, with all its attempts." in await press(browser, f"/jobs/{job.id}/requeue")


@pytest.mark.trio
async def test_cancelling_and_deleting_ask_first(shop, open_dashboard, see, press):
    async with open_dashboard(workers=0) as browser:
        job = await shop.tasks["welcome"].aenqueue(1)
        shown = see((await browser.get(f"/jobs/{job.id}")).text)
        assert f"/jobs/{job.id}/cancel" in shown.links()
        assert f"/jobs/{job.id}/delete" not in shown.links()
        assert "welcome(1)" in see((await browser.get(f"/jobs/{job.id}/cancel")).text).text
        assert await job.astate() == "Enqueued"
        assert "Nothing was changed" in await press(browser, f"/jobs/{job.id}/delete")
        assert "Cancelled." in await press(browser, f"/jobs/{job.id}/cancel")
        assert await job.astate() == "Deleted"


@pytest.mark.trio
async def test_invalid_requests_to_change_a_job_or_queue_get_an_error_page(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        for path, fields, status, text in (
            ("/jobs/nothing/requeue", {}, 404, "no job nothing in this cluster"),
            ("/jobs/nothing/explode", {}, 404, "Not Found"),
            ("/queues/pause", {"name": "two words"}, 400, "'two words'"),
            ("/queues/pause", {"name": "mail", "reason": "x" * 2000}, 400, "reason"),
            ("/queues/pause", {"name": "mail", "reason": "x" * 20_000}, 413, "more than 16384 bytes"),
        ):
            answer = await browser.post(path, data=fields, headers=OWN)
            assert (answer.status_code, text in see(answer.text).text) == (status, True), answer.text
