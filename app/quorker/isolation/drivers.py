"""Lists the calls that reach the real machine without an audit event, and says what they reach.

These are the sends on a connection that is open already, the start of a process by multiprocessing,
and the known drivers in C. Each function gets the arguments of the call, and returns its effects.
"""

import os
import re
import sqlite3
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from quorker.isolation.effects import STARTING_PROCESS, Effect, changing, effects_of_sending, reaching

POSTGRES_PORT: Final = 5432
MYSQL_PORT: Final = 3306
PORTS: Final = {"http": 80, "https": 443, "ftp": 21}
QUERY: Final = re.compile(
    r"\s*(select\b|with\b(?!.*\b(insert|update|delete|replace)\b))", re.IGNORECASE | re.DOTALL
)
_execute: Final = sqlite3.Cursor.execute


def _sending(sock: Any, *_: object, **__: object) -> list[Effect]:
    return effects_of_sending(sock)


def _using_sqlite(owner: Any, sql: object = "", *_: object, **__: object) -> list[Effect]:
    """A connection to a real file may only run queries."""
    if QUERY.match(str(sql)):
        return []
    connection = owner if isinstance(owner, sqlite3.Connection) else owner.connection
    databases = _execute(sqlite3.Cursor(connection), "pragma database_list").fetchall()
    return [changing(os.fsdecode(file)) for _, _, file in databases if file]


def _changing_sqlite(owner: Any, *_: object, **__: object) -> list[Effect]:
    return _using_sqlite(owner)


def _copying_sqlite(_: object, target: Any, **__: object) -> list[Effect]:
    return _using_sqlite(target)


def _of_postgres(host: str, port: int, database: str) -> list[Effect]:
    address = f"{host}/.s.PGSQL.{port}" if host.startswith("/") else (host or "localhost", port)
    return [reaching(address)._replace(database=database)]


def _of_settings(settings: Mapping[str, object]) -> list[Effect]:
    """libpq takes what the settings lack from the environment, and tries each of several hosts."""

    def setting(name: str, variable: str) -> str:
        return str(settings.get(name) or os.environ.get(variable, ""))

    hosts = (setting("host", "PGHOST") or setting("hostaddr", "PGHOSTADDR")).split(",")
    ports = [int(each or POSTGRES_PORT) for each in setting("port", "PGPORT").split(",")]
    database = setting("dbname", "PGDATABASE")
    servers = zip(hosts, ports * len(hosts), strict=False)
    return [effect for host, port in servers for effect in _of_postgres(host, port, database)]


def _connecting_psycopg(_: type, conninfo: bytes) -> list[Effect]:
    return _of_settings(sys.modules["psycopg"].conninfo.conninfo_to_dict(conninfo.decode()))


def _connecting_psycopg2(dsn: str, *_: object, **__: object) -> list[Effect]:
    return _of_settings(sys.modules["psycopg2"].extensions.parse_dsn(dsn))


def _using_postgres(owner: Any, *_: object, **__: object) -> list[Effect]:
    """Take a connection or a cursor of psycopg or psycopg2."""
    connection = getattr(owner, "connection", owner)
    if connection.closed:
        return []
    return _of_postgres(connection.info.host or "", connection.info.port, connection.info.dbname)


def _connecting_mysql(_: object, host: str = "", *__: object, **named: Any) -> list[Effect]:
    return [reaching(named.get("unix_socket") or (host or "localhost", named.get("port") or MYSQL_PORT))]


def address_of(url: str) -> object:
    """Return the host and the port of a URL or an endpoint of pyzmq, or the path of its socket."""
    if url.startswith("ipc://"):
        return url.removeprefix("ipc://")
    parts = urlsplit(url if "://" in url else f"http://{url}")
    port = parts.netloc.rpartition(":")[2]
    return parts.hostname or "", int(port) if port.isdigit() else PORTS.get(parts.scheme, 0)


def _connecting_grpc(target: str, *_: object, **__: object) -> list[Effect]:
    return [reaching(address_of(f"https://{target.rpartition('/')[2]}"))]


def _performing_curl(*handles: Any) -> list[Effect]:
    """The last argument is a `Curl`, also in `CurlMulti.add_handle`."""
    return [reaching(address_of(handles[-1].getinfo(sys.modules["pycurl"].EFFECTIVE_URL) or ""))]


def _connecting_zmq(_: object, addr: str) -> list[Effect]:
    """A notebook prints through `inproc`, which stays within the process."""
    return [] if not addr or addr.startswith("inproc://") else [reaching(address_of(addr))]


def _sending_zmq(sock: Any, *_: object, **__: object) -> list[Effect]:
    return _connecting_zmq(sock, sock.getsockopt(sys.modules["zmq"].LAST_ENDPOINT).decode())


CALLS: Final[dict[str, dict[str, Callable[..., list[Effect]]]]] = {
    "socket": {"socket.send socket.sendall socket.sendmsg socket.sendfile": _sending},
    "ssl": {"SSLSocket.send SSLSocket.write": _sending},
    "sqlite3": {
        "Connection.execute Connection.executemany Cursor.execute Cursor.executemany": _using_sqlite,
        "Connection.executescript Cursor.executescript Connection.blobopen": _changing_sqlite,
        "Connection.backup": _copying_sqlite,
    },
    "multiprocessing.util": {"spawnv_passfds": lambda *_: [STARTING_PROCESS]},
    "psycopg": {
        "pq.PGconn.connect pq.PGconn.connect_start": _connecting_psycopg,
        "Connection.wait AsyncConnection.wait": _using_postgres,
    },
    "psycopg2": {"_connect": _connecting_psycopg2},
    "psycopg2.extensions": {
        "cursor.execute cursor.executemany cursor.callproc cursor.copy_expert cursor.copy_from": _using_postgres
    },
    "MySQLdb.connections": {"Connection.__init__": _connecting_mysql},
    "grpc": {"insecure_channel secure_channel aio.insecure_channel aio.secure_channel": _connecting_grpc},
    "pycurl": {"Curl.perform Curl.perform_rb Curl.perform_rs CurlMulti.add_handle": _performing_curl},
    "zmq": {"Socket.connect": _connecting_zmq, "Socket.send": _sending_zmq},
}
"""Holds the functions by module, and then by the names of the calls."""
