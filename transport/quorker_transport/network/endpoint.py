"""Parses addresses, and refuses to listen without authentication.

Names are resolved at each connect, because a member that moves keeps its name.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from quorker_core.errors import ConfigurationError, InvalidInput

PORT_MAX: Final = 65_535
NAME_MAX: Final = 253
UNIX_PREFIX: Final = "unix:"
LOCALHOST: Final = "localhost"

_NAME: Final = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)(\.(?!-)[A-Za-z0-9_-]{1,63}(?<!-))*\.?")
_NUMBERS: Final = re.compile(r"[0-9.]+")
_PORT: Final = re.compile(r"[0-9]{1,5}")
_FORM: Final = 'write it as "name:7701", "192.0.2.1:7701" or "[2001:db8::1]:7701"'


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Holds a valid host and port. Only a listener may use port 0, which picks a free port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def ip(self) -> IPv4Address | IPv6Address | None:
        """Return the IP address, None for a name."""
        try:
            return ip_address(self.host)
        except ValueError:
            return None

    @property
    def is_loopback(self) -> bool:
        """Return whether only this machine can reach the endpoint."""
        ip = self.ip
        return self.host.lower() == LOCALHOST if ip is None else ip.is_loopback

    @property
    def bind_hosts(self) -> tuple[str, ...]:
        """Return the addresses to listen on: all interfaces for a name other than localhost."""
        if self.ip is not None:
            return (self.host,)
        # `check_exposure` refuses to listen on all interfaces without authentication.
        return ("127.0.0.1",) if self.is_loopback else ("0.0.0.0", "::")


def parse_endpoint(text: str, *, what: str = "address", listening: bool = False) -> Endpoint:
    """Parse "host:port" without resolving the name. Raises `InvalidInput`, in which `what` names
    the value."""
    host, colon, port = text.rpartition(":")
    if not colon:
        raise InvalidInput(f"{what} {text!r} has no port: {_FORM}")
    if host.startswith("[") and host.endswith("]"):
        host = _checked_ipv6(host[1:-1], text, what)
    elif ":" in host:
        raise InvalidInput(f"{what} {text!r}: an IPv6 address needs brackets: {_FORM}")
    else:
        _check_host(host, text, what)
    return Endpoint(host, _checked_port(port, text, what, listening))


def parse_address(text: str, *, what: str = "address", listening: bool = False) -> Endpoint | Path:
    """Parse "host:port", or "unix:" and the path of a socket or data directory."""
    if not text.startswith(UNIX_PREFIX):
        return parse_endpoint(text, what=what, listening=listening)
    path = text[len(UNIX_PREFIX) :]
    if not path or "\0" in path:
        raise InvalidInput(f"{what} {text!r} names no socket: write it as unix:run/quorker.sock")
    return Path(path).absolute()


def unix_beside(text: str, directory: Path) -> str:
    """Return the address with a relative unix socket path resolved against `directory`."""
    if not text.startswith(UNIX_PREFIX):
        return text
    return f"{UNIX_PREFIX}{directory.absolute() / text[len(UNIX_PREFIX) :]}"


def parse_addresses(texts: Iterable[str]) -> list[Endpoint | Path]:
    """Parse several addresses. One text may hold several "host:port", separated by commas."""
    return [parse_address(address) for address in split_addresses(texts)]


def split_addresses(texts: Iterable[str]) -> list[str]:
    """Return the single addresses in texts that may list several."""
    return [address for text in texts for address in _separated(text)]


def _separated(text: str) -> list[str]:
    if text.startswith(UNIX_PREFIX):
        return [text]
    return [part.strip() for part in text.split(",") if part.strip()] or [text]


def _checked_ipv6(host: str, text: str, what: str) -> str:
    try:
        return str(IPv6Address(host))
    except ValueError:
        raise InvalidInput(f"{what} {text!r}: {host!r} is not an IPv6 address: {_FORM}") from None


def _check_host(host: str, text: str, what: str) -> None:
    if _NUMBERS.fullmatch(host):
        try:
            IPv4Address(host)
        except ValueError:
            raise InvalidInput(f"{what} {text!r}: {host!r} is not an IPv4 address: {_FORM}") from None
    elif not _NAME.fullmatch(host) or len(host) > NAME_MAX:
        raise InvalidInput(f"{what} {text!r}: {host!r} is not a host name: {_FORM}")


def _checked_port(port: str, text: str, what: str, listening: bool) -> int:
    lowest = 0 if listening else 1
    if not _PORT.fullmatch(port) or not lowest <= int(port) <= PORT_MAX:
        raise InvalidInput(f"{what} {text!r}: port {port!r} is outside {lowest}..{PORT_MAX}")
    return int(port)


def check_exposure(endpoint: Endpoint, *, has_secret: bool, has_tls: bool, insecure_no_auth: bool) -> None:
    """Raise `ConfigurationError` for a listener that others can reach without authentication."""
    if endpoint.is_loopback or has_secret or has_tls or insecure_no_auth:
        return
    raise ConfigurationError(
        f"refusing to listen on {endpoint}, which other machines can reach, without authentication: "
        "give --secret-file, TLS or --insecure-no-auth (in code secret=, tls= or "
        "insecure_no_auth=True), or listen on loopback"
    )
