"""Runs a private PostgreSQL server. It has no TCP port, and never outlives this process.

Each run gets a new server on a copy of the same files. A new database on a shared server would be
cheaper, but its object ids and transaction ids would differ from run to run.
"""

import os
import re
import selectors
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.cache_dir.copies import Image
from quorker_sim.programs.databases.postgres import catalog
from quorker_sim.programs.databases.postgres.installation import HOW_TO_INSTALL, SETTING, account

VERSION_MIN: Final = 15
PATIENCE_SECONDS: Final = 120
MEMORY_FOLDER: Final = "/dev/shm"
ROOM_BYTES_MIN: Final = 1 << 30  # Docker gives the folder only 64 MB.
LOG_SEGMENT: Final = re.compile(r"pg_wal/[0-9A-F]{8}([0-9A-F]{8})([0-9A-F]{8})")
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
APART: Final[dict[str, Any]] = {
    "env": {"PATH": os.defpath, "TZ": "UTC"},
    "cwd": "/",
    "start_new_session": True,
}
"""Keeps the user's `PG...` variables, and the terminal's Ctrl-C, from a program. Without `TZ`,
`initdb` would read all time zones to find that of the machine."""


class Folder:
    """Holds a data directory that only `owner` can enter. None means our own user."""

    def __init__(self, path: str, owner: int | None, guard: int) -> None:
        self.path = path
        self._owner = owner
        self._guard = guard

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
        return {name: data for name, data in _contents(self.path, "") if not _is_spare_log(name, data)}

    @contextmanager
    def running(self, *command: str | Path) -> Generator[subprocess.Popen[Any]]:
        """Run a program as the owner, at most until the block ends."""
        launcher, options = _becoming(self._owner)
        with subprocess.Popen(
            [*launcher, "/bin/sh", "-c", ANNOUNCED, *command],
            stdin=subprocess.DEVNULL,
            stdout=self._guard,
            stderr=subprocess.PIPE,
            **options,
            **APART,
        ) as program:
            try:
                yield program
            finally:
                if program.poll() is None:
                    program.send_signal(signal.SIGQUIT)
                    program.communicate()
                os.write(self._guard, b"\n")


def _contents(folder: str, prefix: str) -> Iterator[tuple[str, bytes | None]]:
    for entry in sorted(os.scandir(folder), key=attrgetter("name")):
        if entry.is_dir(follow_symlinks=False):
            yield prefix + entry.name, None
            yield from _contents(entry.path, f"{prefix}{entry.name}/")
        elif not entry.is_symlink():
            with open(entry, "rb", buffering=0) as file:
                yield prefix + entry.name, file.read()


def _is_spare_log(name: str, data: bytes | None) -> bool:
    """Return whether this is an old segment of the log that was renamed for later use. Its first
    page then has another position than its name says. The server creates a segment if it needs
    one."""
    if not (data and (found := LOG_SEGMENT.fullmatch(name))):
        return False
    position = (int(found[1], 16) << 32) + int(found[2], 16) * len(data)
    return int.from_bytes(data[8:16], sys.byteorder) != position


@cache
def _becoming(owner: int | None) -> tuple[list[str], dict[str, Any]]:
    """Return the first words of a command, and the options of `Popen`, that run it as `owner`.

    To change the user itself, Python needs a full fork, after which its first write to each page of
    its memory is a page fault. That costs more than the server's start, so `setpriv` comes first.
    """
    if owner is None:
        return [], {}
    launcher = ["setpriv", f"--reuid={owner}", f"--regid={owner}", "--clear-groups"]
    with suppress(OSError, subprocess.CalledProcessError):  # That of BusyBox lacks these options.
        subprocess.run([*launcher, "true"], capture_output=True, check=True, **APART)
        return launcher, {}
    return [], {"user": owner, "group": owner, "extra_groups": []}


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
    return configured(image)


def configured(image: Image) -> Image:
    """Return the files with only the simulation's settings. Others could name real folders."""
    settings = catalog.settings(version_of(image)).encode()
    return {**image, "postgresql.conf": settings, "postgresql.auto.conf": b"", catalog.CLOCK_FILE: b""}


class Server:
    """Holds a running server. `log` is the descriptor from which its log can be read."""

    def __init__(self, folder: Folder, program: subprocess.Popen[bytes], clock: int) -> None:
        assert program.stderr is not None
        self.log = program.stderr.fileno()
        self.address = f"{folder.path}/.s.PGSQL.5432"
        self._folder = folder
        self._program = program
        self._clock = clock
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
