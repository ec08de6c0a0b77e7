"""Every form applies once, and only to the state that its page showed."""

import re
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from urllib.parse import urlencode

import httpx2
import pytest
import trio

from quorker import JobFailed, current_job
from quorker.admin import audit, history
from quorker.admin.reads import run
from quorker.dashboard import asgi, once
from quorker.dashboard.pages import job_changes
from quorker.dashboard.site import ROUTES
from quorker_jepsen_like.waiting import poll
from tests.app.dashboard.conftest import Seen
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

REPEATED = once.NOTICES["repeated"]
STALE = once.NOTICES["stale"]


@dataclass(frozen=True)
class Case:
    """A form on `page` with the fields that the user types. `action` is its address, if that is not
    the route. `second_tab` is in the answer to a form that was opened before the change."""

    page: str
    action: str = ""
    typed: dict[str, str] = field(default_factory=dict)
    second_tab: str = STALE


CASES = {
    "/jobs/{job_id}/{action}": Case("/jobs/{failed}", "/jobs/{failed}/requeue"),
    "/jobs/{job_id}/edit": Case("/jobs/{later}/edit", "/jobs/{later}/edit", {"args": "[9]", "kwargs": "{}"}),
    "/jobs/{job_id}/signal": Case(
        "/jobs/{order}/signal", "/jobs/{order}/signal", {"name": "approve", "value": "true"}
    ),
    "/jobs/{job_id}/requeue-from": Case(
        "/jobs/{order}/requeue-from?step=receive:approve%231", "/jobs/{order}/requeue-from"
    ),
    "/jobs/*/{action}": Case("/jobs/*/requeue?id={failed}", "/jobs/*/requeue", second_tab="Requeued 0 jobs"),
    "/batches/{batch_id}/cancel": Case(
        "/batches/{batch}/cancel", "/batches/{batch}/cancel", second_tab="0 jobs deleted"
    ),
    "/queues/pause": Case("/queues/pause?name=default"),
    "/queues/resume": Case("/queues"),
    "/workers/pause": Case("/workers/pause?name={worker}"),
    "/workers/resume": Case("/workers?name={worker}"),
    "/recurring/trigger": Case("/recurring?name=nightly", typed={"name": "nightly"}),
    "/recurring/pause": Case("/recurring/pause?name=nightly"),
    "/recurring/resume": Case("/recurring?name=paused"),
    "/recurring/remove": Case("/recurring/remove?name=nightly", second_tab="Not found"),
    "/tenants/rule": Case("/tenants/rule?name=acme", typed={"weight": "5"}),
    "/tenants/reset": Case("/tenants/reset?name=acme"),
    "/limits/rule": Case("/limits/rule", typed={"name": "new", "rate": "5/s"}, second_tab="exists already"),
    "/limits/reset": Case("/limits/reset?name=crawl"),
    "/store": Case("/store", typed={"max_lost_deliveries": "11"}),
    "/store/history": Case("/store/history", typed={"memory_jobs": "123456"}),
    "/store/history/rule": Case("/store/history", typed={"scope": "task", "name": "a", "keep_ms": "12h"}),
    "/store/history/reset": Case("/store/history"),
}
NEED_ANOTHER_CLUSTER = {"/cluster/{step}", "/restore/resume", "/store/history/forget-gaps"}
"""These have no case, because they need several members, a restored cluster or a damaged one."""
CHANGE_NOTHING = {"/cluster/backup", "/timeline"}
CHANGING = {route.path for route in ROUTES if "POST" in route.methods} - CHANGE_NOTHING


def form_on(html, action):
    """Return the address and the hidden fields of the first form that can be sent to `action`, with
    the value of the button that sends it there."""
    for form in re.findall(r'<form[^>]*method="post".*?</form>', html, re.DOTALL):
        (_, own), *tags = Seen(form).tags
        fields = {each["name"]: each["value"] for _, each in tags if each.get("type") == "hidden"}
        for button in [each for tag, each in tags if tag == "button"]:
            address = button.get("formaction", own["action"])
            if address.partition("?")[0] == action:
                return address, fields | ({button["name"]: button["value"]} if "name" in button else {})
    raise AssertionError(f"the page has no form for {action}")


async def opened(browser, page, action, **typed):
    address, fields = form_on((await browser.get(page)).text, action)
    assert {"form_id", "shown"} <= fields.keys()
    return address, fields | typed


