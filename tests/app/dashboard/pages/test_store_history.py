"""The limits and rules of the history, on their page and in the HTTP API."""

import pytest

from quorker.admin.history import HIGHEST

PAGE, API = "/store/history", "/api/v1/store/history"
pytestmark = pytest.mark.trio


async def test_page_and_api_change_history_limits_and_retention_rules_with_audit_entries(
    open_embedded, press
):
    async with open_embedded() as (browser, _):
        highest = {name: HIGHEST[name] for name in ("max_bytes", "memory_jobs")}
        assert (await browser.post(API, json=highest)).json().items() >= highest.items()
        assert "in memory now 0 " in await press(browser, PAGE, max_bytes="", memory_jobs="0")
        assert "MiB now 2000000 " in await press(browser, PAGE, max_bytes="2000000")
        await browser.post(f"{API}/rules/task/ping", json={"max_bytes": 5 << 20})
        shown = await press(browser, f"{PAGE}/rule", scope="queue", name="mail", keep_ms="2h")
        assert all(text in shown for text in ("queue mail 2 h", "task ping", "5.0 MiB"))
        first = (await browser.get(f"{API}/rules?limit=1")).json()
        assert first["rules"] == [{"scope": "queue", "name": "mail", "keep_ms": 7_200_000, "max_bytes": 0}]
        last = (await browser.get(f"{API}/rules?after={first['next']}")).json()
        assert ([rule["name"] for rule in last["rules"]], last["next"]) == (["ping"], "")
        assert "task ping" not in await press(browser, f"{PAGE}/reset?scope=task&name=ping")
        await browser.post(f"{API}/forget-gaps")
        assert [each["path"] for each in (await browser.get("/api/v1/audit")).json()["entries"]] == [PAGE] * 7


async def test_bad_request_changes_nothing(open_embedded):
    async with open_embedded() as (browser, _):
        before = (await browser.get(API)).json()
        for body in ({}, {"max_mib": 5}, *({"max_bytes": each} for each in (-1, False, 0.0, "all", 10**30))):
            for path in (API, f"{API}/rules/queue/mail"):
                assert (await browser.post(path, json=body)).status_code == 400, body
            assert (await browser.post(PAGE, data=body)).status_code == 400, body
        for scope, name in (("tenant", "acme"), ("queue", ""), ("task", "x" * 2000)):
            answer = await browser.post(f"{PAGE}/rule", data={"scope": scope, "name": name, "keep_ms": "1h"})
            assert answer.status_code == 400, scope
        assert (await browser.get(API)).json() == before
        assert (await browser.get("/api/v1/audit")).json()["entries"] == []
