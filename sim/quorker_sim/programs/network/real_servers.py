"""Connects programs to the real servers that `allow_real` names.

The program keeps its simulated socket, and a task copies bytes between the other end and a real
socket. Simulated time would jump past every timeout while a real server thinks. So it passes no
faster than real time while the server owes an answer, and for a moment after its last bytes.
"""

import math
import socket
from contextlib import suppress
from typing import Final

import trio

from quorker_sim.programs.disk.turns import on_real_machine
from quorker_sim.programs.network.tcp import DEFAULTS, WINDOW_BYTES, Connection
from quorker_sim.programs.processes.process import ProgramProcess

STEP_SECONDS: Final = 0.005
PAUSE_SECONDS_MAX: Final = 1.0  # within one answer
REAL_TIMEOUT_SECONDS: Final = 5.0  # to connect, or to send


def is_allowed(process: ProgramProcess, host: str, port: int | None) -> bool:
    if not process.allow_real.servers:
        return False
    with on_real_machine():
        return process.allow_real.allows_server(host, port)


def real_address(host: str) -> str:
    with on_real_machine():
        return socket.gethostbyname(host)


class RealServer:
    """Holds one real connection. The constructor raises the `OSError` of a failed attempt."""

    def __init__(self, near: Connection, address: tuple[str, int]) -> None:
        self._near = near
        self._far = Connection(near.process, address, {**DEFAULTS})
        self._far.other = near
        near.other = self._far
        self._paced_until = 0.0
        self._has_sent_eof = False
        try:
            with on_real_machine():
                self._real = socket.create_connection(address, REAL_TIMEOUT_SECONDS)
        except OSError:
            self._far.close()
            near.close()
            raise
        near.process.at_end.append(self._real.close)

    async def copy(self) -> None:
        """Copy bytes until either end has closed the connection."""
        try:
            while self._near in self._near.process.sockets or not self._has_sent_eof:
                self._send()
                if not self._receive():
                    break
                await trio.sleep(STEP_SECONDS)
        except OSError:
            self._far.abort()
        finally:
            self._real.close()
        self._far.close()

    def _send(self) -> None:
        while self._far.can_receive and not self._has_sent_eof:
            data = self._far.receive_nowait(WINDOW_BYTES)
            self._paced_until = math.inf
            self._has_sent_eof = not data
            with on_real_machine():
                self._real.settimeout(REAL_TIMEOUT_SECONDS)
                if data:
                    self._real.sendall(data)
                else:
                    self._real.shutdown(socket.SHUT_WR)

    def _receive(self) -> bool:
        """Pass on what the server has sent, and return whether it may send more."""
        now = self._near.process.world.seconds()
        data = None
        with on_real_machine(), suppress(BlockingIOError, TimeoutError):
            self._real.settimeout(STEP_SECONDS if now < self._paced_until else 0)
            data = self._real.recv(WINDOW_BYTES)
        if data:
            self._near.arrive(data, ())
            self._paced_until = now + PAUSE_SECONDS_MAX
        return data != b""
