"""Runs a private PostgreSQL server. It has no TCP port, and never outlives this process.

Each run gets a new server on a copy of the same files. A new database on a shared server would be
cheaper, but its object ids and transaction ids would differ from run to run.
"""

from __future__ import annotations

import os
import selectors
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_sim.framework.programs.services.postgres import catalog
from quorker_sim.framework.programs.services.postgres.installation import HOW_TO_INSTALL, SETTING, account

Image: TypeAlias = Mapping[str, bytes | None]
"""Holds a data directory by relative paths. A folder is None, and comes before its files."""
VERSION_MIN: Final = 15
PATIENCE_SECONDS: Final = 120
MEMORY_FOLDER, ROOM_BYTES_MIN = "/dev/shm", 1 << 30  # Docker gives it only 64 MB.
GUARD: Final = """
trap '' HUP INT TERM
while read -r line && [ "$line" != end ]; do pid=$line; done
for _ in 1 2 3 4 5 6 7 8 9 10; do
    [ "$pid" ] && kill -s QUIT "$pid" || break
    sleep 1
done
rm -rf "$0"
"""
"""Reads the id of the running program. If Python is killed, the input ends, and this cleans up."""
ANNOUNCED: Final = 'echo $$ && exec "$0" "$@" >/dev/null'
APART: Final[dict[str, Any]] = {"env": {"PATH": os.defpath}, "cwd": "/", "start_new_session": True}
"""Keeps the user's `PG...` variables, and the terminal's Ctrl-C, from a program."""


class Folder:
    """Holds a data directory that only `owner` can enter. None means our own user."""

    def __init__(self, path: str, owner: int | None, guard: int) -> None:
        self.path, self._owner, self._guard = path, owner, guard

    def write(self, image: Image) -> None:
        """Fill the folder, and then give it to its owner."""
        for name, data in image.items():
            if data is None:
                os.mkdir(f"{self.path}/{name}")
            else:
                with open(f"{self.path}/{name}", "wb") as file:
                    file.write(data)
        if self._owner is not None:
            for name in (*image, ""):
                os.chown(f"{self.path}/{name}", self._owner, self._owner)

    def read(self) -> Image:
        paths = sorted(each for each in Path(self.path).rglob("*") if not each.is_symlink())
        return {
            str(each.relative_to(self.path)): None if each.is_dir() else each.read_bytes() for each in paths
        }

    @contextmanager
    def running(self, *command: str | Path) -> Generator[subprocess.Popen[Any]]:
        """Run a program as the owner, at most until the block ends."""
        with subprocess.Popen(
            ["/bin/sh", "-c", ANNOUNCED, *command],
            stdin=subprocess.DEVNULL,
            stdout=self._guard,
            stderr=subprocess.PIPE,
            user=self._owner,
            group=self._owner,
            extra_groups=None if self._owner is None else [],
            **APART,
        ) as program:
            try:
                yield program
            finally:
                if program.poll() is None:
                    program.send_signal(signal.SIGQUIT)
                    program.communicate()
                os.write(self._guard, b"\n")


@contextmanager
def _new_folder(image: Image, owner: int | None) -> Generator[Folder]:
    path = tempfile.mkdtemp(prefix="quorker-postgres-", dir=_parent_folder())
    pipes: dict[str, Any] = dict.fromkeys(("stdout", "stderr"), subprocess.DEVNULL)
    with subprocess.Popen(["/bin/sh", "-c", GUARD, path], stdin=subprocess.PIPE, **pipes, **APART) as guard:
        assert guard.stdin is not None
        try:
            folder = Folder(path, owner, guard.stdin.fileno())
            folder.write(image)
            yield folder
        finally:
            os.write(guard.stdin.fileno(), b"end\n")  # A forked process may hold the pipe open.


def _parent_folder() -> str | None:
    """Avoid `TMPDIR`, which may be too long for a socket's path, or closed to the server."""
    if os.access(MEMORY_FOLDER, os.W_OK) and shutil.disk_usage(MEMORY_FOLDER).free >= ROOM_BYTES_MIN:
        return MEMORY_FOLDER
    return "/tmp" if os.access("/tmp", os.W_OK) else None


def version_of(image: Image) -> int:
    return int(float(image["PG_VERSION"] or 0))


def initialized(programs: Path) -> Image:
    """Return a new data directory with the simulation's settings. Raises `InvalidInput`."""
    locale = "C.UTF-8" if sys.platform == "linux" else "C"
    options = f"-U {catalog.ADMIN} -A trust -E UTF8 --locale={locale} --no-sync --wal-segsize=1".split()
    with _new_folder({}, owner := account(needs_name=True)) as folder:
        with folder.running(programs / "initdb", *options, folder.path) as initdb:
            said = " ".join(initdb.communicate()[1].decode(errors="replace").split())
        if initdb.returncode:
            remedy = f"set {SETTING} to another installation"
            if "effective user ID" in said:
                remedy = "run as a user who has a name, for example with an entry in /etc/passwd"
            elif owner is not None and "Permission denied" in said:
                remedy = "PostgreSQL does not run as root, so install it where all users can read it"
            raise InvalidInput(f"{programs / 'initdb'} fails with `{said}`: {remedy}")
        image = folder.read()
    if (version := version_of(image)) < VERSION_MIN:
        raise InvalidInput(
            f"{programs} has PostgreSQL {version}, but a simulation needs {VERSION_MIN} or later: {HOW_TO_INSTALL}"
        )
    return {**image, "postgresql.conf": catalog.settings(version).encode(), catalog.CLOCK_FILE: b""}


class Server:
    """Holds a running server. `log` is the descriptor from which its log can be read."""

    def __init__(self, folder: Folder, program: subprocess.Popen[bytes], clock: int) -> None:
        assert program.stderr is not None
        self.log, self.address = program.stderr.fileno(), f"{folder.path}/.s.PGSQL.5432"
        self._folder, self._program, self._clock = folder, program, clock
        os.set_blocking(self.log, False)

    def read_log(self) -> bytes:
        """Return the lines that are new since the last call."""
        lines = b""
        with suppress(BlockingIOError):
            while data := os.read(self.log, 65_536):
                lines += data
        return lines

    def wait_until_ready(self) -> None:
        said = b""
        with selectors.DefaultSelector() as selector:
            selector.register(self.log, selectors.EVENT_READ)
            while b"ready to accept connections" not in said:
                if not (selector.select(PATIENCE_SECONDS) and (lines := self.read_log())):
                    raise InvalidInput(f"PostgreSQL does not start: {said.decode(errors='replace')}")
                said += lines

    def set_clock(self, readings: catalog.Readings) -> None:
        os.pwrite(self._clock, readings.packed(), 0)

    def shut_down(self) -> Image:
        """Stop the server in good order, and return its files."""
        self._program.send_signal(signal.SIGINT)
        self._program.communicate(timeout=PATIENCE_SECONDS)
        return self._folder.read()


@contextmanager
def open_server(programs: Path, image: Image) -> Generator[Server]:
    with (
        _new_folder(image, account(needs_name=False)) as folder,
        open(f"{folder.path}/{catalog.CLOCK_FILE}", "wb") as clock,
        folder.running(programs / "postgres", "-D", folder.path, "-k", folder.path) as program,
    ):
        server = Server(folder, program, clock.fileno())
        server.wait_until_ready()
        yield server
