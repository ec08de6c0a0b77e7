"""Decides whether a request was made on this machine.

A dashboard without a token or an `allow` function serves only such requests. The address of the
client does not settle the question, because a reverse proxy on this machine connects from a
loopback address on behalf of anybody. So this module also looks for the traces that proxies leave.
A proxy that leaves no trace cannot be detected.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from starlette.requests import Request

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


def why_not_local(request: Request) -> str:
    """Return the sign that the request was not made on this machine, or "" if there is none."""
    for name in map(str.lower, request.headers):
        if name in PROXY_HEADERS or name.startswith(PROXY_HEADER_PREFIXES):
            return f"it has the header {name!r}, which proxies add"
    if request.scope.get("http_version") == "1.0":  # many nginx installations leave no other trace
        return "it uses HTTP/1.0, as proxies do"
    if request.client is None or not Endpoint(request.client.host, 0).is_loopback:
        return "it does not come from a loopback address"
    host = request.headers.get("host", "")
    if not is_this_machine(host):  # any web page could point its own name here and read the answers
        return f"it is addressed to {host!r}, which is not a name of this machine"
    return ""


def is_this_machine(host: str) -> bool:
    """Return whether a `Host` header names a loopback address."""
    try:
        name = urlsplit(f"//{host}").hostname
    except ValueError:
        return False
    return name is not None and Endpoint(name, 0).is_loopback