async def send(browser, form):
    address, fields = form
    return Seen((await browser.post(address, data=fields, follow_redirects=True)).text).text


async def until_state(job, state):
    async def has_state():
        return await job.astate() == state or None

    await poll(has_state, f"the job is {state}")


@pytest.fixture
def open_two(shop, tmp_path):
    """Two dashboards that share only their cluster, which has one of each thing to change."""

    @shop.task(durable=True)
    async def order():
        return [await current_job.areceive("approve"), await current_job.areceive("approve")]

    def dashboard():
        transport = httpx2.ASGITransport(asgi(shop, allow=lambda _: "administer"))
        headers = {"Sec-Fetch-Site": "same-origin"}
        return httpx2.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers=headers)

    @asynccontextmanager
    async def opening():
        welcome = shop.tasks["welcome"]
        node = shop.node(tmp_path / "data", profile="fast", workers=2)
        async with node as member, dashboard() as first, dashboard() as second:
            failed = await shop.tasks["receipt"].aenqueue(1)
            waiting = await order.aenqueue()
            with pytest.raises(JobFailed):
                await failed.aresult(timeout=60)
            await until_state(waiting, "Awaiting")
            async with shop.batch("lot") as batch:
                await welcome.using(batch=batch, delay="1d").aenqueue(1)
            for name in ("nightly", "paused"):
                await shop.schedules.aset(name, welcome.call(1), every="30d")
            await shop.schedules.apause("paused")
            await shop.queues.apause("idle")
            await shop.tenants.aset("acme", weight=2)
            await shop.limits.aset("crawl", concurrency=2)
            await run(member.connection, history.set_retention("ada", "queue", "mail", keep_ms=3_600_000))

            async def count_changes():
                return len((await run(member.connection, audit.entries())).items)

            names = {
                "failed": failed.id,
                "order": waiting.id,
                "later": (await welcome.using(delay="1d").aenqueue(1)).id,
                "batch": batch.id,
                "worker": (await shop.workers.alist())[0].name,
            }
            yield SimpleNamespace(first=first, second=second, names=names, count_changes=count_changes)

    return opening


async def test_every_changing_route_has_a_case_and_refuses_a_form_without_its_id_or_state(open_two):
    assert CASES.keys() | NEED_ANOTHER_CLUSTER == CHANGING
    async with open_two() as site:
        before = await site.count_changes()
        for route in sorted(CHANGING):
            path = route.format(job_id=site.names["failed"], action="requeue", batch_id="b", step="add")
            fields = {"name": "nightly", "q": "", "ids": ""}
            answer = await site.first.post(path, data=fields)
            assert (answer.status_code, "form_id" in answer.text) == (400, True), route
            answer = await site.first.post(path, data={**fields, "form_id": once.new_form_id()})
            assert (answer.status_code, "shown" in answer.text) == (400, True), route
            old = await site.first.post(path, data={**fields, "form_id": f"1-{'0' * 32}", "shown": ""})
            assert old.headers["location"].endswith("unchanged=stale"), route
        assert await site.count_changes() == before


@pytest.mark.slow
@pytest.mark.parametrize("route", CASES)
async def test_form_applies_once_after_a_double_click_back_and_a_second_tab(open_two, route):
    case = CASES[route]
    async with open_two() as site:
        if route == "/workers/resume":
            page = f"/workers/pause?name={site.names['worker']}"
            await send(site.first, await opened(site.first, page, "/workers/pause"))
        where = case.page.format(**site.names), (case.action or route).format(**site.names)
        form = await opened(site.first, *where, **case.typed)
        other_tab = await opened(site.second, *where, **case.typed)
        before = await site.count_changes()
        answers = []

        async def click(browser):
            answers.append(await send(browser, form))

        async with trio.open_nursery() as nursery:
            for browser in (site.first, site.first, site.second):
                nursery.start_soon(click, browser)
        assert sorted(REPEATED in each for each in answers) == [False, True, True]
        assert not any(STALE in each for each in answers)
        assert await site.count_changes() == before + 1
        assert REPEATED in await send(site.second, form)
        assert case.second_tab in await send(site.second, other_tab)
        assert await site.count_changes() == before + 1


