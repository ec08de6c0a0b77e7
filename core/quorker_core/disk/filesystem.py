"""Defines the file system that the disk layer needs, and what it relies on after a crash.

`quorker_transport.directory.disk` implements it with real files, the simulator with files that lose
unsynced writes.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, NoReturn, Protocol

from quorker_core.errors import StorageError, StorageFailed


class DiskFull(StorageError):
    """The disk has no space. The call had no effect: repeat it when there is space."""


SECTOR_BYTES: Final = 512
# The suffix of unfinished files, which the next start removes.
TEMPORARY: Final = ".tmp"


class OpenFile(NamedTuple):
    """Holds the handle of an open file, and the path at which the next start looks for it."""

    path: str
    handle: int


class FileSystem(Protocol):
    """Gives access to the files of one data directory, which no other process changes.

    Paths are relative to that directory and use "/"; "" is the directory itself. Handles stay valid
    until `close`, even if the file is renamed or unlinked. Different threads may use different
    handles at the same time.

    A crash of the process loses nothing. A power cut may lose whatever is not synced:

    * Each sector (512 bytes, aligned to the start of the file) holds what the last `fdatasync` made
      durable, or what any later `pwrite` or `allocate` left there, independently of all other
      sectors. A sector is never a mixture. The size of the file is likewise any size since then;
      bytes that were never written are zero.
    * `fdatasync` makes contents and size durable, but not the file's name.
    * `create`, `rename`, `unlink` and `mkdir` change names. Until an `fsync_dir` of the directory
      has returned, each change may be lost independently; changes of one name happen in order. The
      target of a rename is the old file or the new one, never missing; the source may still exist
      too.
    * A file with a durable name that was never synced has any of its possible contents.

    `create`, `pwrite`, `allocate` and `mkdir` raise `DiskFull` if the device or quota is full. Any
    call may raise an `OSError`. After that, the contents of its file since the last `fdatasync` are
    in doubt.
    """

    def listdir(self, directory: str) -> list[str]:
        """Return the sorted names in a directory. Raises FileNotFoundError."""
        ...

    def mkdir(self, directory: str) -> None:
        """Create a directory. Raises FileExistsError."""
        ...

    def open(self, path: str) -> int:
        """Open an existing file for reading and writing. Raises FileNotFoundError."""
        ...

    def create(self, path: str) -> int:
        """Create an empty file and open it for reading and writing. Raises FileExistsError."""
        ...

    def close(self, handle: int) -> None:
        """Close the handle, without a sync."""
        ...

    def size(self, handle: int) -> int:
        """Return the size of the file in bytes."""
        ...

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        """Return `size` bytes from `offset`, fewer only at the end of the file.

        Args:
            handle: The result of `open` or `create`.
            size: The number of bytes.
            offset: The position from the start of the file.
        """
        ...

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`; a hole before it reads as zeros.

        Args:
            handle: The result of `open` or `create`.
            data: The bytes, which are not durable before `fdatasync`.
            offset: The position from the start of the file.
        """
        ...

    def allocate(self, handle: int, size: int) -> None:
        """Fill the empty file with `size` zeros, so that later writes need no space or metadata."""
        ...

    def reserve(self, handle: int, size: int) -> None:
        """Reserve `size` bytes for the empty file, without writing them."""
        ...

    def fdatasync(self, handle: int) -> None:
        """Make contents and size durable."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename a file within its directory, replacing the target."""
        ...

    def unlink(self, path: str) -> None:
        """Remove a file. Raises FileNotFoundError."""
        ...

    def fsync_dir(self, directory: str) -> None:
        """Make all earlier changes of names in this directory durable."""
        ...

    def free_bytes(self) -> int:
        """Return the free space for an unprivileged process."""
        ...


class GuardedFileSystem:
    """Wraps a `FileSystem`, and raises StorageFailed for its first OSError and for every later
    call.

    A failed call is never retried (guarantee D4). `DiskFull` passes through.
    """

    def __init__(self, inner: FileSystem) -> None:
        self._inner = inner
        self.broken = ""  # why a call failed, or "" if none has

    def require_working(self) -> None:
        if self.broken:
            raise StorageFailed(f"the storage failed before ({self.broken}): this process must end")

    def fail(self, what: str, error: Exception) -> NoReturn:
        """Raise StorageFailed because the operation `what` failed, and refuse all later calls.
        After an earlier failure, the error names that failure, which is the cause."""
        self.require_working()
        self.broken = f"{what}: {error}"
        raise StorageFailed(f"{what} failed: {error}") from error

    def listdir(self, directory: str) -> list[str]:
        return self._call(lambda: self._inner.listdir(directory), "listing", directory)

    def mkdir(self, directory: str) -> None:
        self._call(lambda: self._inner.mkdir(directory), "making directory", directory)

    def open(self, path: str) -> int:
        return self._call(lambda: self._inner.open(path), "opening", path)

    def create(self, path: str) -> int:
        return self._call(lambda: self._inner.create(path), "creating", path)

    def close(self, handle: int) -> None:
        """Close the handle, even after a failure, which a further error must not replace."""
        try:
            self._inner.close(handle)
        except OSError as error:
            if not self.broken:
                self.fail("closing a file", error)

    def size(self, handle: int) -> int:
        return self._call(lambda: self._inner.size(handle), "asking the size of", "a file")

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        return self._call(lambda: self._inner.pread(handle, size, offset), "reading", "a file")

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        if self.broken:
            self.require_working()
        try:
            self._inner.pwrite(handle, data, offset)
        except OSError as error:
            self.fail("a write", error)

    def allocate(self, handle: int, size: int) -> None:
        self._call(lambda: self._inner.allocate(handle, size), "allocating", "a file")

    def reserve(self, handle: int, size: int) -> None:
        self._call(lambda: self._inner.reserve(handle, size), "allocating", "a file")

    def fdatasync(self, handle: int) -> None:
        if self.broken:
            self.require_working()
        try:
            self._inner.fdatasync(handle)
        except OSError as error:
            self.fail("fdatasync", error)

    def rename(self, source: str, target: str) -> None:
        self._call(lambda: self._inner.rename(source, target), "renaming", source)

    def unlink(self, path: str) -> None:
        self._call(lambda: self._inner.unlink(path), "removing", path)

    def fsync_dir(self, directory: str) -> None:
        self._call(lambda: self._inner.fsync_dir(directory), "fsync of directory", directory)

    def free_bytes(self) -> int:
        """Return the free space, even after a failure: the status that reports it needs this."""
        try:
            return self._inner.free_bytes()
        except OSError as error:
            self.fail("asking for free space", error)

    def _call[T](self, call: Callable[[], T], what: str, path: str) -> T:
        self.require_working()
        try:
            return call()
        except OSError as error:
            self.fail(f"{what} {path}".rstrip(), error)
