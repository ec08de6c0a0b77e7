"""Each positive timeout lets time pass, and a program that spins ends the run with its line."""

import ast
import asyncio
import queue
import select
import selectors
import signal
import socket
import sqlite3
import ssl
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker_sim import programs
from quorker_sim.programs.network import asyncio_loop
from quorker_sim.programs.time import standstill
from quorker_sim.stack_engine import hangs
from quorker_sim.stack_engine.threads import in_loop
from tests.sim.programs.running import run_call, value_of

PACKAGE = Path(programs.__file__).parent
REMAINDER = 1e-13
TRIES_MAX = 25  # The clock shows milliseconds, and a wait takes at least 50 µs.


def on_socket(call, seconds):
    one, other = socket.socketpair()
    with one, other, suppress(TimeoutError, BlockingIOError):
        one.settimeout(seconds)
        call(one)


def accept(seconds):
    with socket.create_server(("", 0)) as listener, suppress(TimeoutError):
        listener.settimeout(seconds)
        listener.accept()


def shake_hands(sock):
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(sock, server_hostname="server")


def acquire(seconds):
    with (lock := threading.Lock()):
        lock.acquire(timeout=seconds)


def join(seconds):
    (thread := threading.Thread(target=time.sleep, args=(1,), daemon=True)).start()
    thread.join(seconds)


def write_while_busy(seconds):
    with closing(sqlite3.connect("data/db")) as one, closing(sqlite3.connect("data/db", seconds)) as other:
        one.execute("begin immediate")
        with suppress(sqlite3.OperationalError):
            other.execute("begin immediate")


def wait_for_alarm(seconds):
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    signal.pause()


async def asyncio_timeout(seconds):
    async with asyncio.timeout(seconds):
        await asyncio.Event().wait()


async def trio_timeout(limit, seconds):
    with limit(seconds):
        await trio.sleep_forever()


WAITS = {
    "sleep": lambda seconds: time.sleep(seconds),
    "select": lambda seconds: select.select([], [], [], seconds),
    "poll": lambda seconds: select.poll().poll(seconds * 1000),
    "selector": lambda seconds: selectors.SelectSelector().select(seconds),
    "recv": lambda seconds: on_socket(lambda sock: sock.recv(1), seconds),
    "send": lambda seconds: on_socket(lambda sock: sock.sendall(bytes(2_000_000)), seconds),
    "accept": accept,
    "tls": lambda seconds: on_socket(shake_hands, seconds),
    "lock": acquire,
    "event": lambda seconds: threading.Event().wait(seconds),
    "semaphore": lambda seconds: threading.Semaphore(0).acquire(timeout=seconds),
    "queue": lambda seconds: queue.Queue().get(timeout=seconds),
    "simple queue": lambda seconds: queue.SimpleQueue().get(timeout=seconds),
    "future": lambda seconds: Future().result(seconds),
    "join": join,
    "sqlite": write_while_busy,
    "alarm": wait_for_alarm,
    "asyncio.sleep": lambda seconds: asyncio.run(asyncio.sleep(seconds)),
    "asyncio.timeout": lambda seconds: asyncio.run(asyncio_timeout(seconds)),
    "trio.sleep": lambda seconds: trio.run(trio.sleep, seconds),
    "trio.move_on_after": lambda seconds: trio.run(trio_timeout, trio.move_on_after, seconds),
    "trio.fail_after": lambda seconds: trio.run(trio_timeout, trio.fail_after, seconds),
}
if sys.platform == "linux":
    WAITS["epoll"] = lambda seconds: select.epoll().poll(seconds)
    WAITS["sigtimedwait"] = lambda seconds: signal.sigtimedwait([signal.SIGUSR1], seconds)

WITHOUT_ROW = {
    "take a time that is no timeout of a program": """
        stack_run.Caller.call
        caller.Caller.call caller.Caller._call caller.Caller._on_timeout caller.Caller._start
        process.ProgramProcess.stop
        tcp.Connection._delay_arrivals""",
    "wait without a timeout": "file_locks.apply threads._exit relay.Relay.cancel pipes.PipeEnd._wait",
    "never wait": "locks._put signals._dump_traceback_later",
    "take whole seconds": "signals._alarm for_psycopg2._Calls._wait",
    "wait in Redis, so that the network lets time pass": "interpreter.Interpreter._blocking",
    "call `time.sleep`, which has a row": "dates._sleep",
    "wait for quorker's own thread": "real_worker._join_relay",
    "wait for a server, after the network has let time pass": """
        sockets.ProgramSocket._dial starting_servers.StartingServers.wait""",
}
TIMES = {"timeout", "seconds", "delay", "when", "interval", "deadline"}
BLOCKING = {"block", "block_for", "block_until", "wait_until"}


def functions_in(node, prefix):
    for each in node.body:
        if isinstance(each, ast.ClassDef):
            yield from functions_in(each, f"{prefix}.{each.name}")
        elif isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}.{each.name}", each


