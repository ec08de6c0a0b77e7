"""Deals with reverse proxies: their path prefix, their TLS, and how they are recognized.

A dashboard without a token or an `allow` function serves only local requests. The address of the
client does not settle the question, because a reverse proxy on this machine connects from a
loopback address on behalf of anybody. So this module also looks for the traces that proxies leave:
a forwarding header such as `X-Real-IP` or `CF-Connecting-IP`, HTTP/1.0, or a `Host` header that is
neither `localhost` nor a loopback address. A proxy that leaves no trace cannot be detected.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote, urlsplit

from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from quorker_core.errors import InvalidInput
from quorker_transport.network.endpoint import Endpoint

PROXY_HEADERS: Final = frozenset(
    {
        "cdn-loop",
        "cf-connecting-ip",
        "client-ip",
        "fastly-client-ip",
        "fly-client-ip",
        "forwarded",
        "forwarded-for",
        "true-client-ip",
        "via",
        "x-client-ip",
        "x-cluster-client-ip",
        "x-real-ip",
        "x-scheme",
    }
)
PROXY_HEADER_PREFIXES: Final = ("x-forwarded", "x-original-", "x-envoy-")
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


def why_not_local(request: Request) -> str:
    """Return the reason to believe that the request was not made on this machine, or "" if the
    request is local."""
    for name in map(str.lower, request.headers):
        if name in PROXY_HEADERS or name.startswith(PROXY_HEADER_PREFIXES):
            return f"it has the header {name!r}, which proxies add"
    # nginx forwards requests as HTTP/1.0 by default, and may add no header that reveals it.
    if request.scope.get("http_version") == "1.0":
        return "it uses HTTP/1.0, as proxies do"
    if request.client is None or not Endpoint(request.client.host, 0).is_loopback:
        return "it does not come from a loopback address"
    host = request.headers.get("host", "")
    if not is_this_machine(host):  # This check prevents DNS rebinding attacks.
        return f"it is addressed to {host!r}, which is not a name of this machine"
    return ""


def is_this_machine(host: str) -> bool:
    """Return whether a `Host` header names a loopback address."""
    try:
        name = urlsplit(f"//{host}").hostname
    except ValueError:
        return False
    return name is not None and Endpoint(name, 0).is_loopback
