"""Truncated, abandoned and malformed HTTP requests. One seed gives one list."""

import socket
import struct
from contextlib import suppress
from random import Random

import h2.config
import h2.connection
import trio

from tests.support.wire_corpus import FOREIGN


def http1(line, *headers, body=b""):
    return "\r\n".join([f"{line} HTTP/1.1", "Host: 127.0.0.1", *headers, "", ""]).encode() + body


def http2(path, method="GET", body=b""):
    client = h2.connection.H2Connection(h2.config.H2Configuration(validate_outbound_headers=False))
    client.initiate_connection()
    headers = {":method": method, ":path": path, ":scheme": "http", ":authority": "127.0.0.1"}
    client.send_headers(1, [*headers.items()], end_stream=not body)
    if body:
        client.send_data(1, body, end_stream=True)
    return client.data_to_send()


WEBSOCKET = (
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: a2V5",
)
REQUESTS = (
    *(http1(f"GET {path}") for path in ("/", "/login", "/metrics", "/static/live.js", "/static/%00", "//[")),
    http1("GET /login") * 3,
    http1("GET /", "Cookie: ü=ü", "X-Forwarded-Prefix: ü", "Authorization: Bearer ü"),
    http1("POST /api/v1/jobs", "Content-Length: 20"),
    http1("POST /api/v1/jobs", "Content-Length: 2", "Expect: 100-continue", body=b"{}"),
    http1("POST /api/v1/jobs", "Transfer-Encoding: chunked", body=b"1\r\nx\r\n" * 30 + b"0\r\n\r\n"),
    http1("POST /login", "Sec-Fetch-Site: same-origin", "Content-Length: 9", body=b"token=%ff"),
    http1("POST /login", "Sec-Fetch-Site: same-origin", "Content-Length: 9"),
    http1("GET /", *WEBSOCKET, body=b"\r\n"),
    http1("GET /static/live.js", *WEBSOCKET),
    http1("GET /", "Connection: Upgrade", "Upgrade: h2c", "HTTP2-Settings: A"),
    http2("/login"),
    http2("/api/v1/jobs", "POST", b"{}"),
    http2("/ü"),
)


def bad_requests(seed, count):
    """Yield each request whole, and then `count` truncated and `count` damaged ones."""
    yield from (*FOREIGN, *REQUESTS * 3)
    draw = Random(seed)
    for request in draw.choices(REQUESTS, k=count):
        at = draw.randrange(len(request))
        yield request[:at]
        yield request[:at] + draw.randbytes(draw.randint(0, 3)) + request[at + 1 :]


async def send_and_leave(dial, streams, seed):
    """Send each stream on its own connection. Close or reset it, at once or after an answer."""
    draw = Random(seed)
    for data in streams:
        resets, waits = draw.random() < 0.3, draw.random() < 0.5
        async with await dial() as stream:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
            with suppress(trio.BrokenResourceError), trio.CancelScope() as patience:
                await stream.send_all(data)
                patience.relative_deadline = 0.02 if waits else 0
                await stream.receive_some()
