"""Lists the calls by which a program would leave the simulation. Each of them ends the run."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

from quorker_sim.framework.programs.process import refuse
from quorker_sim.framework.programs.sockets import USE_A_FAKE

USE_TO_THREAD: Final = "use asyncio.to_thread, trio.to_thread or anyio.to_thread, which are simulated"
REFUSED: Final = {
    ("starts a real thread", USE_TO_THREAD): (
        "threading:Thread.start _thread:start_new_thread trio.lowlevel:start_thread_soon "
        "concurrent.futures.thread:ThreadPoolExecutor.submit"
    ),
    ("starts or signals a real process", USE_A_FAKE): (
        "subprocess:Popen.__init__ multiprocessing.process:BaseProcess.start trio:run_process "
        "concurrent.futures.process:ProcessPoolExecutor.submit trio.lowlevel:open_process os:system os:fork "
        "os:forkpty os:posix_spawn os:posix_spawnp os:execv os:execve os:kill os:killpg os:_exit"
    ),
    ("starts another event loop", "pass the async function that it would run, such as `main`"): (
        "asyncio:Runner.__init__ asyncio:new_event_loop asyncio.events:new_event_loop trio:run"
    ),
    ("calls its event loop from a thread", "return to the event loop first"): (
        "trio.from_thread:run trio.from_thread:run_sync anyio.from_thread:run anyio.from_thread:run_sync"
    ),
    (
        "waits for a real file descriptor",
        USE_A_FAKE,
    ): "trio.lowlevel:wait_readable trio.lowlevel:wait_writable",
    ("opens a socket that is not for TCP", USE_A_FAKE): "socket:fromfd",
    ("asks the real name service", "use getaddrinfo"): "socket:gethostbyaddr socket:gethostbyname_ex",
    ("wraps a blocking socket in TLS", "use an async client, or no TLS"): "ssl:SSLContext.wrap_socket",
    ("connects with a driver that is written in C", USE_A_FAKE): (
        "psycopg:connect psycopg:Connection.connect psycopg:AsyncConnection.connect psycopg2:connect "
        "MySQLdb:connect grpc:insecure_channel grpc:secure_channel grpc.aio:insecure_channel "
        "grpc.aio:secure_channel"
    ),
}
SOCKET_METHODS: Final = (
    "accept connect connect_ex recv recv_into recvfrom recvfrom_into recvmsg send sendall sendmsg sendto"
)


def _refuse(act: str, remedy: str, /, *_: object, **__: object) -> NoReturn:
    refuse(act, remedy)


def _use_real_socket(real: Any, /, *args: Any) -> Any:
    """Refuse a socket that was opened before the run. trio wakes itself through one."""
    if not sys._getframe(2).f_globals["__name__"].startswith("trio._core."):  # pyright: ignore[reportPrivateUsage]
        refuse("uses a real socket", "open it in the program, not when a module is imported")
    return real(*args)


def _connect_sqlite(real: Any, database: Any, *args: Any, **named: Any) -> Any:
    if database != ":memory:":
        refuse(
            f"opens {str(database)!r} with SQLite, which writes real files", 'use ":memory:", or plain files'
        )
    return real(database, *args, **named)


def _wait_for_thread(real: Any, condition: Any, timeout: float | None = None) -> Any:
    """Refuse a wait that could never end, because only one thread runs at a time."""
    if timeout is None:
        refuse("waits for another thread", "let the threads communicate through the event loop")
    return real(condition, timeout)


ESCAPES: Final[dict[str, Callable[..., Any]]] = {
    **{name: partial(_refuse, *words) for words, names in REFUSED.items() for name in names.split()},
    **{f"socket:socket.{name}": _use_real_socket for name in SOCKET_METHODS.split()},
    "sqlite3:connect": _connect_sqlite,
    "sqlite3.dbapi2:connect": _connect_sqlite,
    "threading:Condition.wait": _wait_for_thread,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
