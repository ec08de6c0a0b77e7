"""Runs the dashboard inside Flask and Django, whose views are sync functions.

The pages run in the event loop of the app's connection. The thread of the view fetches the response
from there, one chunk at a time.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable
from concurrent.futures import Future
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

import trio

from quorker.application import App
from quorker.client.gateway import LoopGateway, RunThere
from quorker.dashboard.mounted import Allowed, Sites, admit, required, unavailable
from quorker.errors import NotConnected
from quorker_core.optional import installed_by

with installed_by("quorker[dashboard]"):
    from starlette.types import Message, Receive, Scope, Send

SyncAllow: TypeAlias = Callable[[Any], Allowed]
"""An `allow` function, which gets the request object of the framework."""

METHODS: Final = ("GET", "POST", "DELETE")
CHUNK_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncRequest:
    """Describes a request of any sync web framework. `below` is the part of `path` after the
    dashboard's prefix. `read` returns the next bytes of the body. `user` is the name for the audit
    trail, if it is known."""

    method: str
    scheme: str
    path: str
    below: str
    query: str
    headers: Iterable[tuple[str, str]]
    client: str
    read: Callable[[int], bytes]
    user: str = ""

    def scope(self) -> Scope:
        """Return the request as ASGI describes it."""
        headers = [(name.lower().encode("latin-1"), text.encode("latin-1")) for name, text in self.headers]
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": "1.1",
            "method": self.method,
            "scheme": self.scheme,
            "path": self.path,
            "root_path": self.path[: -len(self.below) - 1],
            "query_string": self.query.encode("latin-1"),
            "headers": headers,
            "client": (self.client, 0) if self.client else None,
            "server": None,
        }


@dataclass(frozen=True, slots=True)
class SyncBody:
    """The body of a response, which a sync server reads once.

    Servers call `close` even if they never read the body, as after a HEAD request.
    """

    gateway: LoopGateway
    running: Future[object]
    next_message: RunThere

    def __iter__(self) -> Generator[bytes]:
        with closing(self):
            while message := self.gateway.request_blocking(self.next_message):
                yield message["body"]

    def close(self) -> None:
        """End the request in the event loop of the connection."""
        self.running.cancel()


class AsyncBody:
    """The body of a response for Django under ASGI, which must not see a sync iterator."""

    def __init__(self, body: SyncBody) -> None:
        self._body = body
        self.close = body.close

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        with closing(self._body):
            while message := await self._body.gateway.request(self._body.next_message):
                yield message["body"]


class SyncDashboard:
    """Answers requests from the threads of a web server, several at a time."""

    def __init__(self, app: App, allow: SyncAllow | None) -> None:
        self._sites = Sites(app)
        self._allow = required(allow)

    def answer(self, request: object, incoming: SyncRequest) -> tuple[int, dict[str, str], SyncBody | bytes]:
        """Return the status, headers and body of the response. `request` is passed to `allow`."""
        scope = incoming.scope()
        refusal = admit(scope, self._allow(request), incoming.user)
        if refusal is None:
            try:
                gateway, site = self._sites.current()
                return _start(gateway, partial(site, scope), incoming.read)
            except NotConnected as error:
                refusal = unavailable(error)
        return refusal.status_code, dict(refusal.headers), bytes(refusal.body)


def _start(
    gateway: LoopGateway, site: Callable[[Receive, Send], Awaitable[None]], read: Callable[[int], bytes]
) -> tuple[int, dict[str, str], SyncBody]:
    """Start a request in the event loop, and return as soon as the response has its headers."""
    sending, receiving = trio.open_memory_channel[Message](0)
    errors: list[Exception] = []

    async def receive() -> Message:
        chunk = await trio.to_thread.run_sync(read, CHUNK_BYTES)
        return {"type": "http.request", "body": chunk, "more_body": bool(chunk)}

    async def serve() -> None:
        async with sending:
            try:
                await site(receive, sending.send)
            except Exception as error:  # noqa: BLE001  # raised again in the thread of the view
                errors.append(error)

    async def following() -> Message | None:
        try:
            return await receiving.receive()
        except trio.EndOfChannel:
            if errors:
                raise errors[0] from None
            return None

    running = gateway.start(RunThere(serve))
    then = RunThere(following)
    start = gateway.request_blocking(then)
    headers = {name.decode("latin-1"): text.decode("latin-1") for name, text in start["headers"]}
    return start["status"], headers, SyncBody(gateway, running, then)
