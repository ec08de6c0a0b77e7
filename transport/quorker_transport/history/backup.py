"""Copies the history from a member to a file, and from that file to a restored data directory."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from quorker_core.errors import InvalidInput
from quorker_core.history.archive import Archive, Copy
from quorker_core.history.database import HistoryUnavailable
from quorker_core.history.queries import COPY_QUERY, GAPS_MAX, STATUS_QUERY
from quorker_core.history.ranges import without
from quorker_transport.client.client import Client
from quorker_transport.directory.disk import fsync_directory
from quorker_transport.history.sqlite import FILE, SqliteDatabase
from quorker_transport.threads import in_thread


@contextmanager
def _new_archive(path: Path) -> Generator[Archive]:
    """Yield an empty archive, whose file gets the name `path` when the block succeeds."""
    if path.exists() and not path.is_file():
        raise InvalidInput(f"{path} is not a regular file: name a file for the history")
    try:
        with TemporaryDirectory(dir=path.parent, prefix=".quorker-history-") as directory:
            with closing(SqliteDatabase(Path(directory, "partial"))) as database:
                database.write((), (), ())
                yield Archive(database)
                database.sync()
            Path(directory, "partial").replace(path)
        fsync_directory(str(path.parent))
    except (HistoryUnavailable, OSError) as error:
        raise InvalidInput(f"the history cannot be copied to {path}: {error}") from error


async def back_up_history(source: Client, path: Path) -> bool:
    """Copy a member's history to a file, and return whether the copy has no gaps."""
    status = (await source.query(STATUS_QUERY, {})).value
    with _new_archive(path) as archive:
        while gaps := archive.gaps(0, status["last"])[:GAPS_MAX]:
            copy = Copy.from_wire((await source.query(COPY_QUERY, {"ranges": gaps})).value)
            if not copy.covered:
                break
            await in_thread(archive.store, copy)
        return not archive.gaps(status["forgotten"], status["last"])


@contextmanager
def open_history(path: Path) -> Generator[Archive]:
    """Open a history file for reading. Raises `InvalidInput` if it is none."""
    with closing(SqliteDatabase(path, read_only=True)) as database:
        archive = Archive(database)
        try:
            archive.covered = database.covered()
        except HistoryUnavailable as error:
            raise InvalidInput(f"{error}: give a file that `quorker backup --history` wrote") from error
        yield archive


def restore_history(source: Archive, directory: Path, last: int) -> bool:
    """Copy the records up to number `last`, and return whether none of them was damaged. The jobs
    of later records are still in the restored store, which will use these numbers again."""
    (directory / FILE).parent.mkdir(0o700, exist_ok=True)
    with _new_archive(directory / FILE) as archive:
        while without(gaps := archive.gaps(0, last), source.gaps(0, last)):
            archive.store(source.copy(gaps))
    return not source.trouble
