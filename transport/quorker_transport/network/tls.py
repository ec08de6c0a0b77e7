"""Implements mutual TLS 1.3 from three files: certificate, key, and the cluster's own authority.

The system's authorities are not trusted. The ssl module checks the name of the accepting side,
`names_node` that of the dialling member.
"""

import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias

from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.raft.messages import NodeId
from quorker_core.text_files import decode_text
from quorker_transport.network.certificates import (
    Lifetime,
    decode_certificate,
    read_dns_names,
    read_lifetimes,
)
from quorker_transport.network.credential_files import FromFiles
from quorker_transport.network.stream import WRITE_BYTES, ConnectionLost, Pipe, write_all

Certificate: TypeAlias = Mapping[str, Any]
"""The fields of a certificate, as `ssl.SSLObject.getpeercert` returns them."""

RECORD_BYTES: Final = 16 << 10  # the most data in one TLS record
NODE_NAME: Final = "quorker-node-"
_ABOUT_CERTIFICATES: Final = re.compile("ALERT_.*(CERTIFICATE|UNKNOWN_CA)")  # what OpenSSL calls such alerts


@dataclass(frozen=True, slots=True)
class TlsPaths:
    """Names three PEM files: this side's certificate, its unencrypted key, and the authority that
    signed all certificates."""

    certificate: Path
    key: Path
    authority: Path


class Tls:
    """Holds the ssl contexts for accepting and dialling, and rebuilds them when the files
    change."""

    def __init__(self, paths: TlsPaths) -> None:
        """Load the files. Raises `ConfigurationError` with the name of a file that cannot be
        used."""
        paths = TlsPaths(paths.certificate.absolute(), paths.key.absolute(), paths.authority.absolute())
        files = (paths.certificate, paths.key, paths.authority)
        self._contexts = FromFiles("TLS certificate", files, partial(_make_contexts, paths))

    @property
    def server(self) -> ssl.SSLContext:
        return self._contexts.value.server

    @property
    def client(self) -> ssl.SSLContext:
        return self._contexts.value.client

    @property
    def lifetimes(self) -> Mapping[str, Lifetime]:
        """Return the lifetimes of the certificates in use, as `read_lifetimes` names them."""
        return self._contexts.value.lifetimes

    @property
    def node_names(self) -> list[str]:
        """Return the names that tie this side's certificate to ids, such as `quorker-node-4`."""
        return [name for name in self._contexts.value.dns_names if name.startswith(NODE_NAME)]


class _Contexts(NamedTuple):
    server: ssl.SSLContext
    client: ssl.SSLContext
    lifetimes: Mapping[str, Lifetime]
    dns_names: tuple[str, ...]


def _make_contexts(paths: TlsPaths) -> _Contexts:
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.verify_mode = ssl.CERT_REQUIRED
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        _load(context, paths)
    try:
        chain = paths.certificate.read_bytes()
        authorities = paths.authority.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"tls file {error.filename} cannot be read: {error}") from error
    return _Contexts(server, client, read_lifetimes(chain, authorities), read_dns_names(chain))


def _load(context: ssl.SSLContext, paths: TlsPaths) -> None:
    for path in (paths.certificate, paths.key, paths.authority):
        try:
            is_file = path.is_file()
        except OSError as error:
            raise ConfigurationError(f"tls file {path} cannot be read: {error}") from error
        if not is_file:
            raise ConfigurationError(f"tls file {path} does not exist")
    try:
        context.load_cert_chain(paths.certificate, paths.key, partial(_refuse_password, paths.key))
    except (OSError, ValueError) as error:  # SSLError is an OSError
        _require_text(paths.certificate, paths.key)
        text = f"tls certificate {paths.certificate} with key {paths.key} cannot be used: {error}"
        raise ConfigurationError(text) from error
    try:
        context.load_verify_locations(paths.authority)
    except (OSError, ValueError) as error:
        _require_text(paths.authority)
        raise ConfigurationError(f"tls authority {paths.authority} cannot be used: {error}") from error


def _require_text(*paths: Path) -> None:
    """Name the encoding if it is why OpenSSL has refused a file, because its own error does not."""
    for path in paths:
        try:
            decode_text(path.read_bytes())
        except OSError as error:
            raise ConfigurationError(f"tls file {path} cannot be read: {error}") from error
        except InvalidInput as error:
            raise ConfigurationError(f"tls file {path} cannot be used: {error}, in the PEM format") from None


def _refuse_password(key: Path) -> NoReturn:
    """Keep OpenSSL from prompting on the terminal, which would block the event loop."""
    raise ConfigurationError(
        f"tls key {key} is encrypted, and quorker takes no password: decrypt it with "
        f"`openssl pkey -in {key} -out FILE`, and let only this user read that file"
    )


