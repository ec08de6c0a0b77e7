"""Puts psycopg 3 on the simulated network.

Every connection begins in `PGconn.connect_start`, so the address is replaced there. That covers
subclasses, pools and stored aliases of `connect`. A probe shows that the installed version really
takes this way. psycopg can wait in C or in Python, and programs get the functions in Python.
"""

import os
import threading
import weakref
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, Final

from quorker_sim.programs.databases.drivers.patches import Patches, refuse_old_connection, unchanged
from quorker_sim.programs.databases.drivers.relay import Relays, is_real
from quorker_sim.programs.databases.drivers.settings import Settings
from quorker_sim.programs.processes.process import current, here, refuse
from quorker_sim.programs.threading.switching import is_collecting

BAD: Final = 1  # libpq's CONNECTION_BAD
BLOCKING: Final = (
    "connect ping reset reset_start exec_ exec_params exec_prepared prepare describe_prepared "
    "describe_portal close_prepared close_portal change_password encrypt_password"
)
NOT_BLOCKING: Final = (
    "socket connect_poll reset_poll consume_input "
    "send_prepare send_describe_prepared send_describe_portal send_close_prepared send_close_portal "
    "send_flush_request put_copy_data put_copy_end get_copy_data enter_pipeline_mode pipeline_sync"
)
STATEMENTS: Final = "send_query send_query_params send_query_prepared"
WAITS: Final = {"wait": "wait_select", "wait_connect": "wait_connect_gen", "_ready": "_ready_select"}
"""Names the functions of `psycopg.waiting` that may be written in C, each with one in Python."""
USE_CONNECTION: Final = "use the methods of psycopg.Connection or AsyncConnection"
NOWHERE: Final = f"{os.devnull}/quorker-probe"  # No socket can have this path.

_ended_with_run: Final = weakref.WeakSet[Any]()


def patch_pq(pq: Any, patches: Patches, relays: Relays) -> None:
    """Patch one of the three builds of `psycopg.pq`."""
    kind = pq.PGconn
    calls = _Calls(pq, relays)
    patches.switch(kind, "connect_start", calls.connect_start)
    patches.switch(kind, NOT_BLOCKING, calls.use)
    patches.switch(kind, STATEMENTS, calls.send)
    patches.switch(kind, "get_result", calls.get_result)
    patches.switch(kind, "get_cancel", calls.get_cancel)
    patches.wrap(kind, "finish", calls.finish)
    patches.wrap(kind, "host", calls.host)
    patches.wrap(kind, "error_message get_error_message", calls.error_message)
    patches.forbid(
        kind, f"{BLOCKING} cancel_conn", "calls PGconn.{}, which is not simulated,", USE_CONNECTION
    )
    for name in filter(pq.__dict__.__contains__, ("PGcancel", "PGcancelConn")):
        patches.switch(getattr(pq, name), "cancel start blocking poll", refuse_old_connection)


class _Calls:
    """Holds the replacements for the methods of `PGconn`."""

    def __init__(self, pq: Any, relays: Relays) -> None:
        self._parse = pq.Conninfo.parse
        self._real_host = pq.PGconn.__dict__["host"]
        self._relays = relays

    def _host_of(self, pgconn: Any) -> str:
        return "" if pgconn.status == BAD else os.fsdecode(self._real_host.__get__(pgconn))

    def connect_start(self, real: Any, kind: type, conninfo: bytes) -> Any:
        options = (each for each in self._parse(conninfo) if each.val is not None)
        relay = self._relays.open(Settings({each.keyword.decode(): each.val.decode() for each in options}))
        pgconn = real(kind, relay.conninfo.encode())
        if pgconn.status != BAD:
            relay.attach(pgconn.socket)
            relay.process.memories.undo.callback(_finish, weakref.ref(pgconn))
        return pgconn

    def use(self, real: Any, pgconn: Any, /, *args: Any, **named: Any) -> Any:
        if pgconn.status != BAD:
            self._relays.own(self._host_of(pgconn))
        return real(pgconn, *args, **named)

    def send(self, real: Any, pgconn: Any, /, *args: Any, **named: Any) -> Any:
        if pgconn.status != BAD:
            self._relays.own(self._host_of(pgconn)).note_line()
        return real(pgconn, *args, **named)

    def get_result(self, real: Any, pgconn: Any) -> Any:
        if pgconn.status != BAD and pgconn.is_busy():
            refuse("waits in PGconn.get_result, which is not simulated,", USE_CONNECTION)
        return self.use(real, pgconn)

    def get_cancel(self, real: Any, pgconn: Any) -> Any:
        if pgconn.status == BAD:
            return real(pgconn)
        relay = self._relays.own(self._host_of(pgconn))
        backend = pgconn.backend_pid
        cancel = partial(relay.cancel, backend)
        steps = partial(relay.cancel_steps, backend)
        return SimpleNamespace(cancel=cancel, steps=steps, free=lambda: None)

    def finish(self, real: Any, pgconn: Any) -> None:
        if current() is not None and not is_collecting() and is_real(self._host_of(pgconn)):
            refuse_old_connection()
        real(pgconn)

    def host(self, real: Any, pgconn: Any) -> Any:
        relay = self._relays.by_folder.get(os.fsdecode(real(pgconn)))
        return real(pgconn) if relay is None else relay.settings.host.encode()

    def error_message(self, real: Any, /, *args: Any, **named: Any) -> str | bytes:
        message = real(*args, **named)
        text = self._relays.without_folders(os.fsdecode(message))
        return text if isinstance(message, str) else os.fsencode(text)


