"""Who may use the HTTP API."""

import pytest

JOBS = "/api/v1/jobs"
TOKEN = "a token of the shop"


@pytest.mark.trio
async def test_api_requires_the_token_as_a_bearer_header(open_dashboard):
    async with open_dashboard(TOKEN) as program:
        for headers in ({}, {"Authorization": "Bearer a guess"}, {"Authorization": f"Basic {TOKEN}"}):
            answer = await program.get(JOBS, headers=headers)
            assert (answer.status_code, answer.headers["www-authenticate"]) == (401, "Bearer")
            assert answer.json()["error"]["code"] == "unauthorized"
        right = {"Authorization": f"Bearer {TOKEN}"}
        assert (await program.get(JOBS, headers=right)).status_code == 200
        assert (await program.post(JOBS, json={"task": "welcome"}, headers=right)).status_code == 201
        assert (await program.get("/jobs", headers=right)).headers["location"] == "/login?next=%2Fjobs"


@pytest.mark.trio
async def test_pages_of_other_sites_cannot_call_the_api(open_dashboard):
    async with open_dashboard() as browser:
        own = str(browser.base_url).rstrip("/")
        for headers, status in (
            ({"Origin": "http://shop.example"}, 403),
            ({"Origin": "null"}, 403),
            ({"Sec-Fetch-Site": "cross-site"}, 403),
            ({"Origin": own}, 201),
        ):
            answer = await browser.post(JOBS, json={"task": "welcome"}, headers=headers)
            assert answer.status_code == status, headers
            assert status == 201 or answer.json()["error"]["code"] == "forbidden"


@pytest.mark.trio
async def test_host_header_with_a_path_does_not_bypass_the_login(open_dashboard):
    """Starlette puts `Host` into the address of the request."""
    async with open_dashboard(TOKEN) as browser:
        for path in ("/jobs", JOBS):
            answer = await browser.get(path, headers={"Host": "localhost/static/?"})
            assert answer.status_code in (303, 400, 401)
