"""`try_faults` reaches no server that the test has not allowed, and hides no error."""

import asyncio
import logging
import multiprocessing
import os
import re
import socket
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime
from logging.handlers import SMTPHandler
from time import sleep
from types import SimpleNamespace

import pytest

from quorker import App
from quorker.errors import ResultNotStored
from quorker.testing import try_faults
from quorker.testing.draining import TestingStopped as Stopped


def explore(act, *, fake=object, runs=1, **options):
    app = App("guarded")
    services = SimpleNamespace(bank=None)

    @app.task
    def work():
        act(services)

    def scenario(world):
        world.outside(services, "bank", fake)
        work.enqueue()
        world.run()

    return try_faults(app, scenario, runs=runs, **options)


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


def with_zmq(host, port):
    import zmq

    with zmq.Context() as context, context.socket(zmq.PUSH) as pusher:
        pusher.connect(f"tcp://{host}:{port}")


def in_pool(*address):
    with ThreadPoolExecutor() as pool:
        pool.submit(socket.create_connection, address).result()


def in_log_handler(host, port):
    """Only a replay logs, so this calls the handler itself."""
    handler = SMTPHandler((host, port), "shop@example.test", "admin@example.test", "an error")
    handler.handle(logging.makeLogRecord({}))


WAYS = {
    "log handler": in_log_handler,
    "socket": lambda *address: socket.create_connection(address).close(),
    "pool": in_pool,
    "psycopg": lambda host, port: __import__("psycopg").connect(host=host, port=port, connect_timeout=2),
    "psycopg2": lambda host, port: __import__("psycopg2").connect(host=host, port=port, connect_timeout=2),
    "zmq": with_zmq,
}


@pytest.mark.parametrize("way", WAYS)
def test_connection_is_refused_although_the_task_catches_everything(way, server):
    host, port = server.getsockname()

    def act(_):
        with suppress(BaseException):
            WAYS[way](host, port)

    with pytest.raises(Stopped, match=rf"work\(\) would reach .*allow_real=\['{host}:{port}'\]"):
        explore(act)
    with pytest.raises(BlockingIOError):
        server.accept()


def test_connection_from_before_the_test_is_refused_unless_it_is_allowed(server):
    with socket.create_connection(server.getsockname()) as old, closing(server.accept()[0]) as peer:
        with pytest.raises(Stopped, match=r"at test_real_and_errors.py:\d+"):
            explore(lambda _: old.sendall(b"no"))
        explore(lambda _: old.sendall(b"y"), allow_real=["localhost"])
        assert peer.recv(1) == b"y"


STARTS = {
    "run": lambda path: subprocess.run(["touch", path], check=True),
    "shell": lambda path: subprocess.run(f"touch {path}", shell=True, check=True),
    "system": lambda path: os.system(f"touch {path}"),
    "spawn": lambda path: os.waitpid(os.posix_spawnp("touch", ["touch", path], {}), 0),
}


@pytest.mark.parametrize("way", STARTS)
def test_other_program_starts_only_with_the_printed_remedy(way, tmp_path):
    made = tmp_path / "made"
    with pytest.raises(Stopped, match=r"work\(\) would start .* at test_real_and_errors.py") as caught:
        explore(lambda _: STARTS[way](made))
    assert not made.exists()
    explore(lambda _: STARTS[way](made), allow_real=re.findall(r"allow_real=\['(.*)'\]", str(caught.value)))
    assert made.exists()


def test_files_and_sqlite_stay_usable(tmp_path):
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        explore(lambda _: (database.execute("create table if not exists t (x)"), (tmp_path / "f").touch()))
        assert database.execute("select name from sqlite_master").fetchall() == [("t",)]
    assert (tmp_path / "f").exists()


DJANGO = """
import sys, django.conf, psycopg
from quorker import App
from quorker.testing import try_faults
server = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": sys.argv[1]}
django.conf.settings.configure(DATABASES={"default": {**server, "NAME": "test_shop"}, "live": {**server, "NAME": "shop"}})
from django.db import connections
for alias in ("default", "live"):
    try:
        try_faults(App("shop"), lambda world: connections[alias].cursor())
    except Exception as error:
        print(type(error).__name__)
"""


@pytest.mark.slow
def test_only_the_test_database_of_django_is_allowed():
    with socket.socket() as deaf:  # It refuses a connection that the guard lets through.
        deaf.bind(("127.0.0.1", 0))
        printed = subprocess.check_output(
            [sys.executable, "-c", DJANGO, str(deaf.getsockname()[1])], text=True
        )
    assert printed.split() == ["OperationalError", "TestingStopped"]


class Bank:
    def __init__(self):
        self.charges = 0

    def charge(self):
        self.charges += 1
        assert self.charges == 1, "charged twice"


def test_assert_of_a_fake_fails_the_test_although_the_task_catches_it():
    def act(services):
        with suppress(AssertionError):
            services.bank.charge()

    with pytest.raises(AssertionError, match="charged twice"):
        explore(act, fake=Bank)
    explore(act, fake=Bank, expected_errors=[AssertionError])


