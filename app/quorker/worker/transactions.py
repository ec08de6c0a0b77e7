"""Cleans up database connections between the sync jobs of a worker process.

Transactions that a job has left open in Django or SQLAlchemy are rolled back. Django's connections
are closed when they are dead or older than `CONN_MAX_AGE`, as Django does around each request.
SQLAlchemy's pools replace dead connections themselves. Neither library is imported here.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

_begun: Final[WeakSet[Any]] = WeakSet()
"""Connections of SQLAlchemy that have begun a transaction."""


def watch_transactions() -> None:
    """SQLAlchemy lists its sessions, but not its connections. Call this before each job: it may
    have been imported since the last one."""
    sqlalchemy: Any = sys.modules.get("sqlalchemy")
    if sqlalchemy is not None and not sqlalchemy.event.contains(
        sqlalchemy.engine.Engine, "begin", _begun.add
    ):
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "begin", _begun.add)


def end_transactions() -> None:
    """Raises what the libraries raise, for example for a session that belongs to an event loop."""
    sessions: Any = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
    for session in list(sessions.values()):
        if session.in_transaction():
            session.rollback()
    while _begun:
        transaction = _begun.pop().get_transaction()
        if transaction is not None:
            transaction.rollback()
    _end_those_of_django()


def _end_those_of_django() -> None:
    """Outside of a transaction, its connections commit each statement unless the settings say
    otherwise."""
    for connection in _django_connections():
        if connection.in_atomic_block or not connection.autocommit:
            connection.close()
            del sys.modules["django.db"].connections[connection.alias]  # or it would still be in its block
        else:
            connection.close_if_unusable_or_obsolete()


def close_dead_connections() -> None:
    """Call this before each job: the database may have restarted while the process was idle."""
    for connection in _django_connections():
        with suppress(Exception):  # Django forgets a connection even if closing it fails
            if connection.connection is not None and not connection.is_usable():
                connection.close()


def _django_connections() -> list[Any]:
    django: Any = sys.modules.get("django.db")
    if django is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(django.connections.all(initialized_only=True))
