"""Makes and starts a private PostgreSQL server. It has no TCP port, and ends with this process."""

from __future__ import annotations

import glob
import os
import select
import shutil
import subprocess
import tempfile
from pathlib import Path

from quorker_core.errors import InvalidInput

PATIENCE_SECONDS = 60
SETTINGS = """
listen_addresses = ''
unix_socket_directories = '.'
port = 5432
fsync = off
full_page_writes = off
shared_buffers = 16MB
min_wal_size = 2MB
wal_level = minimal
max_wal_senders = 0
max_worker_processes = 0
max_parallel_workers_per_gather = 0
autovacuum = off
bgwriter_lru_maxpages = 0
checkpoint_timeout = 1d
synchronize_seqscans = off
jit = off
timezone = UTC
deadlock_timeout = 1ms
log_lock_waits = on
log_min_messages = log
log_min_error_statement = panic
log_error_verbosity = terse
log_line_prefix = ''
quorker.statement_timeout = 0
quorker.lock_timeout = 0
quorker.idle_in_transaction_session_timeout = 0
"""
# The shell stops the server when its input ends, which also happens if Python is killed.
GUARD = '"$0" -D "$1" -k "$1" & read _; kill -$2 $!; wait $!; [ $2 = INT ] || rm -rf "$1"'
TIME = "timestamptz 'epoch' + quorker_reading({}) * interval '1 microsecond'"
UUID = "overlay(overlay(md5(random()::text) placing '4' from 13) placing '8' from 17)::uuid"
REPLACED = {
    "now()": ("timestamptz STABLE", TIME.format(0)),
    "transaction_timestamp()": ("timestamptz STABLE", TIME.format(0)),
    "statement_timestamp()": ("timestamptz STABLE", TIME.format(1)),
    "clock_timestamp()": ("timestamptz", TIME.format(2)),
    "pg_backend_pid()": ("int STABLE", "quorker_reading(3)::int"),
    "gen_random_uuid()": ("uuid", UUID),
    "age(timestamptz)": ("interval STABLE", "age(now()::date::timestamptz, $1)"),
    "age(timestamp)": ("interval STABLE", "age(now()::date::timestamp, $1)"),
}
KEYWORDS = {
    "current_timestamp": "timestamptz",
    "localtimestamp": "timestamp",
    "current_date": "date",
    "current_time": "timetz",
    "localtime": "time",
}


def _definitions():
    yield "SET check_function_bodies = off"
    yield (
        "CREATE FUNCTION pg_catalog.quorker_reading(int) RETURNS bigint STABLE SECURITY DEFINER LANGUAGE sql "
        "AS $$ SELECT pg_read_file('clock.' || real_pg_backend_pid(), $1 * 20, 20)::bigint $$"
    )
    made = {**REPLACED}
    for name in REPLACED:
        yield f"ALTER FUNCTION pg_catalog.{name} RENAME TO real_{name.partition('(')[0]}"
    for word, kind in KEYWORDS.items():
        made[f'"{word}"()'] = f"{kind} STABLE", f"now()::{kind}"
        made[f'"{word}"(int)'] = f"{kind} STABLE", f"pg_catalog.timestamptz(now(), $1)::{kind}"
    for name, (kind, body) in made.items():
        yield f"CREATE FUNCTION pg_catalog.{name} RETURNS {kind} LANGUAGE sql AS $$ SELECT {body} $$"


def _program(name):
    places = [os.environ.get("QUORKER_POSTGRES_BIN"), os.environ["PATH"], *glob.glob("/usr/lib/postgresql/*/bin")]
    if found := shutil.which(name, path=os.pathsep.join(filter(None, places))):
        return found
    raise InvalidInput(f"PostgreSQL's {name} is not installed: install the server, or set QUORKER_POSTGRES_BIN")


def _options():
    """PostgreSQL refuses to run as root. No PG* variable of the user reaches it."""
    user = {"user": "postgres"} if os.geteuid() == 0 else {}
    return {"env": {"PATH": os.defpath, "LC_ALL": "C"}, "cwd": "/", **user}


def _new_folder():
    folder = tempfile.mkdtemp(prefix="quorker-pg-", dir="/dev/shm" if os.path.isdir("/dev/shm") else "/tmp")
    if os.geteuid() == 0:
        shutil.chown(folder, "postgres")
    return folder


def _run(*command, lines=()):
    done = subprocess.run(command, input="\n".join([*lines, ""]), capture_output=True, text=True, **_options())
    if done.returncode:
        raise InvalidInput(f"{command[0]} fails: {done.stderr}")


def initialised(user, database):
    """Return a new data directory whose database has the simulated functions."""
    folder = _new_folder()
    _run(_program("initdb"), folder, "-U", user, "-Atrust", "-EUTF8", "--no-sync", "--wal-segsize=1")
    Path(folder, "postgresql.conf").write_text(SETTINGS)
    alone = _program("postgres"), "--single", "-D", folder, "-c", "exit_on_error=on"
    _run(*alone, "postgres", lines=_definitions())
    rename = [f'ALTER DATABASE postgres RENAME TO "{database}"'] * (database != "postgres")
    _run(*alone, "template1", lines=[*rename, "ALTER DATABASE template0 IS_TEMPLATE false", "DROP DATABASE template0"])
    return folder


class Server:
    """Runs on a copy of `template`, or with `in_place` on the template itself."""

    def __init__(self, template, *, in_place):
        self.folder = template if in_place else _new_folder()
        if not in_place:
            _run("cp", "-R", f"{template}/.", self.folder)
        command = "sh", "-c", GUARD, _program("postgres"), self.folder, "INT" if in_place else "QUIT"
        pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "stdout": subprocess.DEVNULL}
        self._guard = subprocess.Popen(command, start_new_session=True, **pipes, **_options())
        self.log, self.address, said = self._guard.stderr.fileno(), f"{self.folder}/.s.PGSQL.5432", b""
        while b"ready to accept connections" not in said:
            if b"FATAL" in said or not select.select([self.log], [], [], PATIENCE_SECONDS)[0]:
                self.close()
                raise InvalidInput(f"PostgreSQL does not start: {said.decode()}")
            said += os.read(self.log, 65_536)

    def close(self):
        self._guard.communicate()
