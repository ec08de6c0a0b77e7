"""The dashboard inside a web app."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
from starlette.applications import Starlette
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser
from starlette.middleware.authentication import AuthenticationMiddleware
from starlette.testclient import TestClient

from quorker.contrib import django_dashboard, flask
from quorker.dashboard import asgi
from quorker_core.errors import ConfigurationError, InvalidInput
from tests.support.dashboard_login import send_form

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).resolve().parents[3] / "docs/operate/dashboard.md"
HERE = ("127.0.0.1", 50000)
OWN = {"Sec-Fetch-Site": "same-origin"}


def browse(web, backend="asyncio", host="127.0.0.1:8000", client=HERE):
    return TestClient(web, backend=backend, base_url=f"http://{host}", client=client, follow_redirects=False)


@pytest.fixture
def mount(shop, tmp_path):
    """A web app with the dashboard at /jobs-of-shop, and with a cluster of one while it runs."""

    def mounting(allow=lambda _: "administer"):
        opening = shop.node(tmp_path / "data", listen="127.0.0.1:0", profile="fast", workers=0)
        web = Starlette(lifespan=shop.lifespan(opening))
        web.mount("/jobs-of-shop", asgi(shop, allow=allow))
        return web

    return mounting


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_pages_use_the_connection_of_the_app(shop, mount, see, backend):
    with browse(mount(), backend) as browser:
        job = browser.portal.call(shop.tasks["welcome"].aenqueue, 42)
        overview = browser.get("/jobs-of-shop/")
        for tag, attrs in see(overview.text).tags:
            address = attrs.get("src") or attrs.get("href")
            if tag in ("a", "link", "script") and not address.startswith("#"):
                assert address.startswith("/jobs-of-shop/")
                assert browser.get(address).status_code == 200
        shown = see(browser.get(f"/jobs-of-shop/jobs/{job.id}").text)
        assert "welcome(42)" in shown.text
        answer = send_form(browser, f"/jobs-of-shop/jobs/{job.id}/cancel", OWN)
        assert answer.headers["location"] == f"/jobs-of-shop/jobs/{job.id}?done=cancel"
        assert browser.portal.call(job.astate) == "Deleted"
        assert "Survives no loss" in see(browser.get("/jobs-of-shop/cluster").text).text


def test_allow_function_decides_who_may_read_and_who_may_change_jobs(shop, mount, see):
    async def allow(request):
        return request.headers.get("x-role")

    with browse(mount(allow=allow), host="shop.example", client=("192.0.2.7", 50000)) as browser:
        job = browser.portal.call(shop.tasks["welcome"].aenqueue, 42)
        path = f"/jobs-of-shop/jobs/{job.id}"
        assert browser.get(path).status_code == 403
        reader = {"x-role": "read", **OWN}
        assert "Cancel" not in see(browser.get(path, headers=reader).text).text
        refused = browser.post(f"{path}/cancel", headers=reader)
        assert (refused.status_code, refused.text) == (
            403,
            "You may look at the jobs, but not change them.\n",
        )
        actor = {"x-role": "act", **OWN}
        assert "Cancel" in see(browser.get(path, headers=actor).text).text
        assert browser.post(f"{path}/cancel", headers={"x-role": "act"}).status_code == 403
        assert send_form(browser, f"{path}/cancel", actor).status_code == 303
        assert browser.portal.call(job.astate) == "Deleted"


def test_only_administrators_change_the_members(mount, see):
    def allow(request):
        return request.headers["x-role"], "ada"

    with browse(mount(allow=allow), host="shop.example") as browser:
        for role, status, text in (
            ("act", 403, "You may change jobs and queues, but not the members or the store limits."),
            ("administer", 409, "node 1 is the only voter"),
        ):
            headers = {"x-role": role, **OWN}
            shown = see(browser.get("/jobs-of-shop/cluster", headers=headers).text).links()
            assert any("/cluster/add" in link for link in shown) is (role == "administer")
            form = browser.get("/jobs-of-shop/cluster/add", headers=headers).text
            assert ('class="warning read-only">Only administrators' in form) is (role == "act")
            removed = send_form(browser, "/jobs-of-shop/cluster/remove", headers, member="1")
            assert (removed.status_code, text in see(removed.text).text) == (status, True)
            removed = browser.delete("/jobs-of-shop/api/v1/cluster/members/1", headers=headers)
            assert (removed.status_code, text in removed.json()["error"]["message"]) == (status, True)
        audit = see(browser.get("/jobs-of-shop/audit", headers=headers).text).text
        assert audit.count("adaRemove member 1 (refused)") == 2


@pytest.mark.parametrize("mounting", [asgi, flask.dashboard, django_dashboard.dashboard])
def test_dashboard_cannot_be_mounted_without_an_allow_function(shop, mounting):
    with pytest.raises(ConfigurationError, match=r"a mounted dashboard needs `allow`.*pass a function"):
        mounting(shop)


def test_member_without_a_port_gives_its_backup(shop, tmp_path):
    web = Starlette(lifespan=shop.lifespan(shop.node(tmp_path, profile="fast", workers=0)))
    web.mount("/q", asgi(shop, allow=lambda _: "administer"))
    with browse(web) as browser:
        browser.portal.call(shop.tasks["welcome"].aenqueue, 42, "Ada Lovelace")
        assert b"Ada Lovelace" in browser.post("/q/cluster/backup", headers=OWN).content


def test_error_lists_the_valid_roles_if_the_allow_function_returns_another_value(mount):
    explained = pytest.raises(InvalidInput, match="returned True: return 'read', 'act', 'administer' or")
    with browse(mount(allow=lambda request: True)) as browser, explained:
        browser.get("/jobs-of-shop/")


def test_dashboard_says_when_its_app_is_not_connected(shop):
    answer = browse(asgi(shop, allow=lambda _: "administer")).get("/")
    assert answer.status_code == 503
    assert "app 'shop' is not connected" in answer.text


class Users(AuthenticationBackend):
    """The user and the scopes are named by a header."""

    async def authenticate(self, conn):
        if user := conn.headers.get("x-user"):
            return AuthCredentials([user]), SimpleUser(user)
        return None


def test_example_of_the_guide_runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    code = re.findall(r"^```python\n(.*?)^```$", GUIDE.read_text(), re.MULTILINE | re.DOTALL)[0]
    Path("web.py").write_text(code)
    guide = runpy.run_path("web.py")
    guide["web"].add_middleware(AuthenticationMiddleware, backend=Users())
    with browse(guide["web"]) as browser:
        for user, read, changed in (("", 403, 403), ("clerk", 200, 403), ("admin", 200, 303)):
            headers = {"x-user": user, **OWN}
            assert browser.get("/quorker/", headers=headers).status_code == read
            answer = send_form(browser, "/quorker/queues/pause", headers, name="mail")
            assert answer.status_code == changed


def test_import_of_quorker_loads_no_web_framework():
    script = (
        "import sys, quorker, quorker.dashboard; print({'starlette', 'jinja2', 'anyio'} & set(sys.modules))"
    )
    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert ran.stdout == "set()\n"
