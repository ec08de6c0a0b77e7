"""A member that listens on a unix socket instead of a port."""

import pytest

from quorker_core.errors import ConfigurationError
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node

pytestmark = pytest.mark.trio


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return NodeConfig(data_dir=tmp_path / "data", listen="unix:door")


async def test_clients_connect_to_the_socket(config, tmp_path):
    async with open_node(config) as node:
        assert node.address == f"unix:{tmp_path}/door"
        async with open_client(["unix:door"], observer=True) as client:
            assert (await client.status()).node_id == 1
    assert not (tmp_path / "door").exists()


async def test_listening_is_refused_if_another_process_or_a_file_has_the_socket_path(config, tmp_path):
    async with open_node(config):
        other = NodeConfig(data_dir=tmp_path / "other", listen="unix:door")
        with pytest.raises(ConfigurationError, match=f"{tmp_path}/door: another process listens there"):
            async with open_node(other):
                pytest.fail("it took the socket")
    (tmp_path / "door").touch()
    with pytest.raises(ConfigurationError, match="it exists, and is no socket"):
        async with open_node(config):
            pytest.fail("it replaced a file")


async def test_socket_of_a_killed_member_is_replaced(config, tmp_path):
    async with open_node(config):
        (tmp_path / "door").rename(tmp_path / "left")
    (tmp_path / "left").rename(tmp_path / "door")
    async with open_node(config), open_client(["unix:door"], observer=True):
        pass


@pytest.mark.parametrize("others", [{"members": {1: "a:1", 2: "b:1"}}, {"join": ["b:1"]}])
async def test_member_with_peers_cannot_listen_only_on_a_unix_socket(tmp_path, others):
    config = NodeConfig(data_dir=tmp_path, listen="unix:door", **others)
    with pytest.raises(ConfigurationError, match="no other member can reach unix:door: listen on host:port"):
        async with open_node(config):
            pytest.fail("it started")