def test_assert_of_a_task_fails_the_test_after_a_fault_unless_the_task_catches_it():
    def act(services):
        services.bank.append(1)
        assert len(services.bank) == 1, "done twice"

    def catching(services):
        with suppress(AssertionError):
            act(services)

    with pytest.raises(AssertionError, match="done twice"):
        explore(act, fake=list)
    explore(catching, fake=list)


@pytest.mark.slow
def test_any_error_without_a_fault_fails_the_test_unless_it_is_declared():
    with pytest.raises(KeyError) as raised:
        explore(lambda _: {}["typo"])
    assert "expected_errors=[KeyError]" in raised.value.__notes__[0]
    explore(lambda _: {}["typo"], expected_errors=[KeyError])


@pytest.mark.parametrize("where", ["step", "forgotten task"])
def test_assert_that_does_not_end_the_job_fails_the_test(where):
    app = App("guarded")

    @app.step
    def step():
        raise AssertionError("in a step")

    @app.task(durable=True)
    def with_step():
        with suppress(Exception):
            step()

    async def check():
        raise AssertionError("in a forgotten task")

    async def forgetting():
        asyncio.ensure_future(check())  # noqa: RUF006
        await asyncio.sleep(1)

    def scenario(world):
        if where == "step":
            with_step.enqueue()
        else:
            world.request(forgetting)
        world.run()

    with pytest.raises(AssertionError, match=f"in a {where}"):
        try_faults(app, scenario, runs=1)


def test_datetime_and_imported_functions_follow_the_simulated_clock():
    def act(_):
        began = datetime.now(UTC), time.perf_counter()
        sleep(100)
        assert time.perf_counter() - began[1] == pytest.approx(100, abs=0.01)
        assert (datetime.now(UTC) - began[0]).total_seconds() > 99, "the clock went back"

    with pytest.raises(AssertionError, match="the clock went back") as raised:
        explore(act)
    assert "jumps an hour back before datetime.now()" in raised.value.__notes__[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "error"), [("hang", TimeoutError), ("wait", TimeoutError), ("return_object", ResultNotStored)]
)
def test_attempt_that_fails_outside_of_its_task_without_faults_must_be_expected(name, error):
    app = App("slow")

    @app.task(timeout=1)
    def hang():
        time.sleep(5)

    @app.task(timeout=1)
    async def wait():
        await asyncio.sleep(5)

    @app.task
    def return_object():
        return object()

    def scenario(world):
        {"hang": hang, "wait": wait, "return_object": return_object}[name].enqueue()
        world.run()

    with pytest.raises(error):
        try_faults(app, scenario, runs=1)
    try_faults(app, scenario, runs=1, expected_errors=[error])


def test_typo_fails_the_test_although_the_task_catches_and_logs_it():
    def act(services):
        try:
            services.bank.chrage()
        except Exception:
            logging.getLogger("shop").exception("the charge fails")

    with pytest.raises(AttributeError, match="chrage"):
        explore(act)
    explore(act, expected_errors=[AttributeError])


def test_threads_of_durable_tasks_are_followed_in_and_after_the_first_crash_test(tmp_path):
    """The worker and the guard both wrap `Thread.start`, so a new process tries both orders."""
    program = """
import threading
from quorker import App, NO_RETRY
from quorker.body_scope import thread_origin
from quorker.testing import try_faults

app, followed = App("threads"), []

@app.task(durable=True, runs_in="thread", retry=NO_RETRY)
def flow():
    thread = threading.Thread(target=lambda: followed.append(thread_origin.get() is not None))
    thread.start()
    thread.join()

def scenario(world):
    flow.enqueue()
    world.run()

for _ in range(2):
    try_faults(app, scenario, runs=1)
with app.testing() as store:
    flow.enqueue()
    store.drain()
assert len(followed) >= 3 and all(followed), followed
"""
    (tmp_path / "threads.py").write_text(program)
    subprocess.run([sys.executable, tmp_path / "threads.py"], check=True, timeout=100)


def test_log_handler_that_is_stopped_in_the_last_run_does_not_hide_the_failure(server, monkeypatch):
    logger = logging.getLogger("mailing shop")
    handler = SMTPHandler(server.getsockname(), "shop@example.test", "admin@example.test", "an error")
    monkeypatch.setattr(logger, "handlers", [handler])

    def act(_):
        logger.error("charging")
        raise AssertionError("charged twice")

    with pytest.raises(AssertionError, match="charged twice"):
        explore(act)
    with pytest.raises(BlockingIOError):
        server.accept()


@pytest.mark.slow
@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
@pytest.mark.filterwarnings("ignore:.*is multi-threaded:DeprecationWarning")
def test_task_uses_a_process_pool_and_a_manager_with_each_start_method(method):
    context = multiprocessing.get_context(method)
    began = datetime.now(UTC)  # The simulated clock is earlier.
    results = []

    def compute(_):
        with ProcessPoolExecutor(1, context) as pool, context.Manager() as manager:
            assert all(each.is_alive() for each in multiprocessing.active_children())
            pool.submit(exec, "import time; time.sleep(0.001)").result()
            results.extend(manager.list([pool.submit(datetime.now, UTC).result() >= began]))

    explore(compute)
    assert {*results} == {True}
