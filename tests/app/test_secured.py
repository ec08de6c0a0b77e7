"""Jobs run on clusters with a secret, TLS or both, and errors tell what is missing.

`tests/transport` tests single connections.
"""

from collections.abc import AsyncGenerator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.processes import process_cluster
from quorker_transport.client.client import open_client
from quorker_transport.network.sockets import find_unix_socket
from quorker_transport.network.tls import TlsPaths
from tests.support.calls import count_up, read_counter
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.trio

SECRET = b"the secret of the cluster"
WRONG = b"the secret of another one"
HOST = "127.0.0.1"


def make_app() -> App:
    app = App("secured")

    @app.task
    async def double(x: int) -> int:
        return 2 * x

    return app


async def result_of_job(app: App) -> Any:
    with trio.fail_after(60):
        return await (await app.tasks["double"].aenqueue(21)).aresult()


def certificate(ca: trustme.CA, directory: Path, *names: str) -> TlsPaths:
    """The files of a certificate for these names and of its authority."""
    directory.mkdir(parents=True)
    paths = TlsPaths(directory / "own.crt", directory / "own.key", directory / "authority.pem")
    issued = ca.issue_cert(*names)
    issued.private_key_pem.write_to_path(str(paths.key))
    issued.cert_chain_pems[0].write_to_path(str(paths.certificate))
    ca.cert_pem.write_to_path(str(paths.authority))
    return paths


def member_certificates(ca: trustme.CA, directory: Path) -> dict[int, TlsPaths]:
    """All members have the same host here, so the certificates name their node ids."""
    return {
        node: certificate(ca, directory / f"member{node}", HOST, f"quorker-node-{node}") for node in (1, 2, 3)
    }


@asynccontextmanager
async def three_members(
    directory: Path, secret: bytes | None = None, tls: Mapping[int, TlsPaths] | None = None
) -> AsyncGenerator[list[str]]:
    """Three members; the third has the workers. Yields the addresses of the first two."""
    addresses = dict(enumerate(free_addresses(3), 1))
    async with AsyncExitStack() as stack:
        for node, address in addresses.items():
            connection = make_app().node(
                directory / f"n{node}",
                node_id=node,
                listen=address,
                members=addresses,
                secret=secret,
                tls=None if tls is None else tls[node],
                rejoin_if_empty=False,  # The members open one by one.
                profile="fast",
                workers=2 if node == 3 else 0,
            )
            await stack.enter_async_context(connection)
        yield [addresses[1], addresses[2]]


@pytest.mark.slow
async def test_job_runs_on_a_cluster_with_a_secret(tmp_path: Path) -> None:
    client = make_app()
    async with (
        three_members(tmp_path, SECRET) as addresses,
        client.connect(*addresses, secret=SECRET),
    ):
        assert await result_of_job(client) == 42


@pytest.mark.slow
async def test_job_runs_over_tls(tmp_path: Path) -> None:
    ca, client = trustme.CA(), make_app()
    async with (
        three_members(tmp_path, tls=member_certificates(ca, tmp_path)) as addresses,
        client.connect(*addresses, tls=certificate(ca, tmp_path / "client", "web.example.org")),
    ):
        assert await result_of_job(client) == 42


