"""Deals with reverse proxies: their path prefix and their TLS."""

import re
from typing import Final
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from quorker_core.errors import InvalidInput

PATH_PREFIX: Final = re.compile(r"(/[\w~-][\w.~-]*)*", re.ASCII)


class BehindProxy:
    """ASGI middleware that gives a request the scheme and the path that the browser used.

    If the proxy keeps its path prefix in the forwarded path, pass that prefix as `prefix`. A proxy
    that removes its prefix names it in `X-Forwarded-Prefix`. Forwarding headers are accepted from
    any sender, because they only change the links and the cookie that this sender gets back.
    """

    def __init__(self, app: ASGIApp, prefix: str) -> None:
        self._app = app
        self._prefix = prefix

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] == "http":
            scope = dict(scope)
            app = self._restore_address(scope) or app
        await app(scope, receive, send)

    def _restore_address(self, scope: Scope) -> ASGIApp | None:
        """Set the scheme and path in the ASGI scope to what the browser used. Return an error
        response if the proxy is misconfigured, and None otherwise."""
        headers = Request(scope).headers
        if any(headers.get(name, "").startswith("https") for name in ("x-forwarded-proto", "origin")):
            scope["scheme"] = "https"
        if not is_below(scope["path"], self._prefix):
            why = f"The dashboard is at {self._prefix}/. A proxy must keep this prefix in the path.\n"
            return PlainTextResponse(why, 404)
        removed = "" if self._prefix else headers.get("x-forwarded-prefix", "")
        try:
            removed = checked_prefix(removed, "X-Forwarded-Prefix")
        except InvalidInput as error:
            return PlainTextResponse(f"{error}\n", 400)
        scope["root_path"] = removed + self._prefix
        scope["path"] = removed + scope["path"]
        return None


def checked_prefix(text: str, what: str) -> str:
    """Return a path prefix without its last slash. Raises `InvalidInput`, which names `what`."""
    prefix = text.removesuffix("/")
    if not PATH_PREFIX.fullmatch(prefix):
        raise InvalidInput(
            f"{what} is {text[:100]!r}: write a path such as /quorker, with letters, digits and . _ ~ -"
        )
    return prefix


def is_below(path: str, prefix: str) -> bool:
    """Return whether the path begins with all segments of the prefix."""
    return f"{path}/".startswith(f"{prefix}/")


def route_path(scope: Scope) -> str:
    """Return the path of a request without the prefix, exactly as Starlette's router sees it."""
    path: str = scope["path"]
    root: str = scope.get("root_path", "")
    return path.removeprefix(root) if is_below(path, root) else path


def root_of(request: Request) -> str:
    """Return the prefix of all links, quoted for a URL. It is "" if there is no prefix."""
    return quote(request.scope.get("root_path", "").rstrip("/"))
