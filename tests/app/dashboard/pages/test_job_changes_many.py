"""Changes of all jobs that match, and of selected ones."""

import pytest

from quorker.admin import bulk
from quorker.dashboard.pages import job_changes

pytestmark = pytest.mark.slow

OWN = {"Sec-Fetch-Site": "same-origin"}
FORM = {"q": "", "at": "5", "ids": ""}


def form_of(page):
    """The address and the fields of a page's form."""
    (address,) = [
        attrs["action"] for tag, attrs in page.tags if tag == "form" and "/jobs/*" in attrs.get("action", "")
    ]
    fields = {attrs["name"]: attrs["value"] for tag, attrs in page.tags if attrs.get("type") == "hidden"}
    return address, fields


async def press(browser, see, page):
    """The page after the button of a form, as without JavaScript."""
    address, fields = form_of(page)
    answer = await browser.post(address, data=fields, headers=OWN)
    assert answer.status_code == 200, answer.text
    return see(answer.text)


async def states_of(jobs):
    return [await job.astate() for job in jobs]


@pytest.mark.trio
async def test_all_matches_are_counted_then_changed(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(120)])
        other = await shop.tasks["receipt"].aenqueue(1)
        query = {"q": "task:welcome state:enqueued", "all": "on"}
        asked = see((await browser.get("/jobs/*/cancel", params=query)).text)
        assert "Cancel 120 jobs" in asked.text
        late = await shop.tasks["welcome"].aenqueue(1)
        done = await press(browser, see, asked)
        assert "Cancelled 120 jobs" in done.text
        assert set(await states_of(jobs)) == {"Deleted"}
        assert await states_of([other, late]) == ["Enqueued", "Enqueued"]


@pytest.mark.trio
async def test_long_bulk_change_continues_over_several_requests(shop, open_dashboard, see, monkeypatch):
    monkeypatch.setattr(bulk, "STEP_SECONDS", 0)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", 4)
    async with open_dashboard(workers=0) as browser:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(10)])
        shown = see((await browser.get("/jobs/*/cancel?all=on&q=state:enqueued")).text)
        shown = await press(browser, see, shown)
        assert "Cancelled 4 of 10 jobs Keep this page open" in shown.text
        await jobs[0].acancel()
        seen = [shown.text]
        while "Continue" in shown.text:
            shown = await press(browser, see, shown)
            seen.append(shown.text)
        assert "Cancelled 9 jobs" in shown.text
        audit = see((await browser.get("/audit")).text).text
        assert audit.count("Cancel: 4 jobs matching state:enqueued") == 2
        assert "Cancel: 1 job matching state:enqueued" in audit
        assert set(await states_of(jobs)) == {"Deleted"}


@pytest.mark.trio
async def test_progress_has_no_total_after_an_incomplete_count(shop, open_dashboard, see, monkeypatch):
    monkeypatch.setattr(job_changes, "COUNT_SECONDS", 0)
    monkeypatch.setattr(bulk, "STEP_SECONDS", 0)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", 4)
    async with open_dashboard(workers=0) as browser:
        await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(2500)])
        asked = see((await browser.get("/jobs/*/cancel?all=on&q=state:enqueued -task:other")).text)
        assert "Cancel at least" in asked.text
        shown = await press(browser, see, asked)
        assert "Cancelled 4 jobs so far Keep this page open" in shown.text
        assert "progress" not in dict(shown.tags)


@pytest.mark.trio
async def test_selected_jobs_are_changed_and_others_left_alone(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(4)])
        listed = see((await browser.get("/jobs")).text)
        assert "/jobs/*/cancel" in [attrs.get("formaction") for _, attrs in listed.tags]
        asked = see((await browser.get("/jobs/*/cancel", params={"id": [job.id for job in jobs[:3]]})).text)
        assert "Cancel 3 jobs" in asked.text
        await jobs[0].acancel()
        done = await press(browser, see, asked)
        assert "Cancelled 2 jobs 1 had changed meanwhile, and was left alone." in done.text
        assert await states_of(jobs) == ["Deleted", "Deleted", "Deleted", "Enqueued"]


@pytest.mark.trio
async def test_bulk_action_page_asks_for_a_job_state_if_the_action_needs_one(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(3)])
        await jobs[0].acancel()
        asked = see((await browser.get("/jobs/*/requeue?all=on&q=task:welcome")).text)
        assert "Requeue which jobs? Deleted 1" in asked.text
        (choice,) = [link for link in asked.links() if "state" in link and "/jobs/*" in link]
        assert "Requeue 1 job" in see((await browser.get(choice)).text).text
        refused = await browser.post("/jobs/*/requeue", data={**FORM, "q": "task:welcome"}, headers=OWN)
        assert refused.status_code == 400
        assert "say in which state" in refused.text


@pytest.mark.trio
async def test_wrong_requests_change_nothing(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        for path, fields, status, text in (
            ("explode", {}, 404, "Not Found"),
            ("cancel", {"q": "state:failed"}, 400, "cannot cancel failed jobs"),
            ("cancel", {"q": "stat:failed"}, 400, "Did you mean"),
            ("cancel", {"at": "x"}, 400, "at is"),
            ("cancel", {"ids": "a*b"}, 400, "job id"),
            ("cancel", {"after": "x"}, 400, "no page begins after"),
        ):
            answer = await browser.post(f"/jobs/*/{path}", data=FORM | fields, headers=OWN)
            assert (answer.status_code, text in answer.text) == (status, True), answer.text


@pytest.mark.trio
async def test_jobs_that_were_cancelled_in_bulk_can_be_restored(shop, open_embedded, see):
    async with open_embedded() as (browser, _):
        welcome = shop.tasks["welcome"]
        jobs = [await welcome.aenqueue(1), await welcome.using(delay=3600).aenqueue(2)]
        jobs.append(await jobs[0].athen(welcome.call(3)))
        due = (await shop.monitoring.ajob(jobs[1].id)).summary.due
        shown = await press(browser, see, see((await browser.get("/jobs/*/cancel?all=on&q=welcome")).text))
        refused = await browser.post(f"/jobs/{jobs[2].id}/restore")
        assert (refused.status_code, jobs[0].id in refused.text) == (409, True)
        for part in ("state%3Adeleted", "/restore"):
            (link,) = [link for link in shown.links() if part in link]
            shown = see((await browser.get(link)).text)
        assert "Restored 3 jobs" in (await press(browser, see, shown)).text
        assert [await job.astate() for job in jobs] == ["Enqueued", "Scheduled", "Awaiting"]
        await browser.delete(f"/api/v1/jobs/{jobs[1].id}")
        assert (await browser.post(f"/api/v1/jobs/{jobs[1].id}/restore")).json()["changed"]
        assert (await shop.monitoring.ajob(jobs[1].id)).summary.due == due
