"""Keeps the database connections of one job, or of one process, away from the next.

After a job, its open transactions in Django and SQLAlchemy are rolled back. Django's connections
are closed when they are dead or older than `CONN_MAX_AGE`, as Django does around each request.
SQLAlchemy's pools replace dead connections themselves. Threads that outlive the job keep their
transactions: a rollback would make their next `commit()` store nothing, without an error.

Before the fork server forks, the pools of both libraries are closed. Processes that share a
connection read each other's replies, so any other open connection prevents the fork.

Neither library is imported here.
"""

import gc
import os
import socket
import stat
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final
from weakref import WeakKeyDictionary

from quorker.runtime.django_connections import open_django_connections
from quorker.runtime.frameworks import is_sqlite_in_memory
from quorker_transport.assumptions import assumption

_users: Final[WeakKeyDictionary[Any, threading.Thread]] = WeakKeyDictionary()
"""The thread that last used each session and each connection of SQLAlchemy."""
_OPEN_POOLS: Final = (("psycopg_pool", "ConnectionPool"), ("psycopg_pool", "AsyncConnectionPool"))
"""The threads of these pools may connect at any time, so an open pool prevents the fork even if it
has no connection."""

# ---------------------------------------- between jobs


def has_databases() -> bool:
    """Return whether this process has imported a library whose connections need care."""
    return "django.db" in sys.modules or "sqlalchemy" in sys.modules


def watch_transactions() -> None:
    """Start to note which thread uses each SQLAlchemy session and connection. Call this after each
    import."""
    engine = _loaded("sqlalchemy.engine", "Engine")
    session = _loaded("sqlalchemy.orm", "Session")
    _listen(engine, ("begin", "before_cursor_execute"), _note_user)
    _listen(session, ("after_transaction_create", "after_attach"), _note_user)
    _listen(session, ("do_orm_execute",), _note_user_of_session)


def _listen(target: object, events: tuple[str, ...], listener: Callable[..., None]) -> None:
    event = sys.modules.get("sqlalchemy.event")
    if event and target is not None and not event.contains(target, events[0], listener):
        for name in events:
            event.listen(target, name, listener)


def _note_user(used: object, *_: object) -> None:
    _users[used] = threading.current_thread()


def _note_user_of_session(state: Any) -> None:
    _note_user(state.session)


def end_transactions(*, of_all_threads: bool = False) -> None:
    """Roll back the open transactions of this thread, and of threads that have ended. Raises what
    the libraries raise, for example for a session that belongs to an event loop."""
    # `valuerefs` and `keyrefs` copy a weak dict in one step, which is safe even if other threads
    # add to the dict.
    if _loaded("sqlalchemy.orm", "Session"):
        if not _sessions_are_listed():
            raise SharedConnections("the open sessions of SQLAlchemy cannot be found")
        for session in _all_sessions():
            if session.in_transaction() and (of_all_threads or _is_left_behind(session)):
                session.rollback()
    for used in _alive(_users.keyrefs()):
        if _is_left_behind(used) and (transaction := used.get_transaction()) is not None:
            transaction.rollback()
    _end_django_transactions()


def _all_sessions() -> list[Any]:
    return _alive(sys.modules["sqlalchemy.orm.session"]._sessions.valuerefs())


@assumption(
    "SQLAlchemy's list of sessions",
    otherwise="each sync job gets a new worker process, so that no transaction reaches the next job",
)
def _sessions_are_listed() -> bool:
    with _loaded("sqlalchemy.orm", "Session")() as session:
        return session in _all_sessions()


def _alive(references: Iterable[Callable[[], Any]]) -> list[Any]:
    return [found for reference in references if (found := reference()) is not None]


def _is_left_behind(used: object) -> bool:
    """Return whether no other thread can still be using a session or a connection."""
    user = _users.get(used)
    users = [user] if user else [each for each in threading.enumerate() if each.name != "quorker-pipe"]
    return all(each is threading.current_thread() or not each.is_alive() for each in users)


def _end_django_transactions() -> None:
    """Close Django's connections that are in a transaction, broken or too old."""
    for connection in open_django_connections():
        connection.queries_log.clear()  # With DEBUG, Django keeps the queries until the next request.
        if connection.in_atomic_block or not connection.autocommit:
            connection.close()
            # Delete the connection object too, or Django would reuse it with its old transaction
            # state.
            del sys.modules["django.db"].connections[connection.alias]
        else:
            connection.close_if_unusable_or_obsolete()


def close_dead_connections() -> None:
    """Close Django's dead connections. The database may have restarted while the process was
    idle."""
    for connection in open_django_connections():
        with suppress(Exception):  # Django forgets a connection even if closing it fails
            if connection.connection is not None and not connection.is_usable():
                connection.close()


def _loaded(module: str, name: str) -> Any:
    return getattr(sys.modules.get(module), name, None)


# ---------------------------------------- before a fork


class SharedConnections(Exception):
    """Raised if the forks or the jobs of this process would share an open connection."""


def prepare_fork() -> None:
    """Close the connections that can be opened again. Raises `SharedConnections` for others."""
    _close_pools()
    pools = [pool for kind in _OPEN_POOLS for pool in _instances(*kind) if not pool.closed]
    if shared := sorted({*[f"the psycopg pool {pool.name}" for pool in pools], *_connected_sockets()}):
        raise SharedConnections(f"all processes would share {', '.join(shared)}")


def _close_pools() -> None:
    """Close the connections and pools of Django and SQLAlchemy. They connect again when they are
    used."""
    for connection in open_django_connections():
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool"):
            # This fails if Django cannot make the pool. A pool that stays open prevents the fork.
            with suppress(Exception):
                connection.close_pool()
    end_transactions(of_all_threads=True)
    for connection in _instances("sqlalchemy.engine", "Connection"):
        if not connection.closed and _can_reconnect(connection.engine):
            connection.rollback()
            connection.invalidate()
    for engine in _instances("sqlalchemy.engine", "Engine"):
        if _can_reconnect(engine):
            engine.dispose()


def _can_reconnect(engine: Any) -> bool:
    """Return whether an engine can safely be closed and opened again. An in-memory database would
    be lost, and only an event loop can close async connections."""
    return not is_sqlite_in_memory(engine) and not engine.dialect.is_async


def _connected_sockets() -> Iterator[str]:
    """Yield the peers of stream sockets. Standard output may be a socket too, and each event loop
    has a pair of unnamed sockets."""
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            found = os.fstat(descriptor)
            is_own = any(os.path.samestat(found, os.fstat(standard)) for standard in range(3))
            if stat.S_ISSOCK(found.st_mode) and not is_own and (peer := _peer_of(descriptor)):
                yield f"a connection to {peer}"


def _peer_of(descriptor: int) -> str:
    # Remember the blocking mode, because `socket.socket` changes it if a default timeout is set.
    is_blocking = os.get_blocking(descriptor)
    opened = socket.socket(fileno=descriptor)
    try:
        peer = opened.getpeername() if opened.type == socket.SOCK_STREAM else ""
        return f"{peer[0]}:{peer[1]}" if opened.family != socket.AF_UNIX and peer else os.fsdecode(peer)
    finally:
        os.set_blocking(opened.detach(), is_blocking)


def _instances(module: str, name: str) -> list[Any]:
    """Return all objects of a class, for libraries that keep no list of them."""
    kind = _loaded(module, name)
    if kind is None:
        return []
    objects: list[object] = gc.get_objects()
    return [each for each in objects if issubclass(type(each), kind)]  # `isinstance` evaluates lazy objects
