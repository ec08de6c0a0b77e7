"""Reads what the environment says: the settings of a client, and the home directory in paths."""

import os
from pathlib import Path
from typing import NamedTuple

from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.tls import TlsPaths


class ClientSettings(NamedTuple):
    """Where a client finds its cluster, and the credentials that it uses there. `lease` and
    `hang_timeout` are in seconds, and apply to the workers of a broker."""

    addresses: tuple[str, ...]
    cluster: str | None
    secret: bytes | str | Path | None
    tls: TlsPaths | None
    lease: float | None = None
    hang_timeout: float | None = None


def require_addresses(addresses: tuple[object, ...]) -> None:
    """Raise `InvalidInput` unless the positional arguments of `app.connect` are strings."""
    for address in addresses:
        if not isinstance(address, str):
            raise InvalidInput(
                f'each address must be a string such as "127.0.0.1:7701" or "unix:PATH", not {address!r:.200}: '
                f"to pass a list, write app.connect(*addresses)"
            )


def client_settings() -> ClientSettings:
    """Return the settings from the environment. Raises `ConfigurationError` without
    QUORKER_ADDRESS, and for files that cannot be read."""

    def path(name: str) -> Path | None:
        value = os.environ.get(f"QUORKER_{name}")
        return Path(value) if value else None

    addresses = [each.strip() for each in os.environ.get("QUORKER_ADDRESS", "").split(",")]
    if not any(addresses):
        raise ConfigurationError(
            'connect() needs the address of a member: app.connect("127.0.0.1:7701"), or set QUORKER_ADDRESS. '
            "Only the commands read quorker.toml"
        )
    secret_file = path("SECRET_FILE")
    open_secrets(secret_file)  # A file that cannot be read should fail this call, not the connection.
    return ClientSettings(
        tuple(filter(None, addresses)),
        os.environ.get("QUORKER_CLUSTER") or None,
        secret_file,
        tls_paths(path("TLS_CERTIFICATE"), path("TLS_KEY"), path("TLS_AUTHORITY")),
    )


def tls_paths(certificate: Path | None, key: Path | None, authority: Path | None) -> TlsPaths | None:
    """Return the TLS files, or None if none is given. Raises `ConfigurationError` if only some
    are."""
    if certificate is None and key is None and authority is None:
        return None
    if certificate is None or key is None or authority is None:
        raise ConfigurationError("TLS needs all of --tls-certificate, --tls-key and --tls-authority")
    return TlsPaths(certificate, key, authority)


def expand_home(given: str | Path, base: Path = Path()) -> Path:
    """Expand a leading `~` to the home directory. Any other path is taken relative to `base`.

    `~` is not expanded if the unexpanded path exists. Version 0.2.0 stored data in a folder named
    `~`, and a member must not ignore that data and start empty. Raises `ConfigurationError` if
    there is no such home directory.
    """
    as_written = base / given
    if not str(given).startswith("~") or os.path.lexists(as_written):
        return as_written
    try:
        return Path(given).expanduser()
    except RuntimeError:
        raise ConfigurationError(
            f"the path {str(given)!r} names a home directory that does not exist: write the full path"
        ) from None
