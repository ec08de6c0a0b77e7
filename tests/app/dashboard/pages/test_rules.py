"""Tenants and the rules of limits, in the dashboard and the HTTP API."""

import pytest

from quorker.dashboard.shown_states import digest

pytestmark = pytest.mark.trio
HOSTILE = "<img src=x>/a b&c"


async def test_api_sets_a_tenant_quota_and_answers_429_when_it_is_exceeded(open_embedded):
    async with open_embedded() as (browser, _):
        assert (await browser.post("/api/v1/tenants/a/b", json={"waiting_max": 1})).json()["changed"]
        job = {"task": "welcome", "tenant": "a/b", "ordered": "7"}
        first, second = [await browser.post("/api/v1/jobs", json=job) for _ in range(2)]
        assert (first.status_code, second.status_code, second.json()["error"]["code"]) == (
            201,
            429,
            "over_quota",
        )
        assert (await browser.get("/api/v1/tenants/a/b")).json()["waiting"] == 1
        assert (await browser.delete("/api/v1/tenants/a/b")).json() == {"id": "a/b", "changed": True}

        await browser.post("/api/v1/limits/rules/welcome/7", json={"paused": True, "rate": "5/m"})
        (rule,) = (await browser.get("/api/v1/limits/rules")).json()["rules"]
        assert (rule["name"], rule["paused"], rule["rate"]) == ("welcome/7", True, "5/m")
        for wrong in ({}, {"weight": 2}, {"rate": 5}, {"paused": 1}, {"concurrency": [1]}):
            assert (await browser.post("/api/v1/limits/rules/welcome", json=wrong)).status_code == 400
        for name, count in (("welcome", 0), ("welcom", 1)):
            answer = await browser.post(f"/api/v1/limits/rules/{name}", json={"paused": True})
            assert len(answer.json().get("warnings", ())) == count
        both = await browser.post(
            "/api/v1/jobs", json={**job, "unique": "u"}, headers={"Idempotency-Key": "k"}
        )
        assert both.status_code == 400


async def test_form_keeps_what_was_entered_and_warns_about_an_unused_name(open_embedded, press):
    async with open_embedded() as (browser, _):
        refused = await browser.post("/limits/rule", data={"name": "export", "rate": "fast"})
        assert (refused.status_code, 'value="fast"' in refused.text) == (400, True)
        assert "The rule is set, but no job" in await press(
            browser, "/limits/rule", name="export", rate="1/s"
        )
        assert "The rule is removed" in await press(browser, "/limits/reset?name=export")


@pytest.mark.slow
async def test_browser_changes_a_tenant_and_pauses_a_limit(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await shop.tasks["welcome"].using(tenant=HOSTILE, mutex=True).aenqueue(1)
        await page.visit(f"{browser.base_url}/tenants")
        await page.visit(await page.run("document.querySelector('tbody tr:last-child .act a').href"))
        await page.run(
            "document.getElementById('waiting_max').value = 1; document.querySelector('.main').click()"
        )
        await page.wait_for("document.body?.innerText.includes('new jobs are refused')")
        assert await page.run("document.images.length") == 0
        assert (HOSTILE, 1) in [(each.name, each.waiting_max) for each in await shop.tenants.alist()]

        await page.visit(f"{browser.base_url}/limits/rule?name=welcome")
        await page.run("document.querySelector('[name=paused]').click()")
        await page.wait_for("document.body?.innerText.includes('The rule is set.')")
        assert [(each.name, each.paused) for each in await shop.limits.alist()] == [("welcome", True)]
        assert page.errors == []


async def test_form_takes_numbers_as_pages_show_them_and_says_what_it_did(open_embedded, press, see):
    async with open_embedded() as (browser, _):
        assert "0 of 50,000" in await press(browser, "/tenants/rule", name="ada", waiting_max="50,000")
        assert "The rule is removed." in await press(browser, "/tenants/rule?name=ada", waiting_max="")
        for path, fields, text in (
            ("/tenants/rule", {"name": " ", "weight": "2"}, "The name is blank: enter the name of a tenant"),
            ("/tenants/rule", {"name": "ada", "weight": "1,5"}, "\"Weight\" is '1,5'"),
            ("/limits/rule", {"name": "a*", "concurrency": "1"}, "\"Name\" is 'a*': cannot be a pattern"),
        ):
            assert text in see((await browser.post(path, data=fields | {"shown": digest({})})).text).text
