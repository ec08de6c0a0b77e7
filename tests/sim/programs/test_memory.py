"""A program that is named by its file or module has its own memory, which a crash forgets."""

import logging
import os
import socket
import sys
import warnings
from contextlib import closing
from http.client import HTTPConnection
from importlib import import_module

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Programs
from tests.sim.programs.running import run_call, run_script

STATE = """
import itertools

numbers = itertools.count(1)


class Ticket(int):
    pass
"""
SERVER = """
import asyncio, atexit, logging, os, pickle, sys

import ticket_state

logging.basicConfig(level="DEBUG", force=True)
os.environ["OF_THE_HOST"] = "yes"
atexit.register(print, "exits")


async def handle(reader, writer):
    while await reader.readline():
        ticket = pickle.loads(pickle.dumps(ticket_state.Ticket(next(ticket_state.numbers))))
        writer.write(f"{ticket}{os.environ.get('SUFFIX', '')}{''.join(sys.argv[1:])}\\n".encode())
    writer.close()


async def serve():
    print("listens")
    await (await asyncio.start_server(handle, "0.0.0.0", 7000)).serve_forever()


if __name__ == "__main__":
    asyncio.run(serve())
"""
CLIENT = """
import asyncio

pool = {}


async def take(host):
    if is_new := host not in pool:
        pool[host] = await asyncio.open_connection(host, 7000)
    reader, writer = pool[host]
    writer.write(b"next\\n")
    if not (line := await reader.readline()):
        pool.pop(host)[1].close()
        return await take(host)
    return line.decode().strip(), is_new
"""
WEB = """
import uvicorn
from fastapi import FastAPI
from sqlalchemy import create_engine, text

app, engine = FastAPI(), create_engine("sqlite:////data/shop.db")
with engine.begin() as db:
    db.execute(text("create table if not exists t (id integer primary key)"))


@app.get("/")
def take():
    with engine.begin() as db:
        return db.execute(text("insert into t default values")).lastrowid


uvicorn.run(app, host="0.0.0.0", port=80)
"""
FLASK = """
import sqlite3
from contextlib import closing

from flask import Flask

app = Flask(__name__)


@app.get("/")
def take():
    with closing(sqlite3.connect("/data/shop.db")) as db, db:
        db.execute("create table if not exists t (id integer primary key)")
        return str(db.execute("insert into t default values").lastrowid)


app.run("0.0.0.0", 80)
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    files = {
        "ticket_state": STATE,
        "ticket_server": SERVER,
        "ticket_client": CLIENT,
        "web": WEB,
        "on_flask": FLASK,
    }
    for name, source in files.items():
        (tmp_path / f"{name}.py").write_text(source)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for name in files:
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    ("program", "suffix"),
    [
        ("ticket_server.py a", "a"),
        ("python -m ticket_server b", "b"),
        ("SUFFIX=c ticket_server:serve", "c"),
        (["ticket_state.py", "ticket_server.py"], ""),
    ],
)
def test_each_host_and_each_start_has_its_own_modules(program, suffix):
    shared = import_module("ticket_state")

    def script(cluster, client):
        for host in "aab":
            yield client.call("ticket_client:take", host)
        yield cluster.inject("stop", "a", ms=100) & cluster.sleep(300)
        yield client.call("ticket_client:take", "a")

    def state():
        own = {
            name: module for name, module in sys.modules.items() if name.startswith(("ticket", "__main__"))
        }
        return (
            own,
            [*sys.argv],
            [*sys.path],
            {**os.environ},
            sys.stdout,
            [*logging.root.handlers],
            logging.root.level,
        )

    before = state()
    run = run_script(script, {"a": program, "b": program}).check()
    expected = [("1", True), ("2", False), ("1", True), ("1", True)]
    assert [call.value for call in run.history] == [(number + suffix, is_new) for number, is_new in expected]
    assert (state(), next(shared.numbers)) == (before, 1)
    assert [event.text for event in run.story.events].count("prints: listens") == 3


@pytest.mark.slow
@pytest.mark.parametrize("program", ["web.py", "on_flask.py"])
def test_web_server_runs_as_written_and_keeps_its_database(program):
    def get():
        with closing(HTTPConnection("web")) as connection:
            connection.request("GET", "/")
            return int(connection.getresponse().read())

    def script(cluster, client):
        for fault in ("crash", "stop"):
            yield client.call(get) & client.call(get)
            yield cluster.inject(fault, "web", ms=100) & cluster.sleep(1000)
        yield client.call(get)

    first, again = (run_script(script, {"web": program}).check() for _ in range(2))
    assert {call.value or call.error for call in first.history} == {1, 2, 3, 4, 5}
    assert first.report.digest == again.report.digest


@pytest.mark.parametrize(
    ("hosts", "options", "words"),
    [
        ({"web": "missing.py"}, {}, "there is no file .*missing.py"),
        ({"web": "missing:main"}, {}, "there is no module missing"),
        ({"web": "./run.sh"}, {}, 'write "main.py ARGUMENTS"'),
        ({"web": "web:main 80"}, {}, "takes no arguments"),
        ({"web": None}, {}, 'write "main.py'),
        ({"web": "web.py"}, {"workers_on": "web"}, "pass a list of hosts"),
        ({"web": "web.py"}, {"workers_on": ["web"]}, "there is no App"),
    ],
)
def test_program_that_cannot_run_is_refused_at_once(hosts, options, words):
    with pytest.raises(InvalidInput, match=words):
        Programs(hosts, **options)


SETTINGS = """
import logging, os, socket, sys

os.chdir("..")
socket.setdefaulttimeout(3)
sys.excepthook = print
logging.captureWarnings(True)
logging.setLogRecordFactory(lambda *args: logging.LogRecord(*args))
"""


def test_settings_of_the_real_process_end_with_the_run(tmp_path):
    def settings():
        hooks = sys.excepthook, warnings.showwarning, logging.getLogRecordFactory()
        return os.getcwd(), socket.getdefaulttimeout(), hooks

    (tmp_path / "sets.py").write_text(SETTINGS)
    before = settings()
    run_call(int, {"server": "sets.py"}).check()
    assert settings() == before


def test_chdir_into_the_simulated_disk_is_refused_by_name(tmp_path):
    run = run_call(lambda: os.chdir(tmp_path / "data"), data_dir=str(tmp_path / "data"))
    assert "calls os.chdir into" in str(run.violation)


def test_console_script_is_a_command(tmp_path):
    (script := tmp_path / "serve").write_text(
        "#!/usr/bin/python3\nimport sys\nassert not sys.argv[1:], sys.argv[1]"
    )
    assert "--port=80" in run_call(int, {"web": f"{script} --port=80"}).violation.detail
