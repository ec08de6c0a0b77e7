"""Puts the files of each host on its simulated disk, behind `open` and the functions of `os`.

As on ext4 and XFS, `fsync` of a new file also makes its name durable. A rename or a removal needs
an `fsync` of the directory. `overlay` decides which paths are simulated, and which are still real.

Other threads may run before each call. A buffered file lets them run before it takes its own lock,
which is in C, and which another thread could not wait for in simulated time.
"""

import dbm.dumb
import errno
import io
import math
import os
import posixpath
import socket
import stat
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from typing import Any, Final, NoReturn
from zlib import crc32

from quorker.isolation.effects import CHANGING, STREAMS
from quorker_core.disk.filesystem import SECTOR_BYTES, DiskFull
from quorker_sim.cases.faults import Step
from quorker_sim.programs.disk import file_locks, finalizers, overlay, reads, terminal
from quorker_sim.programs.disk.overlay import ROOT, Inode, fail, inode_of, simulated_name
from quorker_sim.programs.network.message_words import shown
from quorker_sim.programs.network.tcp import error_of
from quorker_sim.programs.processes.helper_commands import WITHOUT_FORK
from quorker_sim.programs.processes.memory import STDERR, STDOUT
from quorker_sim.programs.processes.pipes import PipeEnd
from quorker_sim.programs.processes.process import FIRST_DESCRIPTOR, here, refuse
from quorker_sim.programs.processes.process_ids import id_of, real_path
from quorker_sim.programs.threading.switching import crash_point, die, pause
from quorker_sim.stack_engine.repairs import RESTART_SECONDS
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import EventKind, FileChange
from quorker_sim.stories.trace import What
from quorker_sim.world.randomness import key
from quorker_sim.world.units import SECOND

FLAGS: Final = {
    "r": 0,
    "w": os.O_CREAT | os.O_TRUNC,
    "a": os.O_CREAT | os.O_APPEND,
    "x": os.O_CREAT | os.O_EXCL,
}
SYNCING: Final[int] = getattr(os, "O_DSYNC", 0)  # O_SYNC includes this bit
NAMELESS: Final[int] = getattr(os, "O_TMPFILE", -1)
UMASK: Final = 0o022
GET_INHERITANCE = 1
SET_INHERITANCE = 2
GET_FLAGS = 3
SET_FLAGS = 4
FULL_SYNC: Final = 51  # `F_FULLFSYNC` of macOS
DISK_BYTES: Final = 100 << 30
BLOCK_BYTES: Final = 8 * SECTOR_BYTES
INODES: Final = 1 << 24
LINKS: Final = {"link": "hard", "symlink": "symbolic"}
FOLLOWING_LINKS: Final = ("open", "truncate", "chmod", "chown", "utime", "setxattr", "removexattr")


def _require_parent(name: str) -> None:
    if not (found := here().files.is_directory(posixpath.dirname(name))):
        fail(errno.ENOENT if found is None else errno.ENOTDIR, name)


def _require(name: str, *, is_directory: bool) -> None:
    found = here().files.is_directory(name)
    if found is None:
        fail(errno.ENOENT, name)
    if found is not is_directory:
        fail(errno.EISDIR if found else errno.ENOTDIR, name)


def _refuse_database(act: str, name: str) -> None:
    if inode_of(name).is_database:
        refuse(f"{act} the SQLite database {name}", "only SQLite has its contents; use Connection.backup")


def reserve_for_sqlite(name: str, *, creates: bool) -> bool:
    """Give a database a durable file, and return whether SQLite has not used that file yet."""
    if creates:
        overlay.adopt(name, needs_consent=False)
    opened = Descriptor(name, os.O_RDWR | os.O_CREAT * creates)
    opened.discard()
    is_new = not opened.inode.is_database
    opened.inode.is_database = True
    _save_name(name)
    return is_new


