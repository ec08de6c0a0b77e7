"""Races works with the usual servers, drivers and HTTP clients, and with an App."""

import importlib
import re
import sys
import time
from functools import partial
from urllib.request import urlopen

import httpx2
import pytest
import requests

from quorker_sim import Postgres, Programs, Races, Violation
from quorker_sim.simulation.saved_races import SavedRaces
from tests.sim.races.direct import POSTS
from tests.support.postgres import needs_postgres

pytestmark = [pytest.mark.slow, needs_postgres]

URL = "http://web:8000"
DRIVERS = """
from contextlib import closing
import fastapi, psycopg2
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

api, engine = fastapi.FastAPI(), create_async_engine("postgresql+asyncpg://postgres@db", pool_pre_ping=True)

@api.post("/note")
async def note():
    async with engine.begin() as db:
        if await db.scalar(text("SELECT count(*) FROM note")):
            raise fastapi.HTTPException(409)
        await db.execute(text("INSERT INTO note DEFAULT VALUES"))

@api.post("/like")
def like():
    with closing(psycopg2.connect("postgresql://postgres@db")) as db, db, db.cursor() as cursor:
        cursor.execute("SELECT likes FROM post")
        if cursor.fetchone()[0]:
            raise fastapi.HTTPException(410)
        cursor.execute("UPDATE post SET likes = 1")
"""
LATE_COMMIT = """
import time
import fastapi, psycopg

api = fastapi.FastAPI()

def get_post():
    with psycopg.connect("postgresql://postgres@db") as db:
        yield (post := [*db.execute("SELECT likes FROM post").fetchone()])
        time.sleep(0.2)
        db.execute("UPDATE post SET likes = %s", post)

def write_note():
    with psycopg.connect("postgresql://postgres@db") as db:
        db.execute("INSERT INTO note DEFAULT VALUES")

@api.post("/like")
def like(tasks: fastapi.BackgroundTasks, post=fastapi.Depends(get_post)):
    post[0] += 1
    tasks.add_task(write_note)
"""
WITH_THREAD = """
import threading, time
import flask
from tests.sim.races.direct import run

app = flask.Flask("raced")

def likes():
    return run("SELECT likes FROM post")

def poll():
    run("INSERT INTO note DEFAULT VALUES")
    while True:
        likes()
        time.sleep(4)

@app.post("/like")
def like():
    return str(run("UPDATE post SET likes = likes + 1"))

@app.post("/total")
def total():
    return str(likes() + likes())

threading.Thread(target=poll, daemon=True).start()
"""
DJANGO = """
import sys
import django
from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import HttpResponse
from django.urls import path

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "USER": "postgres", "NAME": "postgres"}
settings.configure(SECRET_KEY="x", ALLOWED_HOSTS=["web"], ROOT_URLCONF=__name__, DATABASES={"default": database})
django.setup()
from django.db import models

class Note(models.Model):
    text = models.TextField(unique=True)

    class Meta:
        app_label, db_table = "raced", "note"

def note(request, text):
    Note.objects.get_or_create(text=text)
    return HttpResponse()

from django.views.generic import CreateView
create = CreateView.as_view(model=Note, fields=["text"], success_url="/")
urlpatterns = [path("create", create), path("<text>", note)]

def main():
    execute_from_command_line(sys.argv)

main()
"""
JOBS = """
import fastapi
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.orm import Session
from quorker import App
from quorker.contrib.sqlalchemy import Outbox, enqueue_on_commit

api, app, metadata = fastapi.FastAPI(), App("shop"), MetaData()
engine = create_engine("postgresql+psycopg://postgres@db")
enqueue = Outbox(app, engine, metadata).add if {fixed} else enqueue_on_commit

def migrate():
    metadata.create_all(engine)

@app.task
def confirm() -> None:
    with engine.begin() as db:
        db.execute(text("UPDATE post SET likes = 2"))

@api.post("/order")
def order():
    with Session(engine) as db, db.begin():
        if not db.scalar(text("SELECT likes FROM post" + " FOR UPDATE" * {fixed})):
            db.execute(text("UPDATE post SET likes = 1"))
            enqueue(db, confirm)
"""


@pytest.fixture
def program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path / "raced.py"
    sys.modules.pop("raced", None)


