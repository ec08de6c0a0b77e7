"""Recognizes the errors with which drivers report that PostgreSQL or Redis is unreachable.

Classes are compared by name, because a driver may not be installed, and each process has its own
copy of Django's classes. The class alone is not enough: for psycopg, a deadlock is an
`OperationalError` too. An error that PostgreSQL has sent is therefore judged by its SQLSTATE.
"""

import re
from traceback import walk_tb
from typing import Any, Final

DRIVERS: Final = frozenset({"asyncpg", "pg8000", "psycopg", "psycopg2", "redis"})
STATES: Final = ("0800", "57P01", "57P02", "57P03")  # a failed connection, a shutdown, a crash, a start
CLASSES: Final = frozenset(
    {
        "psycopg.ConnectionTimeout",
        "psycopg.OperationalError",
        "psycopg2.OperationalError",
        "psycopg_pool.PoolTimeout",
        "redis.ConnectionError",
        "redis.TimeoutError",
    }
)
AMBIGUOUS: Final = ("DatabaseError", "InterfaceError", "WatchError")
"""Drivers raise these classes for a lost connection, and for other reasons."""
LOST: Final = re.compile(r"connection (is|already) closed|closed the connection|network error")


def is_of_outage(error: BaseException | None) -> bool:
    """Return whether this is a driver's connection error, or only passes one on."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        package = _package_of(type(error).__module__)
        name = type(error).__name__
        is_ambiguous = package in DRIVERS and name in AMBIGUOUS
        if package in DRIVERS and (state := _sqlstate_of(error)):
            return state.startswith(STATES)
        if f"{package}.{name}" in CLASSES or (is_ambiguous and LOST.search(str(error))):
            return True
        if is_ambiguous or isinstance(error, SystemExit):
            error = error.__cause__ or error.__context__
        elif package == "builtins":  # asyncpg lets the errors of its socket pass.
            return isinstance(error, ConnectionError | TimeoutError) and _has_left_driver(error)
        else:  # Django and SQLAlchemy raise their own classes from the driver's.
            error = error.__cause__
    return False


def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _sqlstate_of(error: BaseException) -> str | None:
    fields: Any = error.args[0] if error.args else None
    if hasattr(fields, "get"):  # pg8000 passes the fields of PostgreSQL's message.
        return str(fields.get("C", ""))
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _has_left_driver(error: BaseException) -> bool:
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__))
    return not DRIVERS.isdisjoint(map(_package_of, modules))
