"""The pages as a browser without JavaScript sees them."""

import csv
from contextlib import suppress

import pytest

from quorker import JobFailed
from quorker.dashboard.pages import jobs as job_pages

pytestmark = pytest.mark.slow

HOSTILE = """"'><script>alert(1)</script><img src=x onerror=alert(2)>{{7*7}}\u202egnp.exe"""


async def finished(job):
    with suppress(JobFailed):
        await job.aresult(timeout=20)


@pytest.mark.trio
async def test_pages_of_an_empty_cluster_say_that_there_are_no_jobs_or_queues(open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        overview = see((await browser.get("/")).text).text
        assert "Nothing needs attention." in overview
        assert "No queues yet." in overview
        assert "1 of 1 members up" in overview
        assert "No failed jobs." in see((await browser.get("/jobs?q=state:failed")).text).text
        assert "No job matches this search." in see((await browser.get("/jobs?q=queue:mail")).text).text
        assert "No jobs yet." in see((await browser.get("/jobs")).text).text


@pytest.mark.trio
async def test_links_lead_from_the_overview_to_a_failed_job_and_its_traceback(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        job = await shop.tasks["receipt"].aenqueue(7, to="nobody")
        await finished(job)
        overview = see((await browser.get("/")).text)
        assert "1 job failed" in overview.text
        assert "0 succeeded, 1 failed" in overview.text
        (jobs,) = {link for link in overview.links() if link.endswith("state%3Afailed")}
        listed = see((await browser.get(jobs)).text)
        assert "receipt(7, to='nobody')" in listed.text
        assert f"/jobs/{job.id}" in listed.links()
        shown = see((await browser.get(f"/jobs/{job.id}")).text).text
        assert "Attempt 1 ran" in shown
        assert 'raise ValueError(f"no address: {to}")' in shown
        assert "ValueError: no address: nobody" in shown
        assert "failed with it" not in shown


@pytest.mark.trio
async def test_history_is_shown_by_hour_day_and_week(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        await finished(await shop.tasks["welcome"].aenqueue(1))
        await finished(await shop.tasks["receipt"].aenqueue(7))
        for by, title, bars in (("hour", "24 hours", 24), ("day", "28 days", 28), ("week", "4 weeks", 4)):
            shown = see((await browser.get(f"/?by={by}")).text)
            assert f"Last {title} 1 succeeded, 1 failed" in shown.text
            assert shown.text.count(f"one {by}: ") == bars
            assert shown.text.count(f"one {by}: 1 succeeded, 1 failed") == 1
        assert "write hour, day, week" in (await browser.get("/?by=year")).text


@pytest.mark.trio
async def test_job_links_to_other_jobs_with_its_error(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        jobs = [await shop.tasks["receipt"].aenqueue(number) for number in range(3)]
        for job in jobs:
            await finished(job)
        shown = see((await browser.get(f"/jobs/{jobs[0].id}")).text)
        assert "2 more jobs failed with it" in shown.text
        (alike,) = [link for link in shown.links() if "exception%3AValueError" in link]
        listed = see((await browser.get(alike)).text)
        assert "3 failed jobs" in listed.text
        (requeue,) = [link for link in listed.links() if "/requeue?" in link]
        assert "Requeue 3 jobs" in see((await browser.get(requeue)).text).text


@pytest.mark.trio
async def test_search_for_an_error_text_offers_a_link_to_jobs_with_that_error(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        await finished(await shop.tasks["receipt"].aenqueue(7, to="nobody"))
        for words in ("ValueError", "no address: nobody"):
            found = see((await browser.get("/jobs", params={"q": words})).text)
            (search,) = {link for link in found.links() if "q=error" in link}
            listed = see((await browser.get(search)).text).text
            assert "1 job" in listed
            assert "no address: nobody" in listed


@pytest.mark.trio
async def test_text_of_jobs_is_escaped(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        jobs = [
            await shop.tasks["welcome"].aenqueue(1, name=HOSTILE),
            await shop.tasks["receipt"].aenqueue(1, to=HOSTILE),
        ]
        for job in jobs:
            await finished(job)
        for path in ("/", "/jobs", *(f"/jobs/{job.id}" for job in jobs)):
            answer = await browser.get(path, params={"q": HOSTILE} if path == "/" else None)
            page = see(answer.text)
            scripts = {attrs.get("src") for tag, attrs in page.tags if tag == "script"}
            assert scripts == {"/static/once.js", "/static/live.js", "/static/complete.js"}
            assert "img" not in {tag for tag, _ in page.tags}
            assert not [name for _, attrs in page.tags for name in attrs if name.startswith("on")]
            assert "\u202e" not in answer.text
        refused = await browser.get("/jobs", params={"q": f"error:{HOSTILE}"})
        assert "img" not in {tag for tag, _ in see(refused.text).tags}


@pytest.mark.trio
async def test_jobs_are_read_in_pages(shop, open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(120)])
        found, path = [], "/jobs?q=state:enqueued+task:welcome"
        while path:
            page = see((await browser.get(path)).text)
            found += [link for link in page.links() if link.startswith("/jobs/")]
            path = next((attrs["href"] for tag, attrs in page.tags if attrs.get("rel") == "next"), "")
        assert len(found) == len(set(found)) == 120


@pytest.mark.trio
async def test_invalid_urls_get_an_error_page_with_the_reason(open_dashboard, see):
    async with open_dashboard() as browser:
        for path, status, text in (
            ("/jobs/nothing", 404, "no job nothing in this cluster"),
            ("/jobs/a%20b", 400, "job id"),
            ("/jobs?q=state:lost", 400, "there is no state 'lost'"),
            ("/jobs?q=queu:mail", 400, "Did you mean 'queue'?"),
            ("/jobs?after=x", 400, "no page begins after 'x'"),
            ("/elsewhere", 404, "Not Found"),
        ):
            answer = await browser.get(path)
            assert answer.status_code == status
            assert text in see(answer.text).text


@pytest.mark.trio
async def test_cluster_page_shows_the_leader(open_dashboard, see):
    async with open_dashboard() as browser:
        shown = see((await browser.get("/cluster")).text).text
        assert "Survives no loss" in shown
        assert "member 1" in shown
        assert "Leader" in shown


@pytest.mark.trio
async def test_sidebar_counts_the_matching_jobs_by_error_and_queue(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        for number in range(3):
            await finished(await shop.tasks["receipt"].aenqueue(number))
        await finished(await shop.tasks["welcome"].aenqueue(1))
        shown = see((await browser.get("/jobs?q=state:failed")).text)
        assert "Error ValueError 3" in shown.text
        assert "Queue mail 3" in shown.text
        assert "3 failed jobs" in shown.text
        (chosen,) = [link for link in shown.links() if "exception%3AValueError" in link]
        assert "3 failed jobs" in see((await browser.get(chosen)).text).text
        assert "Queue mail 3 default 1" in see((await browser.get("/jobs")).text).text


@pytest.mark.trio
async def test_long_search_says_how_far_back_it_looked(shop, open_dashboard, see, monkeypatch):
    monkeypatch.setattr(job_pages, "SEARCH_SECONDS", 0)
    async with open_dashboard(workers=0) as browser:
        calls = [shop.tasks["welcome"].call(number) for number in range(1000)]
        await shop.tasks["receipt"].aenqueue(7)
        await shop.aenqueue_many(calls)  # as many as one page examines
        shown = see((await browser.get("/jobs?q=queue:mail")).text)
        assert "No match yet. Searched back to 2" in shown.text
        (older,) = [attrs["href"] for _, attrs in shown.tags if "data-older" in attrs]
        assert "receipt(7)" in see((await browser.get(older)).text).text


@pytest.mark.trio
async def test_page_api_and_python_say_why_a_job_is_not_running(shop, open_embedded, see):
    async with open_embedded(root="/ops") as (browser, _):
        await shop.queues.apause("mail", reason="<new> text")
        job = await shop.tasks["receipt"].aenqueue(1)
        shown = see((await browser.get(f"/jobs/{job.id}")).text)
        in_api = (await browser.get(f"/api/v1/jobs/{job.id}")).json()["blockers"]
        in_python = (await shop.monitoring.ajob(job.id)).blockers
        from_handle = await job.ablockers()
    assert tuple(from_handle) == in_python
    assert "Why it is not running Queue mail is paused: <new> text." in shown.text
    assert "Run quorker queue resume mail." in shown.text
    assert shown.links().count("/ops/queues?name=mail") == 3
    assert [each["code"] for each in in_api] == ["queue_paused", "no_worker"]
    assert [each["summary"] for each in in_api] == [each.summary for each in in_python]


@pytest.mark.trio
async def test_tenant_with_an_odd_name_has_a_link_to_its_jobs_and_is_exported_with_the_result(
    shop, open_embedded, see
):
    tenant, name = 'O\'Brien "Sons", Inc', "\u0645\u06cc\u200c\u0631\u0648\u0645"
    async with open_embedded(workers=1) as (browser, _):
        await shop.tenants.aset(tenant, weight=2)
        await (await shop.tasks["welcome"].using(tenant=tenant).aenqueue(1, name)).aresult(60)
        await shop.tasks["welcome"].aenqueue(2)
        (link,) = [each for each in see((await browser.get("/tenants")).text).links() if "q=tenant" in each]
        listed = see((await browser.get(link)).text).text
        exported = (await browser.get(link.replace("/jobs", "/api/v1/jobs.csv"))).text
    assert f"welcome(1, '{name}')" in listed
    assert "welcome(2)" not in listed
    assert [(row["tenant"], row["result"]) for row in csv.DictReader(exported.splitlines())] == [
        (tenant, f'"{name}"')
    ]


@pytest.mark.trio
async def test_search_finds_text_of_digits_and_offers_the_other_types(shop, open_dashboard, see):
    async def links(search):
        return see((await browser.get("/jobs", params={"q": search})).text).links()

    async with open_dashboard(workers=0) as browser:
        text = await shop.tasks["welcome"].aenqueue(user_id="12345")
        amount = await shop.tasks["welcome"].aenqueue(user_id=12345.0)
        for search in ('args.user_id:"12345"', "args.user_id:'12345'", 'args.user_id:"""12345"""'):
            assert {f"/jobs/{text.id}", f"/jobs/{amount.id}"} & set(await links(search)) == {
                f"/jobs/{text.id}"
            }
        page = (await browser.get("/jobs?q=args.user_id:12345")).text
        offers = [it["href"] for _, it in see(page).tags if it.get("class") == "inline"]
        for job, offer in zip((text, amount), offers, strict=True):
            assert f"/jobs/{job.id}" in see((await browser.get(offer)).text).links()


@pytest.mark.trio
async def test_requeued_job_says_since_when_its_failures_are_counted(shop, open_dashboard, see):
    async with open_dashboard() as browser:
        job = await shop.tasks["receipt"].aenqueue(1)
        await finished(job)
        assert "1 failed, 1 started" in see((await browser.get(f"/jobs/{job.id}")).text).text
        await job.arequeue()
        await finished(job)
        assert (
            "1 failed since the requeue, 2 started" in see((await browser.get(f"/jobs/{job.id}")).text).text
        )