def _save_name(name: str) -> None:
    while name and not here().files.has_durable_name(name):
        here().files.fsync_dir(name := name.rpartition("/")[0])


class Descriptor:
    """Holds an open file or directory. It ignores the writes of a dead process."""

    def __init__(self, name: str, flags: int) -> None:
        process = self._process = here()
        self._files = process.files
        self._name = name
        self._flags = flags
        self._position = 0
        found = self._files.is_directory(name)
        if found is None and flags & os.O_CREAT:
            _require_parent(name)
            self._files.close(self._files.create(name))
        elif flags & os.O_EXCL:
            fail(errno.EEXIST, name)
        elif not found or flags & CHANGING:
            _require(name, is_directory=False)
        self._handle = None if found else self._files.open(name)
        self.inode = inode_of(name)
        self.name = name
        if flags & os.O_TRUNC:
            _refuse_database("truncates", name)
            self.ftruncate(0)
        self.number = next(process.numbers)
        process.descriptors[self.number] = self

    def _file(self, forbidden: int = -1) -> int:
        if self._handle is None or self._flags & (os.O_WRONLY | os.O_RDWR) == forbidden:
            fail(errno.EISDIR if self._handle is None else errno.EBADF, self._name)
        return self._handle

    def pread(self, size: int, offset: int) -> bytes:
        if self.inode.is_database:
            _refuse_database("reads", self._name)
        return self._files.pread(self._file(os.O_WRONLY), size, offset)

    def read(self, size: int) -> bytes:
        data = self.pread(size, self._position)
        self._position += len(data)
        return data

    def readinto(self, buffer: Any) -> int:
        view = memoryview(buffer).cast("B")
        data = self.read(len(view))
        view[: len(data)] = data
        return len(data)

    def pwrite(self, data: Any, offset: int) -> int:
        process = self._process
        handle = self._file(os.O_RDONLY)
        content = bytes(data)
        if content and not process.is_dead:
            if self.inode.is_database:
                _refuse_database("writes", self._name)
            self.inode.changed_ns = process.time_ns()
            crash_point(process, Step.BEFORE_WRITE)
            try:
                self._files.pwrite(handle, content, offset)
            except DiskFull:
                process.has_disk_error = True
                process.restart_seconds = RESTART_SECONDS
                raise error_of(errno.ENOSPC) from None
            process.world.trace.record(process.world.now_ns(), What.DURABLE, 0, offset, crc32(content))
            self._tell_write(f"writes {shown(content)} to {self._name}")
            if self._flags & SYNCING:
                self.fsync()
        return len(content)

    def write(self, data: Any) -> int:
        offset = self._files.size(self._file()) if self._flags & os.O_APPEND else self._position
        self._position = offset + self.pwrite(data, offset)
        return self._position - offset

    def lseek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        position = offset + (0, self._position, self._files.size(self._file()))[whence]
        if position < 0:
            fail(errno.EINVAL, self._name)
        self._position = position
        return position

    def ftruncate(self, size: int) -> None:
        if not self._process.is_dead and size != self._files.size(self._file(os.O_RDONLY)):
            self._files.truncate(self._file(), size)
            self.inode.changed_ns = self._process.time_ns()
            self._tell_write(f"truncates {self._name} to {size} bytes")

    def _tell_write(self, words: str) -> None:
        self._process.note(EventKind.PERSIST, FileChange(words, self._name, f"{words}, and syncs it"))

    def fstat(self) -> os.stat_result:
        return _status(None if self._handle is None else self._files.size(self._handle), self.inode)

    def fsync(self) -> None:
        """Make the file durable. A planned crash may strike just before or after that."""
        process = self._process
        crash_point(process, Step.BEFORE_SYNC)
        if strike := process.before_call.pop("fdatasync", None):
            in_loop(strike)
        if process.is_dead:
            die()
        name = self._name
        if self._handle is None:
            self._files.fsync_dir(name.removesuffix(ROOT))
        else:
            self._files.fdatasync(self._handle)
        if self.inode.commits is not None:
            self.inode.commits.on_sync()
        _save_name(name)
        path = self._name or str(process.data_dir)
        process.note(EventKind.DURABLE, FileChange(f"syncs {path}", path))
        crash_point(process, Step.AFTER_SYNC)

    fdatasync = fsync

    def lockf(self, operation: int, length: int = 0, start: int = 0, whence: int = os.SEEK_SET) -> None:
        start += (0, self._position, self.fstat().st_size)[whence]
        span = sorted((start, start + length if length else math.inf))
        file_locks.apply(
            self.inode, file_locks.FileLock("lockf", self._process, self._process, operation, *span)
        )

    def flock(self, operation: int) -> None:
        file_locks.apply(self.inode, file_locks.FileLock("flock", self._process, self, operation))

    def fchmod(self, mode: int) -> None:
        self.inode.mode = stat.S_IMODE(mode)

    def fchown(self, *_: int) -> None:
        """Do nothing, because the simulated disk has no owners."""

    def posix_fallocate(self, offset: int, size: int) -> None:
        self.ftruncate(max(offset + size, self._files.size(self._file())))

    def close(self) -> None:
        self._process.descriptors.pop(self.number, None)
        file_locks.release(self.inode, self, self._process)

    def discard(self) -> None:
        """Close a descriptor that the program has not seen, and keep its locks from `lockf`."""
        del self._process.descriptors[self.number]
        file_locks.release(self.inode, self)


