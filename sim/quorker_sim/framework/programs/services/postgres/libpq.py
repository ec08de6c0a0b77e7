"""Puts psycopg and psycopg2 on the simulated network.

libpq connects to a private Unix socket, whatever its settings say. A `Relay` copies between that
socket and a simulated connection, and stands for libpq's descriptor in `select` and in asyncio.
A write to a Unix socket is readable at once, so no real time is involved.

The address is replaced in the public `connect` functions. A private one may be bypassed by the next
release of a driver, and libpq would then reach a real server.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import sys
from contextlib import contextmanager, suppress
from selectors import EVENT_READ, EVENT_WRITE
from unittest.mock import patch

import trio

from quorker_sim.framework.programs.network.sockets import ProgramSocket, socket_of
from quorker_sim.framework.programs.network.tcp import IDLE, INTERVAL, KEEPALIVE, PROBES
from quorker_sim.framework.programs.processes.process import current, here, refuse
from quorker_sim.framework.programs.services.service import Peer
from quorker_transport.machine import REAL, running_on, this_machine

OPTIONS = {"keepalives": KEEPALIVE, "keepalives_idle": IDLE, "keepalives_interval": INTERVAL, "keepalives_count": PROBES}
VARIABLES = {"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "dbname": "PGDATABASE", "options": "PGOPTIONS"}
PRIVATE = {"hostaddr": "", "port": 5432, "sslmode": "disable", "gssencmode": "disable", "passfile": "/nonexistent"}
_poll, _read, _write = select.poll, os.read, os.write


class Relay(ProgramSocket):
    peer = near = None

    @contextmanager
    def connecting(self, given):
        """Begin the simulated connection, and yield settings with which libpq reaches only this relay."""
        settings = {"keepalives": 1} | {key: os.environ[name] for key, name in VARIABLES.items() if name in os.environ}
        settings |= {key: value for key, value in given.items() if value is not None}
        host, folder = settings.get("hostaddr") or settings.get("host") or "/", str(self.process.site.scratch)
        if host.startswith("/") or "service" in settings:
            refuse("connects to PostgreSQL through a Unix socket or a service file", "name a host of the run")
        self._options.update({key: int(settings[name]) for name, key in OPTIONS.items() if name in settings})
        self.target, self.settings = (host, int(settings.get("port") or 5432)), settings
        self.setblocking(False)
        self.connect_ex(self.target)
        with running_on(REAL):
            with suppress(FileNotFoundError):
                os.unlink(f"{folder}/.s.PGSQL.5432")
            self.listener = socket.create_server(f"{folder}/.s.PGSQL.5432", family=socket.AF_UNIX)
        self.process.new_relay = self  # The next real descriptor that the process waits for is libpq's.
        try:
            yield settings | PRIVATE | {"host": folder}
        except Exception as error:
            self.process.new_relay = None
            error.args = (str(error).replace(folder, host),)
            raise

    def attach(self, descriptor):
        self.process.new_relay = None
        with running_on(REAL), self.listener:
            self.listener.setblocking(False)
            self.near = self.listener.accept()[0]
            self.near.setblocking(False)
        self.far = _poll()
        self.far.register(descriptor, select.POLLIN)
        self.process.descriptors[descriptor] = self
        self.process.relays.append(self)
        self.process.memories.undo.callback(self.near.close)

    def keep(self, connection):
        self.owner = connection  # The garbage collector would close it at another moment in each run.
        return connection

    def pump_in(self):
        if self._error:  # libpq then reports that the server has closed the connection.
            self.process.relays.remove(self)
            self.near.close()
        self.peer = self.peer or (self.connection and Peer(self.connection))
        if self.peer:
            self.peer.receive()
            self._deliver()

    def _deliver(self):
        peer = self.peer
        with suppress(OSError):
            if peer.inbox:
                del peer.inbox[: _write(self.near.fileno(), peer.inbox)]
            if peer.is_gone and not peer.inbox:
                self.near.shutdown(socket.SHUT_WR)

    def _collect(self):
        with suppress(BlockingIOError):
            with suppress(ConnectionResetError):
                while data := _read(self.near.fileno(), 65_536):
                    self.peer.outbox += data
            self.peer.is_closing = True

    def pump_out(self):
        if self.peer:
            self._collect()
            self.peer.send()
            if self.peer.is_closing and not self.peer.outbox:
                self._end()

    def _end(self):
        self.process.relays.remove(self)
        self.near.close()
        self.close()

    def events(self):
        if self.peer is None or self._number < 0:
            return super().events()
        self._deliver()
        self._collect()
        return EVENT_READ * bool(self.far.poll(0)) | EVENT_WRITE


class Pumps(trio.abc.Instrument):
    """Copies before and after each step of a process, because libpq's calls cannot be seen."""

    relays = ()

    def before_task_step(self, task):
        self.relays = getattr(task.context.run(this_machine).devices, "relays", ())
        for each in [*self.relays]:
            if not each.process.is_dead:
                each.pump_in()

    def after_task_step(self, task):
        for each in [*self.relays]:
            if not each.process.is_dead:
                each.pump_out()


