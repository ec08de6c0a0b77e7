"""The web shop takes orders while its cluster is down, because their jobs go through an outbox."""

import subprocess
import sys
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses

pytestmark = pytest.mark.slow

SHOP = Path(__file__).resolve().parents[3] / "examples/shop"
CLUSTER_IS_AWAY = """
from fastapi.testclient import TestClient

from shop.web import web

with TestClient(web) as client:
    order = client.post("/orders", json={"customer": "Ann", "items": ["tea"]})
    print(order.status_code, client.post("/orders/1/receipt").status_code)
"""


@pytest.fixture
def address():
    return free_addresses(1)[0]


@pytest.fixture
def run(address, tmp_path):
    """Runs code of the shop, which uses the cluster at this address."""
    environment = {
        "PYTHONPATH": str(SHOP),
        "QUORKER_ADDRESS": address,
        "SHOP_DATABASE": f"sqlite:///{tmp_path}/shop.db",
    }

    def run(code):
        return subprocess.run(
            [sys.executable, "-c", code],
            env=environment, capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip

    return run


def test_orders_are_taken_while_the_cluster_is_down(run):
    """A receipt is refused, and the customer may ask again."""
    assert run(CLUSTER_IS_AWAY).stdout == "201 503\n"
