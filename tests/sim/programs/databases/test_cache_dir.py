"""`Postgres(cache_dir=...)` reuses a prepared database only while all its inputs are unchanged."""

import importlib.util
import os
import py_compile
import shutil
import subprocess
import sys
import time
from importlib import import_module
from importlib.util import cache_from_source
from io import StringIO
from pathlib import Path
from zipfile import ZipFile

import pytest

from quorker import InvalidInput
from quorker_sim import Postgres
from quorker_sim.programs.databases.cache_dir import copies, loaded_code, recording
from tests.sim.programs.running import run_script
from tests.support.postgres import needs_postgres

SETUP = """
import contextlib, importlib.metadata, os, pathlib, pkgutil, sqlite3, psycopg, kept_library, kept_steps
import prometheus_client

for name in ("kept_local", "kept_steps.optional"):
    with contextlib.suppress(ImportError):
        __import__(name)
with contextlib.suppress(OSError):
    open("missing.json")
prometheus_client.ProcessCollector(registry=None).collect()  # as its import does
with contextlib.closing(sqlite3.connect("old.db")) as old:
    old.execute("SELECT * FROM sqlite_master")
list(pkgutil.iter_modules(["migrations"])), list(pathlib.Path("scripts").glob("*.sql"))
list(importlib.metadata.distributions(path=["plugins"])), list(pkgutil.iter_modules(kept_steps.__path__))
os.path.exists("flag"), os.path.getsize("sized"), os.getenv("TERM_PROGRAM"), os.getenv("GITHUB_APP")
with psycopg.connect("host=db user=postgres") as db, open("rows.txt") as rows:
    db.execute(f"CREATE TABLE t AS SELECT {rows.read()}, now(), gen_random_uuid(), 'now' AS b")
"""
EDITED = ("rows.txt", "kept_steps/__init__.py", "site-packages/kept_library.py")
SECRET = "correct horse"
NOTHING = copies.Manifest("", [], {}, {}, {})


class PreparedAnew(Exception): ...


def write(name, text="1"):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)


def edit_unnoticed(name):
    before = os.stat(name)
    write(name, "2")
    os.utime(name, ns=(before.st_atime_ns, before.st_mtime_ns))


def outcome(setup="migrate.py", query="TABLE t", **options):
    rows = []

    def script(cluster, client):
        yield client.call(lambda: import_module("psycopg").connect("host=db user=postgres").close())
        rows.extend([cluster.query("db", query), dict(cluster.evidence.suspicions)])

    run = run_script(script, {"db": Postgres(setup, **{"cache_dir": "cache", **options})})
    return run.check().report.digest, *rows


def enter(folder, patch):
    patch.chdir(folder)
    patch.syspath_prepend(folder / "site-packages")
    patch.setenv("SHOP_PASSWORD", SECRET)
    patch.setattr(loaded_code, "_process_start", time.time)  # Tests write modules.


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    (folder := tmp_path_factory.mktemp("kept") / "project").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        enter(folder, patch)
        for name in (*EDITED, "sized", "migrations/first.py", "scripts/first.sql"):
            write(name)
        write("migrate.py", SETUP)
        write("old.db", "")
        write("kept_steps/__pycache__/first.pyc")
        patch.syspath_prepend(folder / "site-packages")
        import_module("kept_library")
        first = outcome()
    yield folder, shutil.copytree(folder, folder.with_name("backup")), first
    del sys.modules["kept_library"]


@pytest.fixture
def first(original, monkeypatch, capsys):
    """Enter a project that has a copy, and return the outcome of the run that made it."""
    folder, backup, first = original
    shutil.rmtree(folder)
    enter(shutil.copytree(backup, folder), monkeypatch)
    capsys.readouterr()
    return first


@pytest.fixture
def reason(first, monkeypatch, capsys):
    def stop(*_):
        raise PreparedAnew

    def reason(*args, **options):
        monkeypatch.setattr(Postgres, "_record", stop)
        with pytest.raises(PreparedAnew):
            outcome(*args, **options)
        return capsys.readouterr().err

    return reason


