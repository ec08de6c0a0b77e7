"""Lays the simulated disk of a host over the real files.

A path in `data_dir` is always simulated, and its *name* on the disk is relative. Any other path is
real until the host changes it. The disk then *adopts* it, with a durable copy of the real file, and
its name is the absolute path without symbolic links. Adoption is for one path, so a directory can
have both real and simulated entries. A path is adopted only if `copy_on_write` allows it, or if it
is a new SQLite database, or no existing file and in the temporary folder.

A path that `allow_real` names is always real.

The mark of an adopted path is a hidden, durable entry on the disk itself. So a removed file stays
hidden after a crash, and what a dead process still adopts does not reach the next one.
"""

import errno
import os
import posixpath
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn

from quorker_core.errors import InvalidInput
from quorker_sim.programs.disk import reads
from quorker_sim.programs.disk.sqlite_syncs import UnsyncedCommits
from quorker_sim.programs.processes.process import here, refuse
from quorker_transport.machine import REAL, running_on

ROOT: Final = "/"
LINKS_MAX: Final = 40  # as on Linux
PATH_BYTES_MAX: Final = 1024  # of macOS
HIDDEN: Final = "\0"  # No path can contain it.


@dataclass(slots=True, eq=False)
class Inode:
    """Holds what the disk knows about a file apart from its name and contents. A crash keeps it."""

    number: int
    changed_ns: int
    mode: int
    is_database: bool = False
    commits: UnsyncedCommits | None = None  # of a database whose commits a loss of power may undo
    locks: list[Any] = field(default_factory=list[Any])


def inode_of(name: str) -> Inode:
    process = here()
    if name not in process.inodes:
        number = process.start_number << 32 | next(process.numbers)
        process.inodes[name] = Inode(
            number, process.time_ns(), 0o755 if process.files.is_directory(name) else 0o644
        )
    inode: Inode = process.inodes[name]
    return inode


def fail(number: int, name: str) -> NoReturn:
    raise OSError(number, os.strerror(number), posixpath.join(here().data_dir, name))


# ---------------------------------------------------------------------- names


def name_of(path: Any, *, follows_link: bool = True) -> str:
    """Return the name that a path has on the simulated disk, or would have after its adoption."""
    if not (text := os.fsdecode(path)):
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    if HIDDEN in text:
        raise ValueError("embedded null byte")
    name = _relative(os.path.abspath(text))
    return _relative(_resolved(text, follows_link)) if name.startswith(ROOT) else name


def simulated_name(path: Any, *, follows_link: bool = True) -> str | None:
    """Return the name of a simulated path, or None if the host sees the real one."""
    if isinstance(path, int):
        return None
    if here().files.is_directory(ROOT):
        name = name_of(path, follows_link=follows_link)
    else:  # Nothing is adopted, so links need no look.
        name = _relative(os.path.abspath(os.fsdecode(path)))
    return name if is_simulated(name) and not stays_real(path) else None


def stays_real(path: Any) -> bool:
    """Return whether `allow_real` names this path."""
    allowed = here().allow_real
    if not allowed.paths:
        return False
    with running_on(REAL):
        return allowed.allows_path(os.fsdecode(path))


def is_simulated(name: str) -> bool:
    return not name.startswith(ROOT) or bool(here().files.is_directory(_mark_of(name)))


def _mark_of(name: str) -> str:
    return name.replace("/", HIDDEN)


def _relative(whole: str) -> str:
    prefix = posixpath.join(here().data_dir, "")
    return whole[len(prefix) :] if f"{whole}/".startswith(prefix) else whole


def _resolved(path: str, follows_link: bool) -> str:
    """Act like `realpath`, but ignore the links that the host has removed or replaced."""
    whole = ROOT if path.startswith(ROOT) else os.getcwd()
    links = 0
    parts = [*filter(None, path.split("/"))]
    while parts:
        if parts[0] == os.pardir and not _is_directory(_relative(whole)):
            fail(errno.ENOENT, whole)
        step = posixpath.normpath(posixpath.join(whole, parts.pop(0)))
        may_be_link = (parts or follows_link) and not is_simulated(_relative(step))
        if not may_be_link or (target := _target_of_link(step)) is None:
            whole = step
            continue
        if (links := links + 1) > LINKS_MAX:
            fail(errno.ELOOP, step)
        parts[:0] = filter(None, target.split("/"))
        whole = ROOT if target.startswith(ROOT) else whole
    return whole


def _is_directory(name: str) -> bool:
    return here().files.is_directory(name) or real_kind(name) == stat.S_IFDIR


def _target_of_link(path: str) -> str | None:
    reads.report("os.readlink", (path,))
    with running_on(REAL), suppress(OSError):
        return os.readlink(path)
    return None


