"""Asks the server who waits for a lock, and whether a transaction has committed."""

import signal
import time
from collections.abc import Iterable
from typing import Any, Final

from quorker_sim.programs.databases.postgres.backend import Backend, QueryFailed
from quorker_sim.programs.databases.postgres.server import PATIENCE_SECONDS

OTHER_WAITS: Final = {
    "SafeSnapshot": "a DEFERRABLE transaction waits for others; leave DEFERRABLE out",
    "BufferPin": "VACUUM waits for a page that another session uses; leave VACUUM out",
}
"""These waits are no locks, so the log does not announce them."""


class Monitor:
    """Uses a superuser's connection."""

    def __init__(self, own: Backend) -> None:
        self._own = own
        self._last_commit = object()
        self.has_new_commit()

    def has_new_commit(self) -> bool:
        """Return whether a change was committed since the last call, even by a function."""
        before, self._last_commit = self._last_commit, self._own.run("SELECT (pg_last_committed_xact()).xid")
        return self._last_commit != before

    def has_written(self, backend: Backend) -> bool:
        """Return whether the open transaction has changed or locked a row."""
        return self._activity(backend, "backend_xid") != [(None,)]

    def park(self, backend: Backend) -> list[int]:
        """Stop a backend that waits for a lock, and return the ids of those that it waits for.

        The backend must be asleep when it stops. While it writes its log, it holds a part of the
        server's lock table, which all others need.
        """
        deadline = time.monotonic() + PATIENCE_SECONDS
        while holders := self._own.run(f"SELECT unnest(pg_blocking_pids({backend.pid}))"):
            if self._is_asleep(backend):
                backend.signal(signal.SIGSTOP)
                if self._is_asleep(backend):
                    break
                backend.signal(signal.SIGCONT)
            if time.monotonic() > deadline:
                raise QueryFailed("it waits for a lock without sleeping")
        return [pid for (pid,) in holders]

    def _is_asleep(self, backend: Backend) -> bool:
        return self._activity(backend, "wait_event_type") == [("Lock",)]

    def refuse_other_waits(self, backend: Backend) -> None:
        for (event,) in self._activity(backend, "wait_event"):
            if event in OTHER_WAITS:
                raise QueryFailed(OTHER_WAITS[event])

    def _activity(self, backend: Backend, column: str) -> list[tuple[Any, ...]]:
        return self._own.run(f"SELECT (pg_stat_get_activity({backend.pid})).{column}")

    def bodies_of_functions(self, context: str) -> list[str]:
        """Return the code of the functions that the context of an error names."""
        sql = "SELECT proname::text, prosrc FROM pg_proc WHERE prosrc ILIKE '%exception%'"
        return [body for name, body in self._own.run(sql) if name in context]

    def freed(self, pids: Iterable[int]) -> list[int]:
        """Return those of the parked backends that have got their lock, in the same order."""
        sql = f"SELECT pid FROM unnest(ARRAY{[*pids]}) pid WHERE cardinality(pg_blocking_pids(pid)) = 0"
        return [pid for (pid,) in self._own.run(sql)]
