"""A member without a secret serves only its user, and no file is proved to the wrong party."""

import errno
import os
import stat
import sys
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import memory_stream_pair

from quorker_core.wire.handshake import Hello, PeerIdentity, cluster_id_of
from quorker_core.wire.requests import DiallerRole
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.network import handshake, local_secret
from quorker_transport.network.handshake import ConnectionRefused, Credentials
from quorker_transport.network.local_secret import LOCAL_SECRET, trust_of_member, write_local_secret
from quorker_transport.network.stream import ConnectionLost

pytestmark = pytest.mark.trio

MEMBER = PeerIdentity(cluster_id_of("shop"), 1, b"1" * 16, 1, b"i" * 8)
HELLO = Hello(DiallerRole.CLIENT, PeerIdentity())
UNPROVEN = "trusts only the members of one user"
NOBODY = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


def secret_in(directory, *, is_required=True):
    directory.mkdir(exist_ok=True)
    return write_local_secret(directory, is_required=is_required)


async def accept(local, stream):
    try:
        credentials = Credentials(local_secret=local)
        await handshake.handshake_accepted(stream, credentials, MEMBER, 1, lambda _: None, lambda _: None)
    except ConnectionRefused, ConnectionLost:
        pass


@asynccontextmanager
async def on_loopback():
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with (
        listener,
        await trio.testing.open_stream_to_socket_listener(listener) as dialled,
        await listener.accept() as accepted,
    ):
        yield dialled, accepted


@asynccontextmanager
async def elsewhere():
    yield memory_stream_pair()


async def outcome(local, credentials=None, connection=on_loopback):
    """Return "proven" or "open", or the reason of the refusal."""
    async with connection() as (dialled, accepted), trio.open_nursery() as nursery:
        nursery.start_soon(accept, local, accepted)
        try:
            framed = await handshake.handshake_dialled(dialled, credentials or Credentials(), HELLO)
        except ConnectionRefused as refused:
            return refused.refusal.detail
        return "proven" if framed.established.send_key else "open"


@pytest.mark.parametrize("is_required", [True, False])
async def test_same_user_proves_the_secret_and_never_sends_it(tmp_path, monkeypatch, is_required):
    local, sent = secret_in(tmp_path, is_required=is_required), []
    write_all = handshake.write_all

    async def record(pipe, data):
        sent.append(bytes(data))
        await write_all(pipe, data)

    monkeypatch.setattr(handshake, "write_all", record)
    assert await outcome(local) == ("proven" if is_required else "open")
    assert len(sent) == 4
    assert local.value[-32:] not in b"".join(sent)


@pytest.mark.parametrize("change", [os.unlink, lambda path: secret_in(Path(os.fsdecode(path)).parent)])
async def test_process_without_the_file_is_served_only_if_the_secret_is_not_required(tmp_path, change):
    local = secret_in(tmp_path)
    change(local.path)
    assert "can read its data directory" in await outcome(local)
    assert await outcome(replace(local, is_required=False)) == "open"


async def test_file_is_read_only_on_loopback_and_not_on_windows(tmp_path, monkeypatch):
    local = secret_in(tmp_path)
    monkeypatch.setattr(local_secret, "_read", pytest.fail)
    assert "can read its data directory" in await outcome(local, connection=elsewhere)
    monkeypatch.setattr(local_secret, "IS_WINDOWS", True)
    assert "can read its data directory" in await outcome(local)


@pytest.mark.parametrize("is_required", [True, False])
async def test_process_with_a_secret_of_its_own_accepts_no_local_secret(tmp_path, is_required):
    local = secret_in(tmp_path, is_required=is_required)
    assert "has no secret" in await outcome(local, Credentials((b"s" * 32,)))


@pytest.mark.parametrize("kind", ["other name", "other form", "link", "relative", "pipe", "folder", "null"])
async def test_member_gets_no_proof_of_any_other_file(tmp_path, monkeypatch, kind):
    """The member knows the contents, so it would accept the proof."""
    local = secret_in(tmp_path / "real")
    path, value = tmp_path / LOCAL_SECRET, local.value
    match kind:
        case "other name":
            os.rename(local.path, path := tmp_path / "key")
        case "other form":
            path.write_bytes(value := b"the password of something else")
        case "link":
            path.symlink_to(os.fsdecode(local.path))
        case "relative":
            monkeypatch.chdir(tmp_path)
            path = Path("real", LOCAL_SECRET)
        case "pipe":
            os.mkfifo(path)
        case "folder":
            path.mkdir()
        case "null":
            path = tmp_path / "\0" / LOCAL_SECRET
    named = replace(local, path=bytes(path), value=value)
    assert "can read its data directory" in await outcome(named)