async def test_two_tabs_that_send_a_signal_at_the_same_time_pass_one_wait(shop, open_two):
    async with open_two() as site, trio.open_nursery() as nursery:
        page = f"/jobs/{site.names['order']}/signal"
        forms = [await opened(site.first, page, page, name="approve", value="true") for _ in range(2)]
        results, answers = trio.open_memory_channel(2)

        async def click(browser, form):
            await results.send(await send(browser, form))

        nursery.start_soon(click, site.first, forms[0])
        nursery.start_soon(click, site.second, forms[1])
        assert sorted([STALE in await answers.receive() for _ in forms]) == [False, True]
        job = shop.job(site.names["order"])
        await job.asignal("approve", "second")
        assert await job.aresult(timeout=60) == [True, "second"]


async def test_stale_editor_keeps_the_edit_of_a_colleague_and_a_refused_form_can_be_corrected(shop, open_two):
    async with open_two() as site:
        page = f"/jobs/{site.names['later']}/edit"
        ann = await opened(site.first, page, page, args="[50]", kwargs="{}")
        address, bob = await opened(site.second, page, page, args="[51", kwargs="{}")
        assert "not JSON" in await send(site.second, (address, bob))
        assert "new arguments" in await send(site.second, (address, bob | {"args": "[51]"}))
        for _ in range(2):
            answer = await send(site.first, ann)
            assert STALE in answer
            assert "welcome(51)" in answer


async def test_job_that_starts_to_wait_in_another_state_can_still_be_cancelled(shop, open_two):
    async with open_two() as site:
        job = shop.job(site.names["later"])
        page = f"/jobs/{job.id}/cancel"
        form = await opened(site.first, page, page)
        await shop.queues.apause("default")
        await send(site.second, await opened(site.second, f"/jobs/{job.id}", f"/jobs/{job.id}/run"))
        assert await job.astate() == "Enqueued"
        assert "Cancelled." in await send(site.first, form)


async def test_job_that_changes_just_after_its_form_was_checked_is_left_alone(shop, open_two, monkeypatch):
    real = job_changes._preview_of_jobs

    async def with_a_change_in_between(*args):
        await job.adelete()
        return await real(*args)

    async with open_two() as site:
        job = shop.job(site.names["failed"])
        form = await opened(site.first, f"/jobs/{job.id}", f"/jobs/{job.id}/requeue")
        monkeypatch.setattr(job_changes, "_preview_of_jobs", with_a_change_in_between)
        assert "Nothing was changed" in await send(site.first, form)
        assert await job.astate() == "Deleted"


@pytest.mark.parametrize("action", ["requeue", "delete"])
async def test_ticked_job_that_ran_again_since_the_list_was_shown_is_left_alone(shop, open_two, action):
    async with open_two() as site:
        job = shop.job(site.names["failed"])
        listed = Seen((await site.first.get("/jobs?q=task:receipt")).text)
        fields = {each["name"]: each["value"] for _, each in listed.tags if each.get("type") == "hidden"}
        await send(site.second, await opened(site.second, f"/jobs/{job.id}", f"/jobs/{job.id}/requeue"))
        await until_state(job, "Failed")
        before = await site.count_changes()
        path = f"/jobs/*/{action}"
        form = await opened(site.first, f"{path}?{urlencode({**fields, 'id': job.id})}", path)
        assert "left alone" in await send(site.first, form)
        assert await site.count_changes() == before


async def test_run_now_says_when_a_unique_key_prevents_a_new_job(shop, open_two):
    async with open_two() as site:
        await shop.schedules.aset(
            "slow", shop.tasks["welcome"].using(queue="idle", unique="one").call(1), every="30d"
        )
        where = "/recurring?name=slow", "/recurring/trigger"
        assert "slow has enqueued a job" in await send(site.first, await opened(site.first, *where))
        (job_id,) = [each.last_job for each in await shop.schedules.alist() if each.id == "slow"]
        before = await site.count_changes()
        address, fields = await opened(site.first, *where)
        answer = await site.first.post(address, data=fields, follow_redirects=True)
        assert re.search(f'No job was enqueued[^<]*<a [^>]*href="/jobs/{job_id}"', answer.text)
        by_api = (await site.first.post("/api/v1/recurring/slow/trigger")).json()
        assert (by_api["id"], by_api["warnings"][0][:19]) == (job_id, "no job was enqueued")
        assert await site.count_changes() == before