class _RawFile(io.RawIOBase):
    is_buffered = False

    def __init__(self, descriptor: Descriptor | PipeEnd, name: Any, mode: str, closes: bool) -> None:
        self._descriptor = descriptor
        self.name = name
        self.mode = mode
        self._closes = closes

    def fileno(self) -> int:
        return self._descriptor.number

    def readable(self) -> bool:
        return "r" in self.mode or "+" in self.mode

    def writable(self) -> bool:
        return "r" not in self.mode or "+" in self.mode

    def seekable(self) -> bool:
        return isinstance(self._descriptor, Descriptor)

    def readinto(self, buffer: Any, /) -> int | None:
        return self._transfer(self._descriptor.readinto, buffer)

    def write(self, data: Any, /) -> int | None:
        return self._transfer(self._descriptor.write, data)

    def _transfer(self, call: Callable[[Any], int], data: Any) -> int | None:
        if not self.is_buffered:
            pause()
        try:
            return call(data)
        except BlockingIOError:  # of a pipe
            return None

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._descriptor.lseek(offset, whence)

    def truncate(self, size: int | None = None, /) -> int:
        if isinstance(self._descriptor, PipeEnd):
            raise error_of(errno.EINVAL)
        self._descriptor.ftruncate(size := self.tell() if size is None else size)
        return size

    def close(self) -> None:
        if self._closes:
            self._descriptor.close()
        super().close()


def _pausing(kind: type) -> type:
    """Return a subclass of a buffered file that lets other threads run before it reads or
    flushes."""

    def method(name: str) -> Callable[..., Any]:
        def call(file: Any, /, *args: Any) -> Any:
            pause()
            return getattr(kind, name)(file, *args)

        return call

    return type(
        kind.__name__, (kind,), {name: method(name) for name in ("read", "read1", "readline", "flush")}
    )


_BUFFERED: Final = {
    os.O_RDWR: _pausing(io.BufferedRandom),
    os.O_RDONLY: _pausing(io.BufferedReader),
    os.O_WRONLY: _pausing(io.BufferedWriter),
}


def _access_of(mode: str) -> int:
    if "+" in mode:
        return os.O_RDWR
    return os.O_RDONLY if "r" in mode else os.O_WRONLY


# ---------------------------------------------------------------------- the replacements


