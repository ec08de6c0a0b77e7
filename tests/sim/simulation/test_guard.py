"""Hosts and state machines touch nothing real, read simulated clocks, and hide no error."""

import logging
import multiprocessing
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import closing, suppress
from datetime import datetime
from itertools import count
from logging.handlers import BufferingHandler
from time import monotonic_ns

import pytest

from quorker.machines import StateMachine
from quorker_core.errors import InvalidInput
from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.harness.durations import FIRST_LONG, LONG_EVERY
from quorker_sim.harness.refusals import STAYING


class Asking(Workload):
    requests = 4

    def request(self, client, draw):
        yield client.ask(1, "now")


class Submitting(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.submit("now")


def of_host(act, *parts, faults=(), **options):
    class Acting(Host):
        def on_request(self, request, reply):
            reply(act(self))

        def on_message(self, source, message): ...

    return Simulation(Hosts(Acting), Asking, *parts, faults=faults, **options)


def of_machine(act, **options):
    class Acting(StateMachine):
        def apply(self, command):
            act(self)

        def snapshot(self): ...
        def restore(self, state): ...

    return Simulation(Acting, Submitting, members=1, faults=[], **options)


def in_database(file, statement, copy=None):
    with closing(sqlite3.connect(file)) as database:
        database.execute(statement)
        if copy is not None:
            database.backup(copy)


both = pytest.mark.parametrize("simulation_of", [of_host, of_machine])


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


@both
@pytest.mark.parametrize(
    "way",
    [
        "file",
        "connection",
        "process",
        "spawn",
        "thread",
        "database",
        "backup",
        "old database",
        "old connection",
    ],
)
def test_real_effect_is_stopped_with_its_line_although_the_code_catches_everything(
    simulation_of, way, tmp_path, server, monkeypatch
):
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    file = tmp_path / "real"

    def in_thread():
        thread = threading.Thread(target=lambda: file.write_text("x"))
        thread.start()
        thread.join()

    def act(_):
        with suppress(BaseException):
            ways[way]()

    with (
        closing(sqlite3.connect(tmp_path / "db")) as database,
        socket.create_connection(server.getsockname()) as old,
        closing(server.accept()[0]) as peer,
    ):
        ways = {
            "file": lambda: file.write_text("x"),
            "connection": lambda: socket.create_connection(server.getsockname()),
            "process": lambda: subprocess.call([sys.executable, "-c", f"open({str(file)!r}, 'w')"]),
            "spawn": lambda: multiprocessing.get_context("spawn").Process(target=file.touch).start(),
            "thread": in_thread,
            "database": lambda: in_database(tmp_path / "db", "create table rows (x)"),
            "backup": lambda: in_database(":memory:", "create table rows (x)", copy=database),
            "old database": lambda: database.execute("create table rows (x)"),
            "old connection": lambda: old.sendall(b"x"),
        }
        violation = simulation_of(act).run(0).violation
        assert violation.oracle == STAYING
        assert "at test_guard.py:" in violation.detail
        assert not file.exists()
        assert not database.execute("select * from sqlite_master").fetchall()
        peer.setblocking(False)
        for look in (server.accept, lambda: peer.recv(1)):
            with pytest.raises(BlockingIOError):
                look()


class OwnFileHandler(logging.FileHandler):
    """The story of `Hosts` replaces only the handlers of Python."""

    def emit(self, record):
        super().emit(record)


@both
def test_reading_importing_logging_and_what_is_allowed_work(simulation_of, tmp_path, server, monkeypatch):
    (tmp_path / "imported_late.py").write_text("VALUE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    log = logging.Logger("guarded")  # noqa: LOG001
    handler = OwnFileHandler(tmp_path / "log", delay=True)
    log.addHandler(handler)
    host, port = server.getsockname()
    in_database(tmp_path / "db", "create table rows (x)")
    monkeypatch.setattr(tempfile, "tempdir", None)

    def act(_):
        in_database(tmp_path / "db", "select * from rows")
        tempfile.gettempdir()
        log.error("%s %s", __import__("imported_late").VALUE, (tmp_path / "imported_late.py").read_text())
        (tmp_path / "allowed").write_text("x")
        socket.create_connection((host, port)).close()

    with closing(handler):
        simulation_of(act, allow_real=[tmp_path / "allowed", f"{host}:{port}"]).run(0).check()
    del sys.modules["imported_late"]
    assert "1 VALUE = 1" in (tmp_path / "log").read_text()
    assert (tmp_path / "allowed").exists()
    server.accept()[0].close()


def test_constructor_of_a_machine_is_stopped_before_any_run(tmp_path):
    class Writing(StateMachine):
        apply = snapshot = restore = lambda *_: None

        def __init__(self):
            (tmp_path / "real").touch()

    with pytest.raises(InvalidInput, match=r"would change the real file .* at test_guard.py:\d+.*allow_real"):
        Simulation(Writing, Submitting)
    assert not (tmp_path / "real").exists()


def test_workloads_keep_the_real_machine_and_hosts_read_their_clocks(tmp_path):
    began = time.time()

    def read(host):
        assert (time.time_ns(), monotonic_ns()) == (host.wall_ms * 10**6, host.now_ms * 10**6)
        assert datetime.now().timestamp() == pytest.approx(host.wall_ms / 1000, abs=0.001)

    def watch(cluster):
        (tmp_path / "notes").touch()
        assert time.time() >= began
        for host in cluster.hosts.values():
            host.on_request("as an oracle", lambda _: None)
        yield cluster.sleep(1)

    for seed in range(4):
        of_host(read, watch, faults=["wall-jump"]).run(seed).check()
    assert monotonic_ns is time.monotonic_ns
    assert type(time.time) is type(len)


def test_repeated_run_compares_the_contents_of_messages():
    numbers = count()
    assert of_host(lambda _: next(numbers)).run(0).repeated().needs_two_runs
    assert not of_host(lambda _: object()).run(0).repeated().violation


@both
@pytest.mark.parametrize("kind", [OSError, SystemExit, AssertionError])
def test_error_fails_the_run_unless_it_is_declared(simulation_of, kind):
    def act(_):
        raise kind("on purpose")

    assert "on purpose" in str(simulation_of(act).run(0).violation)
    assert simulation_of(act, expected_errors=[kind]).run(0).violation is None


@both
@pytest.mark.parametrize(("kind", "fails"), [(NameError, True), (AssertionError, False)])
def test_typo_fails_the_run_although_it_is_caught_and_logged(simulation_of, kind, fails, monkeypatch):
    monkeypatch.setattr(logging.getLogger("guarded"), "handlers", [handler := BufferingHandler(1000)])

    def act(_):
        try:
            raise kind("is only logged")
        except kind:
            logging.getLogger("guarded").exception("the request fails")

    assert ("is only logged" in str(simulation_of(act).run(0).violation)) is fails
    simulation_of(act, expected_errors=[kind]).run(0).check()
    assert {record.funcName for record in handler.buffer} == {"act"}


async def awaiting(*_): ...


def yielding(*_):
    yield


@pytest.mark.parametrize("handler", [awaiting, yielding])
@pytest.mark.parametrize("name", ["boot", "on_message", "on_timer"])
def test_handler_whose_code_would_never_run_is_refused(name, handler):
    class Waiting(Host):
        on_message = on_timer = lambda *_: None

        def on_request(self, request, reply):
            self.send(2, request)
            self.after(1, self.on_timer)
            reply("ok")

    setattr(Waiting, name, handler)
    violation = Simulation(Hosts(Waiting, Waiting), Asking, faults=[]).run(0).violation
    assert violation.detail.startswith(f"{handler.__name__} has `async` or `yield`")


def test_error_of_a_disk_fault_restarts_the_host():
    def act(host):
        host.files.fsync_dir("")

    class Often(Asking):
        requests = 40

    search = of_host(act, Often, faults=["fsync-error"]).search(20)
    assert search.failure is None
    assert [key.partition(":")[0] for key in search.errors] == ["OSError at test_guard.py"]


def test_default_search_outlasts_a_timeout_of_five_seconds():
    class Pair(Host):
        def boot(self):
            self.leads = self.id == 1
            self.timer = self.after(0, self.beat) if self.leads else self.after(5_000, self.take_over)

        def beat(self):
            self.send(2, "alive")
            self.after(500, self.beat)

        def take_over(self):
            self.leads = True

        def on_message(self, source, message):
            self.timer.cancel()
            self.timer = self.after(5_000, self.take_over)

        def on_request(self, request, reply):
            reply(self.leads)

    class OneLeader(Asking):
        requests = 20

        def check(self, client):
            assert sum(host.leads for host in self.cluster.hosts.values()) == 1

    simulation = Simulation(Hosts(Pair, Pair), OneLeader)
    for first in (0, 100, 7_000):
        long = [case for case in map(simulation.case, range(first, first + 100)) if case.chaos_ns > 5 * 10**9]
        assert any(simulation.run(case).violation for case in long)
        assert all(
            case.subject.custom[-1].at_ns - case.subject.custom[0].at_ns > case.chaos_ns / 3 for case in long
        )


@pytest.mark.parametrize("faults", [None, [], ["crash"], ["fsync-error"]])
def test_long_seeds_suit_a_single_host_and_the_named_faults(faults):
    simulation = of_host(lambda _: None, faults=faults)
    for seed in range(FIRST_LONG, 100, LONG_EVERY):
        run = simulation.run(seed).check()
        assert faults is None or {fault.kind for fault in run.case.plan} <= {*faults}