def real_path_of(number: int) -> str:
    """Return the path of a real descriptor."""
    with running_on(REAL):
        os.fstat(number)  # raises the usual error
        if sys.platform == "darwin":
            fcntl = import_module("fcntl")
            return os.fsdecode(fcntl.fcntl(number, fcntl.F_GETPATH, bytes(PATH_BYTES_MAX)).rstrip(b"\0"))
        return os.readlink(f"/proc/self/fd/{number}")


def real_status(name: str) -> os.stat_result | None:
    """Return the status of the real file, if the host sees one under this name."""
    if not is_simulated(name):
        reads.report("os.lstat", (name,))
        with running_on(REAL), suppress(FileNotFoundError, NotADirectoryError):
            return os.lstat(name)
    return None


def real_kind(name: str) -> int:
    """Return a constant such as `S_IFDIR` for a real file that the host sees, and otherwise 0."""
    return 0 if (status := real_status(name)) is None else stat.S_IFMT(status.st_mode)


def entries(directory: str) -> set[str]:
    """Return the simulated and the real entries of a directory of the disk."""
    found = (name for name in here().files.paths() if name != ROOT and not name.startswith(HIDDEN))
    own = {posixpath.basename(name) for name in found if posixpath.dirname(name) == directory}
    with running_on(REAL):
        is_real = directory.startswith(ROOT) and os.path.isdir(directory) and not os.path.islink(directory)
        real = os.listdir(directory) if is_real else []
    return own | {each for each in real if not is_simulated(posixpath.join(directory, each))}


# ---------------------------------------------------------------------- adoption


def checked_paths(given: Sequence[str | Path]) -> tuple[str, ...]:
    """Return the user's `copy_on_write` as real paths. Raises `InvalidInput`."""
    paths: Sequence[Any] = given if type(given) in (list, tuple) else [None]
    if not all(isinstance(each, str | Path) and os.path.exists(each) for each in paths):
        raise InvalidInput(
            f'copy_on_write is {given!r}: pass a list of folders or files that exist, such as ["logs"]; '
            "create a missing folder first"
        )
    return tuple(os.path.realpath(each) for each in given)


def _require_consent(name: str, kind: int) -> None:
    """Refuse by default, because a library could repeat the change after the run, or clean up the
    real folder. `kind` is that of the real file."""
    host = here().host
    folders = host.copy_on_write if kind not in (0, stat.S_IFDIR) else (*host.copy_on_write, host.temporary)
    if not any(map(Path(name).is_relative_to, folders)):
        with running_on(REAL):
            option = f"copy_on_write=[{str(next(filter(Path.is_dir, Path(name).parents), ROOT))!r}]"
        risk = "a library can still clean up there at the exit, unless it is in `own_packages`"
        remedy = f"to let it change a copy, pass {option} to Programs; {risk}"
        if host.is_without_hosts:
            remedy = f"write in {host.data_dir} or the temporary folder, which are simulated"
        refuse(
            f"would change the real file {name!r}",
            f"{remedy}. To change the real one, name it in `allow_real`",
        )


def adopt(name: str, *, needs_consent: bool = True) -> str:
    """Move a path to the simulated disk before a change, and return its name."""
    files = here().files
    if is_simulated(name):
        return name
    if needs_consent and (kind := real_kind(name)) in (0, stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK):
        _require_consent(name, kind)
    _add_directory(posixpath.dirname(name))
    if (status := real_status(name)) is not None:
        files.add_durably(name, _real_contents(name, stat.S_IFMT(status.st_mode)))
        inode = inode_of(name)
        inode.changed_ns = status.st_mtime_ns
        inode.mode = stat.S_IMODE(status.st_mode)
    elif real_kind(posixpath.dirname(name)) == stat.S_IFREG:
        fail(errno.ENOTDIR, name)
    files.add_durably(_mark_of(name), None)
    return name


def _add_directory(name: str) -> None:
    """Give a real directory a place on the disk for its simulated entries."""
    if here().files.is_directory(name) is None:
        if name != ROOT:
            _add_directory(posixpath.dirname(name))
        if real_kind(name) == stat.S_IFDIR:
            here().files.add_durably(name, None)


def _real_contents(name: str, kind: int) -> bytes | None:
    if kind == stat.S_IFDIR:
        return None
    if kind == stat.S_IFLNK:  # It is about to be removed or replaced.
        return b""
    if kind != stat.S_IFREG:
        refuse(f"changes the real device, pipe or socket {name!r}", "use a plain file in the simulation")
    with running_on(REAL):
        return Path(name).read_bytes()


def contents_of(name: str) -> bytes | None:
    """Return the bytes of a file as the host sees it, or None if there is no such file."""
    files = here().files
    if real_kind(name) == stat.S_IFREG:
        return _real_contents(name, stat.S_IFREG)
    if files.is_directory(name) is not False:
        return None
    handle = files.open(name)
    return files.pread(handle, files.size(handle), 0)