def open_file(
    real: Any,
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Any = None,
) -> Any:
    """Replace `open`."""
    flags = _access_of(mode) | sum(bits for letter, bits in FLAGS.items() if letter in mode)
    if isinstance(file, int):
        number = file
    elif opener or flags & CHANGING or _is_simulated(file):
        open_path: Any = opener or partial(os.open, mode=0o666)
        number = open_path(os.fspath(file), flags)
    else:
        return real(real_path(file), mode, buffering, encoding, errors, newline, closefd)
    if not _is_simulated(number):
        return real(file, mode, buffering, encoding, errors, newline, closefd, lambda *_: number)  # pyright: ignore[reportUnknownLambdaType]
    raw = _RawFile(_descriptor(number), file if isinstance(file, int) else os.fspath(file), mode, closefd)
    if raw.seekable():
        raw.seek(0, os.SEEK_END if "a" in mode else os.SEEK_CUR)
    if buffering == 0:
        return raw
    raw.is_buffered = True
    buffered = _BUFFERED[_access_of(mode)](raw, buffering if buffering > 1 else 16 * SECTOR_BYTES)
    if "b" in mode:
        return buffered
    text: Any = io.TextIOWrapper(buffered, encoding or "utf-8", errors, newline, buffering == 1)
    text.mode = mode
    return text


def open_raw(real: Any, file: Any, mode: str = "r", closefd: bool = True, opener: Any = None) -> Any:
    """Replace `io.FileIO`."""

    def open_real(*args: object) -> Any:
        return real(file, mode, *args[6:])  # `closefd` and `opener`

    return open_file(open_real, file, mode, 0, closefd=closefd, opener=opener)


def open_dbm(real: Any, file: Any, flag: str = "r", *args: Any) -> Any:
    """Replace `dbm.open`. Only the kind that is written in Python reaches the simulated disk."""
    is_dumb = _is_simulated(file) or flag == "n" or (flag == "c" and dbm.whichdb(file) is None)
    return dbm.dumb.open(file, flag, *args) if is_dumb else real(file, flag, *args)


def open_dbm_in_c(real: Any, file: Any, flag: str = "r", *args: Any) -> Any:
    if _is_simulated(file) or not flag.startswith("r"):
        refuse(
            f"opens {os.fsdecode(file)!r} with a dbm in C, which uses real files",
            "use dbm.open with a new file",
        )
    return real(file, flag, *args)


def map_file(real: Any, fileno: int, *args: Any, **named: Any) -> Any:
    """Replace `mmap.mmap`."""
    if _is_simulated(fileno):
        remedy = f"the simulated disk cannot do that; read and write it. {WITHOUT_FORK}"
        if "PROMETHEUS_MULTIPROC_DIR" in map(str.upper, os.environ):
            remedy = f"for prometheus_client, do not set PROMETHEUS_MULTIPROC_DIR; {remedy}"
        refuse("maps a file into memory with mmap", remedy)
    return real(fileno, *args, **named)


def _is_simulated(file: Any) -> bool:
    return file >= FIRST_DESCRIPTOR if isinstance(file, int) else simulated_name(file) is not None


def _descriptor(number: int) -> Descriptor | PipeEnd:
    found = here().descriptors.get(number)
    if not isinstance(found, Descriptor | PipeEnd):
        raise error_of(errno.EBADF)
    return found


def _mixed_directory(path: Any) -> str | None:
    """Return the name of a directory that has a place on the disk, and perhaps real entries too."""
    files = here().files
    name = overlay.name_of(_whole_path(path, None)) if files.is_directory(ROOT) else ROOT
    return name if files.is_directory(name) else None


