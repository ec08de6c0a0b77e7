"""Mutual TLS: accepted and refused certificates on both sides."""

import ssl
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from quorker_core.errors import ConfigurationError
from quorker_core.raft.messages import Heartbeat
from quorker_core.wire.handshake import Hello, PeerIdentity, Reason
from quorker_core.wire.requests import DiallerRole
from quorker_core.wire.roster import Roster
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.handshake import (
    ConnectionRefused,
    Credentials,
    CutShort,
    Distrusted,
    handshake_dialled,
)
from quorker_transport.network.peers import PeerLinks
from quorker_transport.network.stream import ConnectionLost, FrameStream, pipe_over, write_all
from quorker_transport.network.tls import Tls, TlsPaths, TlsPipe, certificate_names, names_node
from tests.support.loopback import CLUSTER, SECRET, ListeningNode, Recorder, host_of_node, party_of

pytestmark = pytest.mark.slow


class Authority:
    """Signs certificates and writes them where a node would read them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ca = trustme.CA()
        self.path = directory / "authority.pem"
        self.ca.cert_pem.write_to_path(str(self.path))

    def paths(self, *names: str, authority: Path | None = None) -> TlsPaths:
        certificate = self.ca.issue_cert(*names)
        number = len(list(self.directory.iterdir()))
        key, chain = self.directory / f"{number}.key", self.directory / f"{number}.crt"
        certificate.private_key_pem.write_to_path(str(key))
        for blob in certificate.cert_chain_pems:
            blob.write_to_path(str(chain), append=True)
        return TlsPaths(chain, key, authority or self.path)

    def tls(self, *names: str, authority: Path | None = None) -> Tls:
        return Tls(self.paths(*names, authority=authority))


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def foreign(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("foreign"))


@pytest.fixture
async def server(authority: Authority, nursery: trio.Nursery) -> ListeningNode:
    """Node 1 with its own certificate."""
    server = ListeningNode(tls=authority.tls(host_of_node(1)))
    await server.open(nursery)
    return server


async def enter(
    server: ListeningNode,
    tls: Tls | None,
    role: DiallerRole = DiallerRole.PEER,
    *secrets: bytes,
    host: str = host_of_node(1),
) -> FrameStream:
    """Dial as node 2, or as a client."""
    party = party_of(2) if role is DiallerRole.PEER else PeerIdentity(CLUSTER)
    credentials = Credentials(secrets, tls)
    return await handshake_dialled(server.memory.connect(), credentials, Hello(role, party, to=1), host)


async def assert_serves(server: ListeningNode, authority: Authority) -> None:
    framed = await enter(server, authority.tls("somebody.example.org"), DiallerRole.OBSERVER)
    assert framed.established.remote == party_of(1)


# ---------------------------------------------------------------------- admitted


@pytest.mark.trio
@pytest.mark.parametrize(
    "names",
    [
        (host_of_node(2),),
        ("NODE2.example.org",),
        ("*.example.org",),
        ("other.example.org", host_of_node(2)),
        ("quorker-node-2",),
        ("10.0.0.7", "quorker-node-2", "quorker-node-5"),
    ],
    ids="+".join,
)
async def test_member_with_its_certificate_is_admitted(
    server: ListeningNode, authority: Authority, names: tuple[str, ...]
) -> None:
    framed = await enter(server, authority.tls(*names))
    assert framed.established.remote == party_of(1)
    assert framed.established.send_key is None, "no tags inside TLS"
    await server.recorder.wait_named("connected")


@pytest.mark.trio
@pytest.mark.parametrize("role", [DiallerRole.CLIENT, DiallerRole.OBSERVER])
async def test_client_may_use_any_certificate_of_the_authority(
    server: ListeningNode, authority: Authority, role: DiallerRole
) -> None:
    await enter(server, authority.tls("web.example.org"), role)
    await server.recorder.wait_named("client")


@pytest.mark.trio
async def test_member_dials_a_peer_over_tls_and_its_messages_arrive_in_order(
    server: ListeningNode, authority: Authority, nursery: trio.Nursery
) -> None:
    recorder = Recorder()
    credentials = Credentials(tls=authority.tls(host_of_node(2)))

    async def dial(_: Endpoint) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        return server.memory.connect()

    links = PeerLinks(party_of(2), credentials, Roster(party_of(2), [1, 2]), recorder, dial=dial)
    links.set_peers({1: Endpoint(host_of_node(1), 7701)})
    nursery.start_soon(links.run)
    await recorder.wait_named("up")
    for commit in range(100):
        links.send(1, Heartbeat(2, 1, 5, commit))
        links.flush()
        assert await links.wait_capacity(1)
    got = await server.recorder.wait_named("message", 100)
    assert [message.commit_index for _, message in got] == list(range(100))


# ---------------------------------------------------------------------- refused by the accepting
# side


@pytest.mark.trio
@pytest.mark.parametrize(
    "names",
    [
        (host_of_node(3),),
        ("quorker-node-3",),
        ("quorker-node-3", host_of_node(2)),
        ("quorker-node-22",),
        ("sub.node2.example.org",),
        ("*.org",),
        ("*.node2.example.org",),
        ("quorker-node-3", "*.example.org"),
    ],
    ids="+".join,
)
async def test_certificate_of_another_node_is_refused(
    server: ListeningNode, authority: Authority, names: tuple[str, ...]
) -> None:
    """A certificate with a node name is valid only for that node, whatever hosts it names."""
    with pytest.raises(ConnectionRefused, match="is not node 2") as raised:
        await enter(server, authority.tls(*names))
    assert raised.value.refusal.reason is Reason.WRONG_CERTIFICATE
    assert server.recorder.events == []
    await assert_serves(server, authority)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("known", "announced", "member_since", "name", "reason"),
    [
        (None, "new.example.org:7701", 9, "new.example.org", None),
        (None, "new.example.org:7701", 9, "web.example.org", Reason.UNKNOWN_MEMBER),
        (None, "", 0, "new.example.org", Reason.UNKNOWN_MEMBER),
        (None, "not an address", 9, "new.example.org", Reason.UNKNOWN_MEMBER),
        (None, "new.example.org:7701", 9, "quorker-node-3", Reason.WRONG_CERTIFICATE),
        ("old.example.org", "new.example.org:7701", 9, "new.example.org", None),
        ("old.example.org", "new.example.org:7701", 9, "old.example.org", Reason.WRONG_CERTIFICATE),
        ("old.example.org", "new.example.org:7701", 5, "new.example.org", Reason.WRONG_CERTIFICATE),
    ],
)
async def test_announced_host_counts_only_if_this_node_knows_no_host_or_an_older_one(
    authority, nursery, monkeypatch, known, announced, member_since, name, reason
):
    monkeypatch.setattr("tests.support.loopback.host_of_node", lambda _: known)
    server = ListeningNode(tls=authority.tls(host_of_node(1)))
    server.roster.as_of = lambda: 5
    await server.open(nursery)
    hello = Hello(DiallerRole.PEER, party_of(2), to=1, address=announced, member_since=member_since)
    refused = None
    try:
        await handshake_dialled(
            server.memory.connect(), Credentials(tls=authority.tls(name)), hello, host_of_node(1)
        )
    except ConnectionRefused as error:
        refused = error.refusal.reason
    assert refused is reason


@pytest.mark.trio
async def test_certificate_of_another_authority_is_refused(
    server: ListeningNode, authority: Authority, foreign: Authority
) -> None:
    """With TLS 1.3 the dialling side's handshake succeeds before its certificate is judged, and the
    library drops the alert when the handshake fails. The client saw a closed connection and retried
    for ten seconds. Only WELCOME means success, and the member sends the alert itself."""
    with pytest.raises(Distrusted, match="does not accept the certificate of this side"):
        await enter(server, foreign.tls(host_of_node(2), authority=authority.path))
    await trio.testing.wait_all_tasks_blocked()
    assert server.recorder.events == []
    assert server.listener.events["ConnectionLost"] == 1
    await assert_serves(server, authority)


class BareClient(Tls):
    """A TLS client that shows no certificate."""

    def __init__(self, authority: Authority, tls_max: ssl.TLSVersion | None = None) -> None:
        super().__init__(authority.paths(host_of_node(2)))
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.load_verify_locations(authority.path)
        if tls_max is not None:
            self.context.maximum_version = tls_max

    @property
    def client(self) -> ssl.SSLContext:
        return self.context


@pytest.mark.trio
async def test_missing_certificate_is_refused(server: ListeningNode, authority: Authority) -> None:
    with pytest.raises(Distrusted, match="certificate required"):
        await enter(server, BareClient(authority))
    await assert_serves(server, authority)


@pytest.mark.trio
async def test_older_tls_versions_are_refused(server: ListeningNode, authority: Authority) -> None:
    with pytest.raises(ConnectionLost, match="tls: "):
        await enter(server, BareClient(authority, ssl.TLSVersion.TLSv1_2))
    await assert_serves(server, authority)


@pytest.mark.trio
async def test_plaintext_client_at_a_tls_listener_is_told_to_use_tls(
    server: ListeningNode, authority: Authority
) -> None:
    """The reason is sent in the clear."""
    with pytest.raises(ConnectionRefused, match=r"name --tls-certificate, .* or give tls= in code") as raised:
        await enter(server, None)
    assert raised.value.refusal.reason is Reason.TLS_REQUIRED
    assert server.recorder.events == []
    await assert_serves(server, authority)


@pytest.mark.trio
async def test_tls_client_at_a_plaintext_listener_gets_an_error(
    authority: Authority, nursery: trio.Nursery
) -> None:
    server = ListeningNode(SECRET)
    await server.open(nursery)
    with pytest.raises(CutShort, match="tls: "):
        await enter(server, authority.tls(host_of_node(2)))
    await enter(server, None, DiallerRole.CLIENT, SECRET)


@pytest.mark.trio
async def test_stalled_handshake_times_out(
    server: ListeningNode, authority: Authority, mock_clock: trio.testing.MockClock
) -> None:
    stream = server.memory.connect()
    await stream.send_all(b"\x16\x03\x01")  # the beginning of a ClientHello
    await trio.testing.wait_all_tasks_blocked()
    assert server.listener.counts.unauthenticated.total() == 1
    mock_clock.jump(5.1)
    assert await stream.receive_some() == b""
    assert server.listener.counts.unauthenticated.total() == 0


@pytest.mark.trio
async def test_secret_is_required_with_tls_too(authority: Authority, nursery: trio.Nursery) -> None:
    server = ListeningNode(SECRET, tls=authority.tls(host_of_node(1)))
    await server.open(nursery)
    with pytest.raises(ConnectionRefused, match="requires a secret"):
        await enter(server, authority.tls(host_of_node(2)))
    framed = await enter(server, authority.tls(host_of_node(2)), DiallerRole.PEER, SECRET)
    assert framed.established.send_key is None


# ---------------------------------------------------------------------- refused by the dialling
# side


@pytest.mark.trio
@pytest.mark.parametrize("host", [host_of_node(3), "localhost", "127.0.0.1"])
async def test_certificate_must_name_the_dialled_host(
    server: ListeningNode, authority: Authority, host: str
) -> None:
    with pytest.raises(Distrusted, match=r"tls: .*(mismatch|not valid)"):
        await enter(server, authority.tls(host_of_node(2)), host=host)
    await assert_serves(server, authority)


@pytest.mark.trio
async def test_server_whose_certificate_is_from_another_authority_is_refused(
    authority: Authority, foreign: Authority, nursery: trio.Nursery
) -> None:
    server = ListeningNode(tls=foreign.tls(host_of_node(1), authority=authority.path))
    await server.open(nursery)
    with pytest.raises(Distrusted, match=r"tls: .*self.signed|tls: .*issuer"):
        await enter(server, authority.tls(host_of_node(2)))


# ---------------------------------------------------------------------- files


def test_unusable_files_are_reported(authority: Authority, tmp_path: Path) -> None:
    good, other = authority.paths("node1.example.org"), authority.paths("node2.example.org")
    junk, missing = tmp_path / "junk.pem", tmp_path / "missing.pem"
    junk.write_text("not a certificate")
    for paths, named in [
        (TlsPaths(missing, good.key, good.authority), missing),
        (TlsPaths(good.certificate, missing, good.authority), missing),
        (TlsPaths(good.certificate, good.key, missing), missing),
        (TlsPaths(junk, good.key, good.authority), junk),
        (TlsPaths(good.certificate, other.key, good.authority), other.key),
        (TlsPaths(good.certificate, good.key, junk), junk),
    ]:
        with pytest.raises(ConfigurationError) as raised:
            Tls(paths)
        assert str(named) in str(raised.value)


@pytest.mark.parametrize("file", ["certificate", "key", "authority"])
def test_file_in_utf16_is_refused_with_the_cause(authority, tmp_path, file):
    good = authority.paths("node1.example.org")
    other = tmp_path / "other.pem"
    other.write_text(getattr(good, file).read_text(), "utf-8-sig", newline="\r\n")
    assert Tls(replace(good, **{file: other})).lifetimes == Tls(good).lifetimes
    other.write_text(getattr(good, file).read_text(), "utf-16")
    with pytest.raises(ConfigurationError, match=r"other\.pem.*UTF-16.*save the file as UTF-8"):
        Tls(replace(good, **{file: other}))


def test_changed_certificate_files_are_read_again_if_they_are_valid(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    paths, renewed = authority.paths("node1.example.org"), authority.paths("node1.example.org")
    tls = Tls(paths)
    before = tls.server, tls.client
    assert (tls.server, tls.client) == before
    renewed.certificate.replace(paths.certificate)  # the key is still the former one
    assert (tls.server, tls.client) == before
    assert (tls.server, tls.client) == before
    (warning,) = caplog.messages
    assert f"tls certificate {paths.certificate} with key {paths.key} cannot be used" in warning
    assert warning.endswith("; the TLS certificate read before stays in use")
    renewed.key.replace(paths.key)
    assert tls.server is not before[0]
    assert tls.client is not before[1]


def test_only_the_configured_authority_is_trusted(authority: Authority) -> None:
    tls = authority.tls("node1.example.org")
    for context in (tls.server, tls.client):
        assert len(context.get_ca_certs()) == 1
        assert context.verify_mode is ssl.CERT_REQUIRED
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    assert tls.client.check_hostname


CERTIFICATE: dict[str, Any] = {
    "subject": ((("commonName", "node9.example.org"),),),
    "subjectAltName": (
        ("DNS", "Node2.Example.org"),
        ("IP Address", "2001:DB8:0:0:0:0:0:1"),
        ("email", "a@b"),
    ),
}


def test_host_names_and_ip_addresses_are_read_from_a_certificate() -> None:
    """The common name is ignored."""
    assert certificate_names(CERTIFICATE) == ("node2.example.org", "2001:db8::1")
    assert certificate_names({}) == ()


@pytest.mark.parametrize(
    ("host", "named"),
    [
        ("node2.example.org", True),
        ("NODE2.example.org.", True),
        ("2001:db8::1", True),
        ("2001:db8::2", False),
        ("node9.example.org", False),
        ("", False),
        (None, False),
    ],
)
def test_certificate_without_node_names_is_matched_by_host(host: str | None, named: bool) -> None:
    assert names_node(CERTIFICATE, 2, host) is named


def test_encrypted_key_is_refused_without_a_prompt(authority, caplog):
    paths = authority.paths("node1.example.org")
    tls = Tls(paths)
    before = tls.server
    key = serialization.load_pem_private_key(paths.key.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"password")
    paths.key.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    with pytest.raises(ConfigurationError, match=r"is encrypted.*openssl pkey"):
        Tls(paths)
    assert tls.server is before
    assert "is encrypted" in caplog.text


@pytest.fixture
async def pair(authority):
    """A `TlsPipe`, and at its other end trio's own TLS stream."""
    near, far = trio.testing.memory_stream_pair()
    tls = authority.tls("node1.example.org")
    pipe = TlsPipe(pipe_over(near), tls)
    stream = trio.SSLStream(far, tls.client, server_hostname="node1.example.org")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pipe.handshake)
        await stream.do_handshake()
    return pipe, stream


@pytest.mark.trio
async def test_data_that_spans_many_tls_records_arrives_whole_in_both_directions(pair):
    pipe, stream = pair
    data, there, back = bytes(range(251)) * 3000, b"", b""
    await write_all(pipe, pipe.encode(data))
    while len(there) < len(data):
        there += await stream.receive_some()
    await stream.send_all(there)
    await stream.aclose()
    while chunk := await pipe.receive():
        back += chunk
    assert back == data


@pytest.mark.trio
async def test_damaged_tls_record_ends_the_connection(pair):
    pipe, stream = pair
    await stream.transport_stream.send_all(b"\x17\x03\x03\x00\x20" + bytes(32))
    # The words depend on the version of OpenSSL.
    with pytest.raises(ConnectionLost, match=r"bad record mac|record layer failure"):
        await pipe.receive()


@pytest.mark.trio
async def test_certificate_that_is_only_for_servers_is_refused_with_that_reason(
    server: ListeningNode, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])
    with monkeypatch.context() as issuing:
        issuing.setattr(x509, "ExtendedKeyUsage", lambda _: usage)
        tls = authority.tls("somebody.example.org")
    with pytest.raises(Distrusted, match="clientAuth"):
        await enter(server, tls, DiallerRole.CLIENT)
