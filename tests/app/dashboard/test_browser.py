"""The pages in a real browser."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from quorker import JobFailed, Retry
from quorker.admin import bulk
from quorker.dashboard.pages import jobs as job_pages
from quorker_jepsen_like.processes import process_cluster
from quorker_jepsen_like.waiting import poll

pytestmark = pytest.mark.slow


@pytest.mark.trio
async def test_job_list_shows_new_jobs_only_after_a_click_on_its_button(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        first = await shop.tasks["welcome"].aenqueue(1)
        await page.visit(f"{browser.base_url}/jobs")
        await page.run("window.row = document.querySelector('tbody tr')")
        second = await shop.tasks["welcome"].aenqueue(2)
        await page.wait_for("!document.getElementById('waiting').hidden")
        assert await page.run("document.getElementById('waiting').innerText") == "Show 1 new job"
        assert await page.run("document.querySelectorAll('tbody tr').length") == 1
        await page.run("document.querySelector('#waiting button').click()")
        await page.wait_for("document.querySelectorAll('tbody tr').length == 2")
        keys = await page.run("[...document.querySelectorAll('tbody tr')].map(row => row.dataset.key)")
        assert keys == [second.id, first.id]
        assert await page.run("document.getElementById('waiting').hidden")
        assert await page.run("window.row.isConnected")  # the row was moved, not created again
        assert page.errors == []


@pytest.mark.trio
async def test_job_page_updates_the_state_unless_live_updates_are_paused(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        job = await shop.tasks["welcome"].aenqueue(1)
        await page.visit(f"{browser.base_url}/jobs/{job.id}")
        await page.run("document.getElementById('pause').click()")
        await job.acancel()
        assert (await page.run("document.getElementById('liveness').innerText")).startswith("Stopped at")
        assert "Enqueued" in await page.run("document.querySelector('.summary').innerText")
        await page.run("document.getElementById('pause').click()")
        await page.wait_for("document.querySelector('.summary').innerText.startsWith('Deleted')")
        assert page.errors == []


@pytest.mark.trio
async def test_page_continues_when_its_member_is_killed(tmp_path, open_dashboard_of, open_chromium):
    members_up = "document.querySelector('nav b').innerText == '{} of 3 members up'"
    async with process_cluster(tmp_path) as members:
        await members.wait_leader()
        async with open_dashboard_of(*members.addresses.values()) as browser, open_chromium() as page:
            await page.visit(f"{browser.base_url}/cluster")
            await page.wait_for(members_up.format(3))
            asked = int(await page.run("document.body.innerText.match(/as member (\\d) sees it/)[1]"))
            await members.kill(asked)
            await page.wait_for(members_up.format(2))
            await members.start(asked)
            await page.wait_for(members_up.format(3))
            assert await page.run("document.getElementById('liveness').innerText") == "Live"


@pytest.mark.trio
async def test_page_that_lost_its_server_shows_a_warning_until_it_is_back(
    shop, open_dashboard, open_chromium
):
    network = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await page.visit(f"{browser.base_url}/queues")
        await page.call("Network.enable")
        await page.call("Network.emulateNetworkConditions", offline=True, **network)
        liveness = "document.getElementById('liveness').innerText"
        await page.wait_for(f"{liveness}.startsWith('Reconnecting, data from ')")
        await shop.tasks["receipt"].aenqueue(1)
        await page.call("Network.emulateNetworkConditions", offline=False, **network)
        await page.wait_for(f"{liveness} == 'Live'")
        assert "mail" in await page.run("document.querySelector('main').innerText")


@pytest.mark.trio
async def test_all_matching_jobs_are_cancelled_over_several_requests(
    shop, open_dashboard, open_chromium, monkeypatch
):
    monkeypatch.setattr(bulk, "STEP_SECONDS", 0)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", 10)
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(60)])
        await page.visit(f"{browser.base_url}/jobs?q=state:enqueued")
        assert await page.run("getComputedStyle(document.querySelector('.bar')).display") == "none"
        await page.run("document.querySelector('[name=id]').click()")
        assert await page.run("getComputedStyle(document.querySelector('.bar')).display") == "flex"
        await page.run("document.querySelector('[name=all]').click()")
        await page.run("document.querySelector('[formaction$=cancel]').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Cancel 60 jobs'")
        await page.run("document.querySelector('main form button').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Cancelled 60 jobs'")
        assert {await job.astate() for job in jobs} == {"Deleted"}
        assert page.errors == []


@pytest.mark.trio
async def test_jobs_that_failed_with_one_error_are_requeued_in_two_clicks(
    shop, open_dashboard, open_chromium
):
    async with open_dashboard() as browser, open_chromium() as page:
        jobs = [await shop.tasks["receipt"].aenqueue(number) for number in range(2)]
        for job in jobs:
            with pytest.raises(JobFailed):
                await job.aresult(timeout=60)
        await page.visit(f"{browser.base_url}/")
        await page.wait_for("document.body.innerText.includes('2 jobs failed with ValueError')")
        await page.run("document.querySelector('.alert a[href*=requeue]').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Requeue 2 jobs'")
        await page.run("document.querySelector('main form button').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Requeued 2 jobs'")
        assert page.errors == []


@pytest.mark.trio
async def test_search_box_completes_names_and_values(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(3)])
        await shop.tasks["receipt"].aenqueue(1)
        await page.visit(f"{browser.base_url}/")
        options = "[...document.querySelectorAll('[role=option]')].map(item => item.textContent).join(', ')"
        await page.run("document.querySelector('.search input').focus()")
        await page.call("Input.insertText", text="state:enqueued ta")
        await page.wait_for(f"{options}.startsWith('task ')")
        await page.press("ArrowDown", "Enter")
        await page.wait_for(f"{options} == 'welcome 3, receipt 1'")
        box = "document.querySelector('.search input')"
        assert await page.run(f"{box}.getAttribute('aria-expanded')") == "true"
        await page.press("ArrowDown", "ArrowDown")
        assert await page.run(f"{box}.getAttribute('aria-activedescendant')") == "complete-1"
        await page.press("Tab")
        assert await page.run(f"{box}.value") == "state:enqueued task:receipt "
        await page.press("Escape", "Enter")
        await page.wait_for("document.querySelector('h1')?.innerText.startsWith('1 enqueued job')")
        assert page.errors == []


@pytest.mark.trio
async def test_keyboard_shortcuts_are_listed_and_move_through_the_jobs(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(3)])
        await page.visit(f"{browser.base_url}/jobs")
        await page.press("?")
        assert "next job" in await page.run("document.querySelector('dialog[open]').innerText")
        await page.run("document.querySelector('dialog button').click()")
        await page.press("j", "j", "Enter")
        await page.wait_for(f"location.pathname.endsWith('{jobs[1].id}')")
        assert page.errors == []


@pytest.mark.trio
async def test_browser_continues_a_long_search_without_a_click(
    shop, open_dashboard, open_chromium, monkeypatch
):
    monkeypatch.setattr(job_pages, "SEARCH_SECONDS", 0)
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        calls = [shop.tasks["welcome"].call(number) for number in range(1000)]
        for number in range(2):
            await shop.tasks["receipt"].aenqueue(number)
            for _ in range(6):
                await shop.aenqueue_many(calls)
        await page.visit(f"{browser.base_url}/jobs?q=queue:mail")
        await page.wait_for("document.querySelectorAll('.jobs tbody tr').length == 2")
        await page.wait_for("!document.querySelector('[data-older]')")
        assert page.errors == []


@pytest.mark.trio
@pytest.mark.parametrize("path", ["jobs", "retries"])
async def test_live_update_unticks_only_the_job_that_has_changed(shop, open_dashboard, open_chromium, path):
    receipt = shop.tasks["receipt"].using(retry=Retry(max=2, delays=[3600]))
    async with open_dashboard() as browser, open_chromium() as page:
        changed, other = [await receipt.aenqueue(number) for number in range(2)]
        await page.visit(f"{browser.base_url}/{path}")
        await page.wait_for("document.querySelectorAll('.why[title*=ValueError]').length == 2")
        await page.run("pause.click(); document.querySelectorAll('[name=id]').forEach(box => box.click())")
        await changed.arequeue()
        await until_attempt_has_failed(browser, changed, 2)
        await resume_updates(page)
        assert await page.run("new FormData(document.querySelector('.pick')).getAll('id')") == [other.id]
        assert page.errors == []


@pytest.mark.trio
async def test_job_that_has_changed_behind_its_held_row_is_left_alone(
    shop, open_dashboard, open_chromium, monkeypatch
):
    monkeypatch.setattr(job_pages, "JOBS_PER_PAGE", 1)
    receipt = shop.tasks["receipt"]
    async with open_dashboard() as browser, open_chromium() as page:
        job = await receipt.aenqueue(1)
        await until_attempt_has_failed(browser, job, 1)
        await page.visit(f"{browser.base_url}/jobs")
        await page.run("pause.click(); document.querySelector('[name=id]').click()")
        await job.arequeue()
        await until_attempt_has_failed(browser, job, 2)
        await until_attempt_has_failed(browser, await receipt.aenqueue(2), 1)
        await resume_updates(page)
        await page.run("document.querySelector('.bar [formaction$=delete]').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Delete 1 job'")
        await page.run("document.querySelector('.ask button').click()")
        await page.wait_for("document.querySelector('h1')?.innerText.startsWith('Deleted')")
        assert await job.astate() == "Failed"


async def until_attempt_has_failed(browser, job, number):
    async def has_failed():
        shown = (await browser.get(f"/jobs/{job.id}")).text
        return (f"Attempt {number}" in shown and await job.astate() in ("Failed", "Scheduled")) or None

    await poll(has_failed, f"attempt {number} has failed")


async def resume_updates(page):
    """Resume the live updates, and wait for the first one."""
    await page.run("document.querySelector('.pick tbody').dataset.old = 1; pause.click()")
    await page.wait_for("!document.querySelector('.pick tbody').dataset.old")


@pytest.mark.trio
async def test_live_chart_updates_when_a_retry_is_run_from_its_page(shop, open_dashboard, open_chromium):
    errors = [TimeoutError("no answer")]

    @shop.task(retry=Retry(max=1, delays=[3600]))
    async def notify():
        if errors:
            raise errors.pop()

    async with open_dashboard() as browser, open_chromium() as page:
        await notify.using(delay=60_000).aenqueue()  # is delayed, but is not a retry
        job = await notify.aenqueue()
        await page.visit(f"{browser.base_url}/retries")
        await page.wait_for("document.body.innerText.includes('TimeoutError: no answer')")
        assert await page.run("[...document.querySelectorAll('[name=id]')].map(box => box.value)") == [job.id]
        await page.run(
            "document.querySelector('[name=id]').click(); document.querySelector('.bar button').click()"
        )
        await page.wait_for("document.querySelector('.ask button')?.innerText == 'Run now 1 job'")
        await page.run("document.querySelector('.ask button').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Enqueued 1 job'")
        await page.visit(f"{browser.base_url}/tasks?name=notify")
        await notify.aenqueue()
        await page.wait_for(
            "document.querySelector('#live-chart small').innerText == '2 succeeded, 0 failed'"
        )
        assert await page.run("document.querySelector('#live-chart rect.succeeded').getBBox().height") >= 60
        assert await page.run("[...document.querySelectorAll('#live-chart .y')].map(y => y.textContent)") == [
            "0",
            "1",
            "2",
        ]
        assert page.errors == []


@pytest.mark.trio
async def test_pages_and_searches_use_the_zone_of_the_browser(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await page.call("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
        due = datetime(datetime.now(UTC).year + 2, 1, 1, 3, 4, 5, tzinfo=UTC)
        job = await shop.tasks["welcome"].using(at=due).aenqueue(1)
        await page.visit(f"{browser.base_url}/jobs/{job.id}")
        assert "12:04:05" in await page.run("document.querySelector('.fields').innerText")
        assert "UTC" not in await page.run("document.body.innerText")
        created = (await shop.monitoring.ajob(job.id)).summary.created.astimezone(ZoneInfo("Asia/Tokyo"))
        search = f"after:{created:%Y-%m-%dT%H:%M}"
        await page.run(
            f"box = document.querySelector('[name=q]'); box.value = '{search}'; box.form.requestSubmit()"
        )
        await page.wait_for(f"document.querySelector('h1')?.innerText == '1 job {search} tz:Asia/Tokyo'")
        assert page.errors == []


@pytest.mark.trio
async def test_full_store_warning_links_to_the_form_that_raises_the_limit(
    shop, open_dashboard, open_chromium
):
    async def set_max_jobs(number):
        await page.run("document.getElementById('max_jobs').focus()")
        await page.call("Input.insertText", text=str(number))
        await page.press("Enter")
        await page.wait_for(f"document.querySelector('[for=max_jobs] small')?.innerText == 'now {number}'")

    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await shop.tasks["welcome"].aenqueue(1)
        await page.visit(f"{browser.base_url}/store")
        await set_max_jobs(1)
        await page.visit(f"{browser.base_url}/")
        await page.wait_for("document.querySelector('.finding')?.innerText.includes('store is full')")
        await page.visit(await page.run("document.querySelector('.finding a').href"))
        await set_max_jobs(50)
        await shop.tasks["welcome"].aenqueue(2)
        assert "store is full" not in (await browser.get("/")).text
        assert page.errors == []


@pytest.mark.trio
async def test_failing_task_is_seen_and_its_retries_are_run_on_a_phone(shop, open_dashboard, open_chromium):
    errors = [PermissionError("the API key has expired: " + "x" * 90) for _ in range(12)]

    @shop.task(retry=Retry(max=1, delays=[3600]))
    async def capture():
        if errors:
            raise errors.pop()

    async with open_dashboard() as browser, open_chromium(390) as page:
        delayed = await capture.using(delay="7d").aenqueue()
        await shop.aenqueue_many([capture.call() for _ in errors])
        for path in ("/retries", "/"):
            await page.visit(f"{browser.base_url}{path}")
            await page.wait_for(
                "document.body.innerText.includes('12 jobs will retry after PermissionError')"
            )
            assert await page.run("document.documentElement.scrollWidth") <= 390
        await page.wait_for("document.body.innerText.includes('keeps failing')")
        await page.run("document.querySelector('.retry a[href*=run]').click()")
        await page.wait_for("document.querySelector('.ask button')?.innerText == 'Run now 12 jobs'")
        await page.run("document.querySelector('.ask button').click()")
        await page.wait_for("document.querySelector('h1')?.innerText == 'Enqueued 12 jobs'")
        await page.visit(f"{browser.base_url}/")
        await page.wait_for("!/keeps failing|will retry/.test(document.body.innerText)")
        assert await delayed.astate() == "Scheduled"
        assert page.errors == []