class TlsPipe:
    """Encrypts another `Pipe`.

    `trio.SSLStream` can send only from a task, which costs several turns of the event loop for each
    message. This class encrypts in memory, so that a message is sent at once, as without TLS.
    """

    def __init__(self, inner: Pipe, tls: Tls, host: str | None = None) -> None:
        """The dialling side passes the `host` that the other side's certificate must name."""
        self.on_partial_record: Callable[[], None] = lambda: None
        self._inner = inner
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        context = tls.server if host is None else tls.client
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, host is None, host)

    async def handshake(self) -> None:
        """Run the TLS handshake. Raises `ConnectionLost`."""
        try:
            while not await self._advance_handshake():
                if data := await self._inner.receive():
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
        except (ssl.SSLError, ConnectionLost) as error:
            raise ConnectionLost(f"tls: {error}") from error

    async def _advance_handshake(self) -> bool:
        """Answer what has arrived, and return whether the handshake is complete."""
        is_complete = False
        with suppress(ssl.SSLWantReadError):
            self._ssl.do_handshake()
            is_complete = True
        if self._outgoing.pending:
            await write_all(self._inner, self._outgoing.read())
        return is_complete

    def take_alert(self) -> bytes:
        """Return the alert of a failed handshake. It is empty if the other side uses no TLS."""
        return self._outgoing.read()

    def peer_certificate(self) -> Certificate:
        return self._ssl.getpeercert() or {}

    def peer_lifetime(self) -> Lifetime | None:
        try:
            return decode_certificate(self._ssl.getpeercert(binary_form=True) or b"").lifetime
        except ValueError:
            return None

    async def receive(self) -> bytes:
        data = self._decrypt(b"") if self._incoming.pending else b""  # data that arrived with the handshake
        while not data and (encrypted := await self._inner.receive()):
            if not (data := self._decrypt(encrypted)):
                self.on_partial_record()
        return data

    def read_some(self) -> bytes:
        return self._decrypt(self._inner.read_some())

    def _decrypt(self, encrypted: bytes) -> bytes:
        """Return the data of all complete records."""
        self._incoming.write(encrypted)
        records: list[bytes] = []
        try:
            while self._incoming.pending and (data := self._ssl.read(RECORD_BYTES)):
                records.append(data)
        except ssl.SSLWantReadError:
            pass  # the rest of the record has not arrived yet
        except ssl.SSLError as error:
            raise ConnectionLost(str(error)) from error
        if self._incoming.pending:
            raise ConnectionLost("the other side sent data after it closed the TLS session")
        return b"".join(records)

    def encode(self, data: bytes) -> bytes:
        chunks: list[bytes] = []
        done = 0
        with suppress(ssl.SSLError):  # fails only after a failed read, which ends the connection anyway
            while done < len(data):  # in chunks, because OpenSSL's buffer never shrinks
                done += self._ssl.write(data[done : done + WRITE_BYTES])
                chunks.append(self._outgoing.read())
        return b"".join(chunks)

    def write_some(self, data: bytes) -> int:
        return self._inner.write_some(data)

    async def write(self, data: bytes) -> int:
        return await self._inner.write(data)

    def release(self) -> None:
        self._inner.release()


def distrust_in(error: BaseException) -> str:
    """Return which side rejected the other's certificate, if that ended the connection; else ""."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return "its certificate is not accepted here"
        if isinstance(cause, ssl.SSLError) and "ALERT_UNSUPPORTED_CERTIFICATE" in (cause.reason or ""):
            return "it does not accept the certificate of this side, whose key usage has to allow clientAuth"
        if isinstance(cause, ssl.SSLError) and _ABOUT_CERTIFICATES.search(cause.reason or ""):
            return "it does not accept the certificate of this side, which the cluster's own authority has to sign"
        cause = cause.__cause__
    return ""


def certificate_names(certificate: Certificate) -> tuple[str, ...]:
    """Return the DNS names (lower case) and IP addresses in a verified certificate."""
    names: list[str] = []
    for kind, value in certificate.get("subjectAltName", ()):
        if kind == "DNS":
            names.append(str(value).lower())
        elif kind == "IP Address":
            names.append(str(ip_address(str(value).strip())))
    return tuple(names)


def names_node(certificate: Certificate, node: NodeId, host: str | None) -> bool:
    """Return whether this certificate is valid for `node` at `host`.

    A certificate with names of the form `quorker-node-N` is valid for exactly those nodes. Any
    other certificate is valid for the hosts that it names.
    """
    names = certificate_names(certificate)
    numbered = [name for name in names if name.startswith(NODE_NAME)]
    if numbered:
        return f"{NODE_NAME}{node}" in numbered
    return host is not None and not _names_for(host).isdisjoint(names)


def _names_for(host: str) -> set[str]:
    """Return the names in a certificate that match a host.

    A wildcard stands for exactly the first label (RFC 9525, 6.3). As in OpenSSL, at least two
    labels must follow it.
    """
    with suppress(ValueError):
        return {str(ip_address(host))}
    name = host.lower().rstrip(".")
    label, _, domain = name.partition(".")
    return {name, f"*.{domain}"} if label and "." in domain else {name}
