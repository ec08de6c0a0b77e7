"""A host runs several commands at once, each in its own process, on one disk."""

import socket

import pytest

from quorker_sim import Programs, Simulation, SimulationWarning, Workload
from quorker_sim.world.violation import Violation
from tests.sim.programs.running import idle, run_script

pytestmark = pytest.mark.slow

WEB = """
import os, socket, sqlite3, sys
import host_state

db = sqlite3.connect("/data/shop.db", isolation_level=None)
server = socket.create_server(("0.0.0.0", 80))
while True:
    with server.accept()[0] as peer:
        rows = [text for (text,) in db.execute("select * from t")]
        peer.sendall(" ".join([*rows, *host_state.seen, *sys.argv[1:], os.environ.get("ROLE", "")]).encode())
"""
MIGRATE = """
import sqlite3, time

time.sleep(0.02)
db = sqlite3.connect("/data/shop.db")
db.execute("create table if not exists t (text)")
db.close()
"""
WORKER = """
import fcntl, signal, socket, sqlite3, sys, threading, time
import host_state

host_state.seen.append("shared")
db = sqlite3.connect("/data/shop.db", isolation_level=None)

def add(text):
    db.execute("insert into t values (?)", [text])

"""


@pytest.fixture
def answers(tmp_path, monkeypatch):
    """Provide a function that runs workers beside the web server, and returns its last answer."""
    monkeypatch.chdir(tmp_path)

    def run(*workers, fault=None, **options):
        files = {"web": WEB, "migrate": MIGRATE, "host_state": "seen = []"}
        files |= {f"worker{number}": WORKER + source for number, source in enumerate(workers)}
        for name, source in files.items():
            (tmp_path / f"{name}.py").write_text(source)

        def ask():
            with socket.create_connection(("web", 80)) as server, server.makefile() as reply:
                return reply.read().split()

        def script(cluster, client):
            if fault:
                cluster.inject(**{"member": "web", "ms": 300, **fault})
            yield cluster.sleep(2000)
            yield client.call(ask)

        commands = [
            "migrate.py",
            "web.py &",
            *(f"ROLE=worker worker{n}.py argument &" for n in range(len(workers))),
        ]
        (call,) = run_script(script, {"web": commands}, **options).check().history
        assert call.ok, call.error
        return call.value

    return run


def test_processes_share_the_disk_but_no_variables(answers):
    assert answers("add('done')") == ["done"]


def test_a_crash_ends_and_restarts_all_processes(answers):
    worker = "add('starts'); time.sleep(1); add('lives')"
    assert answers(worker, fault={"kind": "crash"}) == ["starts", "starts", "lives"]


def test_a_crash_at_a_step_of_one_process_strikes_the_whole_host(answers):
    workers = "add('starts'); time.sleep(9)", "time.sleep(0.5); add('commits')"
    assert answers(*workers, fault={"kind": "crash", "step": "before-commit"}) == [
        "starts",
        "starts",
        "commits",
    ]


def test_a_pause_freezes_all_processes(answers):
    worker = "began = time.monotonic(); time.sleep(0.3); add(str(time.monotonic() - began > 1))"
    assert answers(worker, fault={"kind": "pause", "ms": 1200}) == ["True"]


def test_a_worker_finishes_its_shutdown_after_sigterm_has_ended_the_server(answers):
    worker = (
        "stop = threading.Event(); signal.signal(signal.SIGTERM, lambda *_: stop.set())\n"
        "stop.wait(); time.sleep(0.5); socket.create_server(('0.0.0.0', 80)).close(); add('clean')"
    )
    assert answers(worker, fault={"kind": "stop"}) == ["clean"]


def test_a_process_that_exits_releases_its_database(answers):
    assert answers("host_state.db = db; db.execute('begin exclusive'); add('lost')") == []


@pytest.mark.parametrize("lock", ["flock", "lockf"])
def test_a_file_lock_keeps_the_other_process_out_until_its_holder_exits(answers, lock):
    worker = (
        f"host_state.file = open('/data/lock', 'a'); fcntl.{lock}(host_state.file, fcntl.LOCK_EX)\n"
        "add('in'); time.sleep(0.2); add('out')"
    )
    assert answers(worker, worker) == ["in", "out", "in", "out"]


def test_an_error_of_any_process_fails_the_run(answers):
    with pytest.raises(Violation, match=r"KeyError in web at worker0\.py"):
        answers("{}['missing']")


def test_an_expected_error_restarts_the_host(answers):
    worker = "add('starts'); db.execute('select * from t').fetchall()[1]"
    assert answers(worker, expected_errors=[IndexError]) == ["starts", "starts"]


def test_a_disk_error_that_ends_one_process_restarts_the_host(answers):
    worker = "add('starts'); time.sleep(0.4); open('/data/log', 'wb', buffering=0).write(b'.')"
    assert answers(worker, fault={"kind": "file-error"}) == ["starts", "starts"]


def test_a_search_warns_of_an_ampersand_inside_a_command(tmp_path):
    class Idle(Workload):
        def request(self, client, draw):
            yield client.call(idle)

    (web := tmp_path / "web.py").touch()
    with pytest.warns(SimulationWarning, match="passes & as an argument"):
        Simulation(Programs({"web": f"{web} & worker.py"}), Idle, faults=[]).search([0])