def _on_real_descriptor(method: str, real: Any, number: int, *args: Any) -> Any:
    """Let a change through the descriptor of a real file or directory reach the simulated disk,
    and the output of a named program the story."""
    if method == "write" and number in (STDOUT, STDERR) and here().memory is not None:
        here().on_print((data := bytes(memoryview(*args))).decode(errors="replace"))
        return len(data)
    if method in ("read", "readinto"):
        reads.report("os.read", (number,))
    if method == "ioctl" and terminal.is_real_terminal(number):
        terminal.fail_for_standard_stream(number)
    if method in ("fchmod", "fchown"):
        return getattr(os, method.removeprefix("f"))(overlay.real_path_of(number), *args)
    if method in ("fsync", "fdatasync") and (name := _mixed_directory(number)) is not None:
        pause()
        opened = Descriptor(name, os.O_RDONLY)
        opened.discard()
        return opened.fsync()
    return real(number, *args)


def _on_descriptor(method: str, real: Any, file: Any, *args: Any) -> Any:
    number = file if isinstance(file, int) else file.fileno()
    if not _is_simulated(number):
        return _on_real_descriptor(method, real, number, *args)
    pause()
    if not hasattr(PipeEnd if isinstance(here().descriptors.get(number), PipeEnd) else Descriptor, method):
        refuse(
            f"calls {method} for a simulated file, pipe or socket",
            "the simulation lacks it; use plain reads and writes",
        )
    return getattr(_descriptor(number), method)(*args)


def _control(real: Any, file: Any, command: int, flags: Any = 0, /) -> Any:
    """Replace `fcntl.fcntl`, with which some servers make a socket non-blocking, and with which
    programs sync on macOS."""
    found = here().descriptors.get(file if isinstance(file, int) else file.fileno())
    if found is not None and command == FULL_SYNC:
        return _on_descriptor("fsync", real, file) or 0
    if found is not None and command in (GET_INHERITANCE, SET_INHERITANCE):
        return 0
    if not isinstance(found, socket.socket | PipeEnd) or command not in (GET_FLAGS, SET_FLAGS):
        return _on_descriptor("fcntl", real, file, command, flags)
    if command == SET_FLAGS:
        found.setblocking(not flags & os.O_NONBLOCK)
        return 0
    return os.O_RDWR if found.getblocking() else os.O_RDWR | os.O_NONBLOCK


def _whole_path(path: Any, directory: int | None) -> Any:
    """Return the path of a descriptor, or of a name in a `dir_fd`."""
    if not isinstance(path, int):
        return path if directory is None else os.path.join(_whole_path(directory, None), os.fsdecode(path))
    if _is_simulated(path):
        if isinstance(found := _descriptor(path), PipeEnd):
            raise error_of(errno.ENOTDIR)
        return os.path.join(here().data_dir, found.name)
    return overlay.real_path_of(path)


def _reading(act: Any, real: Any, path: Any = ".", *args: Any, **named: Any) -> Any:
    """Call `act` with the name of a simulated file, or the real function for another file."""
    if act is _stat and isinstance(path, int):
        return _on_descriptor("fstat", real, path)
    whole = _whole_path("." if path is None else path, directory := named.pop("dir_fd", None))
    follows_link = named.get("follow_symlinks", real.__name__ not in ("lstat", "readlink"))
    name = simulated_name(whole, follows_link=follows_link)
    if name is None and act is _listdir:
        name = _mixed_directory(whole)
    if name is None:
        reads.report(f"os.{real.__name__}", (whole,))
        return real(real_path(path) if directory is None else whole, *args, **named)
    _require_support(act, real)
    if act is _open or not name.startswith(ROOT):  # Caches look at real paths only in the first run.
        pause()
    found = act(name, *args, **named)
    return [*map(os.fsencode, found)] if act is _listdir and isinstance(path, bytes) else found