def test_async_and_sync_drivers_and_clients(program, monkeypatch):
    """The application is installed, and many of its messages are sent in parts."""
    monkeypatch.setattr("quorker_sim.programs.network.tcp.PARTIAL_WRITES", 0.8)
    (program.parent / "raced-1.dist-info").mkdir()

    async def note(url):
        async with httpx2.AsyncClient(verify=False) as client:
            return (await client.post(f"{url}/note")).raise_for_status()

    def like(url):
        return urlopen(f"{url}/like", b"")

    program.write_text(DRIVERS)
    programs = Programs(
        {"web": "uvicorn raced:api --host 0.0.0.0", "db": Postgres(sql=POSTS)}, keeps_variables=["web"]
    )
    of_note, of_like = map(str, Races(programs, [note, like], setup=lambda: URL).search().reports)
    assert "note ends with status 200, not status 409" in of_note
    assert "note 2 | INSERT INTO note DEFAULT VALUES -> 1 row  (raced.py:14)" in of_note
    assert "like ends with status 200, not status 410" in of_like
    assert "like 1 | SELECT likes FROM post -> (0)  (raced.py:19)" in of_like


def test_transaction_that_commits_after_the_answer_belongs_to_its_call(program):
    program.write_text(LATE_COMMIT)
    programs = Programs({"web": "uvicorn raced:api --host 0.0.0.0", "db": Postgres(sql=POSTS)})
    races = Races(programs, {"like": lambda: requests.post(f"{URL}/like")}, crashes=False)
    report, early = races.search().reports
    assert early.accept == ["like interrupted: answer before commit"]
    assert report.accept == ["like & like: post.likes"]
    assert re.search(r"like 2 +\| UPDATE post SET likes = 1 ", str(report)), report


@pytest.mark.parametrize("scope", ["request", "function"])
def test_answer_before_the_commit_is_a_report_but_a_background_task_is_not(scope, program, tmp_path):
    def like():
        requests.post(f"{URL}/like").raise_for_status()
        time.sleep(1)  # The call ends after the commit.

    source = LATE_COMMIT.replace("Depends(get_post)", f"Depends(get_post, scope={scope!r})")
    program.write_text(source.replace("FROM post", "FROM post FOR UPDATE").replace("time.sleep(0.2)", ""))
    programs = Programs({"web": "uvicorn raced:api --host 0.0.0.0", "db": Postgres(sql=POSTS)})
    races = Races(programs, [like], crashes=False)
    if scope == "function":
        races.check()
        return
    [report] = races.search().reports
    assert "like gets its answer before web commits its transaction at raced.py:" in str(report)
    assert report.plot().png()
    report.save(file := tmp_path / "early.toml")
    with pytest.raises(Violation, match="1 report, about like interrupted"):
        races.check_regression(file)
    SavedRaces((("like", "like"),)).write(file)
    races.check_regression(file)
    Races(programs, [like], crashes=False, accept=report.accept).check()


def test_code_that_a_poll_shares_is_held_and_rows_of_a_restart_get_no_report(program):
    program.write_text(WITH_THREAD)
    web = "flask --app raced run --host 0.0.0.0 --port 8000"
    calls = {
        "like": partial(requests.post, f"{URL}/like"),
        "total": lambda: requests.post(f"{URL}/total").text,
    }
    search = Races(Programs({"web": web, "db": Postgres(sql=POSTS)}), calls).search()
    assert [each.accept for each in search.reports] == [["like & total: total()"]]


def test_get_or_create_of_django_needs_a_unique_index(program):
    program.write_text(DJANGO)
    db = Postgres(sql=f"{POSTS}; CREATE UNIQUE INDEX ON note (text) WHERE text = 'safe'")
    programs = Programs({"web": "raced.py runserver 0.0.0.0:8000 --noreload", "db": db})
    calls = {text: partial(requests.post, f"{URL}/{text}") for text in ("safe", "racy")}
    calls["create"] = partial(requests.post, f"{URL}/create", {"text": "new"}, allow_redirects=False)
    report, generic = Races(programs, calls, crashes=False).search().reports
    assert report.accept == ["racy & racy: note.<too many>"]
    assert "held before its statement at django/" in str(generic)
    assert {each["line"] for each in report.as_dict()["story"]} == {"raced.py:21", ""}


@pytest.mark.parametrize("fixed", [False, True])
def test_double_and_lost_jobs_are_found_and_an_outbox_passes(program, fixed):
    program.write_text(JOBS.format(fixed=fixed))
    hosts = {"web": "uvicorn raced:api --host 0.0.0.0", "db": Postgres("raced:migrate", sql=POSTS)}
    programs = Programs(hosts, app=importlib.import_module("raced").app, workers_on=["web"])
    search = Races(programs, {"order": lambda: requests.post(f"{URL}/order")}).search()
    expected = [
        ("order & order", ["jobs of confirm: 1 too many"]),
        ("order interrupted", ["post.likes is 1, not 0 (where id = 1)"]),
    ]
    assert [(each.title, [*each.differences.values()]) for each in search.reports] == (
        [] if fixed else expected
    )
