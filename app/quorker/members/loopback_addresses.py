"""Finds loopback addresses that stay free while their member restarts.

Their ports are below the range from which the system picks ports for outgoing connections. Each
process begins its search at a different port.
"""

import os
import socket
from collections.abc import Iterator
from itertools import count
from typing import Final

LOWEST: Final = 15_000
PORTS: Final = 15_000
PORTS_PER_PROCESS: Final = 250


def _ports() -> Iterator[int]:
    first = os.getpid() * PORTS_PER_PROCESS
    return (LOWEST + (first + step) % PORTS for step in count())


_next_ports: Final = _ports()


def free_addresses(number: int, host: str = "127.0.0.1") -> list[str]:
    """Return `number` unused addresses as "host:port". A process never gets the same port twice."""
    return [f"{host}:{_free_port()}" for _ in range(number)]


def _free_port() -> int:
    return next(port for port in _next_ports if _take(port))


def _take(port: int) -> bool:
    """Reserve a port and return True, or return False if it is in use or another process has
    reserved it.

    To show other processes that a TCP port is reserved, this process binds the UDP port with the
    same number until it exits.
    """
    claim = socket.socket(type=socket.SOCK_DGRAM)
    try:
        claim.bind(("127.0.0.1", port))
    except OSError:
        claim.close()
        return False
    if not is_free(port):
        claim.close()
        return False
    claim.detach()
    return True


def is_free(port: int) -> bool:
    """Return whether nothing listens on this port of 127.0.0.1."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