def _changing(act: Any, real: Any, path: Any = None, *args: Any, **named: Any) -> Any:
    """Call `act` with the name of a file that the disk has adopted. Only for a file in
    `allow_real` is the real function called, and the guard then checks its other paths."""
    _require_support(act, real)
    whole = _whole_path(named.pop("src", path), named.get("dir_fd", named.get("src_dir_fd")))
    if overlay.stays_real(whole):
        return real(whole, *args, **{key: named[key] for key in named.keys() - {"dir_fd", "src_dir_fd"}})
    pause()
    name = overlay.name_of(whole, follows_link=named.get("follow_symlinks", real.__name__ in FOLLOWING_LINKS))
    if name == terminal.TERMINAL and act is _open:
        terminal.fail_to_open(whole)
    kind = overlay.real_kind(name)
    if kind and act is _mkdir:
        fail(errno.EEXIST, name)
    if kind == stat.S_IFDIR and act in (_open, _remove, _truncate):
        fail(errno.EISDIR, name)
    if kind == stat.S_IFLNK and act is not _remove:
        refuse(f"calls os.{real.__name__} for the link {name}", "the simulated disk can only remove links")
    return act(overlay.adopt(name), *args, **named)


def _require_support(act: object, real: Any) -> None:
    if kind := LINKS.get(real.__name__):
        remedy = "the simulated disk has no links; use os.replace to switch files, or O_EXCL to take a lock"
        refuse(f"calls os.{real.__name__} to make a {kind} link", remedy)
    if act is None:
        refuse(f"calls os.{real.__name__}, which the simulated disk lacks", "use plain files and directories")


def _open_path(real: Any, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> Any:
    """Replace `os.open`."""
    if flags & NAMELESS == NAMELESS:  # `tempfile` then uses a name.
        pause()
        raise error_of(errno.EOPNOTSUPP)
    if os.fsdecode(path) in STREAMS:
        return real(path, flags, mode)
    return (_changing if flags & CHANGING else _reading)(_open, real, path, flags, mode, dir_fd=dir_fd)


def _open(name: str, flags: int, mode: int, **_: object) -> int:
    is_new = here().files.is_directory(name) is None
    opened = Descriptor(name, flags)
    if is_new:
        opened.fchmod(mode & ~UMASK)
    finalizers.note_constructors()
    return opened.number


def _status(size: int | None, inode: Inode) -> os.stat_result:
    mode = (stat.S_IFDIR if size is None else stat.S_IFREG) | inode.mode
    ns = inode.changed_ns
    times = {
        f"st_{each}time{unit}": value for each in "amc" for unit, value in (("", ns / SECOND), ("_ns", ns))
    }
    fields = (mode, inode.number, 0, 1, os.geteuid(), os.getegid(), size or 0, *[ns // SECOND] * 3)
    return os.stat_result(fields, {**times, "st_blksize": BLOCK_BYTES})


def _stat(name: str, **_: object) -> os.stat_result:
    opened = Descriptor(name, os.O_RDONLY)
    opened.discard()
    return opened.fstat()


def _statvfs(_: object, path: Any) -> os.statvfs_result:
    """Describe the host's disk, for any path that exists. The fault `file-full` takes its space."""
    os.stat(path)
    files = here().files
    free = max(min(files.capacity, DISK_BYTES) - files.used_bytes, 0) // BLOCK_BYTES
    blocks = DISK_BYTES // BLOCK_BYTES
    return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, blocks, free, free, INODES, INODES, INODES, 0, 255))


def _sync(_: object) -> None:
    """Replace `os.sync`. The real one reports no errors, so no fault makes it fail."""
    process = here()
    pause()
    crash_point(process, Step.BEFORE_SYNC)
    if process.is_dead:
        die()
    process.files.sync_all()
    for inode in process.inodes.values():
        if inode.commits is not None:
            inode.commits.on_sync()
    process.note(EventKind.DURABLE, "syncs all files")
    crash_point(process, Step.AFTER_SYNC)


def _listdir(name: str) -> list[str]:
    """Return the names in an order that the seed decides, as real disks do by a hash."""
    _require(name, is_directory=True)
    seed = here().world.case.seed
    return sorted(overlay.entries(name), key=lambda each: key(seed, "listdir", each))


class _Entry:
    """Replaces `os.DirEntry`."""

    def __init__(self, directory: str | int, name: str) -> None:
        self.name = name
        self.path = name if isinstance(directory, int) else os.path.join(directory, name)
        self._whole = os.path.join(_whole_path(directory, None), name)

    def __fspath__(self) -> str:
        return self.path

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self._whole, follow_symlinks=follow_symlinks)

    def inode(self) -> int:
        return self.stat(follow_symlinks=False).st_ino

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return (follow_symlinks or not self.is_symlink()) and os.path.isdir(self._whole)

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return (follow_symlinks or not self.is_symlink()) and os.path.isfile(self._whole)

    def is_symlink(self) -> bool:
        return overlay.real_kind(overlay.name_of(self._whole, follows_link=False)) == stat.S_IFLNK

    def is_junction(self) -> bool:
        return False


