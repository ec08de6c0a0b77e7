"""The limits of the store, on their page and in the HTTP API."""

import httpx2
import pytest

from quorker.dashboard import asgi
from quorker.dashboard.api.schemas import STORE_LIMITS
from quorker.dashboard.pages.store import FIELDS

STORE = "/api/v1/store"


def test_form_and_api_offer_the_same_store_limits():
    assert FIELDS.keys() == STORE_LIMITS.keys()


@pytest.mark.trio
async def test_full_store_accepts_jobs_after_its_limit_is_raised(open_embedded, press, see):
    async def enqueue():
        return (await browser.post("/api/v1/jobs", json={"task": "welcome", "args": [1]})).status_code

    async with open_embedded() as (browser, _):
        await browser.post(STORE, json={"max_jobs": 1})
        assert [await enqueue(), await enqueue()] == [201, 409]
        # One link is in the menu, and one beside the finding.
        assert see((await browser.get("/")).text).links().count("/store") == 2
        changed = (await browser.post(STORE, json={"max_jobs": 9, "max_state_bytes": 1})).json()
        assert (changed["jobs"], changed["limits"]["max_jobs"], await enqueue()) == (1, 9, 409)
        shown = await press(browser, "/store", max_jobs="", max_state_bytes="64", least_retention_ms="2 h")
        assert all(text in shown for text in ("jobs now 9 ", "MiB now 64 ", "full store now 2 h"))
        assert await enqueue() == 201
        assert "store_full" not in (await browser.get("/api/v1/health")).text
        assert f"max_state_bytes={64 << 20}" in (await browser.get("/audit")).text


@pytest.mark.trio
async def test_lease_of_a_fetch_is_shown_and_changed(open_embedded):
    async with open_embedded() as (browser, _):
        assert (await browser.get(STORE)).json()["limits"]["invisibility_ms"] == 300_000
        await browser.post("/store", data={"invisibility_ms": "2h"})
        assert (await browser.get(STORE)).json()["limits"]["invisibility_ms"] == 7_200_000
        assert "Lease of a fetch" in (await browser.get("/store")).text
        changed = await browser.post(STORE, json={"invisibility_ms": 90_000})
        assert changed.json()["limits"]["invisibility_ms"] == 90_000
        assert (await browser.post(STORE, json={"invisibility_ms": 0})).status_code == 400


@pytest.mark.trio
async def test_bad_or_forbidden_request_changes_no_limit(shop, open_embedded):
    async with open_embedded() as (browser, _):
        before = (await browser.get(STORE)).json()["limits"]
        wrong = [{"max_jobs": value} for value in (0, True, 1.5, "many", 10**30)]
        for body in ({}, {"max_job": 5}, {"max_jobs": 5, "least_retention_ms": -1}, *wrong):
            assert (await browser.post(STORE, json=body)).status_code == 400, body
            assert (await browser.post("/store", data=body)).status_code == 400, body
        web = httpx2.ASGITransport(asgi(shop, allow=lambda request: "act"))
        async with httpx2.AsyncClient(
            transport=web, base_url=browser.base_url, headers=browser.headers
        ) as user:
            assert "Only administrators" in (await user.get("/store")).text
            assert (await user.post(STORE, json={"max_jobs": 5})).status_code == 403
            assert (await user.post("/store", data={"max_jobs": 5})).status_code == 403
        assert (await browser.get(STORE)).json()["limits"] == before
