"""Both web shops run with a real web server, `quorker worker` and three members."""

import importlib
import json
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
DJANGO_SHOP = ROOT / "examples/django_shop"


@pytest.fixture
def deployment(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    return importlib.import_module("deployment")


@pytest.mark.slow
def test_django_shop_ships_orders_before_and_after_its_leader_is_killed(deployment, tmp_path):
    def order(book):
        status, placed = shop.request("/orders", f"email=ann@example.com&book={book}".encode())
        assert status == 201, shop.logs()
        done = {"book": book, "is_shipped": True, "has_receipt": True}
        shop.wait_until(
            lambda: shop.request(f"/orders/{placed['order']}")[1] == done, f"the receipt for {book}"
        )

    with deployment.Deployment("django_shop", "bookshop", tmp_path) as shop:
        deployment.start_bookshop(shop)
        order("Emma")
        shop.kill_leader()
        order("Ulysses")
        assert shop.request("/orders", b"email=ann&book=Emma")[0] == 400
        assert sorted(job.args[0] for job in shop.app.monitoring.jobs(task="orders.tasks.ship")) == [1, 2]
        assert [job.id for job in shop.app.schedules.list()] == ["orders.tasks.ship_forgotten_orders"]
        assert list(shop.app.monitoring.jobs(state="failed")) == []
    assert "Ulysses is on its way." in (tmp_path / "worker.log").read_text()


@pytest.mark.slow
def test_fastapi_shop_ships_an_order_and_sends_its_receipt(deployment, tmp_path):
    def is_done():
        (order,) = shop.request("/orders")[1]["orders"]
        return order["is_shipped"] and order["items"][0]["is_packed"] and order["receipt"] == "sent"

    with deployment.Deployment("shop", "shop", tmp_path, SHOP_DATABASE="sqlite:///shop.db") as shop:
        shop.start_members()
        shop.start("worker", "quorker", "worker", "shop.tasks:app", "--workers", "2")
        host, port = shop.web_address.split(":")
        shop.start("web", "uvicorn", "shop.web:web", "--host", host, "--port", port)
        shop.wait_until_ready()
        order = json.dumps({"customer": "Ann", "items": ["tea"]}).encode()
        assert shop.request("/orders", order, "application/json") == (201, {"order": 1})
        assert shop.request("/orders/1/receipt", b"")[0] == 202
        shop.wait_until(is_done, "the order")
        assert len(shop.app.monitoring.jobs(task="fulfil")) == 1


@pytest.mark.slow
def test_own_tests_of_the_django_shop_pass(tmp_path):
    ran = subprocess.run(
        [sys.executable, DJANGO_SHOP / "manage.py", "test", "orders"],
        cwd=tmp_path, env={}, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert (ran.returncode, "Ran 3 tests" in ran.stderr) == (0, True), ran.stderr