class _Entries(nullcontext[Iterator[_Entry]]):
    """Replaces the result of `os.scandir`."""

    def __iter__(self) -> Iterator[_Entry]:
        return self.enter_result

    def __next__(self) -> _Entry:
        return next(self.enter_result)

    def close(self) -> None: ...


def _scandir(real: Any, path: Any = ".") -> Any:
    path = "." if path is None else path
    if not _is_simulated(path) and _mixed_directory(path) is None:
        if reads.observers:  # The audit event of a descriptor has no path.
            reads.report("os.scandir", (_whole_path(path, None),))
        return real(real_path(path))
    directory = path if isinstance(path, int) else os.fsdecode(path)
    return _Entries(iter([_Entry(directory, name) for name in os.listdir(directory)]))


def _chdir(real: Any, path: Any) -> None:
    """Change the real current directory until the run ends."""
    before = os.getcwd()
    path = _whole_path(path, None)
    try:
        real(path)
    except OSError:
        if _is_simulated(path) and os.path.isdir(path):
            refuse(
                f"calls os.chdir into {os.fsdecode(path)}, which only the simulated disk has,",
                "use absolute paths",
            )
        raise
    here().memories.undo.callback(real, before)


def _mkdir(name: str, mode: int = 0o777, **_: object) -> None:
    if here().files.is_directory(name) is not None:
        fail(errno.EEXIST, name)
    _require_parent(name)
    here().files.mkdir(name)
    if mode != 0o777:
        inode_of(name).mode = mode & ~UMASK


def _remove(name: str, *, is_directory: bool = False, **_: object) -> None:
    _require(name, is_directory=is_directory)
    if is_directory and (_listdir(name) or not name):
        fail(errno.ENOTEMPTY, name)
    here().files.unlink(name)
    here().inodes.pop(name, None)
    here().note(EventKind.PERSIST, f"removes {name}")


def _rename(source: str, dst: Any, dst_dir_fd: int | None = None, **_: object) -> None:
    files = here().files
    if not files.is_directory(source):
        _require(source, is_directory=False)
    whole = _whole_path(dst, dst_dir_fd)
    if overlay.stays_real(whole):
        fail(errno.EXDEV, source)
    target = overlay.adopt(overlay.name_of(whole, follows_link=False))
    if files.is_directory(source) or files.is_directory(target):
        refuse(f"renames {source} to {os.fsdecode(dst)!r}", "the simulated disk cannot rename directories")
    _require_parent(target)
    if source != target:
        _refuse_database("renames", source)
        files.rename(source, target)
        here().inodes[target] = here().inodes.pop(source)
        here().note(EventKind.PERSIST, f"renames {source} to {target}")


