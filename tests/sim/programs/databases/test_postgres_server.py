"""The private server needs no set-up, belongs to one user, and never outlives Python."""

import os
import pwd
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from quorker import InvalidInput
from quorker_sim import Postgres, Programs
from quorker_sim.programs.databases.postgres.installation import SETTING, find_programs
from tests.sim.programs.databases import contention
from tests.support.postgres import needs_postgres

WAITS_FOREVER = """
import os, threading, time
from tests.sim.programs.databases.support import connect, run_on_db

def wait():
    (first := connect()).execute("BEGIN; LOCK t")
    threading.Thread(target=connect().execute, args=["TABLE t"]).start()
    time.sleep(1)
    first.execute("DO $$ BEGIN LOOP END LOOP; END $$")

run_on_db(wait)
"""


def install(folder, *names):
    folder.mkdir(parents=True)
    for name in names:
        (folder / name).touch(0o755)
    return folder


def test_the_programs_are_found_where_package_managers_put_them(tmp_path, monkeypatch):
    monkeypatch.delenv(SETTING, raising=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setenv("CONDA_PREFIX", str(tmp_path / "conda"))
    monkeypatch.setenv("PATH", str(install(tmp_path / "only the client", "initdb")))
    with pytest.raises(InvalidInput, match=rf"\A.*apt install postgresql.*{SETTING}.*\Z"):
        find_programs(tmp_path)
    for place in (
        "opt/homebrew/opt/postgresql@17",
        "usr/lib/postgresql/9.6",
        "usr/lib/postgresql/15",
        "conda",
    ):
        assert install(tmp_path / place / "bin", "initdb", "postgres") == find_programs(tmp_path)
    monkeypatch.setenv(SETTING, str(tmp_path / "chosen"))
    with pytest.raises(InvalidInput, match=f"{SETTING} is '.*chosen'"):
        find_programs(tmp_path)
    assert install(tmp_path / "chosen", "initdb", "postgres") == find_programs(tmp_path)


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: Postgres("missing.py migrate"), "there is no file"),
        (lambda: Postgres(sql=Path("schema.sql")), "read_text"),
        (lambda: Postgres(database="x" * 64), "1 to 63 bytes"),
        (lambda: Postgres(port="5432"), "from 1 to 65535"),
        (lambda: Postgres(extensions="vector"), "pass a list"),
        (lambda: Postgres(extensions=["dblink"]), "dblink could reach real servers"),
        (lambda: Programs({"db": Postgres}), r"write Postgres\(\)"),
    ],
)
def test_bad_arguments_are_refused_with_a_remedy(make, words):
    with pytest.raises(InvalidInput, match=words):
        make()


def status_of(process):
    try:
        return process.status()
    except psutil.NoSuchProcess:
        return psutil.STATUS_ZOMBIE


@needs_postgres
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_private_server_with_a_parked_and_a_busy_backend_ends_with_python(number):
    with psutil.Popen(
        [sys.executable, "-c", WAITS_FOREVER],
        stderr=subprocess.DEVNULL,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as python:
        try:
            while psutil.STATUS_STOPPED not in map(status_of, family := python.children(recursive=True)):
                assert python.poll() is None
                time.sleep(0.1)
            (server,) = (each for each in python.children() if each.name() == "postgres")
            folder = Path(server.cmdline()[-1])
            assert folder.stat().st_mode & 0o777 == 0o700
            assert folder.stat().st_uid not in {each.pw_uid for each in pwd.getpwall()} - {os.geteuid()}
            assert (folder / "postmaster.pid").read_text().splitlines()[5] == ""  # its TCP address
        finally:
            python.send_signal(number)
    while folder.exists() or {*map(status_of, family)} != {psutil.STATUS_ZOMBIE}:
        time.sleep(0.1)


@needs_postgres
@pytest.mark.slow
def test_runs_with_many_lock_waits_repeat_exactly():
    different, events = contention.repeat(range(4))
    assert not different
    assert events["PostgreSQL waits for a lock"] > 0


@needs_postgres
@pytest.mark.slow
def test_the_seed_decides_the_order_of_the_waiters_that_one_commit_frees():
    first, again, other = map(contention.order_of_waiters, (0, 0, 1))
    assert first == again != other