def takes_time(function):
    nodes = [*ast.walk(function)]
    parameters = {each.arg.rpartition("_")[2] for each in nodes if isinstance(each, ast.arg)}
    calls = {ast.unparse(each.func).rpartition(".")[2] for each in nodes if isinstance(each, ast.Call)}
    is_message = function.returns is not None and ast.unparse(function.returns) == "str"
    return calls & BLOCKING or (parameters & TIMES and not is_message)


def reaches_deadline(wait):
    began = time.monotonic()
    for _ in range(TRIES_MAX):
        with suppress(TimeoutError, queue.Empty, trio.TooSlowError):
            wait(REMAINDER)
        if time.monotonic() > began:
            return True
    return False


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="some of the calls exist only on Linux")
def test_each_call_with_a_timeout_lets_time_pass(monkeypatch):
    # A pause would let time pass by chance.
    for name in ("CHANCE_FIRST", "CHANCE_MIN"):
        monkeypatch.setattr(f"quorker_sim.programs.threading.switching.{name}", 0)
    codes = set()

    def profile(function):
        sys.setprofile(function)
        in_loop(lambda: sys.setprofile(function))

    def stuck_waits():
        profile(lambda frame, *_: codes.add(frame.f_code))
        try:
            return [name for name, wait in WAITS.items() if not reaches_deadline(wait)]
        finally:
            profile(None)

    assert value_of(stuck_waits, data_dir="data") == []
    reached = {f"{Path(each.co_filename).stem}.{each.co_qualname}" for each in codes}
    found = (functions_in(ast.parse(path.read_text()), path.stem) for path in PACKAGE.rglob("*.py"))
    waiting = {name for functions in found for name, function in functions if takes_time(function)}
    excused = {*" ".join(WITHOUT_ROW.values()).split()}
    assert waiting - reached - excused == set(), "add a row to WAITS"
    assert excused <= waiting


# ---------------------------------------------------------------------- spinning


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setitem(standstill.LIMITS, standstill.POLLS, 200)
    monkeypatch.setitem(standstill.LIMITS, standstill.LOOKS, 2_000)
    monkeypatch.setattr(asyncio_loop, "ITERATIONS_MAX", 200)
    monkeypatch.setattr(hangs, "TURNS_MAX", 2_000)


SPINS = {
    "select": lambda _: select.select([], [], [], 0),
    "poll": lambda _: select.poll().poll(0),
    "recv": lambda sock: sock.recv(1, socket.MSG_DONTWAIT),
    "ready socket": lambda sock: select.select([], [sock], [], 1),
    "monotonic": lambda _: time.monotonic(),
    "datetime": lambda _: datetime.now(UTC),
}


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize("call", SPINS.values(), ids=SPINS)
def test_thread_that_spins_fails_the_run_at_its_line(call):
    def spin():
        one, _other = socket.socketpair()
        while True:
            with suppress(Exception, SystemExit):
                call(one)

    detail = run_call(spin).violation.detail
    assert "c1 never lets time pass" in detail
    assert f"at test_waits.py:{call.__code__.co_firstlineno}." in detail


async def read_clock():
    while True:
        time.time()


async def yield_to_asyncio():
    while True:  # noqa: ASYNC110
        await asyncio.sleep(0)


async def yield_to_trio():
    while True:
        await trio.lowlevel.checkpoint()


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    ("spin", "runs_in"), [(read_clock, "asyncio"), (yield_to_asyncio, "asyncio"), (yield_to_trio, "trio")]
)
def test_task_that_spins_fails_the_run_at_its_line(spin, runs_in):
    violation = run_call(spin, runs_in=runs_in).violation
    assert violation.oracle == "liveness"
    assert f"at test_waits.py:{spin.__code__.co_firstlineno + 2}" in violation.detail


@pytest.mark.usefixtures("low_limits")
@pytest.mark.slow
def test_long_work_is_no_spinning():
    def migrate():
        with closing(sqlite3.connect("data/db")) as database:
            database.execute("create table rows (at)")
            for _ in range(1_000):
                select.select([], [], [], 0)
                database.execute("insert into rows values (?)", [max(time.time(), time.time(), time.time())])
        return "done"

    assert value_of(migrate, data_dir="data") == "done"


@pytest.mark.slow
def test_many_calls_in_one_instant_are_no_spinning():
    def work():
        return len({(time.time(), *select.poll().poll(0)) for _ in range(10_000)})

    assert value_of(work) == 1


def test_ctrl_c_ends_a_run_whose_program_catches_it():
    ctrl_c = partial(signal.pthread_kill, threading.get_ident(), signal.SIGINT)  # the real function

    def catch():
        with suppress(KeyboardInterrupt):
            in_loop(ctrl_c)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_call(catch)
    finally:
        signal.signal(signal.SIGINT, before)
