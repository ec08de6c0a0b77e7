"""Who may use the dashboard."""

import time

import pytest

from quorker.dashboard.guard import Access, read_token
from quorker_core.errors import ConfigurationError
from tests.support.local_cluster import local_cluster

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
            assert (answer.status_code, answer.headers["location"].partition("?")[0]) == (303, "/login")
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


def test_login_expires_and_is_valid_only_in_the_dashboard_that_began_it(monkeypatch):
    access = Access(TOKEN)
    login = access.new_login()
    assert access.is_login(login)
    assert not Access(TOKEN).is_login(login)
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
    assert Access(TOKEN, 7790).cookie_name != Access(TOKEN, 7791).cookie_name


async def log_in(browser):
    """Return the headers of a new login, which the browser itself forgets."""
    answer = await browser.get("/", params={"token": TOKEN})
    browser.cookies.clear()
    return {"Cookie": answer.headers["set-cookie"].partition(";")[0], "Sec-Fetch-Site": "same-origin"}


@pytest.mark.trio
async def test_logging_out_ends_all_copies_of_the_cookie_and_no_other_login(open_dashboard):
    async with open_dashboard(TOKEN, workers=0) as browser:
        ann = await log_in(browser)
        bob = await log_in(browser)
        async with browser.stream("GET", "/api/v1/events", headers=ann) as events:
            assert events.status_code == 200
            await browser.post("/logout", headers=ann)
            await events.aread()  # The stream ends.
        assert (await browser.get("/", headers=ann)).headers["location"] == "/login"
        assert (await browser.post("/cluster/backup", headers=ann)).headers["location"] == "/login"
        assert (await browser.post("/api/v1/queues/mail/pause", headers=ann)).status_code == 401
        assert (await browser.get("/", headers=bob)).status_code == 200
        await browser.get("/", params={"token": TOKEN}, headers=bob)  # This replaces Bob's cookie.
        assert (await browser.get("/", headers=bob)).headers["location"] == "/login"


@pytest.mark.slow
@pytest.mark.trio
async def test_logging_in_and_out_needs_no_member(tmp_path, open_dashboard_of):
    async with local_cluster(tmp_path, 1) as cluster:
        member = await cluster.elect(1)
        async with open_dashboard_of(member.address, token=TOKEN) as browser:
            await cluster.stop(1)
            login = await log_in(browser)
            assert (await browser.get("/nothing", headers=login)).status_code == 404
            assert (await browser.post("/logout", headers=login)).status_code == 303
            assert (await browser.get("/", headers=login)).headers["location"] == "/login"


@pytest.mark.trio
async def test_login_leads_to_the_page_that_was_asked_for_but_not_to_another_site(open_dashboard, see):
    own = {"Sec-Fetch-Site": "same-origin"}
    async with open_dashboard(TOKEN, workers=0) as browser:
        form = await browser.get("/jobs?q=state%3Afailed&token=old", follow_redirects=True)
        (action,) = [attrs["action"] for _, attrs in see(form.text).tags if attrs.get("class") == "ask"]
        answer = await browser.post(action, data={"token": TOKEN}, headers=own)
        assert answer.headers["location"] == "/jobs?q=state%3Afailed"
        for wanted in ("//shop.example", "/\\shop.example", "https://shop.example", "/a/%2e%2e/../b"):
            answer = await browser.post("/login", params={"next": wanted}, data={"token": TOKEN}, headers=own)
            assert answer.headers["location"] == "/"