def _finish(reference: Callable[[], Any]) -> None:
    if (pgconn := reference()) is not None and pgconn.pgconn_ptr is not None:
        pgconn.finish()
        _ended_with_run.add(pgconn)


def _refuse_if_of_earlier_run(real: Any, connection: Any) -> None:
    """An ordinary error would let a seed depend on the runs before it."""
    if connection.pgconn in _ended_with_run:
        refuse_old_connection()
    real(connection)


# ---------------------------------------------------------------------- the package


def patch_psycopg(psycopg: Any, patches: Patches, relays: Relays) -> None:
    if not hasattr(psycopg, "pq"):  # A user's fake has this name.
        return
    if not can_be_redirected(psycopg):
        can_be_redirected.cache_clear()  # A mock of this test may be the reason.
        act = f"connects with psycopg {psycopg.__version__}, which cannot be simulated,"
        for owner in (psycopg, psycopg.Connection, psycopg.AsyncConnection):
            patches.forbid(owner, "connect _get_connection_params", act, "install psycopg 3.2 or 3.3")
        return
    for name, in_python in WAITS.items():
        patches.switch(psycopg.waiting, name, partial(_wait, psycopg.waiting, in_python))
    patches.set(psycopg.waiting, "_last_yield", 0.0)  # a reading of the clock
    patches.set(psycopg.adapt.AdaptersMap, "_optimised", {})  # It would keep each copy of Django alive.
    patches.switch(psycopg.BaseConnection, "_cancel_gen", _cancel_steps)
    patches.switch(psycopg.BaseConnection, "_check_connection_ok", _refuse_if_of_earlier_run)
    patches.wrap(psycopg.BaseConnection, "__del__", partial(_warn_unless_killed, relays))


def patch_pool(module: Any, patches: Patches, _: Relays) -> None:
    """Keep programs from pools with real threads, which would connect for them."""
    patches.switch(module.ConnectionPool, "_start_workers", unchanged)
    patches.switch(module.ConnectionPool, "getconn putconn check resize drain close", _use_pool)
    patches.set(module.BasePool, "_num_pool", 0)  # It names pools, also in the story.


def _use_pool(real: Any, pool: Any, /, *args: Any, **named: Any) -> Any:
    workers = getattr(pool, "_workers", ())
    process = here()
    if workers and not process.is_dead and process.threads.keys().isdisjoint(workers):
        refuse_old_connection()
    return real(pool, *args, **named)


def _wait(waiting: Any, name: str, _: object, /, *args: Any, **named: Any) -> Any:
    return getattr(waiting, name)(*args, **named)


def _cancel_steps(_: object, connection: Any, **__: object) -> Generator[tuple[int, int], int]:
    for line, event in connection.pgconn.get_cancel().steps():
        while not (yield line.fileno(), event):
            pass


def _warn_unless_killed(relays: Relays, real: Any, connection: Any) -> None:
    """Ask the process that opened the connection. The end of a run closes its generators."""
    if not hasattr(connection, "pgconn") or connection.closed:
        return
    host = next(each.val for each in connection.pgconn.info if each.keyword == b"host")
    relay = relays.by_folder.get(os.fsdecode(host or b""))
    if relay is None or not relay.process.is_dead:
        real(connection)


class _Reached(BaseException):
    """Ends a probe that has come to `connect_start`."""


@cache
def can_be_redirected(psycopg: Any) -> bool:
    """Return whether this version connects and waits only through the patched functions."""
    waiting = psycopg.waiting.__dict__
    homes = {name: getattr(each, "__module__", None) or "" for name, each in waiting.items()}
    in_c = {name.removesuffix("_c") for name, home in homes.items() if home.endswith("._psycopg")}
    has_waits = "wait" in waiting and all(WAITS[name] in waiting for name in WAITS if name in waiting)
    if not (has_waits and in_c <= WAITS.keys()):
        return False

    def stop_probe(real: Any, kind: type, conninfo: bytes) -> Any:
        if NOWHERE.encode() in conninfo:
            raise _Reached
        return real(kind, conninfo)

    def loop_unless_probing(real: Any) -> Any:
        return None if threading.get_ident() == prober else real()

    prober = threading.get_ident()
    address = f"host={NOWHERE} hostaddr='' port=5432 connect_timeout=2"
    with Patches() as patches:
        patches.wrap(psycopg.pq.PGconn, "connect_start", stop_probe)
        patches.wrap(psycopg.waiting, "get_event_loop get_running_loop", loop_unless_probing)
        return _is_reached(lambda: psycopg.Connection.connect(address)) and _is_reached(
            lambda: psycopg.AsyncConnection.connect(address).send(None)
        )


def _is_reached(probe: Callable[[], object]) -> bool:
    try:
        with suppress(Exception):
            probe()
    except _Reached:
        return True
    return False
