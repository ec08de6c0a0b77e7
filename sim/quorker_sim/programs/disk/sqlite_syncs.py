"""Lets a loss of power undo the commits that SQLite has not synced.

What SQLite syncs depends on `synchronous`, which each connection sets for itself:

    OFF           nothing
    NORMAL        the database file: at each commit, but in WAL mode only at a checkpoint
    FULL, EXTRA   each commit

The SQL does not say when SQLite commits or makes a checkpoint, but its files do. So they get the
modification time 0 around each call, and any other time shows that SQLite has written.

A copy of the files between two calls is what a killed process would leave, and SQLite recovers a
whole commit from it. Only one copy is kept: the state before the n-th unsynced commit replaces it
with the chance 1/n, so each state is equally likely, and few copies are made. Nothing of this
happens until a connection lowers `synchronous`.
"""

import os
import sqlite3
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from quorker_sim.world.text import fill
from quorker_sim.world.units import MS
from quorker_transport.machine import REAL, running_on

OFF: Final = 0
NORMAL: Final = 1
FULL: Final = 2
SETTINGS: Final = {OFF: "synchronous = OFF", NORMAL: "synchronous = NORMAL in WAL mode"}
SUFFIXES: Final = ("", "-wal", "-shm", "-journal")
WAL_HEADER_BYTES: Final = 32
VERSION_OFFSET: Final = 18  # in the header of a database, where 2 means WAL mode
KEEPS_ALL: Final = 1 / 4  # the share of power losses that come after the kernel has written all


class Rollback(NamedTuple):
    """Holds the files, by suffix, as they were before an unsynced commit."""

    files: dict[str, bytes]
    commit_ns: int
    level: int

    def words(self, name: str) -> str:
        template = "loses all commits to {} from {} on, because SQLite does not sync them with {}"
        return fill(template, name, f"{self.commit_ns / MS:.1f} ms", SETTINGS[self.level])


class UnsyncedCommits:
    """Watches the real files of one database. Tell it of each call of each connection."""

    def __init__(self, file: Path, seed: int, now_ns: Callable[[], int]) -> None:
        self._file = file
        self._draw = Random(seed)
        self._now_ns = now_ns
        self._levels = WeakKeyDictionary[sqlite3.Connection, int]()
        self._is_watching = False
        self._unfinished = WeakSet[sqlite3.Connection]()  # the one whose statement has yet to commit
        self._between_calls = FULL  # the level with which SQLite writes until the next call
        self._called_ns = 0
        self._count = 0
        self._wants_copy = True
        self._copy: dict[str, bytes] | None = None  # the state before the next commit
        self._rollback: Rollback | None = None

    def set_level(self, connection: sqlite3.Connection, level: int) -> None:
        self._levels[connection] = level
        if level < FULL and not self._is_watching:
            self._is_watching = True
            self._written()

    def before_call(self, connection: sqlite3.Connection) -> None:
        if not self._is_watching:
            return
        self._catch_up()
        level = self._levels.get(connection, FULL)
        may_skip_sync = level == OFF or (level == NORMAL and self._is_in_wal_mode())
        if may_skip_sync and self._wants_copy and self._copy is None:
            with running_on(REAL):
                paths = {each: self._path(each) for each in SUFFIXES if each != "-shm"}
                self._copy = {each: path.read_bytes() for each, path in paths.items() if path.exists()}

    def after_call(
        self,
        connection: sqlite3.Connection,
        *,
        may_commit: bool,
        commits_later: bool = False,
        has_closed: bool = False,
    ) -> None:
        """Without `may_commit`, SQLite has only written pages of a large transaction, or undone
        them."""
        level = self._levels.pop(connection, FULL) if has_closed else self._levels.get(connection, FULL)
        if self._is_watching:
            self._called_ns = self._now_ns()
            self._look(level, may_commit=may_commit)
            if commits_later:
                self._unfinished = WeakSet([connection])
            writers = [self._levels[each] for each in self._unfinished if each in self._levels]
            self._between_calls = max(writers or self._levels.values(), default=FULL)

    def on_sync(self) -> None:
        """Take note that the program itself has synced the file."""
        if self._is_watching:
            self._catch_up()
            self._forget()

    def draw_rollback(self) -> Rollback | None:
        """Choose what a loss of power undoes. Call it while the connections are still open, because
        the last one to close makes a checkpoint."""
        if self._is_watching:
            self._catch_up()
        return self._rollback if self._rollback and self._draw.random() >= KEEPS_ALL else None

    def end_power_loss(self, rollback: Rollback | None) -> None:
        """Put the files back, once all connections are closed. What remains is durable."""
        self._forget()
        if rollback is None:
            return
        with running_on(REAL):
            for each in SUFFIXES:
                self._path(each).unlink(missing_ok=True)
            for each, contents in rollback.files.items():
                self._path(each).write_bytes(contents)
        self._written()

    def _catch_up(self) -> None:
        """SQLite also writes between calls: a statement with `RETURNING` commits with its last row,
        and Python closes a connection that nothing refers to. Such a statement keeps other
        connections from writing. Without one, any connection may have written."""
        self._look(self._between_calls, may_commit=True)

    def _look(self, level: int, *, may_commit: bool) -> None:
        of_database, of_wal = self._written()
        if of_database or of_wal:
            self._unfinished.clear()
        if (of_database and level >= NORMAL) or (of_wal and level >= FULL):
            self._forget()
        elif may_commit and (of_wal or (of_database and not self._is_in_wal_mode())):
            self._add_commit(level)

    def _add_commit(self, level: int) -> None:
        if self._copy is not None:
            self._rollback = Rollback(self._copy, self._called_ns, level)
        self._copy = None
        self._count += 1
        self._wants_copy = not self._draw.randrange(self._count + 1)

    def _forget(self) -> None:
        self._count = 0
        self._wants_copy = True
        self._copy = None
        self._rollback = None

    def _written(self) -> tuple[bool, bool]:
        """Return whether SQLite has written pages to the database and to its WAL since the last
        look."""
        with running_on(REAL):
            return _has_new_data(str(self._file), 0), _has_new_data(f"{self._file}-wal", WAL_HEADER_BYTES)

    def _is_in_wal_mode(self) -> bool:
        with running_on(REAL), self._file.open("rb", buffering=0) as file:
            return file.read(VERSION_OFFSET + 1)[VERSION_OFFSET:] == b"\2"

    def _path(self, suffix: str) -> Path:
        return Path(f"{self._file}{suffix}")


def _has_new_data(path: str, empty_bytes: int) -> bool:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return False
    if status.st_mtime_ns:
        os.utime(path, ns=(0, 0))
    return bool(status.st_mtime_ns) and status.st_size > empty_bytes
