"""Implements a small HTTP server for probes and scrapes, on the event loop whose health it shows.

It answers GET and HEAD with one request for each connection. It asks for no secret, so it
bounds the number, size and duration of requests.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final, TypeAlias

import h11
import trio

from quorker_transport.descriptors import PatientListener
from quorker_transport.loggers import get_logger
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.sockets import keep_from_children, open_tcp
from quorker_transport.side_work import SideWork, keep_running

log = get_logger("quorker.http")

CONNECTIONS_MAX: Final = 64
REQUEST_BYTES_MAX: Final = 8 * 1024  # This limits the request line and the headers together.
REQUEST_SECONDS: Final = 10.0
READ_BYTES: Final = 4096
TEXT: Final = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class HttpAnswer:
    """An HTTP response. The text of an error is one line that says why."""

    text: str
    status: int = 200
    content_type: str = TEXT


Pages: TypeAlias = Mapping[str, Callable[[], HttpAnswer | Awaitable[HttpAnswer]]]
"""Maps each URL path to the function that answers it."""


@asynccontextmanager
async def serve_http(
    address: str, pages: Pages, *beside: Callable[[], Awaitable[object]]
) -> AsyncGenerator[str]:
    """Serve `pages` over HTTP while the block runs, and yield the "host:port" with the port that
    was actually bound. The functions in `beside` run as background tasks until the block ends.

    Raises `InvalidInput` and `ConfigurationError` for an address where it cannot listen.
    """
    bound, listeners = await open_tcp(parse_endpoint(address, what="http address", listening=True))
    failure: BaseException | None = None
    async with trio.open_nursery() as nursery:
        await nursery.start(
            trio.serve_listeners, _Server(pages).serve, [PatientListener(each) for each in listeners]
        )
        for task in beside:
            nursery.start_soon(keep_running, "a measurement for the metrics", task)
        try:
            yield str(bound)
        except BaseException as error:  # noqa: BLE001  # raised again below, so that no ExceptionGroup wraps it
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class _Server:
    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._open: dict[trio.CancelScope, None] = {}  # The open requests, oldest first.
        self._serving = SideWork("a request for health or metrics", log)

    async def serve(self, stream: trio.SocketStream) -> None:
        keep_from_children(stream.socket)
        if len(self._open) >= CONNECTIONS_MAX:
            next(iter(self._open)).cancel()  # End the oldest request. It is too slow to be a health probe.
        with self._serving, trio.move_on_after(REQUEST_SECONDS) as scope:
            self._open[scope] = None
            try:
                await _serve_request(stream, self._pages, self._serving)
            finally:
                del self._open[scope]
        await trio.aclose_forcefully(stream)


async def _serve_request(stream: trio.SocketStream, pages: Pages, serving: SideWork) -> None:
    http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
    try:
        request = await _receive(stream, http)
        if request is not None:
            page = await _page_for(request, pages, serving)
            await _send(stream, http, page, has_body=request.method != b"HEAD")
    except h11.RemoteProtocolError as error:
        await _refuse(stream, http, error)
    except trio.BrokenResourceError:
        pass  # The client has disconnected.


async def _receive(stream: trio.SocketStream, http: h11.Connection) -> h11.Request | None:
    """Read a whole request. Return None if the connection ends first."""
    request: h11.Request | None = None
    while True:
        event = http.next_event()
        if event is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(READ_BYTES))
        elif isinstance(event, h11.Request):
            request = event
        elif isinstance(event, h11.EndOfMessage | h11.ConnectionClosed):
            return request


async def _page_for(request: h11.Request, pages: Pages, serving: SideWork) -> HttpAnswer:
    path = request.target.partition(b"?")[0].decode("ascii")
    if path not in pages:
        return HttpAnswer(f"there is no such page: use {', '.join(pages)}\n", 404)
    if request.method not in (b"GET", b"HEAD"):
        return HttpAnswer("this page can only be read: use GET\n", 405)
    with serving:
        page = pages[path]()
        return page if isinstance(page, HttpAnswer) else await page
    return HttpAnswer("this page failed: the log of the process says why\n", 500)


async def _send(stream: trio.SocketStream, http: h11.Connection, page: HttpAnswer, *, has_body: bool) -> None:
    body = page.text.encode()
    headers = [
        ("Content-Type", page.content_type),
        ("Content-Length", str(len(body))),
        ("Connection", "close"),
        *([("Allow", "GET, HEAD")] if page.status == 405 else []),
    ]
    head = http.send(h11.Response(status_code=page.status, headers=headers)) or b""
    await stream.send_all(head + body if has_body else head)


async def _refuse(stream: trio.SocketStream, http: h11.Connection, error: h11.RemoteProtocolError) -> None:
    """Send an error and read the rest of the request, because closing early could lose the
    answer."""
    if http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
        with suppress(trio.BrokenResourceError):
            await _send(stream, http, HttpAnswer(f"{error}\n", error.error_status_hint), has_body=True)
            await stream.send_eof()
            while await stream.receive_some(READ_BYTES):
                pass
