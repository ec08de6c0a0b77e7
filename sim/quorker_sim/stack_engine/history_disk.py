"""Runs the history of a simulated member on SQLite itself, in a temporary directory.

SQLite is deterministic as long as one thread uses it and nothing depends on the name of its file.
It cannot use the simulated file system, so its faults are injected around it.
"""

import sqlite3
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import trio

from quorker_core.history.archive import UNWRITTEN_BYTES_MAX, Archive, ranges_of
from quorker_core.history.database import HistoryUnavailable, Removals
from quorker_core.history.ranges import Ranges, without
from quorker_core.jobs.records.finished import Record
from quorker_transport.history.sqlite import FILE, SqliteDatabase
from quorker_transport.machine import REAL, running_on


def _covered_by(database: SqliteDatabase) -> Ranges:
    with suppress(HistoryUnavailable):
        return database.covered()
    return ()


class HistoryDisk(SqliteDatabase):
    """Holds the history for one process, from its start to its end. While `is_full`, new records
    are refused."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / FILE)
        directory.mkdir(exist_ok=True)
        self.is_full = self._is_failing = False
        self.made_after = 0  # Records up to this number may be copies from other members.
        self._directory = directory
        self._has_power = True
        self._was_damaged = False

    @contextmanager
    def _connected(self) -> Generator[sqlite3.Connection]:
        try:
            if not self._has_power or self._is_failing:
                raise HistoryUnavailable("disk I/O error")
            # A simulated program inside the member may ask, but SQLite must stay real.
            with running_on(REAL), super()._connected() as connection:
                yield connection
        except HistoryUnavailable as error:
            # Members send the error's text over the network, so remove the temporary path, which
            # differs between runs.
            raise type(error)(str(error).replace(str(self._directory), "")) from None

    def write(
        self,
        records: Sequence[Record],
        removed: Sequence[int],
        covered: Ranges,
        removals: Removals | None = None,
    ) -> None:
        if self.is_full and records:
            raise HistoryUnavailable("database or disk is full")
        # Records that are given up must be copied back, so the member's log does not have them.
        self._was_damaged |= bool(removed and without(self.covered(), covered))
        super().write(records, removed, covered, removals)

    async def fill_for(self, seconds: float) -> None:
        self.is_full = True
        await trio.sleep(seconds)
        self.is_full = False

    async def fail_for(self, seconds: float) -> None:
        self._is_failing = self._was_damaged = True
        await trio.sleep(seconds)
        self._is_failing = False

    async def fill_queue_for(self, seconds: float, archive: Archive) -> None:
        """Make the queue of unwritten records count as full, as it would behind a stalled disk."""
        self._was_damaged = True
        archive._added_bytes += UNWRITTEN_BYTES_MAX + 1  # pyright: ignore[reportPrivateUsage]
        await trio.sleep(seconds)
        archive._added_bytes -= UNWRITTEN_BYTES_MAX + 1  # pyright: ignore[reportPrivateUsage]

    def cut_power(self, *, keeps_unsynced: bool) -> Ranges:
        """Leave the files as a crash would, and return the ranges of lost records that this member
        had made itself. SQLite syncs its write-ahead log only at a checkpoint, so all later
        transactions may be lost."""
        if self._connection is None:
            self._has_power = False
            return ()
        before = self._stored()
        kept = [self._path, Path(f"{self._path}-wal")] if keeps_unsynced else [self._path]
        contents = {path: path.read_bytes() for path in kept if path.exists()}
        self.close()
        for path, content in contents.items():
            path.write_bytes(content)
        self._has_power = False
        with closing(SqliteDatabase(self._path, read_only=True)) as left:
            lost = without(before, [(1, self.made_after + 1), *_covered_by(left)])
        return () if keeps_unsynced or self._was_damaged else lost

    def _stored(self) -> Ranges:
        """Return the numbers of the records that are stored in the database. Records that were
        removed on purpose are not included."""
        with suppress(HistoryUnavailable):
            return ranges_of(number for (number,) in self._rows("SELECT number FROM records"))
        return ()

    def damage_record(self, choice: int) -> None:
        """Make one record differ from its checksum."""
        self._was_damaged = True
        with suppress(HistoryUnavailable):
            if numbers := self._rows("SELECT number FROM records WHERE job_id != '' ORDER BY number"):
                self._rows(
                    "UPDATE records SET data = x'c0' WHERE number = ?", *numbers[choice % len(numbers)]
                )

    def damage_file(self) -> None:
        """Overwrite the file, so that SQLite does not recognize it."""
        self._was_damaged = True
        if self._has_power and self._path.exists():
            self.close()
            self._path.write_bytes(4096 * b"?")
