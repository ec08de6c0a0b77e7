"""Programs get the TCP that they know, on trio, on asyncio and in threads."""

import asyncio
import socket
import ssl
import time
import urllib.request
from contextlib import closing, suppress
from functools import partial

import httpx2 as httpx
import pytest
import trio
import trustme
import uvicorn
from fastapi import FastAPI, Request
from hypercorn import Config
from hypercorn.trio import serve as serve_on_trio

from tests.sim.programs.running import run_call, run_script, value_of

LARGE = bytes(range(256)) * 8_000


async def asyncio_echo(**options):
    async def handle(reader, writer):
        with closing(writer):
            writer.write(await reader.read(-1 if not options else 100))

    await (await asyncio.start_server(handle, "0.0.0.0", 7, **options)).serve_forever()


async def trio_echo(pause=0):
    async def handle(stream):
        await trio.sleep(pause)
        with suppress(trio.BrokenResourceError):
            await stream.send_all(b"".join([chunk async for chunk in stream]))

    await trio.serve_tcp(handle, 7)


async def echoed(data=b"hello", host="server"):
    reader, writer = await asyncio.open_connection(host, 7)
    with closing(writer):
        writer.write(data)
        writer.write_eof()
        return await reader.read()


def test_asyncio_half_closes_and_sends_more_than_the_window():
    assert value_of(partial(echoed, LARGE), {"server": asyncio_echo}) == LARGE


def test_trio_sender_waits_for_a_slow_reader_and_half_closes():
    async def call():
        async with await trio.open_tcp_stream("server", 7) as stream:
            began = trio.current_time()
            await stream.send_all(LARGE)
            waited = trio.current_time() - began
            await stream.send_eof()
            return waited > 2.9, b"".join([chunk async for chunk in stream]) == LARGE

    assert value_of(call, {"server": partial(trio_echo, 3)}, runs_in="trio") == (True, True)


def test_drain_waits_for_a_peer_that_does_not_read_and_fails_when_it_crashes():
    async def deaf():
        streams = []
        await (await asyncio.start_server(lambda *pair: streams.append(pair), port=7)).serve_forever()

    async def flood():
        _, writer = await asyncio.open_connection("server", 7)
        began = time.monotonic()
        writer.write(LARGE)
        with closing(writer), pytest.raises(ConnectionError):
            await writer.drain()
        return time.monotonic() - began

    def script(cluster, client):
        flooding = client.call(flood, timeout_ms=5_000)
        yield cluster.sleep(1_000)
        cluster.inject("crash", "server", ms=100)
        assert 0.9 < (yield flooding).value < 1.3

    run_script(script, {"server": deaf}).check()


def test_partition_holds_new_connections_back():
    def script(cluster, client):
        cluster.inject("isolate", "server", ms=800)
        call = yield client.call(echoed, timeout_ms=5_000)
        assert (call.value, call.returned_ns - call.called_ns > 800e6) == (b"hello", True)

    run_script(script, {"server": asyncio_echo}).check()


def test_server_that_binds_loopback_is_reached_only_from_its_host():
    seen = []

    async def local():
        async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 7):
            seen.append(await echoed(b"", "localhost"))
            await asyncio.Future()

    run = run_call(echoed, {"server": local}, expected_errors=ConnectionRefusedError).check()
    assert (seen, type(run.history[0].error.__cause__)) == ([b""], ConnectionRefusedError)
    assert "cannot connect to server:7, which is bound to 127.0.0.1" in run.outline()


def test_blocking_socket_works_in_a_thread_and_times_out():
    def call():
        with socket.create_connection(("server", 7), timeout=2) as connection:
            connection.sendall(LARGE)
            with pytest.raises(TimeoutError):
                connection.recv(1)
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as file:
                return file.read() == LARGE, socket.gethostname(), connection.getpeername()

    assert value_of(call, {"server": asyncio_echo}) == (True, "c1", ("10.0.0.1", 7))


@pytest.mark.slow
def test_tls_is_real_and_deterministic():
    authority = trustme.CA(key_type=trustme.KeyType.RSA)
    of_server, of_client = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), ssl.create_default_context()
    authority.issue_cert("server", key_type=trustme.KeyType.RSA).configure_cert(of_server)
    authority.configure_trust(of_client)

    async def call():
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.open_connection("server", 7, ssl=of_client, server_hostname="other")
        reader, writer = await asyncio.open_connection("server", 7, ssl=of_client)
        writer.write(b"secret")
        return await reader.read()

    async def trio_server():
        await trio.serve_ssl_over_tcp(lambda stream: stream.send_all(b"hello"), 7, of_server)

    async def trio_call():
        return await (await trio.open_ssl_over_tcp_stream("server", 7, ssl_context=of_client)).receive_some()

    run = run_call(call, {"server": partial(asyncio_echo, ssl=of_server)}).repeated().check()
    assert (run.history[0].value, "bytes of TLS" in run.outline()) == (b"secret", True)
    assert value_of(trio_call, {"server": trio_server}, runs_in="trio") == b"hello"


# ---------------------------------------------------------------------- public libraries

web = FastAPI()


@web.get("/port")
def port_of_client(request: Request):  # FastAPI runs a sync view in a thread
    time.sleep(1)
    return request.client.port


async def serve_web():
    await uvicorn.Server(uvicorn.Config(web, host="0.0.0.0", port=80, log_config=None)).serve()


async def ports():
    async with httpx.AsyncClient(trust_env=False) as client:
        return [(await client.get("http://server/port")).json() for _ in range(2)]


@pytest.mark.slow
def test_httpx_keeps_its_connection_to_uvicorn_and_to_hypercorn_on_trio():
    hypercorn = partial(serve_on_trio, web, Config.from_mapping(bind="0.0.0.0:80", errorlog=None))
    for first, second in (
        value_of(ports, {"server": serve_web}),
        value_of(ports, {"server": hypercorn}, runs_in="trio"),
    ):
        assert first == second


@pytest.mark.slow
def test_sync_clients_reach_uvicorn():
    def call():
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open("http://server/port") as response:
            return response.status, httpx.get("http://server/port", trust_env=False).status_code

    assert value_of(call, {"server": serve_web}) == (200, 200)


@pytest.mark.slow
def test_uvicorn_finishes_its_request_on_sigterm_and_restarts():
    def call():
        return httpx.get("http://server/port", trust_env=False).status_code

    def script(cluster, client):
        first = client.call(call, timeout_ms=5_000)
        yield cluster.sleep(300)
        cluster.inject("stop", "server", ms=100)
        assert (yield first).value == 200
        yield cluster.sleep(1_000)
        assert (yield client.call(call, timeout_ms=5_000)).value == 200

    assert "ends on SIGTERM" in run_script(script, {"server": serve_web}).check().outline()