def exposed(directory):
    local = secret_in(directory)
    os.chmod(local.path, 0o644)
    return replace(local, is_required=False)


def of_other_user(directory):
    local = secret_in(directory)
    os.chown(local.path, NOBODY, NOBODY)
    return replace(local, is_required=False)


def without_knowledge(directory):
    return replace(secret_in(directory), value=b"a guess of the secret", is_required=False)


@pytest.mark.parametrize("role", ["member", "client"])
@pytest.mark.parametrize(
    "impostor", [lambda _: None, exposed, without_knowledge, pytest.param(of_other_user, marks=as_root)]
)
async def test_whoever_takes_the_address_of_a_stopped_member_is_not_trusted(tmp_path, role, impostor):
    own = secret_in(tmp_path / "own")
    credentials = Credentials(trust=trust_of_member(own)) if role == "member" else Credentials()
    if role == "client":
        assert await outcome(own, credentials) == "proven"
    assert UNPROVEN in await outcome(impostor(tmp_path / "impostor"), credentials)
    assert await outcome(secret_in(tmp_path / "open", is_required=False), credentials) == "proven"


async def test_open_member_makes_nobody_demand_a_proof(tmp_path):
    own = secret_in(tmp_path / "own", is_required=False)
    client, member = Credentials(), Credentials(trust=trust_of_member(own))
    assert await outcome(own, client) == "open"
    assert await outcome(secret_in(tmp_path), member) == "proven"
    assert await outcome(None, client) == await outcome(None, member) == "open"


def fail_with(number, *_):
    raise OSError(number, os.strerror(number))


async def test_lack_of_file_descriptors_is_no_refusal(tmp_path, monkeypatch):
    local = secret_in(tmp_path)
    monkeypatch.setattr(os, "open", partial(fail_with, errno.EMFILE))
    with pytest.raises(OSError, match="Too many"):
        Credentials().trust.read(local.path)


async def test_each_start_has_a_new_private_secret_unless_the_disk_is_full(tmp_path, monkeypatch):
    first, second = exposed(tmp_path), secret_in(tmp_path)
    assert first.value != second.value
    assert stat.S_IMODE(os.stat(second.path).st_mode) == 0o600
    monkeypatch.setattr(local_secret, "sync_file", partial(fail_with, errno.ENOSPC))
    assert secret_in(tmp_path) == second
    assert os.listdir(tmp_path) == [LOCAL_SECRET]
    os.chmod(second.path, 0o644)
    assert secret_in(tmp_path, is_required=False) is None
    with pytest.raises(OSError, match="No space left"):
        secret_in(tmp_path)


AS_OTHER_USER = f"""
import os, sys
from quorker import App

def use():
    app = App("default")
    with app.connect(sys.argv[1], secret=sys.argv[2] or None):
        print(app.monitoring.statistics() and "served")

use()  # The other user may be unable to read the modules that this imports.
os.setuid({NOBODY})
try:
    use()
except Exception as error:
    print(error)
"""


@as_root
@pytest.mark.slow
async def test_other_user_is_refused_until_a_remedy_is_carried_out(tmp_path):
    async def use(secret=None, **settings):
        async with open_node(NodeConfig(data_dir=tmp_path / "data", secret=secret, **settings)) as node:
            command = [sys.executable, "-c", AS_OTHER_USER, node.address, secret or ""]
            environment = {**os.environ, "HOME": str(tmp_path / "no home")}
            done = await trio.run_process(command, capture_stdout=True, env=environment)
        owner, other = done.stdout.decode().splitlines()
        assert owner == "served"
        return other

    assert "can read its data directory" in await use()
    assert await use(secret="a secret that both users have") == await use(insecure_no_auth=True) == "served"
    assert os.listdir(tmp_path) == ["data"]
