"""Handshakes that fail: which errors are final, and what the client reports."""

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme

from quorker_core.errors import ConfigurationError, NotApplied
from quorker_core.wire.handshake import PeerIdentity
from quorker_core.wire.requests import DiallerRole
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client import following
from quorker_transport.client import route as route_module
from quorker_transport.client.client import open_client
from quorker_transport.client.route import Route
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.network.endpoint import parse_addresses
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.tls import Tls, TlsPaths
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

HOST = "127.0.0.1"
NOWHERE = f"{HOST}:1"


async def hang_up(stream: trio.abc.Stream) -> None:
    with suppress(trio.BrokenResourceError):
        await stream.receive_some()
    await trio.aclose_forcefully(stream)


async def member_that_hangs_up(nursery: trio.Nursery, tls: Tls | None = None) -> str:
    """Start a member that closes every connection, and return its address."""
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    serving = listener if tls is None else trio.SSLListener(listener, tls.server)
    nursery.start_soon(trio.serve_listeners, hang_up, [serving])
    return f"{HOST}:{listener.socket.getsockname()[1]}"


def paths_of(ca: trustme.CA, authority: trustme.CA, directory: Path) -> TlsPaths:
    """A certificate of authority `ca`, used by a side that trusts `authority`."""
    directory.mkdir()
    paths = TlsPaths(directory / "own.crt", directory / "own.key", directory / "authority.pem")
    issued = ca.issue_cert(HOST)
    issued.private_key_pem.write_to_path(str(paths.key))
    issued.cert_chain_pems[0].write_to_path(str(paths.certificate))
    authority.cert_pem.write_to_path(str(paths.authority))
    return paths


async def test_connection_closed_during_the_handshake_gives_a_hint_about_tls(nursery: trio.Nursery) -> None:
    """The member may be starting behind a proxy, so the client retries until the timeout."""
    address = await member_that_hangs_up(nursery)
    hint = r"within 0\.2 s .*does this cluster use TLS\? .*--tls-certificate, .* tls= in code"
    with pytest.raises(NotApplied, match=hint):
        async with open_client([address], default_timeout=0.2):
            pytest.fail("it got in")


async def test_client_that_was_connected_before_gets_no_hint_about_tls(nursery: trio.Nursery) -> None:
    address = await member_that_hangs_up(nursery)
    async with open_client([address], wait=False) as caller:
        caller.route.connections = 1
        await wait_until(lambda: address in caller.route.tried, "it was tried")
        assert "TLS" not in caller.route.tried


async def test_client_with_tls_at_a_plaintext_member_gets_a_hint(
    nursery: trio.Nursery, tmp_path: Path
) -> None:
    address = await member_that_hangs_up(nursery)
    ca = trustme.CA()
    with pytest.raises(NotApplied, match="perhaps this cluster uses no TLS"):
        async with open_client([address], tls=paths_of(ca, ca, tmp_path / "client"), default_timeout=0.2):
            pytest.fail("it got in")


async def test_client_gives_up_at_once_only_if_the_certificates_of_all_members_are_refused(
    nursery: trio.Nursery, tmp_path: Path
) -> None:
    """The certificate of only one member may have expired."""
    ca, foreign = trustme.CA(), trustme.CA()
    address = await member_that_hangs_up(nursery, Tls(paths_of(foreign, ca, tmp_path / "member")))
    open_with = partial(open_client, tls=paths_of(ca, ca, tmp_path / "client"))
    with pytest.raises(NotApplied, match=rf"\W{address}: its certificate is not accepted here: "):
        async with open_with([address, NOWHERE], default_timeout=0.2):
            pytest.fail("it got in")
    with (
        trio.fail_after(10),
        pytest.raises(ConfigurationError, match=f"^{address}: its certificate is not accepted here: tls: "),
    ):
        async with open_with([address], default_timeout=60):
            pytest.fail("it got in")


@pytest.mark.parametrize(
    ("given", "learned"),
    [("127.0.0.1:7701", ["127.0.0.9:7701", "10.0.0.2:7701"]), ("10.0.0.1:7701", ["10.0.0.2:7701"])],
)
async def test_client_ignores_loopback_addresses_announced_by_other_machines(
    given: str, learned: list[str]
) -> None:
    ignore: Any = print
    route = Route(
        parse_addresses([given]),
        Credentials(()),
        DiallerRole.CLIENT,
        PeerIdentity(),
        "caller",
        ignore,
        ignore,
    )
    route.learn(["127.0.0.9:7701", "10.0.0.2:7701", given, ""])
    assert [*map(str, route.addresses)] == [given, *learned]


async def test_client_follows_members_that_moved_away_from_every_given_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(following, "POLL_SECONDS", 0.01)
    async with local_cluster(tmp_path) as members:
        given = members.configs[1].listen
        async with open_client([given]) as caller:
            await wait_until(lambda: len(caller.route.addresses) == 3, "it knows all members")
            assert str(caller.route.addresses[0]) == given
            await members.stop(1)
            assert (await caller.status()).node_id in (2, 3)
            assert await enqueue(caller)


async def test_client_whose_secret_is_no_longer_accepted_warns_with_the_reason(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(route_module, "WARN_SECONDS", 0)
    monkeypatch.setattr(route_module, "WARN_AGAIN_SECONDS", 0)
    key = tmp_path / "key"
    key.write_text("the first secret of this cluster")

    def has_warned():
        warnings = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
        return any("cannot reconnect" in text and "secret" in text for text in warnings)

    async with (
        open_node(NodeConfig(data_dir=tmp_path / "data", secret=key)) as node,
        open_client([node.address] * 2, secret=key.read_bytes()) as caller,
    ):
        key.write_text("the second secret of this cluster")
        caller.route.give_up()
        await wait_until(has_warned, "it has warned")
        assert not caller.route.is_up
