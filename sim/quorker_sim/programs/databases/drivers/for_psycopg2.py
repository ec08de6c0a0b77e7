"""Puts psycopg2 on the simulated network.

Every connection begins in the constructor of the class `connection`, so the address is replaced
there. psycopg2 waits in Python if it has a *wait callback*. But it sends a statement before it
calls that, so each method that can send checks first whose connection it has.
"""

import select
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import cache, partial
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final

from quorker.isolation.immutable_types import slots_can_be_replaced
from quorker_sim.programs.databases.drivers.patches import Patches, refuse_old_connection, switched
from quorker_sim.programs.databases.drivers.relay import Relay, Relays, is_real
from quorker_sim.programs.databases.drivers.settings import Settings
from quorker_sim.programs.processes.process import current

OF_CONNECTION: Final = (
    "__enter__ commit rollback reset poll set_session set_isolation_level set_client_encoding "
    "tpc_begin tpc_prepare tpc_commit tpc_rollback tpc_recover"
)
OF_CURSOR: Final = "execute executemany callproc fetchone fetchmany fetchall __next__ scroll close"
OF_SESSION: Final = ("autocommit", "isolation_level", "readonly", "deferrable")  # Their setters may send.
COPYING: Final = "copy_from copy_to copy_expert"
NOT_SIMULATED: Final = "calls psycopg2's {}, which is not simulated,"


def patch_psycopg2(psycopg2: Any, patches: Patches, relays: Relays) -> None:
    if not hasattr(psycopg2, "__libpq_version__"):  # A user's fake has this name.
        return
    extensions = psycopg2.extensions
    if not (hasattr(extensions, "ConnectionInfo") and slots_can_be_replaced()):
        act = f"connects with psycopg2 {psycopg2.__version__.split()[0]}, which cannot be simulated,"
        patches.forbid(psycopg2, "connect _connect", act, "install psycopg2 2.9 or psycopg 3")
        return
    calls = _Calls(psycopg2, relays)
    connection = extensions.connection
    cursor = extensions.cursor
    _patch_replication(psycopg2._psycopg, patches)
    patches.wrap(connection, "__init__", partial(calls.switched, calls.connect))
    patches.wrap(connection, OF_CONNECTION, partial(calls.switched, calls.use))
    patches.wrap(cursor, OF_CURSOR, partial(calls.switched, calls.use))
    for name in OF_SESSION:
        real = connection.__dict__[name]
        patches.set(
            connection, name, property(real.__get__, partial(calls.switched, calls.use, real.__set__))
        )
    patches.switch(connection, "cancel", calls.cancel)
    patches.wrap(connection, "close", calls.close)
    patches.forbid(cursor, COPYING, NOT_SIMULATED, "use INSERT and SELECT, or COPY with psycopg 3")
    patches.forbid(connection, "lobject", NOT_SIMULATED, "use bytea, or lo_get and lo_put in SQL")
    patches.switch(
        extensions.lobject, "__init__ read write seek truncate unlink export", refuse_old_connection
    )
    patches.enter_context(calls.callback.kept())


def _patch_replication(module: Any, patches: Patches) -> None:
    """Refuse replication in programs, and keep it working for the test. Its constructor in C calls
    the constructor of `connection`, which leads back to the subclass while that is patched."""
    construct_base = module.connection.__init__
    begun = set[int]()

    def construct(real: Any, connection: Any, /, *args: Any, **named: Any) -> None:
        if id(connection) in begun:
            construct_base(connection, *args)
            return
        begun.add(id(connection))
        try:
            real(connection, *args, **named)
        finally:
            begun.remove(id(connection))

    patches.wrap(module.ReplicationConnection, "__init__", construct)
    words = "uses replication, which is not simulated,", "use LISTEN, or poll a table"
    patches.forbid(module.ReplicationConnection, "__init__", *words)
    patches.forbid(
        module.ReplicationCursor, "start_replication_expert consume_stream read_message send_feedback", *words
    )


