"""The dashboard inside Flask and Django, whose views are plain functions.

The pages run in the event loop of the app's connection. The thread of the view fetches their answer
from there, a piece at a time.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

import trio
from starlette.types import Message, Receive, Send

from quorker.application import App
from quorker.client.gateway import CrossLoopRequest, LoopGateway, RunThere
from quorker.dashboard.mounted import Allowed, Sites, admit, refuse_strangers, unavailable
from quorker.errors import NotConnected

PlainAllow: TypeAlias = Callable[[Any], Allowed]
"""Gets the request of the framework."""

METHODS: Final = ("GET", "POST", "DELETE")
PIECE_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class PlainRequest:
    """`path`: the whole one, and `below`: its end, which names the page. `read` returns at most so
    many bytes of the body, and none at its end. `user`: for the audit, as far as it is known."""

    method: str
    protocol: str
    scheme: str
    path: str
    below: str
    query: str
    headers: Iterable[tuple[str, str]]
    client: str
    read: Callable[[int], bytes]
    user: str = ""

    def scope(self) -> dict[str, Any]:
        """The request as ASGI describes it."""
        headers = [(name.lower().encode("latin-1"), text.encode("latin-1")) for name, text in self.headers]
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "http_version": self.protocol.removeprefix("HTTP/"),
            "method": self.method,
            "scheme": self.scheme,
            "path": self.path,
            "root_path": self.path[: -len(self.below) - 1],
            "query_string": self.query.encode("latin-1"),
            "headers": headers,
            "client": (self.client, 0) if self.client else None,
            "server": None,
        }


class Body:
    """The rest of an answer, read once by plain or by async code. Closing the generator ends the
    request."""

    def __init__(self, gateway: LoopGateway, running: CrossLoopRequest, following: RunThere) -> None:
        self._gateway = gateway
        self._running = running
        self._following = following

    def pieces(self) -> Generator[bytes]:
        try:
            while message := self._gateway.request_blocking(self._following):
                yield message["body"]
        finally:
            self._running.future.cancel()

    async def async_pieces(self) -> AsyncGenerator[bytes]:
        try:
            while message := await self._gateway.request(self._following):
                yield message["body"]
        finally:
            self._running.future.cancel()


class PlainDashboard:
    """Answers requests of plain threads, several at a time."""

    def __init__(self, app: App, allow: PlainAllow | None) -> None:
        self._sites = Sites(app)
        self._allow = allow

    def answer(self, request: Any, asked: PlainRequest) -> tuple[int, dict[str, str], Body | bytes]:
        """Status, headers and body. `request`: for `allow`."""
        scope = asked.scope()
        refusal = (
            refuse_strangers(scope) if self._allow is None else admit(scope, self._allow(request), asked.user)
        )
        if refusal is not None:
            return refusal.status_code, dict(refusal.headers), bytes(refusal.body)
        try:
            gateway, site = self._sites.current()
            return _ask(gateway, partial(site, scope), asked.read)
        except NotConnected as error:
            refusal = unavailable(error)
            return refusal.status_code, dict(refusal.headers), bytes(refusal.body)


def _ask(
    gateway: LoopGateway, site: Callable[[Receive, Send], Awaitable[None]], read: Callable[[int], bytes]
) -> tuple[int, dict[str, str], Body]:
    """Returns when the answer begins."""
    sending, receiving = trio.open_memory_channel[Message](0)
    errors: list[Exception] = []

    async def receive() -> Message:
        piece = await trio.to_thread.run_sync(read, PIECE_BYTES)
        return {"type": "http.request", "body": piece, "more_body": bool(piece)}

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

    running, then = gateway.start(RunThere(serve)), RunThere(following)
    start = gateway.request_blocking(then)
    headers = {name.decode("latin-1"): text.decode("latin-1") for name, text in start["headers"]}
    return start["status"], headers, Body(gateway, running, then)
