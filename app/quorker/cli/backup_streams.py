"""Opens the output of `quorker backup` and the input of `quorker restore`: a file, a pipe, or a
standard stream for `-`."""

import os
import stat
import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Annotated, BinaryIO, Final, NamedTuple, TypeAlias

from cyclopts import Parameter, Token

from quorker_core.errors import InvalidInput
from quorker_core.history.ranges import union
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import Backup, Origin, open_backup
from quorker_transport.member.backup import Write, new_file, open_stopped_member
from quorker_transport.syncs import sync_file

DASH: Final = Path("-")


def _file_or_dash(kind: object, tokens: Sequence[Token]) -> Path:
    """Accept `-`, but do not take a misspelt option for the name of a file."""
    text = tokens[0].value
    if text == "-":
        return DASH
    if text.startswith("-"):
        raise InvalidInput(f"there is no option {text}: see --help, or write ./{text} if you mean a file")
    return Path(text).absolute() if Path(text) == DASH else Path(text)


FileOrDash: TypeAlias = Annotated[Path, Parameter(allow_leading_hyphen=True, converter=_file_or_dash)]


def is_standard_output(file: Path) -> bool:
    """Return whether `file` is `-` or another name of standard output, such as /dev/stdout."""
    try:
        return file == DASH or (not file.is_char_device() and _is_open_as(file, sys.stdout.fileno()))
    except OSError:  # The file does not exist, or standard output has no descriptor.
        return False


def _is_open_as(file: Path, descriptor: int) -> bool:
    return os.path.samestat(file.stat(), os.fstat(descriptor))


@contextmanager
def open_output(file: Path) -> Generator[Write]:
    """Open the destination of a backup. Only a regular file can be written atomically."""
    if is_standard_output(file):
        if sys.stdout.isatty():
            raise InvalidInput("a backup is not text: name a file, or redirect standard output")
        with _stream(sys.stdout.fileno(), "standard output") as write:
            yield write
    elif file.is_fifo():
        with file.open("wb") as pipe, _stream(pipe.fileno(), str(file)) as write:
            yield write
    else:
        with new_file(file) as write:
            yield write


@contextmanager
def _stream(descriptor: int, name: str) -> Generator[Write]:
    """Yield a function that writes to a file descriptor. It uses no buffer, so that no write is
    left to fail when the program exits."""

    def write(data: bytes) -> None:
        rest = memoryview(data)
        try:
            while rest:
                rest = rest[os.write(descriptor, rest) :]
        except OSError as error:
            # Raise a plain OSError, because the command line prints no message for a
            # BrokenPipeError.
            raise OSError(f"the backup is incomplete, because writing to {name} failed: {error}") from error

    yield write
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        sync_file(descriptor)


class Contents(NamedTuple):
    """Describes a backup. `on_disk` counts the jobs of its history, or is None if the history was
    left out. `missing` is the number of finished jobs that the history may lack."""

    origin: Origin
    store: JobStore
    size: int
    on_disk: int | None
    missing: int


def read_input(file: Path) -> Contents:
    """Read and check a whole backup or a data directory."""
    with open_input(file) as (backup, size):
        jobs = 0
        covered = union([(1, backup.store.history.unwanted + 1)])
        for part in backup.parts():
            jobs += sum(not record.replaces for record in part.records)
            covered = union([*covered, *part.covered])
        if backup.lacks_history:
            return Contents(backup.origin, backup.store, size(), None, 0)
        return Contents(backup.origin, backup.store, size(), jobs, backup.count_missing(covered))


@contextmanager
def open_input(file: Path) -> Generator[tuple[Backup, Callable[[], int]]]:
    """Open a backup or a data directory. Yield the backup and a function that returns its size in
    bytes. Call that function after the whole backup has been read."""
    if file != DASH and file.is_dir():
        with open_stopped_member(file) as backup:
            yield backup, lambda: sum(each.stat().st_size for each in file.rglob("*") if each.is_file())
        return
    size = 0
    with _open_stream(file) as stream:

        def read(count: int, offset: int) -> bytes:
            nonlocal size
            assert offset == size
            data = stream.read(count)
            size += len(data)
            return data

        yield open_backup(read, "standard input" if file == DASH else str(file)), lambda: size


def _open_stream(file: Path) -> AbstractContextManager[BinaryIO]:
    if file != DASH:
        return file.open("rb")
    if sys.stdin.isatty():
        raise InvalidInput("a backup cannot be typed in: name a file, or redirect standard input")
    return nullcontext(sys.stdin.buffer)
