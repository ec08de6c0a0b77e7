"""Ends a query of an async job that waits for a database lock of a suspended job.

The query blocks the event loop that the other job needs to release its lock. The database cannot
see this deadlock.

* On PostgreSQL, a thread asks the server who blocks a slow query, and cancels the query if that is
  a job of the same loop, or a session that stays idle while other code needs the loop. A wait
  for a migration continues for longer, and no setting changes.
  On the worker's own loop, a long wait for any lock also ends shortly before the lease would. The
  holder may be a view or a sync task whose call of the App needs that loop.
* SQLite has one lock for all writers. While another job is in a transaction, each call gets a short
  `busy_timeout`.
* Other databases are left to their own time limits.

A job that needs a lock of another job of its loop fails with `OperationalError` after about half a
second. A job on the loop that renews leases also fails for a lock of any other async job, after
three seconds.

While that loop is blocked, calls of the App wait too, in its process and in its sync tasks. With
the default lease, a wait for a lock of PostgreSQL therefore fails after 2 to 7 seconds. Retries let
such a job succeed later.

Other code may need the loop while it holds a lock: a view or subtask that uses async psycopg, or a
caller that waits for the result of another job. Such a caller should commit before it calls
`result`, and a separate `quorker worker` keeps tasks away from the views.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from types import TracebackType
from typing import Any, Final, NamedTuple, Protocol

from django.db import OperationalError

from quorker_transport.side_work import side_thread

REMEDY: Final = "move the whole block into a sync task, or into one function for sync_to_async"
_WORKER: Final = "the worker"  # stands for an unknown holder when the lease is about to end
_UNKNOWN: Final = "another session"  # stands for an unknown holder that may need the loop
POLL_SECONDS: Final = 0.1
FIRST_POLLS: Final = 3
"""The server is asked about a query after this many polls, and then once a second."""
UNKNOWN_HOLDER_SECONDS: Final = 30
"""Suspended code may also hold a lock through another library, such as asyncpg. So while other code
needs the loop, a query waits only this long for a session that is idle."""
LONGEST_WAIT_SECONDS: Final = 300
"""A holder that is not idle may need the loop too, if it polls for the work of a job."""
UNASKED_SECONDS: Final = 5
"""If the server cannot be asked, a query ends after this time if another job is in a transaction or
the lease is about to end."""
SQLITE_MS: Final = 500
# libpq's PGTransactionStatusType
_ACTIVE = 1
_IN_TRANSACTION = 2
_IN_FAILED_TRANSACTION = 3
_SESSIONS: Final = """
    SELECT pid,
        CASE WHEN pid IN (SELECT pid FROM pg_locks WHERE NOT granted) THEN pg_blocking_pids(pid) ELSE '{}' END,
        CASE WHEN state = 'active' THEN 0 ELSE date_part('epoch', now() - state_change) END,
        coalesce(xact_start, state_change)::text
    FROM pg_stat_activity WHERE datname = current_database()
