"""`app.connect()` finds the cluster in the variables of the commands."""

import pytest

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError, QuorkerError


@pytest.fixture
def cluster(tmp_path):
    """Start a member with a secret, and return the settings that a client needs."""
    (tmp_path / "secret").write_text(f"{'s' * 32}\n")
    absent, address = free_addresses(2)
    with App("shop").node(tmp_path / "n1", listen=address, cluster="teas", secret="s" * 32, workers=0):
        yield {
            "QUORKER_ADDRESS": f"{absent}, {address}",
            "QUORKER_CLUSTER": "teas",
            "QUORKER_SECRET_FILE": str(tmp_path / "secret"),
        }


def test_client_takes_the_cluster_from_the_environment(cluster, monkeypatch):
    for name, value in cluster.items():
        monkeypatch.setenv(name, value)
    with App("shop").connect() as client:
        assert client.status().node_id == 1
    with pytest.raises(QuorkerError, match="secret"), App("shop").connect(secret="x" * 32, timeout=0.5):
        pass  # the argument takes precedence over the environment


def test_connect_without_an_address_says_to_set_quorker_address(monkeypatch):
    monkeypatch.delenv("QUORKER_ADDRESS", raising=False)
    with pytest.raises(ConfigurationError, match="or set QUORKER_ADDRESS"):
        App("shop").connect()


def test_error_names_the_secret_file_that_cannot_be_read(monkeypatch, tmp_path):
    monkeypatch.setenv("QUORKER_ADDRESS", "127.0.0.1:7701")
    monkeypatch.setenv("QUORKER_SECRET_FILE", str(tmp_path / "none"))
    with pytest.raises(ConfigurationError, match=r"cannot read the secret file.*none"):
        App("shop").connect()
