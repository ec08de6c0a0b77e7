"""Each function gives the same result on this machine's loopback and in a simulation."""

import errno
import select
import selectors
import socket
import struct
from contextlib import ExitStack
from functools import partial

import pytest

from tests.sim.programs.running import run_call, value_of


def outcome(call, *args):
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno]
    except (KeyError, ValueError) as error:
        return type(error)


def on_a_connection(function):
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        near = stack.enter_context(socket.create_connection(listener.getsockname(), 60))
        return function(near, stack.enter_context(listener.accept()[0]))


def wait_for(sock):
    assert select.select([sock], [], [], 60)[0]


def reset(near, far):
    near.send(b"x")
    wait_for(far)
    far.close()
    wait_for(near)


def reads_after_a_reset(near, far):
    reset(near, far)
    return outcome(near.recv, 1), outcome(near.recv, 1), outcome(near.send, b"x")


def writes_after_a_reset(near, far):
    reset(near, far)
    return outcome(near.send, b"x"), outcome(near.send, b"x"), outcome(near.recv, 1)


def no_peer_after_a_reset(near, far):
    reset(near, far)
    return outcome(near.getpeername), outcome(near.shutdown, socket.SHUT_WR)


def linger_without_time(near, far):
    far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    far.close()
    return outcome(near.recv, 1)


def shutdown_ends_reading(near, far):
    near.shutdown(socket.SHUT_RDWR)
    return near.recv(1), far.recv(1)


def flags(near, far):
    nothing = outcome(far.recv, 1, socket.MSG_DONTWAIT)
    near.send(b"x")
    return nothing, far.recv(1, socket.MSG_PEEK), far.recv(1)


def options(near, far):
    near.setblocking(False)
    near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    invalid = outcome(near.setsockopt, socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 0)
    return near.getblocking(), near.timeout, near.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY), invalid


def each_selector(near, far):
    seen = []
    for kind in (selectors.DefaultSelector, selectors.PollSelector, selectors.SelectSelector):
        with kind() as selector:
            selector.register(near, selectors.EVENT_READ)
            seen += [selector.select(0), far.send(b"x"), selector.select(60)[0][1], near.recv(1)]
            selector.modify(near, selectors.EVENT_WRITE)
            seen += [selector.select(60)[0][1], selector.unregister(near).events, selector.select(0)]
    return seen


def closed_socket(near, far):
    poll, number = select.poll(), near.fileno()
    poll.register(near)
    near.close()
    selects = [outcome(select.select, [each], [], [], 0) for each in (near, number)]
    return poll.poll(0)[0][1], *selects, poll.unregister(number), outcome(poll.unregister, number)


def socket_pair(*_):
    one, other = socket.socketpair()
    with one, other:
        return one.send(b"x"), other.recv(1), one.close(), other.recv(1)


@pytest.mark.linux  # the simulator follows Linux
@pytest.mark.parametrize(
    "function",
    [
        reads_after_a_reset,
        writes_after_a_reset,
        no_peer_after_a_reset,
        linger_without_time,
        shutdown_ends_reading,
        flags,
        options,
        each_selector,
        closed_socket,
        socket_pair,
    ],
)
def test_socket_behaves_as_on_linux(function):
    assert value_of(partial(on_a_connection, function)) == on_a_connection(function)


@pytest.mark.parametrize(
    ("function", "words"),
    [
        (lambda near, _: near.dup(), "calls socket.dup, which is not simulated"),
        (
            lambda near, _: near.recv(1, socket.MSG_WAITALL),
            "passes MSG_WAITALL to recv, which is not simulated",
        ),
    ],
)
def test_what_is_not_simulated_is_named(function, words):
    assert words in str(run_call(partial(on_a_connection, function)).violation)


def test_hosts_are_found_by_name_and_by_address():
    def look_up():
        return socket.gethostbyname_ex("server"), socket.gethostbyaddr("10.0.0.1")

    assert value_of(look_up) == (("server", [], ["10.0.0.1"]),) * 2


def test_finalizer_can_close_a_socket_after_the_run():
    sock = value_of(socket.socket)
    sock.close()
    assert sock.fileno() == -1
