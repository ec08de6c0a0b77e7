"""Flask and Django (`quorker.contrib.django_dashboard`) serve the dashboard behind real servers."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import httpx2
import pytest
from flask import Flask

from quorker.contrib.flask import dashboard
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import until
from tests.support.dashboard_login import send_form

GUIDE = Path(__file__).resolve().parents[3] / "docs/operate/dashboard.md"
FILE = re.compile(r"^```python\n# ([\w/]+\.py)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FLASK = """
from flask import request, session
from flask_app import web

web.secret_key = "of this test only"


@web.before_request
def log_in():
    if user := request.headers.get("x-user"):
        session["user"] = user


web.before_request_funcs[None].reverse()
"""
SETTINGS = """
SECRET_KEY = "of this test only"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop.urls"
USE_TZ = True
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
MIDDLEWARE = [
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "shop.users.log_in",
]
"""
USERS = """
from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.contrib.auth.models import AnonymousUser, User


def log_in(get_response):
    def note(request):
        name = request.headers.get("x-user")
        request.user = User(username=name, is_staff=True) if name else AnonymousUser()
        return get_response(request)

    return markcoroutinefunction(note) if iscoroutinefunction(get_response) else note


log_in.async_capable = True
"""
SERVER = """
import os

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application

os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
"""
GUNICORN = ("gunicorn", "--threads=4", "--graceful-timeout=1", "--bind")


@pytest.fixture(
    params=[
        (*GUNICORN, "ADDRESS", "served_flask:web"),
        (*GUNICORN, "ADDRESS", "served_django:get_wsgi_application()"),
        ("uvicorn", "--factory", "--port", "PORT", "served_django:get_asgi_application"),
    ],
    ids=["flask", "django-wsgi", "django-asgi"],
)
def browser(request, tmp_path):
    """Open a client for a web server that runs an example of the guide."""
    (tmp_path / "shop").mkdir()
    files = dict(FILE.findall(GUIDE.read_text()))
    files |= {"served_flask.py": FLASK, "served_django.py": SERVER}
    files |= {"shop/settings.py": SETTINGS, "shop/users.py": USERS, "shop/__init__.py": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    (address,) = free_addresses(1)
    places = {"ADDRESS": address, "PORT": address.rpartition(":")[2]}
    command = [sys.executable, "-m", *(places.get(word, word) for word in request.param)]
    log = tmp_path / "log"
    with log.open("w") as output:
        environment = {**os.environ, "QUORKER_PROFILE": "fast", "PYTHONPATH": str(tmp_path)}
        server = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=output, stderr=output)
    try:
        until(lambda: is_up(f"http://{address}/quorker/", server, log))
        with httpx2.Client(base_url=f"http://{address}", timeout=30, verify=False) as client:
            yield client
    finally:
        server.terminate()
        server.wait()


def is_up(url, server, log):
    assert server.poll() is None, log.read_text()
    with suppress(httpx2.TransportError):
        return httpx2.get(url, timeout=30, verify=False)  # Otherwise each attempt loads all certificates.


@pytest.mark.slow
def test_pages_and_api_work_when_mounted_in_flask_or_django(browser, see):
    assert browser.get("/quorker/").status_code == 403
    browser.headers |= {"X-User": "ada", "Sec-Fetch-Site": "same-origin"}
    overview = browser.get("/quorker/")
    assert overview.headers["content-security-policy"].startswith("default-src 'none'")
    for tag, attrs in see(overview.text).tags:
        address = attrs.get("src") or attrs.get("href")
        if tag in ("a", "link", "script") and not address.startswith("#"):
            assert browser.get(address).status_code == 200, address

    body = {"task": "welcome", "args": ["ä" * 20_000], "unchecked": True, "delay": 3600}
    with browser.stream("GET", "/quorker/api/v1/events") as events:  # this stream never ends
        chunks = events.iter_text()
        assert "retry: 1000" in next(chunks)
        job_id = browser.post("/quorker/api/v1/jobs", json=body).json()["id"]
        assert job_id in next(chunks)
    answer = send_form(browser, f"/quorker/jobs/{job_id}/cancel")
    assert answer.headers["location"] == f"/quorker/jobs/{job_id}?done=cancel"
    assert job_id in browser.get("/quorker/api/v1/jobs.csv").text
    other_site = browser.post(f"/quorker/jobs/{job_id}/requeue", headers={"Sec-Fetch-Site": "cross-site"})
    assert other_site.status_code == 403
    audit = see(browser.get("/quorker/audit").text).text
    assert f"Cancel: job {job_id}" in audit
    assert "ada" in audit


def test_head_request_ends_although_the_response_body_is_never_read(shop, tmp_path):
    web, bodies = Flask(__name__), []
    web.register_blueprint(dashboard(shop, allow=lambda _: "read"), url_prefix="/quorker")
    web.after_request(lambda response: bodies.append(response.response) or response)
    with shop.node(tmp_path, profile="fast", workers=0):
        assert web.test_client().head("/quorker/queues", buffered=True).status_code == 200
        assert bodies[0].running.done()
