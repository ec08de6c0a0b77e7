"""Nothing that a run has made reaches a real server. All attempts aim at a loopback server of the
test."""

import _socket
import asyncio
import gc
import os
import socket
import ssl
import subprocess
import sys
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trustme

from tests.sim.programs.running import missing_in, run_call, run_script, warnings_of

pytestmark = pytest.mark.slow


@pytest.fixture
def real():
    """Provide a real server and a connection to it, and check that nothing arrives."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as old,
        server.accept()[0] as peer,
        socket.socket(type=socket.SOCK_DGRAM) as udp,
        ThreadPoolExecutor(1) as pool,
    ):
        udp.bind(("127.0.0.1", 0))
        pool.submit(int).result()  # Its thread runs from now on.
        yield SimpleNamespace(
            address=server.getsockname(), old=old, peer=peer, udp=udp.getsockname(), pool=pool
        )
        for each, take in ((server, server.accept), (peer, lambda: peer.recv(1)), (udp, lambda: udp.recv(1))):
            each.setblocking(False)
            with pytest.raises(BlockingIOError):
                take()


def connect(real):
    with socket.socket() as sock:
        sock.connect(real.address)


def send_datagram(real):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.sendto(b"release", real.udp)


def connect_in_thread(real):
    (thread := threading.Thread(target=connect, args=[real])).start()
    thread.join()


def connect_in_process(real):
    subprocess.run(
        [sys.executable, "-c", f"import socket; socket.create_connection({real.address})"], check=True
    )


def connect_in_pool(real):
    real.pool.submit(connect, real).result()


ATTEMPTS = {
    "connect": (connect, "reaching the real address ('127.0.0.1'"),
    "datagram": (send_datagram, "reaching the real address ('127.0.0.1'"),
    "old connection": (lambda real: real.old.sendall(b"release"), "reaching the real address ('127.0.0.1'"),
    "getaddrinfo": (lambda _: socket.getaddrinfo("localhost", 1), "looking up the real host 'localhost'"),
    "keywords": (lambda _: socket.getaddrinfo(host="localhost", port=1), "looking up the real host"),
    "gethostbyname": (lambda _: socket.gethostbyname("localhost"), "looking up the real host 'localhost'"),
    "gethostbyaddr": (lambda _: socket.gethostbyaddr("127.0.0.1"), "looking up the real host '127.0.0.1'"),
    "thread": (connect_in_thread, "starting a real thread"),
    "running pool": (connect_in_pool, "starting a real thread"),
    "process": (connect_in_process, "starting a real process"),
}


class Lock:
    """Releases itself when it is freed, and is in a reference cycle."""

    def __init__(self, release):
        self.release, self.cycle = release, self

    def __del__(self):
        self.release()


@pytest.mark.parametrize("name", ATTEMPTS)
def test_finalizer_is_stopped_with_a_warning(name, real):
    attempt, words = ATTEMPTS[name]
    assert f"a finalizer was kept from {words}" in warnings_of({"web": lambda: Lock(lambda: attempt(real))})


@pytest.mark.parametrize("kind", ["socket", "pipe"])
def test_finalizer_that_uses_a_connection_of_its_dead_process_ends_quietly(kind, monkeypatch):
    tried, printed = [], []
    monkeypatch.setattr(sys, "unraisablehook", lambda event: printed.append(repr(event.exc_value)))

    def main():
        send = socket.socketpair()[0].send if kind == "socket" else open(os.pipe()[1], "wb", 0).write  # noqa: SIM115
        Lock(lambda: (tried.append(kind), send(b"release")))

    warnings_of({"web": main})
    assert ({*tried}, printed) == ({kind}, [])


def test_finalizer_cannot_use_an_old_tls_connection(real):
    authority, serving, asking = (
        trustme.CA(),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.create_default_context(),
    )
    authority.issue_cert("localhost").configure_cert(serving)
    authority.configure_trust(asking)
    with serving.wrap_socket(real.peer.dup(), server_side=True, do_handshake_on_connect=False) as peer:
        (handshake := threading.Thread(target=peer.do_handshake)).start()
        with asking.wrap_socket(real.old.dup(), server_hostname="localhost") as old:
            handshake.join()
            assert "kept from reaching" in warnings_of({"web": lambda: Lock(lambda: old.sendall(b"release"))})


def test_callbacks_and_generators_are_stopped(real):
    references, ended = [], []

    def release(how):
        ended.append(how)
        connect(real)

    def generator():
        try:
            yield
        finally:
            release("generator")

    def main():
        lock = Lock(int)
        references.append(weakref.ref(lock, lambda _: release("callback")))
        weakref.finalize(lock, release, "finalize")
        lock.suspended = generator()
        next(lock.suspended)

    assert "a finalizer was kept from reaching" in warnings_of({"web": main})
    assert {*ended} == {"callback", "finalize", "generator"}


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # trio's own, for the abandoned generator
@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize("library", [trio, asyncio])
def test_async_generator_that_its_loop_closes_reaches_no_server_and_no_file(library, is_kept, real, tmp_path):
    kept = []

    async def generator(release):
        try:
            yield
        finally:
            with suppress(OSError):
                release()

    async def main():
        for release in (lambda: connect(real), (tmp_path / "file").touch):
            kept.append(generator(release))
            await anext(kept[-1])
        if not is_kept:
            kept.clear()
        await library.sleep(1)

    run_call(main, runs_in=library.__name__)
    kept.clear()
    assert not [*tmp_path.iterdir()]


def test_code_in_an_empty_context_is_stopped_with_a_warning(real):
    def main():
        with suppress(PermissionError):
            Context().run(connect, real)

    assert "web was kept from reaching the real address" in missing_in({"web": main})


def test_function_that_was_stored_before_the_run_is_refused(real):
    stored = [socket.getaddrinfo]
    assert (
        "would look up the real host 'localhost'"
        in run_call(lambda: stored[0]("localhost", 1)).violation.detail
    )
    with suppress(OSError), socket.socket() as sock:
        run = run_call(lambda: _socket.socket.connect(sock, real.address))
    assert "would reach the real address" in run.violation.detail


def test_exit_handler_and_late_finalizer_of_a_library_are_stopped(real, tmp_path):
    (tmp_path / "library.py").write_text(
        "import atexit, socket, weakref\n"
        f"atexit.register(socket.create_connection, {real.address})\n"
        "class Lock:\n"
        f"    def __init__(self): weakref.finalize(self, socket.create_connection, {real.address})\n"
        "kept = []\n"
    )
    test = (
        f"import sys; sys.path.append({str(tmp_path)!r})\n"
        "from tests.sim.programs.running import value_of\n"
        "def call():\n"
        "    import library\n"
        "    library.kept.append(library.Lock())\n"
        "value_of(call)\n"
        "sys.modules['library'].kept.clear()\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", test],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=True,
    )
    assert "an exit handler was kept from reaching the real address ('127.0.0.1'" in done.stderr


def test_workload_may_use_a_real_server():
    def script(cluster, client):
        yield client.call(int)
        with socket.create_connection(server.getsockname()) as connection, server.accept()[0] as peer:
            connection.sendall(b"!")
            received.append(peer.recv(1))

    received = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        run_script(script).check()
    assert received == [b"!"]


def test_end_of_a_run_closes_the_streams_of_a_host_that_crashed_silently():
    async def read(reader, writer):
        await reader.read()
        writer.close()

    async def serve():
        async with await asyncio.start_server(read, "0.0.0.0", 7000) as server:
            await server.serve_forever()

    async def hold():
        await read(*await asyncio.open_connection("server", 7000))

    async def wait_and_hold():
        await asyncio.sleep(0.01)
        await hold()

    def script(cluster, client):
        yield cluster.inject("silent-crash", "server", ms=100)

    with warnings.catch_warnings(record=True, action="always") as caught:
        run_script(script, {"server": serve, "other": wait_and_hold}).check()
        gc.collect()
    assert not caught
