"""Who may use the dashboard."""

from __future__ import annotations

import time

import pytest

from quorker.dashboard.guard import Access, read_token
from quorker_core.errors import ConfigurationError

TOKEN = "a token of the shop"


@pytest.mark.slow
@pytest.mark.trio
async def test_pages_load_no_resources_from_other_sites(open_dashboard, see):
    async with open_dashboard() as browser:
        answer = await browser.get("/")
        policy = answer.headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'; style-src 'self'")
        assert "unsafe" not in policy
        assert answer.headers["cache-control"] == "no-store"
        for tag, attrs in see(answer.text).tags:
            assert "style" not in attrs, tag
            for address in (attrs.get("src"), attrs.get("href")):
                assert address is None or address.startswith(("/", "#"))
            if tag in ("link", "script"):
                assert (await browser.get(attrs.get("src") or attrs["href"])).status_code == 200


@pytest.mark.trio
async def test_cross_site_posts_are_refused(open_dashboard):
    async with open_dashboard() as browser:
        for headers in (
            {},
            {"Origin": "http://shop.example"},
            {"Origin": "null"},
            {"Origin": "http://["},
            {"Sec-Fetch-Site": "cross-site"},
            {"Sec-Fetch-Site": "same-site", "Origin": str(browser.base_url)},
        ):
            answer = await browser.post("/jobs", headers=headers)
            assert answer.status_code == 403
            assert "another site" in answer.text
        assert (await browser.post("/jobs", headers={"Sec-Fetch-Site": "same-origin"})).status_code == 405


@pytest.mark.trio
async def test_login_of_another_dashboard_on_this_machine_is_ignored(open_dashboard):
    other = Access("the token of another shop")
    async with open_dashboard(TOKEN) as browser:
        answer = await browser.get("/", headers={"Cookie": f"{other.cookie_name}={other.new_login()}"})
        assert answer.headers["location"] == "/login"


@pytest.mark.slow
@pytest.mark.trio
async def test_token_is_needed_for_every_page(open_dashboard, see):
    async with open_dashboard(TOKEN) as browser:
        own = {"Origin": str(browser.base_url).rstrip("/")}
        for path in ("/", "/jobs", "/jobs/x", "/cluster", "/nothing", "/loginx"):
            answer = await browser.get(path)
            assert (answer.status_code, answer.headers["location"]) == (303, "/login")
        assert "Overview" not in see((await browser.get("/login")).text).text
        wrong = await browser.post("/login", data={"token": "a guess"}, headers=own)
        assert wrong.status_code == 403
        assert "This is not the token." in wrong.text
        right = await browser.post("/login", data={"token": TOKEN}, headers=own)
        assert right.status_code == 303
        assert {"HttpOnly", "SameSite=strict"} <= set(right.headers["set-cookie"].split("; "))
        assert TOKEN not in right.headers["set-cookie"]
        assert "Log out" in see((await browser.get("/")).text).text
        assert (await browser.post("/logout", headers=own)).status_code == 303
        assert (await browser.get("/")).headers["location"] == "/login"


def test_login_expires_and_is_valid_only_with_the_token_that_it_was_created_with(monkeypatch):
    access = Access(TOKEN)
    login = access.new_login()
    assert access.is_login(login)
    assert not Access("another token").is_login(login)
    for forged in ("", ".", "x.y", "9" + login, login[:-1], "é"):
        assert not access.is_login(forged)
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now + 13 * 3600)
    assert not access.is_login(login)


def test_short_or_missing_token_is_refused(tmp_path):
    file = tmp_path / "token"
    with pytest.raises(ConfigurationError, match="cannot read the token file"):
        read_token(file)
    file.write_text("secret\n")
    with pytest.raises(ConfigurationError, match="has 6 characters: it needs at least 16"):
        read_token(file)


@pytest.mark.trio
async def test_link_with_the_token_logs_in_and_leaves_no_token_in_the_address(open_dashboard):
    async with open_dashboard(TOKEN) as browser:
        for wrong in ("", "a guess"):
            assert (await browser.get("/", params={"token": wrong})).headers["location"] == "/login"
        assert (await browser.get("/api/v1/jobs", params={"token": TOKEN})).status_code == 401
        answer = await browser.get("/jobs", params={"q": "x", "token": TOKEN})
        assert answer.headers["location"] == "/jobs?q=x"
        assert (await browser.get("/jobs")).status_code == 200


def test_dashboards_on_one_host_do_not_share_a_cookie():
    assert Access(TOKEN).cookie_name != Access("the token of another shop").cookie_name
