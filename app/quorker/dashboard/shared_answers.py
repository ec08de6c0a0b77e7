"""Renders a page once for all browsers that keep it open, and tells them when to ask again."""

from dataclasses import dataclass, field
from typing import Final, TypeAlias

import trio
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from quorker.dashboard.guard import ROLE
from quorker.dashboard.once import with_new_form_ids
from quorker.dashboard.proxies import route_path

LIVE: Final = "x-live"
"""`live.js` sends this header when it refreshes a page. In the response, the header has the seconds
until the next refresh. Requests without this header are never cached, so users see at once what a
button did."""
PAUSE_SECONDS: Final = 2.0  # A page waits this long between updates, if few pages are open.
# All open pages together refresh at most this often, so that they cannot slow down the jobs.
UPDATES_PER_SECOND: Final = 20
FRESH_SHARE: Final = 0.5  # A response is reused for this fraction of the pause between updates.
Key: TypeAlias = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class _Answer:
    """A shared response. Once `is_done` is set, it has its ASGI messages, or none if it failed."""

    requested_at: float
    is_done: trio.Event = field(default_factory=trio.Event)
    messages: list[Message] = field(default_factory=list[Message])


class SharedAnswers:
    """This ASGI middleware renders an automatically refreshed page once for all its viewers. It
    must run after `Guard` has checked access."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._answers: dict[Key, _Answer] = {}
        self._next_update_at = 0.0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        key = _key_of(scope)
        if key is None:
            return await self._app(scope, receive, send)
        pause = self._next_pause()
        self._forget_older_than(pause * FRESH_SHARE)
        answer = self._answers.get(key) or await self._render(key, scope, receive)
        await answer.is_done.wait()
        if not answer.messages:
            return await self._app(scope, receive, send)
        for message in answer.messages:
            await send(_for_one_viewer(message, pause))
        return None

    def _next_pause(self) -> float:
        """Return the seconds until this page should refresh again. The more pages are open, the
        longer the pause, so that all refreshes together stay within `UPDATES_PER_SECOND`."""
        now = trio.current_time()
        self._next_update_at = max(now + PAUSE_SECONDS, self._next_update_at + 1 / UPDATES_PER_SECOND)
        return self._next_update_at - now

    def _forget_older_than(self, seconds: float) -> None:
        now = trio.current_time()
        for old in [each for each, known in self._answers.items() if now - known.requested_at >= seconds]:
            del self._answers[old]

    async def _render(self, key: Key, scope: Scope, receive: Receive) -> _Answer:
        answer = self._answers[key] = _Answer(trio.current_time())
        messages: list[Message] = []

        async def keep(message: Message) -> None:
            messages.append(message)

        try:
            await self._app(scope, receive, keep)
            answer.messages.extend(messages)
        finally:
            answer.is_done.set()
        return answer


def _for_one_viewer(message: Message, seconds: float) -> Message:
    """Add the pause to a shared response. Its forms get ids of their own, because the form of one
    user must not count as sent by another."""
    if message["type"] != "http.response.start":
        return {**message, "body": with_new_form_ids(message.get("body", b""))}
    return {**message, "headers": [*message["headers"], (LIVE.encode(), f"{seconds:.2f}".encode())]}


def _key_of(scope: Scope) -> Key | None:
    """Return the cache key of a page refresh, which has everything that the page depends on. Return
    None if the response cannot be shared."""
    if scope["type"] != "http" or scope["method"] != "GET":
        return None
    request = Request(scope)
    root = scope.get("root_path", "")
    if LIVE not in request.headers or route_path(scope).startswith("/api/"):
        return None
    return root, scope["path"], scope["query_string"], scope.get(ROLE)
