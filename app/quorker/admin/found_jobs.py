"""Remembers which jobs a search has found, between the preview of a change and the change.

Searching again would find other jobs than the preview has counted, and there can be millions. So
their ids wait in a temporary SQLite database. SQLite keeps a few megabytes of it in memory, and the
rest in a file without a name.
"""

import sqlite3
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import NamedTuple

from quorker_core.errors import QuorkerError
from quorker_core.jobs.queries.rows import JobSummaryRow


class FoundJob(NamedTuple):
    """Holds the state in which a job was found, and its key if it is an ordered job."""

    id: str
    state: str
    key: str


class FoundJobs:
    """Holds the jobs of a search, each of them once. Iterating yields their ids."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.execute("CREATE TABLE jobs (id TEXT UNIQUE, state TEXT, key TEXT)")

    def add(self, newest_first: Iterable[JobSummaryRow]) -> None:
        jobs = (
            FoundJob(row.id, row.state or "", row.limit_key if row.ordered else "") for row in newest_first
        )
        try:
            with self._database:
                self._database.executemany("INSERT OR IGNORE INTO jobs VALUES (?, ?, ?)", jobs)
        except sqlite3.OperationalError as error:
            raise QuorkerError(
                f"cannot keep the ids of the matching jobs in a temporary file ({error}), so nothing was "
                "changed: set TMPDIR to a directory with free space, or change fewer jobs with --limit"
            ) from error

    def __len__(self) -> int:
        return self._database.total_changes

    def __iter__(self) -> Iterator[str]:
        return (job.id for job in self.oldest_first())

    def oldest_first(self, *, by_id: bool = False) -> Iterator[FoundJob]:
        """Yield the jobs in the reverse order of the search, or in the order of their ids."""
        order = "id" if by_id else "rowid DESC"
        return map(FoundJob._make, self._database.execute(f"SELECT * FROM jobs ORDER BY {order}"))


@contextmanager
def open_found_jobs() -> Generator[FoundJobs]:
    with closing(sqlite3.connect("")) as database:
        yield FoundJobs(database)
