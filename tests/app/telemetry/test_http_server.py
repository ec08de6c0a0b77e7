"""The HTTP server with good, bad and slow requests."""

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from quorker.telemetry import http_server
from quorker.telemetry.http_server import CONNECTIONS_MAX, HttpAnswer, serve_http


def broken() -> HttpAnswer:
    raise ZeroDivisionError


@asynccontextmanager
async def server() -> AsyncGenerator[int]:
    async with serve_http("127.0.0.1:0", {"/a": lambda: HttpAnswer("A"), "/broken": broken}) as bound:
        yield int(bound.rpartition(":")[2])


async def exchange(port: int, request: bytes) -> str:
    """What the server answers until it closes the connection."""
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all(request)
        answer = b""
        with trio.fail_after(20):
            async for data in stream:
                answer += data
        return answer.decode()


@pytest.mark.trio
@pytest.mark.parametrize(
    ("request_line", "status"),
    [
        ("GET /a HTTP/1.1", "200"),
        ("GET /b HTTP/1.1", "404"),
        ("POST /a HTTP/1.1", "405"),
        ("GET /broken HTTP/1.1", "500"),
        ("nonsense", "400"),
        (f"GET /{'a' * 20_000} HTTP/1.1", "431"),
    ],
)
async def test_each_kind_of_http_request_gets_the_right_status_code(request_line: str, status: str) -> None:
    async with server() as port:
        answer = await exchange(port, f"{request_line}\r\nHost: x\r\n\r\n".encode())
    assert answer.startswith(f"HTTP/1.1 {status} ")
    assert answer.endswith("A") == (status == "200")


@pytest.mark.trio
async def test_body_of_a_request_is_read_and_ignored() -> None:
    async with server() as port:
        request = b"GET /a HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)
        assert (await exchange(port, request)).endswith("A")


@pytest.mark.trio
async def test_silent_connections_do_not_block_a_probe() -> None:
    async with server() as port, AsyncExitStack() as stack:
        for _ in range(CONNECTIONS_MAX + 5):
            await stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port))
        assert (await exchange(port, b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n")).endswith("A")


@pytest.mark.trio
async def test_connection_that_sends_no_request_is_closed_after_a_timeout(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed: list[bool] = []

    class SlowStream:
        socket = None

        async def receive_some(self, _: int) -> bytes:
            await trio.sleep_forever()
            raise AssertionError

        async def aclose(self) -> None:
            closed.append(True)

    monkeypatch.setattr(http_server, "keep_from_children", lambda _: None)
    await http_server._Server({}).serve(SlowStream())  # type: ignore[arg-type]
    assert closed == [True]
    assert trio.current_time() >= http_server.REQUEST_SECONDS
