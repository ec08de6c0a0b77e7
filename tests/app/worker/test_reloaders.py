"""Reloaders of web frameworks start the app in a child process, which alone runs jobs."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses
from tests.app.contrib.test_prefork_servers import PATIENCE, ask

APP = """
import os, sys
from quorker import App

app = App("site")


@app.task
async def where() -> int:
    return os.getpid()


def pids():
    jobs = app.enqueue_many([where] * 30)
    return {"own": os.getpid(), "ran": sorted({job.result(timeout=60) for job in jobs})}


node = app.node("data", workers=2, profile="fast")
host, port = sys.argv[1].split(":") if sys.argv[1:] else ("", "0")
"""
UNDER_FLASK = """
from flask import Flask
from site_app import app, host, node, pids, port

web = Flask("site")
web.get("/")(pids)
if __name__ == "__main__":
    with node:
        web.run(host, int(port), debug=True)
"""
UNDER_DJANGO = """
import django, sys
from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import JsonResponse
from django.urls import path
from site_app import app, host, node, pids, port

urlpatterns = [path("", lambda request: JsonResponse(pids()))]
if __name__ == "__main__":
    settings.configure(DEBUG=True, ROOT_URLCONF="__main__", SECRET_KEY="of this test")
    with node:
        execute_from_command_line(["manage.py", "runserver", f"{host}:{port}"])
"""
UNDER_UVICORN = """
import uvicorn
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.responses import JSONResponse
from starlette.routing import Route
from site_app import app, host, node, pids, port


async def view(request):
    return JSONResponse(await run_in_threadpool(pids))


web = Starlette(routes=[Route("/", view)], lifespan=app.lifespan(node))
if __name__ == "__main__":
    with node:
        uvicorn.run("served:web", host=host, port=int(port), reload=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "served", [UNDER_FLASK, UNDER_DJANGO, UNDER_UVICORN], ids=["flask", "django", "uvicorn"]
)
def test_jobs_run_only_in_the_child_process_of_a_web_servers_auto_reloader(
    tmp_path: Path, served: str
) -> None:
    (address,) = free_addresses(1)
    (tmp_path / "site_app.py").write_text(APP)
    (tmp_path / "served.py").write_text(served)
    server = subprocess.Popen([sys.executable, "served.py", address], cwd=tmp_path, start_new_session=True)
    try:
        found = ask(address, "/")
        assert found["own"] != server.pid
        assert found["ran"] == [found["own"]]
    finally:
        os.killpg(server.pid, signal.SIGTERM)
        server.wait(PATIENCE)
