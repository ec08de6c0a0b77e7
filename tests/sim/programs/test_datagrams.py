"""Datagrams are dropped and counted. Each aims at a socket of the test, or at a reserved name."""

import asyncio
import logging.handlers
import socket
import warnings

import pytest
import trio

from quorker_sim import Simulation, Workload
from tests.sim.programs.running import idle, run_call, value_of
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow


@pytest.fixture
def address():
    """Provide the address of a real UDP socket, and check that nothing arrives there."""
    with socket.socket(type=socket.SOCK_DGRAM) as real:
        real.bind(("127.0.0.1", 0))
        yield real.getsockname()
        with pytest.raises(BlockingIOError):
            real.recv(1, socket.MSG_DONTWAIT)


def udp():
    return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
def test_type_of_a_socket_may_have_flags(kind):
    def call():
        seen = []
        for flags in (socket.SOCK_NONBLOCK, socket.SOCK_CLOEXEC, socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC):
            one, other = socket.socketpair(type=socket.SOCK_STREAM | flags)
            with one, other, socket.socket(socket.AF_INET, kind | flags) as sock:
                seen += [(int(each.type), each.gettimeout()) for each in (sock, one, other)]
        return seen

    assert value_of(call) == call()


def send_to(address):
    with udp() as sock:
        assert sock.sendto(b"hits:1|c", address) == 8


def look_up_and_connect(address):
    family, kind, proto, _, found = socket.getaddrinfo(*address, 0, socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind, proto) as sock:
        sock.connect(found)
        sock.sendall(b"hits:1|c")


def log(address):
    handler = logging.handlers.SysLogHandler(address)
    handler.emit(logging.makeLogRecord({"msg": "hit"}))
    handler.close()


async def on_asyncio(address):
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, remote_addr=address)
    transport.sendto(b"hits:1|c")
    await asyncio.sleep(0.01)
    transport.close()


async def on_trio(address):
    with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
        await sock.sendto(b"hits:1|c", address)


@pytest.mark.parametrize("send", [send_to, look_up_and_connect, log, on_asyncio, on_trio])
def test_datagram_is_dropped_and_counted_even_if_its_server_may_be_real(send, address):
    class Metrics(Workload):
        requests = 1

        def request(self, client, draw):
            yield client.call(send, address)
            yield client.call(send, ("statsd.invalid", 8125))

    programs = with_functions({"server": idle}, runs_in="trio" if send is on_trio else "asyncio")
    with warnings.catch_warnings(action="ignore"):
        search = Simulation(programs, Metrics, faults=[], allow_real=["localhost"]).search([0])
    assert search.failure is None
    assert search.datagrams == {f"to 127.0.0.1:{address[1]}": 1, "to statsd.invalid:8125": 1}
    assert "dropped datagrams: 1 to " in search.evidence()


def test_program_finds_its_own_address_by_connecting():
    def call():
        with udp() as sock:
            sock.connect(("192.0.2.1", 80))
            return sock.getsockname()[0] == socket.gethostbyname(socket.gethostname())

    assert value_of(call)


def test_datagram_needs_an_address_and_has_a_limit(address):
    def call():
        with udp() as sock:
            with pytest.raises(OSError, match="Destination address required"):
                sock.send(b"x")
            with pytest.raises(OSError, match="Message too long"):
                sock.sendto(bytes(65_508), address)
            return sock.sendto(bytes(65_507), address)

    assert value_of(call) == 65_507


@pytest.mark.parametrize(
    ("use", "words"),
    [
        (lambda: udp().bind(("127.0.0.1", 8125)), "binds a UDP socket to port 8125"),
        (lambda: udp().recvfrom(1), "reads a UDP socket"),
        (lambda: trio.run(lambda: trio.socket.socket(type=socket.SOCK_DGRAM).recv(1)), "reads a UDP socket"),
    ],
)
def test_receiving_is_refused(use, words):
    assert words in run_call(use).violation.detail
