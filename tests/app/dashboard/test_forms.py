"""Middleware of the web app may read the body of a request before the mounted dashboard does."""

import subprocess
import sys

import pytest
from flask import Flask, request
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.requests import Request
from starlette.testclient import TestClient

from quorker.contrib.flask import dashboard
from quorker.dashboard import asgi, forms
from quorker_jepsen_like.dashboard_forms import hidden_fields
from tests.support.dashboard_login import send_form

pytestmark = pytest.mark.slow

OWN = {"Sec-Fetch-Site": "same-origin"}
FORM = {"args": "[8]", "kwargs": '{"name": "a+b&c"}'}
EDITED = (8,), {"name": "a+b&c"}
UNCHANGED = (7,), {"name": "Ada"}


def arguments(shop):
    (job,) = shop.monitoring.jobs()
    return job.args, job.kwargs


@pytest.mark.parametrize(
    ("read", "works"),
    [
        (lambda: request.values.get("language"), True),
        (lambda: request.get_data(), True),
        (lambda: request.get_json(force=True, silent=True), True),
        (lambda: request.stream.read(), True),
        (None, False),
    ],
    ids=["values", "data", "json", "stream", "wsgi-input"],
)
def test_flask_hooks_may_read_the_body_before_the_dashboard(shop, tmp_path, read, works):
    web = Flask(__name__)
    web.register_blueprint(dashboard(shop, allow=lambda request: "act"), url_prefix="/quorker")
    wsgi_app = web.wsgi_app

    def consume_input(environ, start_response):
        environ["wsgi.input"].read()
        return wsgi_app(environ, start_response)

    if read is None:
        web.wsgi_app = consume_input
    else:
        web.before_request(lambda: [read(), None][1])
    with shop.node(tmp_path, profile="fast", workers=0):
        job = shop.tasks["welcome"].enqueue(7, name="Ada")
        browser = web.test_client()
        editor = f"/quorker/jobs/{job.id}/edit"
        form = hidden_fields(browser.get(editor, buffered=True).text) | FORM
        answer = browser.post(editor, data=form, headers=OWN, buffered=True)
        assert (answer.status_code, arguments(shop)) == ((303, EDITED) if works else (400, UNCHANGED))
        answer = browser.post(  # this is what `curl -d` sends
            f"/quorker/api/v1/jobs/{job.id}/edit",
            data='{"args": ["1+1=2"], "kwargs": {}}',
            content_type="application/x-www-form-urlencoded",
            buffered=True,
        )
        wanted = (200, (("1+1=2",), {})) if works else (400, UNCHANGED)
        assert (answer.status_code, arguments(shop)) == wanted


def reading_middleware(method):
    async def dispatch(request, call_next):
        await getattr(request, method)() if method == "body" else [each async for each in request.stream()]
        return await call_next(request)

    return lambda app: BaseHTTPMiddleware(app, dispatch)


def middleware_that_does_not_replay(app):
    async def call(scope, receive, send):
        if scope["type"] == "http":
            await Request(scope, receive).body()
        await app(scope, receive, send)

    return call


@pytest.mark.parametrize(
    ("middleware", "status"),
    [
        (reading_middleware("body"), 303),
        (reading_middleware("stream"), 400),
        (middleware_that_does_not_replay, 408),
    ],
    ids=["body", "stream", "receive"],
)
def test_asgi_middleware_may_read_the_body_before_the_dashboard(
    shop, tmp_path, monkeypatch, middleware, status
):
    if status == 408:
        monkeypatch.setattr(forms, "BODY_WAIT_SECONDS", 0.05)
    web = Starlette(lifespan=shop.lifespan(shop.node(tmp_path, profile="fast", workers=0)))
    web.mount("/quorker", asgi(shop, allow=lambda request: "act"))
    with TestClient(middleware(web), follow_redirects=False) as browser:
        job = shop.tasks["welcome"].enqueue(7, name="Ada")
        answer = send_form(browser, f"/quorker/jobs/{job.id}/edit", OWN, **FORM)
        assert (answer.status_code, arguments(shop)) == (status, EDITED if status == 303 else UNCHANGED)
        assert status == 303 or "middleware" in answer.text


DJANGO_PROJECT = """
from importlib import import_module
from urllib.parse import urlencode

import django
from django.conf import settings
from django.test import Client
from django.urls import include, path

from quorker import App
from quorker.contrib.django_dashboard import dashboard
from quorker_jepsen_like.dashboard_forms import hidden_fields

app = App("shop")
urlpatterns = [path("quorker/", include(dashboard(app, allow=lambda request: "act")))]
READERS = {
    "form": lambda request: request.POST,
    "body": lambda request: request.body,
    "stream": lambda request: request.read(),
}


def read_body(get_response):
    def middleware(request):
        READERS[request.headers["x-reader"]](request)
        return get_response(request)

    return middleware


settings.configure(
    ROOT_URLCONF="project",
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["project.read_body"],
    TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": {"app": "project:app"}}},
)
django.setup()


@import_module("django.tasks").task
def refund(order, cents):
    return [order, cents]


def main():
    with app.node("data", profile="fast", workers=0):
        for reader in READERS:
            result = refund.enqueue(7, cents=990)
            page = Client().get(f"/quorker/jobs/{result.id}/edit", headers={"X-Reader": "body"})
            hidden = hidden_fields(page.getvalue().decode())
            answer = Client().post(
                f"/quorker/jobs/{result.id}/edit",
                urlencode({**hidden, "args": "[8]", "kwargs": '{"cents": 99}'}),
                content_type="application/x-www-form-urlencoded",
                headers={"Sec-Fetch-Site": "same-origin", "X-Reader": reader},
            )
            is_explained = b"middleware" in answer.getvalue()
            edited = refund.get_result(result.id)
            print(reader, answer.status_code, is_explained, edited.args, edited.kwargs)
"""


def test_forms_work_in_django_with_django_tasks(tmp_path):
    (tmp_path / "project.py").write_text(DJANGO_PROJECT)
    command = [sys.executable, "-c", "import project; project.main()"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert ran.stdout.splitlines() == [
        "form 303 False [8] {'cents': 99}",
        "body 303 False [8] {'cents': 99}",
        "stream 400 True [7] {'cents': 990}",
    ], ran.stderr