def swap(one: str, other: str) -> bool:
    """Exchange two files without a pause, as `renameat2` does. Return False if they stay real."""
    if overlay.stays_real(one) and overlay.stays_real(other):
        return False
    pause()
    first, second = (overlay.adopt(overlay.name_of(each, follows_link=False)) for each in (one, other))
    for name in (first, second):
        _require(name, is_directory=False)
    process = here()
    aside = f"{first}.swapped"
    for source, target in ((first, aside), (second, first), (aside, second)):
        process.files.rename(source, target)
    process.inodes[first], process.inodes[second] = inode_of(second), inode_of(first)
    process.note(EventKind.PERSIST, f"swaps {first} and {second}")
    return True


def _truncate(name: str, length: int) -> None:
    opened = Descriptor(name, os.O_WRONLY)
    opened.ftruncate(length)
    opened.discard()


def _access(real: Any, /, *args: Any, **named: Any) -> Any:
    try:
        return _reading(_exists, real, *args, **named)
    except OSError:
        return False


def _exists(name: str, *_: object, **__: object) -> bool:
    return here().files.is_directory(name) is not None


def _chmod(name: str, mode: int, **_: object) -> None:
    _stat(name)
    inode_of(name).mode = stat.S_IMODE(mode)


def _utime(name: str, times: Any = None, *, ns: Any = None, **_: object) -> None:
    _stat(name)
    if ns:
        changed_ns = ns[1]
    elif times:
        changed_ns = round(times[1] * SECOND)
    else:
        changed_ns = here().time_ns()
    inode_of(name).changed_ns = changed_ns


def _nothing(name: str, *_: object, **__: object) -> list[str]:
    """Only check that the file exists. The simulated disk has no owners or extended attributes."""
    _stat(name)
    return []


def _unsupported(name: str, *_: object, **__: object) -> NoReturn:
    fail(errno.ENOTSUP, name)


def _no_link(name: str, **_: object) -> NoReturn:
    _stat(name)
    fail(errno.EINVAL, name)


def _readlink(real: Any, path: Any, **named: Any) -> Any:
    target = _reading(_no_link, real, path, **named)
    if os.fsdecode(path) != "/proc/self":
        return target
    pid = str(id_of(here()))
    return pid.encode() if isinstance(target, bytes) else pid


_OF_DESCRIPTORS: Final = (
    "read readinto write pread pwrite lseek ftruncate fstat fsync fdatasync close fchmod fchown posix_fallocate "
    "dup dup2 readv writev preadv pwritev fchdir"  # These are refused, except `dup`, `readv` and `writev` for a pipe.
)
_READING: Final[dict[str, Any]] = {
    "stat": _stat,
    "lstat": _stat,
    "listdir": _listdir,
    "listxattr": _nothing,
    "getxattr": None,
}
_WRITING: Final[dict[str, Any]] = {
    "mkdir": _mkdir,
    "rmdir": partial(_remove, is_directory=True),
    "truncate": _truncate,
    "remove": _remove,
    "unlink": _remove,
    "rename": _rename,
    "replace": _rename,
    "chmod": _chmod,
    "utime": _utime,
    **dict.fromkeys(("chown", "lchown", "chflags"), _nothing),
    **dict.fromkeys((*LINKS, "mkfifo", "mknod")),
    **dict.fromkeys(("setxattr", "removexattr"), _unsupported),
}
OF_OS: Final[dict[str, Callable[..., Any]]] = {
    **{name: partial(_on_descriptor, name) for name in _OF_DESCRIPTORS.split()},
    **{name: partial(_reading, act) for name, act in _READING.items()},
    **{name: partial(_changing, act) for name, act in _WRITING.items()},
    "open": _open_path,
    "access": _access,
    "readlink": _readlink,
    "scandir": _scandir,
    "chdir": _chdir,
    "sync": _sync,
    **dict.fromkeys(("statvfs", "fstatvfs"), _statvfs),
}
"""Holds the replacements of the functions of `os`. Each gets the real function first."""
OF_FCNTL: Final[dict[str, Callable[..., Any]]] = {
    **{name: partial(_on_descriptor, name) for name in ("flock", "lockf", "ioctl")},
    "fcntl": _control,
}
