"""A run changes no real file, also not afterwards. All attempts aim at a folder of the test."""

import asyncio
import dbm.dumb
import gc
import io
import logging
import os
import py_compile
import shelve
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from contextvars import Context
from pathlib import Path

import pytest
import trio

from quorker_sim import NotTested, Simulation, SimulationWarning
from tests.sim.programs.running import Idle, missing_in, run_call, run_script, value_of, warnings_of
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

LIBRARY = """
import atexit, pathlib
kept = []
atexit.register(pathlib.Path("../library's handler").touch)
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

def generator():
    try:
        yield
    finally:
        save("generator")

def protected_anywhere():
    shelf = shelve.open("data/users")
    shelf["simulated"] = 1
    weakref.finalize(watched := Handler(), save, "weakref")
    return shelf, watched, tempfile.NamedTemporaryFile(), tempfile.TemporaryDirectory()

def leave():
    next(suspended := generator())
    return suspended, Saver(), File(), protected_anywhere()

def named():
    global own
    own = leave()
    library.kept.append(Saver())
    main()

def fail():
    global own
    own = protected_anywhere(), Saver()
    variable = leave()
    raise KeyError

def main():
    import late
    variable = leave()
    library.kept.append(protected_anywhere())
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

if __name__ == "__main__":
    named()
"""
TEST = """
import atexit, gc, logging, pathlib, sys, weakref
import library, program
from tests.sim.programs.running import run_script

def script(cluster, client):
    yield cluster.sleep(1000)
    logging.warning("of the test")
    yield cluster.inject("crash", "web", ms=100) & cluster.sleep(1000)

atexit.register(pathlib.Path("../own handler").touch)
for data_dir in ("data", "/data"):
    options = {"data_dir": data_dir, "copy_on_write": ["."]}
    library.kept.clear()
    gc.collect()
    for main in (program.main, "program:named", "program.py"):
        run_script(script, {"web": main}, **options).check()
    failed = run_script(script, {"web": "program:fail"}, **options)
    assert "KeyError" in failed.violation.detail
weakref.finalize(library, pathlib.Path("../own finalizer").touch)
assert len(library.kept) == 10
"""


def snapshot(folder):
    """Return all that a change of a real folder could affect."""
    return {
        path: (path.lstat().st_mode, path.is_file() and (path.read_bytes(), path.stat().st_mtime_ns))
        for path in folder.rglob("*")
    }


def test_real_folder_is_the_same_after_the_whole_python_process(tmp_path):
    real = tmp_path / "real"
    files = {"site-packages/library.py": LIBRARY, "program.py": PROGRAM, "data/state": "", "tree/a/b": ""}
    files["site-packages/late.py"] = "import atexit, os; atexit.register(os.remove, 'data/state')"
    for name, text in files.items():
        (real / name).parent.mkdir(parents=True, exist_ok=True)
        (real / name).write_text(text)
    with shelve.Shelf(dbm.dumb.open(str(real / "data/users"))) as users:
        users["real"] = 1
    before = snapshot(real)
    paths = [str(real / "site-packages"), str(Path(__file__).parents[3]), *filter(None, sys.path)]
    variables = {**os.environ, "HOME": str(real), "TMPDIR": str(real), "PYTHONPATH": os.pathsep.join(paths)}
    subprocess.run([sys.executable, "-B", "-c", TEST], cwd=real, env=variables, check=True)
    assert snapshot(real) == before
    assert sorted(os.listdir(tmp_path)) == ["library's handler", "own finalizer", "own handler", "real"]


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


def test_only_the_bytecode_cache_may_be_written(tmp_path):
    run = run_call(lambda: py_compile.compile(os.__file__, str(tmp_path / "notes")))
    assert "would change the real file" in run.violation.detail
    assert not snapshot(tmp_path)


def test_new_file_outside_of_the_temporary_folder_needs_consent(tmp_path, monkeypatch):
    (temporary := tmp_path / "tmp").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(temporary))
    assert f"copy_on_write=['{tmp_path}']" in run_call((tmp_path / "new.log").touch).violation.detail
    value_of((tmp_path / "new.log").touch, copy_on_write=[tmp_path])
    value_of((temporary / "new.log").touch)
    value_of(lambda: sqlite3.connect(tmp_path / "new.db").close())
    assert [*snapshot(tmp_path)] == [temporary]


def test_code_in_an_empty_context_is_stopped_and_not_tested(tmp_path):
    def main():
        with suppress(PermissionError):
            Context().run((tmp_path / "file").write_text, "x")

    assert "web was kept from changing the real file" in missing_in({"web": main})
    assert not snapshot(tmp_path)


UNFINALIZED = set()


class Saver:
    def __init__(self, path):
        self.path, self.cycle = path, self
        UNFINALIZED.add(path)

    def save(self):
        self.path.touch()

    def __del__(self):
        UNFINALIZED.discard(self.path)
        self.save()


