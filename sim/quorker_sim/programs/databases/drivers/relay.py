"""Copies bytes between libpq and the simulated network.

libpq connects to a private Unix socket, whatever its settings say. A `Relay` holds the other end,
and stands for libpq's descriptor in `select` and in asyncio. What is written to a Unix socket can
be read at once, so no real time is involved.

Python does not see libpq's reads and writes. So a relay delivers what has arrived before each step
of its process, and sends what libpq has written after the step. A fault at that send finds the
program waiting.

Each relay has its own folder. libpq reports the folder as the host of the connection, which tells a
simulated connection from a real one. A relay does not refer to the driver's objects, so a
connection closes when the program drops it.
"""

import os
import re
import select
import socket
import struct
import tempfile
import threading
from collections.abc import Generator
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from os import read, write  # These names keep the real functions during a run.
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final

import trio

from quorker_sim.programs.databases.drivers.patches import refuse_old_connection
from quorker_sim.programs.databases.drivers.settings import Settings
from quorker_sim.programs.databases.postgres import wire
from quorker_sim.programs.databases.service import Peer
from quorker_sim.programs.disk.turns import TURNS, on_real_machine
from quorker_sim.programs.network.sockets import Address, ProgramSocket
from quorker_sim.programs.network.tcp import WINDOW_BYTES
from quorker_sim.programs.processes.process import ProgramProcess, block, current, here
from quorker_sim.programs.threading.switching import die
from quorker_sim.stack_engine.threads import in_loop, is_simulated_thread
from quorker_transport.machine import running_on

_real_poll: Final[Any] = getattr(select, "poll", None)  # Windows has none, but must load this module.
FOLDER_NAME: Final = "quorker-relay-"
USABLE_PATH: Final = re.compile(r"[\w/.-]{1,64}", re.ASCII)
"""The whole path of a Unix socket has at most 103 bytes, and libpq splits a host at commas."""
SOCKET_IN_MESSAGE: Final = re.compile(r'on socket "([^"]+)/\.s\.PGSQL\.\d+"')