class _Callback:
    """Sets the wait callback, which all threads share. A call fails if the callback disappears in
    its middle, so it stays until the run and the calls of the test's threads have ended."""

    def __init__(self, extensions: Any) -> None:
        self._extensions = extensions
        self._users: set[object] = set()
        self._before: Any = None
        self._in_program: Callable[[Any], None] | None = None

    def install(self, in_program: Callable[[Any], None]) -> None:
        self._in_program = in_program
        if (before := self._extensions.get_wait_callback()) is not self:
            self._before = before
            self._extensions.set_wait_callback(self)

    @contextmanager
    def kept(self) -> Generator[None]:
        self._users.add(user := object())
        try:
            yield
        finally:
            self._users.remove(user)
            if not self._users and self._extensions.get_wait_callback() is self:
                self._extensions.set_wait_callback(self._before)
                self._in_program = None

    def __call__(self, connection: Any) -> None:
        if self._in_program is not None and current() is not None:
            self._in_program(connection)
        elif self._before is not None:
            self._before(connection)
        else:
            while state := connection.poll():
                poll = select.poll()
                poll.register(
                    connection, select.POLLIN if state == self._extensions.POLL_READ else select.POLLOUT
                )
                poll.poll()


_callback_of: Final = cache(_Callback)


class _Calls:
    """Holds the replacements for the methods of connections and cursors."""

    def __init__(self, psycopg2: Any, relays: Relays) -> None:
        self._extensions = psycopg2.extensions
        self._error = psycopg2.OperationalError
        self._relays = relays
        self._connecting: set[Relay] = set()
        self.callback = _callback_of(self._extensions)

    def _host_of(self, connection: Any) -> str:
        return (
            ""
            if connection is None or connection.closed
            else self._extensions.ConnectionInfo(connection).host or ""
        )

    def switched(self, simulated: Callable[..., Any], /, *args: Any, **named: Any) -> Any:
        if current() is not None:
            return simulated(*args, **named)
        with self.callback.kept():
            return switched(simulated, *args, **named)

    def connect(self, real: Any, connection: Any, /, dsn: str, *args: Any, **named: Any) -> None:
        relay = self._relays.open(Settings(self._extensions.parse_dsn(dsn)))
        self.callback.install(self._wait)
        self._connecting.add(relay)
        try:
            real(connection, relay.conninfo, *args, **named)
        except self._error as error:
            error.args = (self._relays.without_folders(str(error)),)
            self._extensions.connection.close(connection)
            raise
        finally:
            self._connecting.remove(relay)
        relay.attach(connection.fileno())  # An asynchronous connection has not waited yet.

    def _wait(self, connection: Any) -> None:
        relay = self._relays.own(self._host_of(connection))
        relay.attach(connection.fileno())
        relay.note_line()
        seconds = relay.settings.timeout_seconds if relay in self._connecting else None
        while state := connection.poll():
            event = EVENT_READ if state == self._extensions.POLL_READ else EVENT_WRITE
            while not relay.block_until(event, "psycopg2", seconds):
                if not relay.try_next_host():
                    raise self._error("timeout expired")

    def use(self, real: Any, owner: Any, /, *args: Any, **named: Any) -> Any:
        host = self._host_of(owner.connection if isinstance(owner, self._extensions.cursor) else owner)
        if not host:
            return real(owner, *args, **named)
        with self._relays.own(host).lock:  # A second thread would wait for psycopg2's own lock in C.
            self.callback.install(self._wait)
            return real(owner, *args, **named)

    def close(self, real: Any, connection: Any) -> None:
        host = self._host_of(connection)
        process = current()
        relay = self._relays.by_folder.get(host)
        if process is not None and (is_real(host) or relay is not None):
            self.use(real, connection)
        else:
            real(connection)

    def cancel(self, real: Any, connection: Any) -> None:
        if host := self._host_of(connection):
            self._relays.own(host).cancel(connection.get_backend_pid())
        else:
            real(connection)
