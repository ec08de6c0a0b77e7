"""A site that is its own member. `test_first_request.py` runs the function that argv names."""

import asyncio
import logging
import runpy
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import django
import httpx2
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.test.utils import setup_test_environment
from django.urls import path

from quorker import App
from quorker.contrib.django import first_request
from quorker.contrib.django.outbox import Outbox

SECONDS = 60
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
POOLED = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop"}
POOLED["OPTIONS"] = {"pool": {"min_size": 1, "timeout": 5}}
openers = [lambda app: app.node(Path("data").absolute(), profile="fast")]
options = {"app": "__main__:app", "open": lambda app: openers.pop()(app)}
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": POOLED if sys.argv[1] == "pool" else SQLITE},
    INSTALLED_APPS=["quorker.contrib.django.outbox"],
    TASKS={"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": options}},
)
django.setup()
call_command("migrate", verbosity=0)
outbox = Outbox(app := App("shop"))
ran = {"row": threading.Event(), "schedule": threading.Event()}
urlpatterns = [path("", lambda _: HttpResponse(outbox.add(mark, "row")))]


@app.recurring(every="1s", args=["schedule"])
@app.task(runs_in="thread")
def mark(name):
    ran[name].set()


def get_page():
    httpx2.Client(transport=httpx2.WSGITransport(get_wsgi_application())).get(
        "http://shop/"
    ).raise_for_status()


def require_jobs():
    assert all(each.wait(SECONDS) for each in ran.values())


def require_no_connection():
    for thread in threading.enumerate():
        if thread.name == "quorker-start":
            thread.join()
    assert not app.is_connected


def asgi():
    client = httpx2.AsyncClient(transport=httpx2.ASGITransport(get_asgi_application()))
    asyncio.run(client.get("http://shop/")).raise_for_status()
    require_jobs()


def slow_and_failing_start():
    def fail_later(_):
        assert has_pages.wait(SECONDS)
        raise OSError("the volume is not mounted yet")

    has_pages = threading.Event()
    openers.append(fail_later)
    get_page()
    get_page()
    has_pages.set()
    require_jobs()


def repeated_failures():
    """`open` fails three times, and then the member's start does."""

    def sleep(seconds):
        if seconds == 32:
            Path("data").unlink()

    logging.basicConfig()
    first_request.time = SimpleNamespace(sleep=sleep)
    Path("data").touch()
    openers.extend([lambda _: {}["ADDRESS"]] * 3)
    get_page()
    require_jobs()


def gevent():
    sys.modules["gevent.monkey"] = SimpleNamespace(is_module_patched=lambda _: True)
    first_request.time = None  # A wait for another attempt would raise.
    get_page()
    require_no_connection()


def pool():
    """The relay does not keep the only connection of the pool from the pages."""
    get_page()
    require_jobs()
    get_page()
    connection.close_pool()


def tests():
    assert Client().get("/").status_code == asyncio.run(AsyncClient().get("/")).status_code == 200
    setup_test_environment()
    get_page()
    require_no_connection()


def warm_up():
    """A server that preloads the site makes this request before it forks."""
    Path("wsgi.py").write_text("get_page()")
    runpy.run_path("wsgi.py", {"get_page": get_page})
    require_no_connection()


def client():
    openers.append(lambda app: app.connect("unix:nothing"))
    get_page()
    require_no_connection()


globals()[sys.argv[1]]()
