"""A run changes no real file, also not afterwards. All attempts aim at a folder of the test."""

import dbm.dumb
import gc
import os
import shelve
import sqlite3
import subprocess
import sys
import warnings
import weakref
from contextlib import closing, suppress
from contextvars import Context
from pathlib import Path

import pytest

from quorker_sim import Programs, Simulation, Workload
from tests.sim.framework.programs.running import run_call, run_script, value_of

LIBRARY = """
import atexit
kept, sinks = [], []
atexit.register(lambda: [sink.stop() for sink in sinks])
"""
PROGRAM = """
import atexit, io, logging, logging.handlers, os, shelve, shutil, tempfile, threading, time, weakref
import library

def save(how):
    with open("data/state", "a") as file:
        file.write(how)

class Saver:
    __slots__ = ("cycle",)
    def __del__(self):
        save("finalizer")

class File(io.RawIOBase):
    def close(self):
        save("close")

class Handler(logging.Handler):
    def close(self):
        save("handler")

class Sink:
    def stop(self):
        save("sink")

def generator():
    try:
        yield
    finally:
        save("generator")

def leave():
    shelf = shelve.open("data/users")
    shelf["simulated"] = 1
    next(suspended := generator())
    weakref.finalize(watched := Sink(), save, "weakref")
    temporary = tempfile.NamedTemporaryFile(), tempfile.TemporaryDirectory()
    return shelf, suspended, watched, temporary, Saver(), File(), Handler()

def main():
    global own
    own = leave()
    library.kept.append(leave())
    library.sinks.append(Sink())
    garbage = Saver()
    garbage.cycle = garbage
    local = threading.local()
    threading.Thread(target=lambda: setattr(local, "saver", Saver())).start()
    atexit.register(save, "atexit")
    logging.root.addHandler(logging.FileHandler("data/log", delay=True))
    shutil.rmtree("tree", ignore_errors=True)
    os.makedirs(os.path.expanduser("~/.config"), exist_ok=True)
    try:
        time.sleep(1000)
    finally:
        save("finally")
"""
TEST = """
import atexit, gc, logging, pathlib, sys, weakref
import library, program
from tests.sim.framework.programs.running import run_script

def script(cluster, client):
    yield cluster.sleep(1000)
    logging.warning("of the test")
    yield cluster.inject("crash", "web", ms=100) & cluster.sleep(1000)

atexit.register(pathlib.Path("../own handler").touch)
for data_dir in ("data", "/data"):
    library.kept.clear()
    gc.collect()
    for main in (program.main, "program:main"):
        run_script(script, {"web": main}, data_dir=data_dir).check()
weakref.finalize(library, pathlib.Path("../own finalizer").touch)
assert len(library.kept) == 4
"""


def snapshot(folder):
    """Return all that a change of a real folder could affect."""
    return {
        path: (path.lstat().st_mode, path.is_file() and (path.read_bytes(), path.stat().st_mtime_ns))
        for path in folder.rglob("*")
    }