"""
_stalled: Final[set[object]] = set()
"""Has the open transactions that a query on the program's own loop has given up on. Later queries
do not wait for them again, or a stream of jobs would keep the loop from the views. A separate
worker does wait again, so that a transaction that someone left open does not fail its backlog."""


class Job(Protocol):
    name: str
    own: list[Any]  # Django's connections
    thread: int | None  # None when the job has ended
    is_on_host_loop: bool  # whether it runs on the program's own asyncio loop

    def neighbours(self, seconds: float) -> Sequence[Job]: ...
    def shares_loop(self) -> bool: ...
    def endangers_lease(self, seconds: float) -> bool: ...


def limit_lock_waits(connection: Any, job: Job) -> None:
    """Keep a new connection of the job from waiting for the other jobs of its event loop."""
    if kind := {"postgresql": _PostgresCalls, "sqlite": _SqliteCalls}.get(connection.vendor):
        connection.wrap_database_errors = kind(connection, job)


class _Calls:
    """Stands in for `wrap_database_errors`, the block and decorator that Django puts around each
    query, fetch and commit."""

    def __init__(self, connection: Any, job: Job) -> None:
        self._connection = connection
        self._job = job
        self._djangos = connection.wrap_database_errors
        self._holder = ""

    def __call__(self, function: Any) -> Any:
        def call(*args: object, **kwargs: object) -> object:
            with self:
                return function(*args, **kwargs)

        return call

    def __enter__(self) -> None: ...

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        holder = self._end(error)
        if holder == _WORKER:
            raise OperationalError(
                f"{self._job.name} waits for a database lock and blocks its event loop, so the worker cannot "
                f"renew its lease or serve calls of the App. Make the task a sync function. If the holder of "
                f"the lock enqueues jobs, use enqueue_on_commit there; if it is only slow, raise --lease"
            ) from error
        if holder == _UNKNOWN:
            raise OperationalError(
                f"{self._job.name} blocks its event loop, and probably waits for a database lock that has been "
                f"held for over {UNKNOWN_HOLDER_SECONDS} seconds. The holder may need that loop to continue. "
                f"Make the task a sync function, or run the query through sync_to_async"
            ) from error
        if holder:
            raise OperationalError(
                f"{self._job.name} waits for a database lock and blocks its event loop, so {holder} cannot "
                f"continue and release the lock. Do not await while you hold a lock: {REMEDY}. Or give the "
                f"jobs retries or a mutex, or run their queue with one slot"
            ) from error
        self._djangos.__exit__(kind, error, trace)

    def _end(self, error: BaseException | None) -> str:
        """Note the end of a call. If it was given up, return who holds the lock."""
        raise NotImplementedError

    def _other_sessions(self, seconds: float = 0) -> list[tuple[str, Any]]:
        """Return the drivers' connections of the other jobs to this database, and who has each."""
        return [
            (f"a job of {job.name}", session)
            for job in self._job.neighbours(seconds)
            for each in job.own
            if _database_of(each) == _database_of(self._connection)
            and (session := each.connection) is not None
            if not each.closed_in_transaction
        ]


def _database_of(connection: Any) -> list[object]:
    return [connection.vendor, *map(connection.settings_dict.get, ("HOST", "PORT", "NAME"))]


class _SqliteCalls(_Calls):
    _users_ms = 0

    def __enter__(self) -> None:
        holders = [name for name, session in self._other_sessions() if session.in_transaction]
        if holders and not self._users_ms and (users_ms := self._busy_timeout()) > SQLITE_MS:
            self._holder = holders[0]
            self._users_ms = users_ms
            self._busy_timeout(f"= {SQLITE_MS}")

    def _end(self, error: BaseException | None) -> str:
        holder, self._holder = self._holder, ""
        users_ms, self._users_ms = self._users_ms, 0
        if users_ms and self._busy_timeout() == SQLITE_MS:  # The call itself may have set another one.
            self._busy_timeout(f"= {users_ms}")
        return holder if getattr(error, "sqlite_errorname", "") == "SQLITE_BUSY" else ""

    def _busy_timeout(self, change: str = "") -> int:
        with suppress(self._connection.Database.ProgrammingError):  # The connection is closed.
            if (session := self._connection.connection) is not None:
                return int(session.execute(f"PRAGMA busy_timeout {change}").fetchone()[0])
        return 0


