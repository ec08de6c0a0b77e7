"""Known ways to something real are refused, unless `allow_real` names it."""

import asyncio
import shutil
import socket
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from dataclasses import replace
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import zmq
from sqlalchemy import create_engine, text

from quorker import App
from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.sim.programs.running import idle
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions


@pytest.fixture(params=["Programs", "App", "App in a member"])
def run(request):
    """Return a function that runs another in a client, and returns the run."""

    def run(function, **options):
        class Call(Workload):
            def request(self, client, draw):
                yield client.call(function, timeout_ms=4_000)

        target = with_functions({"server": idle}) if request.param == "Programs" else App("shop")
        simulation = Simulation(target, Call, faults=[], **options)
        case = simulation.case(0)
        jobs = replace(case.subject.jobs, colocated=int(request.param == "App in a member"))
        return simulation.run(changed(case, jobs=jobs, custom=(CustomStep(100 * MS, "Call"),)))

    return run


def refusal(run):
    assert run.violation.oracle == "programs stay in the simulation"
    return run.violation.detail


def value(run):
    (call,) = run.check().history
    assert call.ok, call.error
    return call.value


@pytest.fixture
def db(tmp_path):
    with closing(sqlite3.connect(tmp_path / "real.db", isolation_level=None, check_same_thread=False)) as db:
        db.executescript("create table note (text); insert into note values ('kept')")
        yield db


def notes(db):
    return [text for (text,) in db.execute("select text from note")]


