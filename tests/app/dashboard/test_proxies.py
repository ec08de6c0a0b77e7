"""A dashboard without a token or an `allow` function refuses requests that came through a proxy."""

import pytest
import trio
from flask import Flask
from starlette.applications import Starlette
from starlette.testclient import TestClient

from quorker.contrib.flask import dashboard
from quorker.dashboard import asgi

TOKEN = "a token of the shop"
FORWARDING_HEADERS = {
    "Forwarded": "for=192.0.2.7",
    "Via": "1.1 gateway",
    "X-Forwarded-For": "127.0.0.1",
    "X-Forwarded-Host": "jobs.example",
    "X-Forwarded-Proto": "https",
    "X-Forwarded-Prefix": "/jobs",
    "X-Real-IP": "",
    "X-Original-Forwarded-For": "192.0.2.7",
    "X-Envoy-External-Address": "192.0.2.7",
    "CF-Connecting-IP": "192.0.2.7",
    "True-Client-IP": "192.0.2.7",
}
NEW_JOB = {"task": "welcome", "unchecked": True}


async def refusal(browser, path, headers):
    """Check the status before the body is read, because an event stream never ends."""
    async with browser.stream("GET", path, headers=headers) as answer:
        assert answer.status_code == 403, (path, headers)
        return (await answer.aread()).decode()


@pytest.mark.slow
@pytest.mark.trio
async def test_forwarded_requests_are_refused_with_the_remedy(shop, open_dashboard):
    async with open_dashboard(workers=0) as browser:
        for name, value in FORWARDING_HEADERS.items():
            for path in ("/", "/static/live.js", "/api/v1/jobs", "/api/v1/jobs.csv", "/api/v1/events"):
                text = await refusal(browser, path, {name: value})
                assert name.lower() in text
                assert "--token-file" in text
            answer = await browser.post("/api/v1/jobs", json=NEW_JOB, headers={name: value})
            assert (answer.status_code, answer.json()["error"]["code"]) == (403, "forbidden")
        assert not await shop.monitoring.ajobs()


@pytest.mark.trio
async def test_proxy_that_adds_no_header_is_recognized_by_its_http_version(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        url = browser.base_url
        async with await trio.open_tcp_stream(url.host, url.port) as stream:
            await stream.send_all(b"GET / HTTP/1.0\r\nHost: %s\r\nConnection: close\r\n\r\n" % url.netloc)
            answer = b"".join([piece async for piece in stream])
        assert answer.split()[1] == b"403"
        assert b"it uses HTTP/1.0" in answer


@pytest.mark.trio
async def test_dashboard_with_a_token_works_behind_a_proxy(open_dashboard):
    async with open_dashboard(TOKEN, workers=0) as browser:
        browser.headers.update(FORWARDING_HEADERS)
        assert (await browser.get("/api/v1/jobs")).status_code == 401
        assert (await browser.get("/login")).status_code == 200
        answer = await browser.get("/api/v1/jobs", headers={"Authorization": f"Bearer {TOKEN}"})
        assert answer.status_code == 200


def test_mounted_dashboard_needs_allow_behind_a_proxy(shop, tmp_path):
    web = Starlette(lifespan=shop.lifespan(shop.node(tmp_path, profile="fast", workers=0)))
    web.mount("/local", asgi(shop))
    web.mount("/allowed", asgi(shop, allow=lambda request: "read"))
    with TestClient(web, base_url="http://127.0.0.1", client=("127.0.0.1", 50000)) as browser:
        assert browser.get("/local/api/v1/jobs").status_code == 200
        assert browser.get("/allowed/api/v1/jobs", headers=FORWARDING_HEADERS).status_code == 200
        for name, value in FORWARDING_HEADERS.items():
            answer = browser.get("/local/api/v1/jobs", headers={name: value})
            assert answer.status_code == 403, name
            assert "`allow`" in answer.json()["error"]["message"]


def test_flask_passes_on_the_signs_of_a_proxy(shop, tmp_path):
    web = Flask(__name__)
    web.register_blueprint(dashboard(shop), url_prefix="/quorker")
    with shop.node(tmp_path, profile="fast", workers=0):
        for request, status in (
            ({}, 200),
            ({"headers": {"X-Forwarded-Proto": "https"}}, 403),
            ({"environ_overrides": {"SERVER_PROTOCOL": "HTTP/1.0"}}, 403),
        ):
            assert web.test_client().get("/quorker/", buffered=True, **request).status_code == status
