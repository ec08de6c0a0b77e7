"""Runs the TLS handshake and `quorker_core.wire.handshake` on a new connection, under one deadline.

Also checks that a member's certificate names the member.
"""

from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import trio

from quorker_core.errors import InvalidInput
from quorker_core.raft.messages import NodeId
from quorker_core.wire.frames import Frame, FrameReader, FrameWriter, Outgoing, WireLimits
from quorker_core.wire.handshake import (
    NONCE_BYTES,
    TLS_OPTIONS,
    Acceptor,
    Admit,
    Dialler,
    Hello,
    LocalSecret,
    PeerIdentity,
    Reason,
    Refusal,
)
from quorker_core.wire.requests import DiallerRole
from quorker_transport.machine import this_machine
from quorker_transport.network.credential_files import Secrets
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.local_secret import LocalTrust, Protection, is_on_this_machine
from quorker_transport.network.stream import (
    ConnectionLost,
    FrameStream,
    Pipe,
    StreamConfig,
    pipe_over,
    write_all,
)
from quorker_transport.network.tls import (
    NODE_NAME,
    Certificate,
    Tls,
    TlsPipe,
    certificate_names,
    distrust_in,
    names_node,
)

_NO_TLS: Final = Refusal(Reason.TLS_REQUIRED, f"this cluster uses TLS: name {TLS_OPTIONS}")