@needs_postgres
@pytest.mark.slow
class TestWithServer:
    def test_reused_database_gives_the_same_digest_rows_and_warnings(self, first, monkeypatch, capsys):
        for name in ("SHLVL", "GITHUB_RUN_ID", "RUNNER_NAME", "CI_JOB_ID"):
            monkeypatch.setenv(name, "17")
        write("shrunk.toml")
        write("test_other.py")
        write("kept_steps/__pycache__/other.pyc")
        os.utime("rows.txt")
        assert outcome() == first
        assert capsys.readouterr() == (
            "",
            f"quorker: the database of db is reused from {os.getcwd()}/cache\n",
        )
        assert first[2]
        assert outcome(cache_dir=None) == first

    def test_new_package_counts_in_any_folder_that_the_setup_searches(self, reason):
        Path("plugins/new-1.dist-info").mkdir(parents=True)
        assert "the packages in plugins" in reason()

    @pytest.mark.parametrize("name", [*EDITED, "migrate.py", "old.db"])
    def test_edit_counts_whatever_its_size_and_time(self, name, reason):
        edit_unnoticed(name)
        assert f"the file {name}" in reason()

    @pytest.mark.parametrize(
        ("name", "words"),
        [
            ("migrations/second.py", "folder migrations"),
            ("scripts/second.sql", "folder scripts"),
            ("missing.json", "file missing.json"),
            ("old.db-wal", "old.db-wal"),
            ("flag", "path flag"),
            ("sized", "status of sized"),
            ("kept_local.py", "module kept_local"),
            ("kept_library.py", "module kept_library"),
            ("kept_steps/optional.py", "module kept_steps/optional"),
            ("site-packages/plugin-1.0.dist-info/METADATA", "package plugin-1.0"),
        ],
    )
    def test_file_that_was_only_looked_for_counts(self, name, words, reason):
        write(name, "22")
        assert words in reason()

    @pytest.mark.parametrize("name", ["SHOP_PASSWORD", "SHOP_UNREAD", "TERM_PROGRAM", "GITHUB_APP"])
    def test_variable_counts_and_is_not_stored(self, name, reason, monkeypatch):
        monkeypatch.setenv(name, "other")
        assert reason().endswith(f"because of a change in the variable {name}\n")
        with ZipFile(*Path("cache").glob("*.zip")) as archive:
            assert SECRET.encode() not in archive.read(copies.MANIFEST)

    def test_reason_names_the_folder_of_a_new_file(self, reason):
        write("migrations/second.py")
        assert reason().endswith("is prepared anew, because of a change in the folder migrations\n")

    def test_arguments_count(self, reason):
        assert "`setup`" in reason("MODE=1 migrate.py")
        assert "`sql`, `user`, `extensions`" in reason(sql="SELECT", user="ann", extensions=["citext"])

    def test_damaged_copy_is_replaced(self, first, capsys):
        (copy,) = Path("cache").glob("*.zip")
        data = bytearray(copy.read_bytes())
        data[len(data) // 2] ^= 1
        copy.write_bytes(data)
        assert outcome() == outcome() == first
        damaged, reused = capsys.readouterr().err.splitlines()
        assert "is damaged" in damaged
        assert "is reused" in reused

    @pytest.mark.parametrize("why", ["a function", "standard input", "outdated bytecode", "process began"])
    def test_what_cannot_be_compared_is_not_kept(self, why, first, monkeypatch, capsys):
        monkeypatch.setattr(sys, "stdin", StringIO())
        write("other.py", "import sys; sys.stdin.read()" if why == "standard input" else "import kept_steps")
        if why == "outdated bytecode":
            write(EDITED[1], "a=1")
            py_compile.compile(EDITED[1], invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
            before = os.stat(EDITED[1])
            write(EDITED[1], "a=2")
            os.utime(EDITED[1], ns=(before.st_atime_ns, before.st_mtime_ns))
        elif why == "process began":
            monkeypatch.setattr(loaded_code, "_process_start", lambda: os.stat(EDITED[2]).st_ctime - 1)
        outcome((lambda: None) if why == "a function" else "other.py", "SELECT 1", cache_dir="new")
        assert why in capsys.readouterr().err.partition("not kept")[2]
        assert not [*Path("new").glob("*.zip")]

    def test_of_two_processes_only_one_prepares(self, first):
        code = f"from {__name__} import outcome; print(outcome(cache_dir='new'))"
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        env = {**os.environ, "PYTHONPATH": f"{Path(__file__).parents[4]}:site-packages"}
        both = [subprocess.Popen([sys.executable, "-c", code], env=env, **options) for _ in range(2)]
        printed, said = zip(*(each.communicate() for each in both), strict=True)
        assert printed == (f"{first}\n",) * 2
        assert sorted("is reused" in each for each in said) == [False, True]

    def test_file_is_refused_as_the_folder(self, first):
        with pytest.raises(InvalidInput, match="name a folder in which you can write"):
            outcome(cache_dir="rows.txt")


@pytest.mark.parametrize("name", ["../x", "/x", "base/../../x", "base/..", "missing/x"])
def test_copy_with_a_path_outside_its_folder_is_damaged(name, tmp_path):
    copies.store(tmp_path, NOTHING, {"base": None, name: b""})
    with pytest.raises(copies.DAMAGE, match="it has the path"):
        copies.image_of(*tmp_path.iterdir())


@pytest.mark.parametrize("prefix", [None, "/bytecode"])
@pytest.mark.parametrize("source", ["/shop/first.py", "/my-pytest-shop/v1.2_add..py"])
def test_bytecode_stands_for_its_source(source, prefix, monkeypatch):
    monkeypatch.setattr(sys, "pycache_prefix", prefix)
    for end in (".pyc", ".opt-1.pyc", "-pytest-9.0.1.pyc"):
        assert loaded_code.source_of(cache_from_source(source).replace(".pyc", end)) == source
    assert loaded_code.source_of(f"{source}c") == f"{source}c"


def test_folder_is_bounded_and_keeps_the_users_files(tmp_path):
    users, abandoned = tmp_path / "quorker-notes.zip", tmp_path / f"quorker-{'0' * 64}.part"
    for each in (users, abandoned):
        each.touch()
        os.utime(each, (0, 0))
    for number in range(copies.COPIES_MAX + 2):
        copies.store(tmp_path, NOTHING, {"data": bytes(number)})
    assert (users.exists(), abandoned.exists()) == (True, False)
    assert len(os.listdir(tmp_path)) == copies.COPIES_MAX + 1


@pytest.mark.parametrize("folder", [True, "", "a\0"])
def test_bad_folder_is_refused(folder):
    with pytest.raises(InvalidInput, match="name a folder"):
        Postgres(cache_dir=folder)


@pytest.mark.parametrize("prefix", [*recording.PASSING_ON, *recording.OF_SIMULATOR])
def test_module_whose_reads_are_treated_specially_exists(prefix):
    assert importlib.util.find_spec(prefix.removesuffix("."))