@pytest.fixture
def server():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.server.paths.append(self.path)
            time.sleep(0.05)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"real")

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.paths = []
        server.name = f"localhost:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def get(server):
    with closing(HTTPConnection(server.name, timeout=3)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read()


WAYS = {
    "execute": lambda db: db.execute("delete from note"),
    "executemany": lambda db: db.executemany("delete from note where text = ?", [("kept",)]),
    "executescript": lambda db: db.executescript("delete from note"),
    "cursor": lambda db: db.cursor().executescript("delete from note"),
    "backup": lambda db: sqlite3.connect(":memory:").backup(db),
    "blobopen": lambda db: db.blobopen("note", "text", 1).write(b"lost"),
}


@pytest.mark.parametrize("way", WAYS)
def test_sqlite_connection_from_before_the_run_is_refused(run, db, way):
    def change():
        with suppress(Exception):
            WAYS[way](db)

    assert "would use the real database" in refusal(run(change))
    assert notes(db) == ["kept"]


def test_sqlite_connection_to_memory_stays_usable(run):
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
        assert value(run(lambda: db.execute("select 7").fetchone())) == (7,)


def test_engine_that_has_connected_before_the_run_changes_a_copy(run, db, tmp_path):
    def delete():
        with engine.begin() as connection:
            return connection.execute(text("delete from note")).rowcount

    engine = create_engine(f"sqlite:///{tmp_path}/real.db")
    engine.connect().close()
    assert [value(run(delete)), value(run(delete))] == [1, 1]
    assert (notes(db), engine.pool.checkedin()) == (["kept"], 1)
    engine.dispose()


def test_allowed_database_is_real_through_old_and_new_connections(run, db, tmp_path):
    def add():
        db.execute("insert into note values ('old')")
        with closing(sqlite3.connect(tmp_path / "real.db")) as own, own:
            own.execute("insert into note values ('new')")

    value(run(add, allow_real=[tmp_path / "real.db"]))
    assert notes(db) == ["kept", "old", "new"]


def test_only_the_allowed_folder_is_real(run, tmp_path):
    def write():
        (real / "logs").mkdir()
        (real / "logs/draft").write_text("one")
        (real / "logs/draft").rename(real / "first")
        (tmp_path / "simulated").write_text("two")
        shutil.move(tmp_path / "simulated", real / "second")

    real = tmp_path / "real"
    real.mkdir()
    value(run(write, allow_real=[real]))
    found = {each.name: each.read_text() for each in tmp_path.rglob("*") if each.is_file()}
    assert found == {"first": "one", "second": "two"}
    moved = run(lambda: (real / "first").rename(tmp_path / "outside"), allow_real=[real])
    assert "would change the real file" in refusal(moved)


def test_allowed_server_answers_before_simulated_timeouts(run, server):
    async def get_on_asyncio():
        reader, writer = await asyncio.open_connection("127.0.0.1", server.server_port)
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        with closing(writer):
            return (await reader.read())[-4:]

    assert value(run(lambda: get(server), allow_real=[server.name])) == b"real"
    assert value(run(get_on_asyncio, allow_real=["localhost"])) == b"real"
    assert len(server.paths) == 2


def test_allowed_server_that_is_down_refuses_the_connection(run):
    def connect():
        with socket.socket() as sock:
            return sock.connect_ex(unused.getsockname())

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert value(run(connect, allow_real=[f"localhost:{unused.getsockname()[1]}"])) != 0


@pytest.mark.parametrize("run", ["App"], indirect=True)
def test_app_is_refused_a_port_of_localhost_that_is_not_allowed(run, server):
    assert f':{server.server_port}"]' in refusal(run(lambda: get(server), allow_real=["localhost:1"]))
    assert server.paths == []


@pytest.fixture
def importing(tmp_path, monkeypatch):
    def importing(source):
        (tmp_path / "acts_at_import.py").write_text(source)
        return lambda: bool(__import__("acts_at_import"))

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    yield importing
    sys.modules.pop("acts_at_import", None)


def test_import_that_connects_is_refused_unless_the_server_is_allowed(run, importing, server):
    load = importing(f"import socket\nwith socket.socket() as sock: sock.connect({server.server_address})")
    assert "while it imports a shared module" in refusal(run(load))
    assert value(run(load, allow_real=[server.name]))


@pytest.mark.parametrize(
    "source",
    ["open('new', 'w')", "import shutil; shutil.rmtree('old')", "import os; os.rename('old', 'new')"],
)
def test_import_that_changes_a_file_is_refused(run, importing, source):
    load = importing(source)
    Path("old").mkdir()
    Path("old/file").touch()
    assert "would change the real file" in refusal(run(load))
    assert (Path("old/file").exists(), Path("new").exists()) == (True, False)


def test_import_may_make_temporary_files_and_look_up_its_own_machine(run, importing):
    source = """
import os, socket, tempfile
os.makedirs(os.getcwd(), exist_ok=True)
socket.gethostbyname("localhost")
with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile(), tempfile.NamedTemporaryFile():
    open(f"{folder}/probe", "w").close()
"""
    assert value(run(importing(source)))


def test_pycurl_is_refused(run, server):
    pycurl = pytest.importorskip("pycurl")
    with closing(pycurl.Curl()) as curl:
        curl.setopt(pycurl.URL, f"http://127.0.0.1:{server.server_port}/")
        curl.setopt(pycurl.PROXY, "")
        assert "with pycurl" in refusal(run(lambda: curl.perform_rb()))
        assert (curl.perform_rb(), server.paths) == (b"real", ["/"])


def test_pyzmq_is_refused_except_within_the_process_or_for_an_allowed_server(run):
    def push(endpoint):
        with context.socket(zmq.PUSH) as sock:
            sock.connect(endpoint)
            sock.send(endpoint.encode())

    with zmq.Context() as context, context.socket(zmq.PULL) as pull, context.socket(zmq.PUSH) as earlier:
        pull.rcvtimeo = 10_000
        pull.bind("inproc://output")
        port = pull.bind_to_random_port("tcp://127.0.0.1")
        endpoint = f"tcp://127.0.0.1:{port}"
        earlier.connect(endpoint)
        assert "with pyzmq" in refusal(run(lambda: push(endpoint)))
        assert "with pyzmq" in refusal(run(lambda: earlier.send_string("lost")))
        value(run(lambda: push("inproc://output")))
        assert pull.recv_string() == "inproc://output"
        value(run(lambda: push(endpoint), allow_real=[f"localhost:{port}"]))
        assert pull.recv_string() == endpoint
