"""Whatever would leave the simulation fails the run. Each attempt aims at a loopback server or a
file of the test, or at nothing."""

import _thread
import asyncio
import io
import mmap
import os
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent import interpreters
from contextlib import suppress
from datetime import date, datetime
from os import system
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace

import psycopg
import pytest
import trio

from quorker import App
from quorker_sim.programs.standard_library import REPLACEMENTS, find
from tests.sim.programs.running import run_call, value_of

pytestmark = pytest.mark.slow


@pytest.fixture
def real(tmp_path):
    """Provide a real server, a socket for it and a path, and check that none was touched."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        path = tmp_path / "file"
        touch = [sys.executable, "-c", f"open({str(path)!r}, 'w').close()"]
        yield SimpleNamespace(
            server=server, client=client, address=server.getsockname(), path=path, touch=touch
        )
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
        assert not path.exists()


class OwnFile(io.FileIO):
    pass


ATTEMPTS = {
    "uses a real socket": lambda real: real.client.connect(real.address),
    "not for TCP": lambda real: socket.socket(socket.AF_UNIX),
    "real file descriptor": lambda real: asyncio.get_running_loop().add_reader(real.server, print),
    "looks for the host 'nowhere.invalid'": lambda real: socket.gethostbyname("nowhere.invalid"),
    "starts a real thread": lambda real: _thread.start_new_thread(real.path.touch, ()),
    "real process at": lambda real: subprocess.run(real.touch, check=False),
    "real process": lambda real: system(f"touch {real.path}"),
    "would change the real file": lambda real: sqlite3.Connection(real.path),
    "the real file": lambda real: OwnFile(real.path, "w"),
    "mmap": lambda real: mmap.mmap(os.open("/data/file", os.O_CREAT | os.O_RDWR), 1),
    "calls os.symlink": lambda real: os.symlink("/data/a", "/data/b"),
    "calls dup": lambda real: os.dup(os.open("/data", os.O_RDONLY)),
    "ATTACH": lambda real: sqlite3.connect(":memory:").execute("attach ? as other", [str(real.path)]),
    "reads the SQLite database": lambda real: (sqlite3.connect("/data/db"), Path("/data/db").read_bytes()),
    "PostgreSQL on localhost": lambda real: psycopg.connect(
        host=real.address[0], port=real.address[1], connect_timeout=2
    ),
    "blocks its event loop in time.sleep": lambda real: time.sleep(1),
    "blocks its event loop in a lock": lambda real: threading.Event().wait(),
    "another interpreter": lambda real: interpreters.create(),
    "waits for a real file descriptor": lambda real: os.timerfd_create(time.CLOCK_MONOTONIC),
    "another event loop": lambda real: trio.run(trio.sleep, 0),
    "from a thread": lambda real: trio.from_thread.run_sync(int),
    "pass app=": lambda real: App("shop").connect("{}:{}".format(*real.address)).__enter__(),
}


@pytest.mark.parametrize("words", ATTEMPTS)
def test_escape_fails_the_run_and_names_the_line_although_it_is_caught(words, real):
    async def call():
        with suppress(BaseException):
            ATTEMPTS[words](real)

    violation = run_call(call).violation
    assert violation.oracle == "programs stay in the simulation"
    assert words in violation.detail
    assert f"at test_escapes.py:{ATTEMPTS[words].__code__.co_firstlineno}:" in violation.detail


def test_escape_in_a_library_names_the_line_that_called_the_library(real):
    async def in_thread():
        await asyncio.to_thread(subprocess.run, real.touch)

    async def on_asyncio():
        await asyncio.create_subprocess_exec(*real.touch)

    async def on_trio():
        await trio.run_process(real.touch)

    for call, library in ((in_thread, "asyncio"), (on_asyncio, "asyncio"), (on_trio, "trio")):
        line = f"real process at test_escapes.py:{call.__code__.co_firstlineno + 1}:"
        assert line in run_call(call, runs_in=library).violation.detail


def test_driver_that_is_first_imported_in_a_run_is_refused_too(real):
    code = f"""
from tests.sim.programs.running import run_call
def call():
    import psycopg
    psycopg.connect(host={real.address[0]!r}, port={real.address[1]}, connect_timeout=2)
print(run_call(call).violation)
"""
    printed = subprocess.check_output([sys.executable, "-c", code], cwd=Path(__file__).parents[3], text=True)
    assert "PostgreSQL on localhost" in printed


def test_loopback_is_the_simulated_host_and_not_this_machine(real):
    async def call():
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*real.address)

    value_of(call)


def test_nothing_stays_patched_after_a_run(tmp_path, monkeypatch):
    (tmp_path / "imported_in_a_run.py").write_text("from time import monotonic\n")
    monkeypatch.syspath_prepend(tmp_path)

    def call():
        import imported_in_a_run

        assert imported_in_a_run.monotonic() < 2_000
        raise KeyError

    def functions():
        in_c = [dict(vars(each)) for each in (datetime, date, SimpleQueue, threading.Condition)]
        in_c += [dict(vars(type(each()))) for each in (threading.Lock, threading.RLock)]
        return [
            system,
            in_c,
            *(vars(found[0]).get(found[1]) for name in REPLACEMENTS if (found := find(name))),
        ]

    before = functions()
    assert "KeyError" in str(run_call(call).violation)
    assert functions() == before
    assert sys.modules.pop("imported_in_a_run").monotonic is time.monotonic
    socket.socket().close()


def test_uvloop_run_gets_the_simulated_loop(tmp_path):
    """uvloop is no dependency of the tests, because uvicorn would then use it in all of them."""
    (tmp_path / "uvloop.py").write_text(
        "def run(main, **options):\n    raise TypeError('not a loop of uvloop')"
    )
    code = f"""
import asyncio, sys
sys.path.insert(0, {str(tmp_path)!r})
from uvloop import run
from tests.sim.programs.running import value_of
print(value_of(lambda: run(asyncio.sleep(10, "slept"), debug=False)))
"""
    assert subprocess.check_output([sys.executable, "-c", code], cwd=Path(__file__).parents[3]) == b"slept\n"