async def test_run_now_works_after_the_schedule_has_fired_by_itself(shop, open_two):
    async def count_jobs():
        return len(await shop.monitoring.ajobs(queue="idle"))

    async def has_fired():
        return await count_jobs() > before or None

    async with open_two() as site:
        await shop.schedules.aset("often", shop.tasks["welcome"].using(queue="idle").call(1), every="1s")
        where = "/recurring?name=often", "/recurring/trigger"
        form, other_tab = [await opened(site.first, *where) for _ in range(2)]
        before = await count_jobs()
        await poll(has_fired, "the schedule fires")
        await site.second.post("/api/v1/recurring/nightly/trigger")
        assert "often has enqueued a job" in await send(site.first, form)
        assert STALE in await send(site.second, other_tab)
        assert "often has enqueued a job" in await send(site.second, await opened(site.second, *where))


async def test_confirmation_of_a_limit_that_deletes_jobs_applies_once(open_two):
    async def confirmation(browser):
        address, fields = await opened(browser, "/store", "/store", max_jobs="2")
        return form_on((await browser.post(address, data=fields)).text, "/store")

    async with open_two() as site:
        before = await site.count_changes()
        form = await confirmation(site.first)
        other_tab = await confirmation(site.second)
        assert await site.count_changes() == before
        assert "The limits are changed" in await send(site.first, form)
        assert REPEATED in await send(site.first, form)
        assert STALE in await send(site.second, other_tab)
        assert await site.count_changes() == before + 1


@pytest.mark.slow
async def test_dashboards_of_different_members_apply_a_form_once(tmp_path, open_dashboard_of):
    async with local_cluster(tmp_path) as cluster:
        leader, (follower, other) = await cluster.wait_followers()
        async with open_dashboard_of(leader.address) as first, open_dashboard_of(follower.address) as second:
            answers = []

            async def click(browser, form):
                browser.headers["Sec-Fetch-Site"] = "same-origin"
                address, fields = form
                answers.append((await browser.post(address, data=fields)).headers["location"])

            async def outcomes(*forms):
                answers.clear()
                async with trio.open_nursery() as nursery:
                    for browser, form in zip((first, second), forms, strict=True):
                        nursery.start_soon(click, browser, form)
                return sorted(each.partition("unchanged=")[2] for each in answers)

            where = "/tenants/rule?name=acme", "/tenants/rule"
            for weight in ("2", "3", "4"):
                tabs = [await opened(first, *where, weight=weight) for _ in range(2)]
                assert await outcomes(*tabs) == ["", "stale"]
            lead = await opened(second, f"/cluster/lead?member={follower.node_id}", "/cluster/lead")
            remove = await opened(second, f"/cluster/remove?member={other.node_id}", "/cluster/remove")
            assert await outcomes(remove, remove) == ["", "repeated"]
            assert await outcomes(lead, lead) == ["stale", "stale"]


@pytest.mark.slow
@pytest.mark.parametrize("is_answered_between", [False, True])
async def test_double_click_in_a_browser_enqueues_one_job(
    shop, open_dashboard, open_chromium, is_answered_between
):
    async def click(count):
        box = await page.run("document.querySelector('.actions .main').getBoundingClientRect().toJSON()")
        point = {"x": box["x"] + 5, "y": box["y"] + 5, "button": "left", "clickCount": count}
        for kind in ("mousePressed", "mouseReleased"):
            await page.call("Input.dispatchMouseEvent", type=kind, **point)

    async def says(text):
        await page.wait_for(
            f"document.readyState == 'complete' && document.body.innerText.includes({text!r})"
        )

    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), every="30d")
        await page.visit(f"{browser.base_url}/recurring?name=nightly")
        if is_answered_between:
            await click(1)
            await says("has enqueued a job")
            await page.run(
                "addEventListener('click', (event) => { window.isIgnored = event.defaultPrevented })"
            )
            await click(2)
            assert await page.run("window.isIgnored")
        else:  # `submit()` skips the page's own check, so both requests reach the server.
            await page.run("""const form = document.querySelector('.actions form');
                form.append(Object.assign(document.createElement('input'), { name: 'name', value: 'nightly' }));
                fetch(form.getAttribute('action'), { method: 'POST', body: new URLSearchParams(new FormData(form)) })
                  .then(() => form.submit()); 0""")
            await says(REPEATED)
        assert len(await shop.monitoring.ajobs()) == 1
        assert page.errors == []
