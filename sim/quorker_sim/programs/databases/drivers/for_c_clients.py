"""Keeps programs from the real network that pycurl and pyzmq reach in C, without an audit event."""

import os
from typing import Any, Final

from quorker.isolation.drivers import address_of
from quorker.isolation.effects import Effect
from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.disk.guard import responsible_process, stop_escape
from quorker_sim.programs.network.sockets import USE_A_FAKE

LAST_ENDPOINT: Final = 32  # ZMQ_LAST_ENDPOINT


def patch_pycurl(module: Any, patches: Patches, _: object) -> None:
    """`allow_real` has no say here, because libcurl follows redirects and proxies by itself."""

    def transfer(real: Any, /, *args: Any, **named: Any) -> Any:
        stop_escape(Effect("use", "using", "the real network with pycurl"), "use a fake, or another client")
        return real(*args, **named)

    patches.wrap(module.Curl, "perform perform_rb perform_rs send recv", transfer)
    patches.wrap(module.CurlMulti, "perform socket_action socket_all", transfer)


def patch_zmq(backend: Any, patches: Patches, _: object) -> None:
    def attach(real: Any, sock: Any, /, addr: Any) -> Any:
        _check_endpoint(os.fsdecode(addr))
        return real(sock, addr)

    def use(real: Any, sock: Any, /, *args: Any, **named: Any) -> Any:
        if responsible_process() is not None:
            _check_endpoint(os.fsdecode(backend.Socket.get(sock, LAST_ENDPOINT)))
        return real(sock, *args, **named)

    patches.wrap(backend.Socket, "bind connect", attach)
    patches.wrap(backend.Socket, "send recv recv_into", use)


def _check_endpoint(endpoint: str) -> None:
    """`inproc` stays within Python. A notebook's kernel passes what is printed through it."""
    if endpoint and not endpoint.startswith("inproc://"):
        target = f"the real address {endpoint!r} with pyzmq"
        stop_escape(Effect("reach", "reaching", target, address=address_of(endpoint)), USE_A_FAKE)
