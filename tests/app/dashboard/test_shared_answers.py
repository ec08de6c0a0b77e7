"""Pages that many browsers keep open."""

import re

import pytest
import trio

from quorker.dashboard import shared_answers

pytestmark = pytest.mark.slow

LIVE = {"X-Live": "1"}


@pytest.mark.trio
async def test_live_updates_of_the_same_page_share_one_cached_response(shop, open_dashboard, monkeypatch):
    monkeypatch.setattr(shared_answers, "FRESH_SHARE", 3600)
    async with open_dashboard(workers=0) as browser:
        seen = []

        async def look():
            seen.append((await browser.get("/jobs", headers=LIVE)).text)

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(look)
        job = await shop.tasks["welcome"].aenqueue(1)
        await look()
        assert len(seen) == 6
        assert len(set(seen)) == 1
        assert job.id in (await browser.get("/jobs")).text  # somebody opens the page
        assert job.id in (await browser.get("/jobs?q=welcome", headers=LIVE)).text
        monkeypatch.setattr(shared_answers, "FRESH_SHARE", 0)
        await look()
        assert job.id in seen[-1]


@pytest.mark.trio
async def test_more_open_pages_update_less_often(open_dashboard, monkeypatch):
    monkeypatch.setattr(shared_answers, "UPDATES_PER_SECOND", 1 / 60)
    async with open_dashboard(workers=0) as browser:
        answers = [await browser.get("/locks", headers=LIVE) for _ in range(4)]
        assert "X-Live" not in (await browser.get("/locks")).headers
    first, *others = [float(answer.headers["X-Live"]) for answer in answers]
    assert first == shared_answers.PAUSE_SECONDS
    assert others == sorted(others)
    assert first < others[0]


@pytest.mark.trio
async def test_cached_response_goes_only_to_users_who_may_see_it(open_dashboard):
    async with open_dashboard(token="a token of this test") as browser:
        own = {"Sec-Fetch-Site": "same-origin"}
        login = await browser.post("/login", data={"token": "a token of this test"}, headers=own)
        assert login.status_code == 303
        assert (await browser.get("/", headers=LIVE)).status_code == 200
        browser.cookies.clear()
        assert (await browser.get("/", headers=LIVE)).status_code == 303


@pytest.mark.trio
async def test_viewers_of_one_cached_response_get_forms_of_their_own(shop, open_dashboard, monkeypatch):
    monkeypatch.setattr(shared_answers, "FRESH_SHARE", 3600)
    async with open_dashboard(workers=0) as browser:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), cron="0 3 * * *")
        pages = [await browser.get("/recurring?name=nightly", headers=LIVE) for _ in range(2)]
    first, second = [re.search('name="form_id" value="([0-9]+)-(.*?)"', each.text).groups() for each in pages]
    assert first[0] == second[0]
    assert first[1] != second[1]