class ConnectionRefused(Exception):
    """One side refused the other. Never leaves `quorker_transport`."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(f"{refusal.reason.value}: {refusal.detail}")
        self.refusal = refusal


class CutShort(ConnectionLost):
    """The other side closed the connection during the handshake."""


class Distrusted(CutShort):
    """One side rejects the other's certificate."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """Holds the secrets, TLS settings and limits that this process uses on each connection.

    `cluster` is the cluster's name, which appears in the error for a client of another cluster.
    Without secrets and TLS, a member has a `local_secret`, and `trust` judges those of others.
    """

    secrets: Secrets = ()
    tls: Tls | None = None
    limits: WireLimits = field(default_factory=WireLimits)
    cluster: str = ""
    local_secret: LocalSecret | None = None
    trust: LocalTrust = field(default_factory=LocalTrust)

    @property
    def valid_secrets(self) -> tuple[bytes, ...]:
        """Return the valid secrets. There are two while the secret is being changed."""
        return self.secrets if isinstance(self.secrets, tuple) else self.secrets.value


class _Machine(Protocol):
    @property
    def is_over(self) -> bool: ...

    @property
    def refusal(self) -> Refusal | None: ...

    def receive(self, kind: int, payload: bytes | memoryview) -> Outgoing | None: ...


async def handshake_dialled(
    stream: trio.abc.Stream,
    credentials: Credentials,
    hello: Hello,
    host: str = "",
    admit: Callable[[PeerIdentity], Refusal | None] | None = None,
    *,
    private: bool = False,
) -> FrameStream:
    """Run the handshake as the dialling side. `admit` checks the accepting side. The caller must
    close `stream`.

    This function adds the nonce to `hello`. Set `private` for a unix socket, which is protected by
    its file mode and so uses neither a secret nor TLS. Raises `ConnectionRefused`,
    `ConnectionLost`, `ProtocolError`, `OSError`.
    """
    limits = credentials.limits
    if private:
        credentials = replace(credentials, secrets=(), tls=None)
    tls = credentials.tls
    secrets = credentials.valid_secrets
    is_bare = not (private or secrets or tls)
    nonce = this_machine().random.randbytes(NONCE_BYTES)
    hello = replace(hello, nonce=nonce, is_local=is_bare and is_on_this_machine(stream))
    protection: Protection | None = None

    def read_local(path: bytes) -> bytes | None:
        nonlocal protection
        secret, protection = credentials.trust.read(path) or (None, None)
        return secret

    needs_local = is_bare and credentials.trust.protection is not None
    machine = Dialler(
        hello, secrets, tags=tls is None, admit=admit, read_local=read_local, needs_local=needs_local
    )
    with _deadline(limits), _classifying_errors():
        pipe = pipe_over(stream)
        if tls is not None:
            pipe = encrypted = TlsPipe(pipe, tls, host)
            await encrypted.handshake()
        reader = FrameReader(limits.frame_unauthenticated_bytes)
        await _exchange_frames(pipe, reader, limits, machine, machine.start())
    established = machine.established
    assert established is not None
    if machine.needs_local:
        credentials.trust.on_demanded(protection)
    is_peer = hello.role is DiallerRole.PEER
    reader.secure(limits.frame_peer_bytes if is_peer else limits.frame_answer_bytes, established.receive_key)
    send_limit = limits.frame_peer_bytes if is_peer else limits.frame_client_bytes
    # A client does not repeat a dropped read, so its queue must hold all its open requests.
    queued = limits.queued_messages_max if is_peer else limits.client_queued_messages_max
    config = StreamConfig(limits, send_limit, queued, limits.queued_bytes_max, pings=True)
    framed = FrameStream(pipe, reader, established, config)
    if isinstance(pipe, TlsPipe):
        pipe.on_partial_record = framed.on_progress
    return framed


async def handshake_accepted(
    stream: trio.abc.Stream,
    credentials: Credentials,
    party: PeerIdentity,
    connection: int,
    admit: Admit,
    host_of: Callable[[NodeId], str | None],
    as_of: Callable[[], int] = int,
) -> FrameStream:
    """Run the handshake as the accepting side. Raises what `handshake_dialled` raises. `host_of`
    returns the host of a member, and `as_of` the log index up to which the hosts are known."""
    limits = credentials.limits
    with _deadline(limits):
        pipe = pipe_over(stream)
        if credentials.tls is not None:
            pipe = encrypted = TlsPipe(pipe, credentials.tls)
            await _accept_tls(encrypted, limits)
            admit = _certified(admit, encrypted.peer_certificate(), host_of, as_of)
        nonce = this_machine().random.randbytes(NONCE_BYTES)
        machine = Acceptor(
            party,
            credentials.valid_secrets,
            nonce,
            connection,
            admit,
            tags=credentials.tls is None,
            cluster=credentials.cluster,
            local=credentials.local_secret,
        )
        reader = FrameReader(limits.frame_unauthenticated_bytes)
        await _exchange_frames(pipe, reader, limits, machine, None)
    established = machine.established
    assert established is not None
    if established.role is DiallerRole.PEER:
        reader.secure(limits.frame_peer_bytes, established.receive_key)
        queued = limits.queued_messages_max
        queued_bytes = limits.queued_bytes_max
    else:
        reader.secure(limits.frame_client_bytes, established.receive_key)
        queued = limits.client_queued_messages_max
        queued_bytes = limits.client_queued_bytes_max
    config = StreamConfig(limits, limits.frame_answer_bytes, queued, queued_bytes, pings=False)
    framed = FrameStream(pipe, reader, established, config)
    if isinstance(pipe, TlsPipe):
        pipe.on_partial_record = framed.on_progress
        framed.certificate = ", ".join(certificate_names(pipe.peer_certificate()))
        framed.lifetime = pipe.peer_lifetime()
    return framed


@contextmanager
def _deadline(limits: WireLimits) -> Generator[None]:
    """Limit the time of a whole handshake. Raises `ConnectionLost`."""
    with trio.move_on_after(limits.handshake_ms / 1000) as scope:
        yield
    if scope.cancelled_caught:
        raise ConnectionLost(f"no handshake within {limits.handshake_ms} ms")


@contextmanager
def _classifying_errors() -> Generator[None]:
    """Raise `Distrusted` for a rejected certificate, and `CutShort` for any other early end."""
    try:
        yield
    except ConnectionLost as error:
        distrust = distrust_in(error)
        raise (Distrusted(f"{distrust}: {error}") if distrust else CutShort(str(error))) from error


async def _accept_tls(pipe: TlsPipe, limits: WireLimits) -> None:
    """Run the TLS handshake as the accepting side. If it fails, send the client the TLS alert, or
    an unencrypted refusal if the client does not use TLS."""
    try:
        await pipe.handshake()
    except ConnectionLost:
        in_the_clear = FrameWriter(limits.frame_unauthenticated_bytes).frame(*_NO_TLS.to_frame())
        with suppress(ConnectionLost):
            await write_all(pipe, pipe.take_alert() or in_the_clear)
        raise


async def _exchange_frames(
    pipe: Pipe, reader: FrameReader, limits: WireLimits, machine: _Machine, first: Outgoing | None
) -> None:
    """Exchange frames until the handshake is over. Later bytes stay in `reader`."""
    writer = FrameWriter(limits.frame_unauthenticated_bytes)
    if first is not None:
        await write_all(pipe, pipe.encode(writer.frame(*first)))
    while not machine.is_over:
        kind, payload = await _next_frame(pipe, reader)
        answer = machine.receive(kind, payload)
        if answer is not None:
            await write_all(pipe, pipe.encode(writer.frame(*answer)))
    if machine.refusal is not None:
        raise ConnectionRefused(machine.refusal)


async def _next_frame(pipe: Pipe, reader: FrameReader) -> Frame:
    while (frame := reader.pull()) is None:
        data = await pipe.receive()
        if not data:
            raise ConnectionLost("the other side closed the connection during the handshake")
        reader.push(data)
    return frame


def _certified(
    admit: Admit, certificate: Certificate, host_of: Callable[[NodeId], str | None], as_of: Callable[[], int]
) -> Admit:
    """Return `admit`, preceded by a check that a member's certificate names that member.

    The certificate must name the host at which this node reaches the member. That is the host that
    the member announces if this node knows none, or knows one from an older configuration. A new
    member learns of the leader in this way, and so does a member that was down during a change.
    """

    def judge(hello: Hello) -> Refusal | None:
        node = hello.party.node_id
        known = host_of(hello.party.node_id)
        announced = _announced_host(hello) if known is None or hello.member_since > as_of() else None
        if hello.role is not DiallerRole.PEER or names_node(certificate, node, announced or known):
            return admit(hello)
        names = certificate_names(certificate)
        shown = f"the certificate names {', '.join(names) or 'nothing'}"
        if known is None and not any(name.startswith(NODE_NAME) for name in names):
            # This refusal is not final: the cluster has no address of a node that waits to join.
            return Refusal(Reason.UNKNOWN_MEMBER, f"{shown}, and node {node} is not known to be there")
        return Refusal(Reason.WRONG_CERTIFICATE, f"{shown}, which is not node {node}")

    return judge


def _announced_host(hello: Hello) -> str | None:
    try:
        return parse_endpoint(hello.address).host
    except InvalidInput:
        return None