# ---------------------------------------------------------------------- psycopg


def redirect_psycopg(undo):
    """Replace the class methods, which a `_Switch` cannot do for subclasses."""
    if not (psycopg := sys.modules.get("psycopg")):
        return
    real, areal = psycopg.Connection.connect.__func__, psycopg.AsyncConnection.connect.__func__

    def connect(cls, conninfo="", **named):
        if current() is None:
            return real(cls, conninfo, **named)
        with (relay := Relay()).connecting(psycopg.conninfo.conninfo_to_dict(conninfo) | named) as settings:
            return relay.keep(real(cls, **named | settings))

    async def aconnect(cls, conninfo="", **named):
        if current() is None:
            return await areal(cls, conninfo, **named)
        with (relay := Relay()).connecting(psycopg.conninfo.conninfo_to_dict(conninfo) | named) as settings:
            return relay.keep(await areal(cls, **named | settings))

    undo.enter_context(patch.object(psycopg.Connection, "connect", classmethod(connect)))
    undo.enter_context(patch.object(psycopg.AsyncConnection, "connect", classmethod(aconnect)))


def _wait(_, steps, fileno, *args, **named):
    return _checked(sys.modules["psycopg.waiting"].wait_select, steps, fileno, *args, **named)


def _checked(wait, steps, fileno, *args, **named):
    socket_of(here(), fileno)  # refuses a real connection before anything is sent
    return wait(steps, fileno, *args, **named)


def _cancel_steps(_, connection, **__):
    sock = ProgramSocket()
    sock.setblocking(False)
    sock.connect_ex(socket_of(here(), connection.fileno()).target)
    for event in (EVENT_WRITE, EVENT_READ):
        while not (yield sock.fileno(), event):
            pass
        with suppress(OSError):
            sock.send(struct.pack("!4I", 16, 80877102, connection.pgconn.backend_pid, 0) * (event == EVENT_WRITE))
    sock.close()


def _cancel(_, connection):
    if not connection.closed:
        sys.modules["psycopg.waiting"].wait_conn(_cancel_steps(None, connection), 1)


# ---------------------------------------------------------------------- psycopg2


def _connect2(real, dsn=None, *factories, **named):
    extensions = sys.modules["psycopg2.extensions"]
    if extensions.get_wait_callback() is not _wait2:
        here().memories.undo.callback(extensions.set_wait_callback, extensions.get_wait_callback())
        extensions.set_wait_callback(_wait2)
    if "database" in named:
        named["dbname"] = named.pop("database")
    with (relay := Relay()).connecting(extensions.parse_dsn(dsn or "") | named) as settings:
        return relay.keep(real(None, *factories, **settings))


def _wait2(connection):
    relay = getattr(current(), "new_relay", None)
    seconds = relay and float(relay.settings.get("connect_timeout", 0)) or None
    while state := connection.poll():
        own = [connection.fileno()]
        if not any(select.select(own * (state == 1), own * (state == 2), [], seconds)):
            raise sys.modules["psycopg2"].OperationalError("timeout expired")


OF_LIBPQ = {
    "psycopg:connect": lambda _, *args, **named: sys.modules["psycopg"].Connection.connect(*args, **named),
    "psycopg.waiting:wait": _wait,
    "psycopg.waiting:wait_async": _checked,
    "psycopg.waiting:wait_connect_c": lambda _, *args, **named: sys.modules["psycopg.waiting"].wait_connect_gen(*args, **named),
    "psycopg:BaseConnection._cancel_gen": _cancel_steps,
    "psycopg:BaseConnection.cancel": _cancel,
    "psycopg2:connect": _connect2,
}
