"""The dashboard works behind a reverse proxy."""

import os
import re
import shutil
import ssl
import subprocess
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import httpx2
import pytest
import trio
import trustme
from fastapi import FastAPI
from starlette.testclient import TestClient

from quorker.dashboard import asgi
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import poll
from tests.support.dashboard_login import fresh_form

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).resolve().parents[3] / "docs/operate/dashboard.md"
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
NGINX_CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    server {{ listen {address} ssl; ssl_certificate tls.pem; ssl_certificate_key tls.pem; {location} }}
}}
"""
TOKEN = "a token of the shop"
FORWARDING_HEADERS = {
    "Forwarded": "for=192.0.2.7",
    "Via": "1.1 gateway",
    "X-Forwarded-For": "127.0.0.1",
    "X-Forwarded-Host": "jobs.example",
    "X-Forwarded-Proto": "https",
    "X-Forwarded-Prefix": "/jobs",
}
NEW_JOB = {"task": "welcome", "unchecked": True}


@pytest.mark.trio
async def test_dashboard_with_a_token_works_behind_a_proxy(open_dashboard):
    async with open_dashboard(TOKEN, workers=0) as browser:
        browser.headers.update(FORWARDING_HEADERS)
        assert (await browser.get("/api/v1/jobs")).status_code == 401
        assert (await browser.get("/login")).status_code == 200
        answer = await browser.get("/api/v1/jobs", headers={"Authorization": f"Bearer {TOKEN}"})
        assert answer.status_code == 200


@asynccontextmanager
async def nginx(directory, location):
    """Run nginx with TLS, and yield a client that trusts its certificate."""
    (address,) = free_addresses(1)
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    certificate = authority.issue_cert(address.rpartition(":")[0])
    certificate.private_key_and_cert_chain_pem.write_to_path(directory / "tls.pem")
    (directory / "nginx.conf").write_text(NGINX_CONFIG.format(address=address, location=location))
    command = [NGINX, "-p", directory, "-c", directory / "nginx.conf"]
    process = await trio.lowlevel.open_process(command, stdin=subprocess.DEVNULL)
    client = httpx2.AsyncClient(base_url=f"https://{address}", verify=context, timeout=60, trust_env=False)

    async def is_up():
        assert process.returncode is None
        with suppress(httpx2.TransportError):
            return await client.get("/jobs/login")

    try:
        async with client:
            await poll(is_up, "nginx listens")
            yield client
    finally:
        process.terminate()
        with trio.CancelScope(shield=True):
            await process.wait()


@pytest.mark.skipif(NGINX is None, reason="needs nginx")
@pytest.mark.parametrize("prefix", ["/jobs", ""], ids=["keeps the prefix", "removes the prefix"])
@pytest.mark.trio
async def test_dashboard_works_behind_nginx_with_tls_and_a_prefix(open_dashboard, tmp_path, see, prefix):
    """The prefix is also the name of a page, which must not confuse the routes."""
    location = re.search(r"(?s)```nginx(.*?)```", GUIDE.read_text())[1].replace("/quorker", "/jobs")
    if not prefix:
        location = location.replace("7790;", "7790/; proxy_set_header X-Forwarded-Prefix /jobs;")
    async with (
        open_dashboard(TOKEN, workers=0, prefix=prefix) as direct,
        nginx(tmp_path, location.replace("7790", str(direct.base_url.port))) as browser,
    ):
        origin = {"Origin": str(browser.base_url)}
        assert (await browser.get("/jobs/")).headers["location"] == "/jobs/login"
        login = await browser.post("/jobs/login", data={"token": TOKEN}, headers=origin)
        assert {"Secure", "Path=/jobs"} <= set(login.headers["set-cookie"].split("; "))
        tags = see((await browser.get(login.headers["location"])).text).tags
        for address in {attrs.get("src") or attrs.get("href") for _, attrs in tags} - {None, "#main"}:
            assert address.startswith("/jobs/")
            assert (await browser.get(address)).status_code == 200, address
        assert (await browser.get("/jobs/queues/")).headers["location"] == f"{browser.base_url}/jobs/queues"
        async with browser.stream("GET", "/jobs/api/v1/events") as events:
            created = await browser.post("/jobs/api/v1/jobs", json=NEW_JOB)
            job_id, received = created.json()["id"], b""
            while job_id.encode() not in received:
                received += await events.extensions["network_stream"].read(4096, timeout=60)
        assert created.headers["location"] == f"/jobs/api/v1/jobs/{job_id}"
        cancel = f"/jobs/jobs/{job_id}/cancel"
        form = await fresh_form(browser, cancel)
        cancelled = await browser.post(cancel, data=form, headers=origin, follow_redirects=True)
        assert "Cancelled." in cancelled.text
        await browser.post("/jobs/logout", headers=origin)
        assert (await browser.get("/jobs/")).headers["location"] == "/jobs/login"


@pytest.mark.skipif(NGINX is None, reason="needs nginx")
@pytest.mark.trio
async def test_browser_logs_in_and_out_behind_nginx_with_tls(open_dashboard, open_chromium, tmp_path):
    location = re.search(r"(?s)```nginx(.*?)```", GUIDE.read_text())[1]
    async with (
        open_dashboard(TOKEN, workers=0, prefix="/quorker") as direct,
        nginx(tmp_path, location.replace("7790", str(direct.base_url.port))) as second_profile,
        open_chromium() as page,
    ):
        queues = f"{second_profile.base_url}/quorker/queues"
        asks_for_token = "document.readyState == 'complete' && document.getElementById('token') !== null"
        await page.call("Network.clearBrowserCookies")
        await page.call("Security.setIgnoreCertificateErrors", ignore=True)  # The test has its own authority.
        await page.call("Page.navigate", url=queues)
        await page.wait_for(asks_for_token)
        await page.run(f"document.getElementById('token').value = {TOKEN!r}")
        await page.run("document.querySelector('form.ask button').click()")
        await page.wait_for(f"document.readyState == 'complete' && location.href == {queues!r}")
        (cookie,) = (await page.call("Network.getCookies"))["cookies"]
        assert (cookie["secure"], cookie["httpOnly"], cookie["path"]) == (True, True, "/quorker")
        second_profile.headers["Cookie"] = f"{cookie['name']}={cookie['value']}"
        assert (await second_profile.get(queues)).status_code == 200

        await page.run("document.querySelector('form[action$=logout] button').click()")
        await page.wait_for(asks_for_token)
        assert (await page.call("Network.getCookies"))["cookies"] == []
        assert (await second_profile.get(queues)).headers["location"].startswith("/quorker/login")
        assert (await second_profile.post("/quorker/api/v1/cluster/backup")).status_code == 401


@pytest.mark.trio
async def test_request_with_a_wrong_path_prefix_gets_an_error_with_the_remedy(
    shop, tmp_path, open_dashboard_of
):
    async with shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        async with open_dashboard_of(node.address, token=TOKEN) as browser:
            for wrong in ("jobs", "//shop.example", "/a; Domain=example", "/..", "/\\a"):
                answer = await browser.get("/", headers={"X-Forwarded-Prefix": wrong})
                assert (answer.status_code, "write a path such as" in answer.text) == (400, True)
        async with open_dashboard_of(node.address, prefix="/job") as browser:
            answer = await browser.get(browser.base_url.join("/jobs"))
            assert (answer.status_code, "The dashboard is at /job/." in answer.text) == (404, True)


@pytest.mark.filterwarnings("ignore:The `root_path` parameter is deprecated")
def test_mounted_dashboard_follows_the_root_path_of_fastapi(shop, tmp_path, see):
    web = FastAPI(root_path="/shop", lifespan=shop.lifespan(shop.node(tmp_path, profile="fast", workers=0)))
    web.mount("/quorker", asgi(shop, allow=lambda request: "act"))
    with TestClient(web) as browser:
        for prefix in ("/quorker", "/shop/quorker"):
            assert "/shop/quorker/queues" in see(browser.get(f"{prefix}/jobs").text).links()
            assert browser.delete(f"{prefix}/api/v1/cluster/members/1").status_code == 403