@pytest.mark.parametrize("ending", ["waits", "collects", "fails", "is excused", "is refused"])
@pytest.mark.parametrize("kind", ["asyncio", "trio", "thread"])
@pytest.mark.parametrize("is_host", [True, False])
def test_objects_of_a_program_are_freed_inside_the_run(is_host, kind, ending, tmp_path):
    def begin(saver):
        signal.signal(signal.SIGTERM, lambda *_: saver)
        if ending == "collects":
            gc.collect()
        elif ending == "is refused":
            sqlite3.Connection(tmp_path / "db")
        elif ending != "waits":
            raise KeyError if ending == "fails" else OSError

    def in_thread():
        begin(_saver := Saver(tmp_path / "file"))
        time.sleep(1000)

    async def in_task():
        begin(_saver := Saver(tmp_path / "file"))
        await (trio if kind == "trio" else asyncio).sleep(1000)

    main, runs_in = (in_thread, "asyncio") if kind == "thread" else (in_task, kind)
    run = run_call(
        *((int, {"web": main}) if is_host else (main,)), runs_in=runs_in, expected_errors=TimeoutError
    )
    assert run.violation is None or ending not in ("waits", "collects")
    assert tmp_path / "file" not in UNFINALIZED
    assert not snapshot(tmp_path)


def test_finalizer_that_is_stopped_gives_a_warning(tmp_path):
    assert "a finalizer was kept from changing" in warnings_of({"web": lambda: Saver(tmp_path / "file")})
    assert not snapshot(tmp_path)


def test_objects_of_the_test_and_of_its_threads_keep_their_finalizers(tmp_path):
    kept, asked, done = [Saver(tmp_path / "used")], os.pipe(), os.pipe()

    def in_background():
        os.read(asked[0], 1)
        kept.append(Saver(tmp_path / "thread"))
        os.write(done[1], b".")

    async def use():
        kept[0].save()
        os.write(asked[1], b".")
        os.read(done[0], 1)

    def script(cluster, client):
        kept.append(Saver(tmp_path / "workload"))
        yield client.call(use)

    threading.Thread(target=in_background, daemon=True).start()
    old = Saver(tmp_path / "old garbage")
    gc.collect()
    del old
    Saver(tmp_path / "garbage")
    run_script(script).check()
    kept.clear()
    gc.collect()
    for number in (*asked, *done):
        os.close(number)
    assert sorted(os.listdir(tmp_path)) == ["garbage", "old garbage", "thread", "used", "workload"]


def test_opener_that_cannot_lose_its_finalizer_gives_a_warning(tmp_path):
    class Sealed:
        def __init__(self):
            (tmp_path / "file").write_text("")

        def __init_subclass__(cls):
            raise TypeError

        def __del__(self): ...

    kept = []
    assert "leaves a Sealed" in warnings_of({"web": lambda: kept.append(Sealed())})


def test_log_handler_that_a_program_has_made_serves_the_test_unless_it_has_a_file(tmp_path):
    text = io.StringIO()
    for handler in value_of(
        lambda: (logging.StreamHandler(text), logging.FileHandler(tmp_path / "log", delay=True))
    ):
        handler.handle(logging.makeLogRecord({"msg": "later"}))
    assert (text.getvalue(), snapshot(tmp_path)) == ("later\n", {})


def test_shared_module_keeps_its_finalizers(tmp_path, monkeypatch):
    source = f"from {__name__} import Path, Saver\nsaver = Saver(Path('late').absolute())"
    (tmp_path / "writes_at_import.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    run_call(int, {"web": lambda: __import__("writes_at_import")}).check()
    vars(sys.modules.pop("writes_at_import")).pop("saver").cycle = None
    assert Path("late").exists()


def test_two_hosts_that_open_one_database_are_not_tested(tmp_path):
    def opening(name):
        return lambda: sqlite3.connect(tmp_path / name).close()

    assert "have two databases" in missing_in({"web": opening("a"), "worker": opening("a")})
    assert "two databases" not in warnings_of({"web": opening("a"), "worker": opening("b")})
    assert "two databases" not in warnings_of({"web": opening("/data/a"), "worker": opening("/data/a")})
    assert "two databases" not in warnings_of(dict.fromkeys(("one", "two"), opening("a")))


def test_reading_a_new_database_outside_of_the_data_directory_is_refused(tmp_path):
    def read_all_files():
        sqlite3.connect(tmp_path / "app.db").close()
        (tmp_path / "app.db").read_bytes()

    assert "reads the SQLite database" in str(run_call(int, {"web": read_all_files}).violation)


def test_gap_fails_every_kind_of_check_without_further_seeds(tmp_path):
    def opening():
        return lambda: sqlite3.connect(tmp_path / "app.db").close()

    simulation = Simulation(with_functions({"web": opening(), "worker": opening()}), Idle, faults=[])
    with pytest.warns(SimulationWarning, match="not tested: in seed 0, .* two databases"):
        assert simulation.search(2).runs == 2
    simulation.run(0).save_scenario(file := tmp_path / "saved.toml")
    for check in (
        lambda: simulation.check(1),
        simulation.run(0).check,
        simulation.run(simulation.case(0)).check,
        lambda: simulation.check_regression(file, schedules=0, seeds=0),
        lambda: simulation.check_regression(file, schedules=0, seeds=1),
    ):
        with pytest.raises(NotTested, match="two databases"):
            check()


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
    before, simulated = snapshot(tmp_path), value_of(use, copy_on_write=[tmp_path])
    assert snapshot(tmp_path) == before
    assert simulated == use()