@pytest.mark.parametrize(
    ("given", "said"),
    [(WRONG, "it does not know the secret"), (None, "this node requires a secret")],
    ids=["wrong", "none"],
)
async def test_missing_or_wrong_secret_is_reported(tmp_path: Path, given: bytes | None, said: str) -> None:
    app = make_app()
    async with app.node(tmp_path, secret=SECRET, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        with pytest.raises(ConfigurationError, match=said):
            async with make_app().connect(node.address, secret=given):
                pass


@pytest.mark.slow
async def test_wrong_tls_is_reported_at_once(tmp_path: Path) -> None:
    ca, foreign, client = trustme.CA(), trustme.CA(), make_app()
    stranger = certificate(foreign, tmp_path / "stranger", "web.example.org")
    ca.cert_pem.write_to_path(str(stranger.authority))
    async with three_members(tmp_path, tls=member_certificates(ca, tmp_path)) as addresses:
        for tls, said in ((None, "this cluster uses TLS"), (stranger, "does not accept the certificate")):
            connection = client.connect(*addresses, tls=tls, timeout=60)
            with trio.fail_after(10), pytest.raises(ConfigurationError, match=said):
                await connection.__aenter__()


@pytest.mark.slow
async def test_secret_is_text_or_bytes(tmp_path: Path) -> None:
    """The newline at the end of a file is not part of the secret."""
    client, text = make_app(), SECRET.decode()
    async with make_app().node(
        tmp_path, secret=as_given(text), listen="127.0.0.1:0", profile="fast", workers=1
    ) as node:
        for secret in (text, SECRET + b"\n", SECRET):
            async with client.connect(node.address, secret=as_given(secret)):
                assert await result_of_job(client) == 42


def as_given(secret: object) -> Any:
    """Hides the type, like code without a type checker."""
    return secret


@pytest.mark.parametrize("given", ["short", 12345, Path("key")], ids=["short", "number", "path"])
async def test_bad_secret_is_refused_before_opening(tmp_path: Path, given: object) -> None:
    app, data = make_app(), tmp_path / "data"
    with pytest.raises(ConfigurationError, match="the secret "):
        async with app.connect(f"{HOST}:1", secret=as_given(given)):
            pass
    with pytest.raises(ConfigurationError, match="the secret "):
        async with app.node(data, secret=as_given(given)):
            pass
    assert not data.exists()


@pytest.mark.slow
async def test_member_with_a_wrong_secret_stops_and_the_other_members_continue(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, start=False, secret=SECRET) as cluster:
        cluster.configs[3] = replace(cluster.configs[3], secret=WRONG)
        await cluster.start(1, 2)
        await cluster.wait_leader()
        await cluster.start(3)
        failure = await cluster.wait_failed(3)
        assert isinstance(failure, ConfigurationError)
        assert "it does not know the secret" in str(failure)
        await count_up(cluster[1])
        assert await read_counter(cluster[2], consistency="linearizable") == 1


@pytest.mark.slow
async def test_unix_socket_of_a_member_needs_no_secret(tmp_path: Path) -> None:
    """Only the owner of the directory can open it."""
    app, client = make_app(), make_app()
    async with app.node(tmp_path, secret=SECRET, listen="127.0.0.1:0", profile="fast", workers=1):
        path = find_unix_socket(tmp_path)
        assert path == tmp_path / "quorker.sock"
        async with client.connect(f"unix:{path}"):
            assert await result_of_job(client) == 42


@pytest.mark.slow
async def test_member_processes_work_with_a_secret_and_tls(tmp_path: Path) -> None:
    """The test covers the command-line options, and the connections between the other members after
    the leader is killed."""
    secret_file, ca = tmp_path / "secret", trustme.CA()
    secret_file.write_bytes(SECRET + b"\n")
    names = [f"quorker-node-{node}" for node in (1, 2, 3)]
    shared = certificate(ca, tmp_path / "shared", HOST, *names)
    options = (
        *("--workers", "0", "--secret-file", str(secret_file), "--tls-certificate", str(shared.certificate)),
        *("--tls-key", str(shared.key), "--tls-authority", str(shared.authority)),
    )
    own = certificate(ca, tmp_path / "client", "web.example.org")
    async with process_cluster(tmp_path, options=options) as cluster:
        addresses = list(cluster.addresses.values())
        async with open_client(addresses, secret=SECRET, tls=own) as client:
            await count_up(client)
            await cluster.kill((await client.status()).leader)
            await count_up(client)
            assert await read_counter(client, consistency="linearizable") == 2
        survivors = [cluster.addresses[node] for node in cluster.running]
        with pytest.raises(ConfigurationError, match="it does not know the secret"):
            async with open_client(survivors, secret=WRONG, tls=own):
                pass
