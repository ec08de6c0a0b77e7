"""Finds methods of real connections that were stored before a run, as in `run = cursor.execute`.

Such an object calls libpq without looking at its class again, so no patch can stop it. The search
visits all objects of the process, and is therefore made only for runs that have a service. A method
of psycopg 3 refers to its function, so reference counts usually prove that there is none to find.
"""

import gc
import sys
from collections.abc import Mapping
from types import BuiltinMethodType, MethodType
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.drivers.for_psycopg import BLOCKING
from quorker_sim.programs.databases.drivers.for_psycopg2 import COPYING

OF_PSYCOPG: Final = frozenset(f"{BLOCKING} connect_start send_query".split())
OF_PSYCOPG2: Final = frozenset(f"{COPYING} execute executemany callproc commit tpc_commit".split())


def refuse_stored_methods() -> None:
    pq = sys.modules.get("psycopg.pq")
    extensions = sys.modules.get("psycopg2.extensions")
    if pq is not None and not _may_be_bound(pq):
        pq = None
    if pq is None and extensions is None:
        return
    kinds = MethodType if pq else None, BuiltinMethodType if extensions else None
    found = [
        each
        for each in _instances_of(*kinds)
        if (type(each) is MethodType and pq and _is_of_psycopg(each, pq))
        or (type(each) is BuiltinMethodType and extensions and _is_of_psycopg2(each, extensions))
    ]
    for method in found:
        if len(gc.get_referrers(method)) > 1:  # Otherwise a thread is only calling it.
            raise InvalidInput(
                f"the method {method.__qualname__} was stored before the run, so a program could reach a "
                "real PostgreSQL server through it: store its object instead, or wrap the call in a function"
            )


def _instances_of(one: Any, other: Any) -> list[Any]:
    return [each for each in gc.get_objects() if type(each) is one or type(each) is other]


def _may_be_bound(pq: Any) -> bool:
    """Return whether anything but the compiled class refers to one of its functions."""
    members: Mapping[str, Any] = pq.PGconn.__dict__
    if pq.__impl__ not in ("binary", "c") or not members.keys() >= OF_PSYCOPG:
        return True
    alone = _references({"": lambda: None}, "")
    return any(_references(members, name) != alone for name in OF_PSYCOPG)


def _references(members: Mapping[str, Any], name: str) -> int:
    return sys.getrefcount(getattr(members[name], "__func__", members[name]))


def _is_of_psycopg(method: Any, pq: Any) -> bool:
    owner = method.__self__
    is_usable = owner is pq.PGconn or (type(owner) is pq.PGconn and owner.pgconn_ptr is not None)
    return is_usable and method.__name__ in OF_PSYCOPG and not hasattr(method, "__wrapped__")


def _is_of_psycopg2(method: Any, extensions: Any) -> bool:
    kinds: Any = extensions.connection, extensions.cursor
    return (
        method.__name__ in OF_PSYCOPG2 and isinstance(method.__self__, kinds) and not method.__self__.closed
    )