class _PostgresCalls(_Calls):
    def __init__(self, connection: Any, job: Job) -> None:
        super().__init__(connection, job)
        self._ended = 0  # counts the calls
        self._cancelling = threading.Lock()  # keeps a cancellation from reaching the next call
        self._is_watched = False

    def __enter__(self) -> None:
        if not self._is_watched:  # The async ORM creates a connection on the loop, but never uses it.
            self._is_watched = True
            side_thread("quorker-lock-waits", self._watch).start()

    def _end(self, error: BaseException | None) -> str:
        with self._cancelling:
            holder, self._holder = self._holder, ""
            self._ended += 1
        return holder if isinstance(error, self._connection.Database.OperationalError) else ""

    def _watch(self) -> None:
        polls = 0
        since = time.monotonic()
        while self._job.thread is not None:
            call = self._ended
            time.sleep(POLL_SECONDS)
            session = self._connection.connection
            is_same_call = session and session.info.transaction_status == _ACTIVE and call == self._ended
            polls, since = (polls + 1, since) if is_same_call else (0, time.monotonic())
            seconds = time.monotonic() - since
            if polls % round(1 / POLL_SECONDS) == FIRST_POLLS and self._blocks_others(seconds):
                with suppress(self._connection.Database.Error):  # The connection was lost meanwhile.
                    self._cancel_if_stuck(session, call, seconds)

    def _blocks_others(self, seconds: float) -> bool:
        job = self._job
        return bool(job.neighbours(seconds)) or job.shares_loop() or job.endangers_lease(seconds)

    def _cancel_if_stuck(self, session: Any, call: int, seconds: float) -> None:
        holder = self._find_holder(session.info.backend_pid, seconds)
        with self._cancelling:
            if holder and call == self._ended:
                self._holder = holder
                session.cancel()

    def _find_holder(self, pid: int, seconds: float) -> str:
        others = [
            (name, session.info) for name, session in self._other_sessions(seconds) if not session.closed
        ]
        is_overdue = seconds >= UNKNOWN_HOLDER_SECONDS
        endangers_lease = self._job.endangers_lease(seconds)
        if not (others or is_overdue or endangers_lease or _stalled):
            return ""
        sessions = self._ask_for_sessions()
        if pid in sessions:
            awaited = _awaited_by(pid, sessions)
            holders = [name for name, info in others if info.backend_pid in awaited]
        else:  # The server admits no further connection, or a pooler hides its process ids.
            awaited = {each for session in sessions.values() for each in session.blockers}
            states = _IN_TRANSACTION, _IN_FAILED_TRANSACTION
            holders = [name for name, info in others if info.transaction_status in states]
        if endangers_lease:
            holders.append(_WORKER)
        blockers = [sessions[each] for each in awaited & sessions.keys()]
        stalled = [each for each in blockers if each.is_stalled(is_overdue)]
        if stalled or seconds >= LONGEST_WAIT_SECONDS:
            holders.append(_UNKNOWN)
        if pid in sessions:
            self._remember_stalled(stalled, sessions)
        may_wait = bool(awaited) if sessions else seconds >= UNASKED_SECONDS
        return holders[0] if may_wait and holders else ""

    def _remember_stalled(self, stalled: list[_Session], sessions: dict[int, _Session]) -> None:
        _stalled.intersection_update(each.transaction for each in sessions.values())  # The others have ended.
        if self._job.is_on_host_loop:
            _stalled.update(each.transaction for each in stalled if each.began)

    def _ask_for_sessions(self) -> dict[int, _Session]:
        connection = self._connection
        try:
            with closing(connection.get_new_connection(connection.get_connection_params())) as session:
                session.autocommit = True
                (cursor := session.cursor()).execute(_SESSIONS)
                return {row[0]: _Session(*row) for row in cursor.fetchall()}
        except connection.Database.Error:
            return {}


class _Session(NamedTuple):
    """A row of `_SESSIONS`. Both times are None if the server hides them, as for other roles."""

    pid: int
    blockers: list[int]
    idle_seconds: float | None
    began: str | None  # the start of its transaction, or else of its current state

    @property
    def transaction(self) -> object:
        return self.pid, self.began

    def is_stalled(self, is_overdue: bool) -> bool:
        """Return whether a query should stop waiting for this session."""
        if self.blockers:
            return False  # That depends on the sessions that it waits for.
        if self.idle_seconds is None:
            return is_overdue
        if self.transaction in _stalled:
            return self.idle_seconds > 2 * POLL_SECONDS  # Shorter pauses mean that it works again.
        return is_overdue and self.idle_seconds >= UNKNOWN_HOLDER_SECONDS


def _awaited_by(pid: int, sessions: dict[int, _Session]) -> set[int]:
    """Return the sessions that a session waits for, directly or through others."""
    awaited = set[int]()
    newest = {pid}
    while newest:
        newest = {each for waiter in newest & sessions.keys() for each in sessions[waiter].blockers} - awaited
        awaited |= newest
    return awaited