class Relay(ProgramSocket):
    """Serves one connection of libpq. Let libpq connect with `conninfo`, and then call `attach`."""

    _near: socket.socket  # the real socket whose other end belongs to libpq
    _line: ProgramSocket  # to the simulated server
    target: Address

    def __init__(self, settings: Settings, folder: str) -> None:
        super().__init__()
        self.settings = settings
        self.conninfo = settings.for_relay(folder)
        self.lock = threading.RLock()
        self._untried = [*settings.targets]
        self._peer: Peer | None = None
        self._far = _real_poll()
        self._far_number = -1
        self._real = ExitStack()
        with on_real_machine():
            os.mkdir(folder, 0o700)
            self._listener = self._real.enter_context(socket.socket(socket.AF_UNIX))
            self._listener.bind(f"{folder}/.s.PGSQL.{settings.targets[0][1]}")
            self._listener.listen()
            self._listener.setblocking(False)

    @property
    def is_active(self) -> bool:
        return self._far_number >= 0 and self._number >= 0 and not self.process.is_dead

    def attach(self, descriptor: int) -> None:
        """Accept libpq's connection, and begin the simulated one. Further calls do nothing."""
        if self._far_number >= 0:
            return
        with on_real_machine(), self._listener:
            self._near = self._real.enter_context(self._listener.accept()[0])
            self._near.setblocking(False)
        self._dial_next()
        self._far.register(descriptor, select.POLLIN)
        self._far_number = descriptor
        self.process.descriptors[descriptor] = self

    def try_next_host(self) -> bool:
        """Give up a host that has not accepted the connection, if the settings name another one."""
        if self._peer is not None or not self._untried:
            return False
        self._line.close()
        self._dial_next()
        return True

    def _dial_next(self) -> None:
        self.target = self._untried.pop(0)
        self._line = self._new_line()

    def _new_line(self) -> ProgramSocket:
        with running_on(self.process.machine):
            line = ProgramSocket()
            for (level, name), value in self.settings.options.items():
                line.setsockopt(level, name, value)
            line.setblocking(False)
            line.connect_ex(self.target)
        return line

    def note_line(self) -> None:
        if self._peer is not None:
            self._peer.connection.note_line()

    def close_real_sockets(self) -> None:
        self._real.close()

    # ------------------------------------------------------------------ copying

    def pump_in(self) -> None:
        if self._peer is None and self._line.connection is not None:
            self._peer = Peer(self._line.connection)
        if self._peer is not None:
            self._peer.receive()
            self._deliver(self._peer)
        elif (
            error := self._line.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        ) and not self.try_next_host():
            reason = wire.with_fields(wire.ERROR, {wire.MESSAGE: os.strerror(error)})
            with suppress(OSError):  # libpq shows this ErrorResponse as the reason.
                write(self._near.fileno(), reason.packed())
                self._near.shutdown(socket.SHUT_WR)

    def pump_out(self) -> None:
        if (peer := self._peer) is not None:
            self._collect(peer)
            peer.send()
            if peer.is_closing and not peer.outbox:
                self._end()
        elif self._is_abandoned():
            self._end()

    def _is_abandoned(self) -> bool:
        hang_ups = _real_poll()
        hang_ups.register(self._near, 0)
        return bool(hang_ups.poll(0))

    def _deliver(self, peer: Peer) -> None:
        if not (peer.inbox or peer.is_gone):
            return
        with suppress(OSError):  # The socket is full, or libpq has closed it.
            if peer.inbox:
                del peer.inbox[: write(self._near.fileno(), peer.inbox)]
            if peer.is_gone and not peer.inbox:
                self._near.shutdown(socket.SHUT_WR)

    def _collect(self, peer: Peer) -> None:
        try:
            while data := read(self._near.fileno(), WINDOW_BYTES // 4):
                peer.outbox += data
        except BlockingIOError:
            return
        except ConnectionResetError:
            pass
        peer.is_closing = True

    def _end(self) -> None:
        if self.process.descriptors.get(self._far_number) is self:  # libpq may have reused the number.
            del self.process.descriptors[self._far_number]
        self.close_real_sockets()
        self._line.close()
        self.close()

    # ------------------------------------------------------------------ waiting

    def events(self) -> int:
        if self.process.is_dead:  # Its `finally` blocks must wait, so that they can be cancelled.
            return 0
        if not self.is_active:
            return EVENT_READ | EVENT_WRITE
        if self._peer is None:
            return self._line.events()
        self._deliver(self._peer)
        self._collect(self._peer)
        is_readable = self._peer.is_closing or self._far.poll(0)
        return (EVENT_READ | EVENT_WRITE) if is_readable else EVENT_WRITE

    def next_change(self) -> float:
        return self._line.next_change()

    # ------------------------------------------------------------------ cancelling

    def cancel_steps(self, backend: int) -> Generator[tuple[ProgramSocket, int]]:
        """Ask the server to cancel a statement, and yield each event that this must wait for."""
        request = struct.pack("!4I", 16, wire.CANCEL, backend, 0)
        with self._new_line() as line, suppress(OSError):
            while request:
                yield line, EVENT_WRITE
                request = request[line.send(request) :]
            yield line, EVENT_READ

    def cancel(self, backend: int) -> None:
        """Replace `PQcancel`. A caller that cannot block does not wait for the server."""

        async def request() -> None:
            for line, event in self.cancel_steps(backend):
                await line.wait(event)

        block("cancel", request) if is_simulated_thread() else self.process.spawn(request)


class Relays(trio.abc.Instrument):
    """Holds the relays of one run. It follows the steps of tasks from the first connection on."""

    def __init__(self, undo: ExitStack) -> None:
        self.by_folder: dict[str, Relay] = {}
        self._undo = undo
        self._by_process: dict[ProgramProcess | None, list[Relay]] = {}

    def open(self, settings: Settings) -> Relay:
        if (process := here()).is_dead:
            die()
        folder = f"{self._root}/{FOLDER_NAME}{len(self.by_folder)}"
        relay = self.by_folder[folder] = Relay(settings, folder)
        self._undo.callback(relay.close_real_sockets)
        others = (each for each in self._by_process.get(process, ()) if each.fileno() >= 0)
        self._by_process[process] = [*others, relay]
        in_loop(partial(trio.lowlevel.add_instrument, self))  # trio adds it only once.
        return relay

    @cached_property
    def _root(self) -> str:
        if USABLE_PATH.fullmatch(scratch := str(here().world.scratch)):
            return scratch
        with on_real_machine():
            return self._undo.enter_context(tempfile.TemporaryDirectory(prefix="quorker-", dir="/tmp"))

    def own(self, host: str) -> Relay:
        """Return the relay of a connection, or fail the run if the caller has not opened it."""
        relay = self.by_folder.get(host)
        if relay is None or relay.process is not here():
            refuse_old_connection()
        return relay

    def without_folders(self, message: str) -> str:
        """Let libpq's message name the simulated host, because the folder differs in each run."""

        def address(found: re.Match[str]) -> str:
            if (relay := self.by_folder.get(found[1])) is None:
                return found[0]
            return f'at "{relay.settings.host}", port {relay.settings.targets[0][1]}'

        return SOCKET_IN_MESSAGE.sub(address, message)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        for relay in self._by_process.get(task.context.run(current), ()):
            if relay.is_active:
                relay.pump_in()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        for relay in self._by_process.get(TURNS.process, ()):
            if relay.is_active:
                relay.pump_out()


def is_real(host: str) -> bool:
    """Return whether libpq's host is neither empty nor a relay, of this run or an earlier one."""
    return bool(host) and f"/{FOLDER_NAME}" not in host