class Idle(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.call(int)


def warnings_of(hosts):
    with warnings.catch_warnings(action="ignore"):
        search = Simulation(Programs(hosts), Idle, faults=[]).search(1)
    assert search.failure is None
    return "\n".join(search.warnings)


@pytest.mark.slow
def test_real_folder_is_the_same_after_the_whole_python_process(tmp_path):
    real = tmp_path / "real"
    files = {"site-packages/library.py": LIBRARY, "program.py": PROGRAM, "data/state": "", "tree/a/b": ""}
    for name, text in files.items():
        (real / name).parent.mkdir(parents=True, exist_ok=True)
        (real / name).write_text(text)
    with shelve.Shelf(dbm.dumb.open(str(real / "data/users"))) as users:
        users["real"] = 1
    before = snapshot(real)
    paths = [str(real / "site-packages"), str(Path(__file__).parents[4]), *filter(None, sys.path)]
    variables = {**os.environ, "HOME": str(real), "TMPDIR": str(real), "PYTHONPATH": os.pathsep.join(paths)}
    subprocess.run([sys.executable, "-B", "-c", TEST], cwd=real, env=variables, check=True)
    assert snapshot(real) == before
    assert sorted(os.listdir(tmp_path)) == ["own finalizer", "own handler", "real"]


STORED = {
    "open": (open, "w"),
    "os.open": (os.open, os.O_TRUNC),
    "unlink": (os.unlink,),
    "truncate": (os.truncate, 0),
    "chmod": (os.chmod, 0o600),
    "utime": (os.utime, (1, 1)),
    "rename": (os.rename, "other"),
    "link": (os.link, "other"),
    "symlink": (os.symlink, "other"),
    "Connection": (sqlite3.Connection,),
}


@pytest.mark.parametrize("name", STORED)
def test_function_that_was_stored_before_the_run_is_refused(name, tmp_path, monkeypatch):
    function, *args = STORED[name]
    monkeypatch.chdir(tmp_path)
    Path("file").write_text("real")
    before = snapshot(tmp_path)
    assert "would change the real file" in run_call(lambda: function("file", *args)).violation.detail
    assert snapshot(tmp_path) == before


def test_code_in_an_empty_context_is_stopped_with_a_warning(tmp_path):
    def main():
        with suppress(PermissionError):
            Context().run((tmp_path / "file").write_text, "x")

    assert "web was kept from changing the real file" in warnings_of({"web": main})
    assert not snapshot(tmp_path)


class Saver:
    def __init__(self, path):
        self.path, self.cycle = path, self

    def __del__(self):
        self.path.touch()


@pytest.mark.parametrize("runs_in", ["asyncio", "trio"])
def test_only_the_objects_of_the_test_are_finalized_on_the_real_machine(runs_in, tmp_path):
    kept = [Saver(tmp_path / "before")]

    async def leave():
        kept.append(Saver(tmp_path / "kept"))
        Saver(tmp_path / "garbage")

    async def drop():
        kept.pop().cycle = None
        return (tmp_path / "kept").exists()

    def script(cluster, client):
        kept.append(Saver(tmp_path / "workload"))
        yield client.call(leave)
        gc.collect(0)
        yield client.call(drop)
        yield client.call(leave)

    assert run_script(script, {"server": leave}, runs_in=runs_in).check().history[1].value
    references = [*map(weakref.ref, kept)]
    kept.clear()
    gc.collect()
    assert not any(each() for each in references)
    assert sorted(os.listdir(tmp_path)) == ["before", "workload"]


def test_shared_module_keeps_its_finalizers_and_its_change_gives_a_warning(tmp_path, monkeypatch):
    source = f"from {__name__} import Path, Saver\nsaver = Saver(Path('late').absolute())\nopen('early', 'w').close()"
    (tmp_path / "writes_at_import.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    text = warnings_of({"web": lambda: __import__("writes_at_import")})
    assert "has changed the real file 'early' while web imported it" in text
    vars(sys.modules.pop("writes_at_import")).pop("saver").cycle = None
    assert Path("late").exists()


def test_two_hosts_that_open_one_database_get_a_warning(tmp_path):
    def opening(name):
        return lambda: sqlite3.connect(tmp_path / name).close()

    assert "have two databases" in warnings_of({"web": opening("a"), "worker": opening("a")})
    assert "two databases" not in warnings_of({"web": opening("a"), "worker": opening("b")})


def test_database_follows_the_file_that_the_host_sees(tmp_path):
    def add_table(name):
        with closing(sqlite3.connect(tmp_path / name)) as db:
            (count,) = db.execute("select count(*) from sqlite_master").fetchone()
            db.execute(f"create table t{count} (n)")
        return count

    def use():
        (tmp_path / "copy").write_bytes(real.read_bytes())
        seen = [add_table("copy"), add_table("copy"), add_table("new"), sorted(os.listdir(tmp_path))]
        return [*seen, add_table("db"), real.chmod(0o600), add_table("db"), real.unlink(), add_table("db")]

    add_table(real := tmp_path / "db")
    before, simulated = snapshot(tmp_path), value_of(use)
    assert snapshot(tmp_path) == before
    assert simulated == use()
