"""Parses broker and result backend URLs such as `quorker://a:7701,b:7701,c:7701?cluster=shop`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl

from quorker.runtime.environment import ClientSettings, client_settings, tls_paths
from quorker_core.errors import InvalidInput
from quorker_transport.network.endpoint import parse_addresses

SCHEME: Final = "quorker://"
_KEYS: Final = ("cluster", "secret_file", "tls_authority", "tls_certificate", "tls_key")
_SECRET: Final = re.compile(r"(?<=//)[^/?]*@")


def read_urls(urls: Iterable[str]) -> ClientSettings:
    """Return the settings for the cluster that the URLs name. A bare `quorker://` reads the
    environment, like `app.connect()`. Raises `InvalidInput` or `ConfigurationError`."""
    addresses: list[str] = []
    options: dict[str, str] = {}
    for url in urls:
        hosts, _, query = url.removeprefix(SCHEME).partition("?")
        if "@" in hosts:
            raise InvalidInput(
                f"{without_secret(url)!r} has a password: put the secret of the cluster into a file, and end "
                "the URL with ?secret_file=PATH"
            )
        addresses += [each.strip() for each in hosts.rstrip("/").split(",") if each.strip()]
        options |= parse_qsl(query, keep_blank_values=True)
    if unknown := sorted(options.keys() - set(_KEYS)):
        raise InvalidInput(f"a quorker:// URL has no option {unknown[0]!r}: it takes {', '.join(_KEYS)}")
    if not addresses and not options:
        return client_settings()
    parse_addresses(addresses)  # raises here, with the address

    def path(name: str) -> Path | None:
        return Path(options[name]) if options.get(name) else None

    return ClientSettings(
        tuple(addresses),
        options.get("cluster") or None,
        path("secret_file"),
        tls_paths(path("tls_certificate"), path("tls_key"), path("tls_authority")),
    )


def without_secret(url: str) -> str:
    """Return a URL with its password masked, even if the URL is invalid."""
    return _SECRET.sub("**@", url)
