"""The outbox of the web shop loses no job and enqueues none twice, wherever its process is
killed."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from quorker import App
from quorker.members.loopback_addresses import free_addresses

pytestmark = pytest.mark.slow

SHOP = Path(__file__).resolve().parents[3] / "examples/shop"
KILL_AT_EACH_STEP = """
import os
import signal
from itertools import count

from sqlalchemy import event
from sqlalchemy.orm import Session

from shop import outbox, web
from shop.database import engine
from shop.tasks import app


def order_and_move(last_step):
    steps = count(1)

    def step(*_):
        if next(steps) == last_step:
            os.kill(os.getpid(), signal.SIGKILL)

    event.listen(engine, "before_cursor_execute", step)
    event.listen(Session, "before_commit", step)
    event.listen(Session, "after_commit", step)
    with app.connect():
        web.place_order(web.NewOrder(customer="Ann", items=["tea"]))
        outbox.move(app)


engine.dispose()  # forked processes must not share its connection
for last_step in count(1):
    child = os.fork()
    if child == 0:
        order_and_move(last_step)
        os._exit(0)
    ended = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    print(last_step, ended, flush=True)
    if ended != -signal.SIGKILL:
        break
"""
TENANT_IS_OVER_QUOTA = """
from sqlalchemy.orm import Session

from quorker import App
from shop import outbox
from shop.database import Table, engine

app = App("bank")


@app.task(tenant="{name}", ordered="{name}")
async def book(name, number):
    print(name, number, end=",")


Table.metadata.create_all(engine)
with app.testing() as quorker, Session(engine) as session:
    app.tenants.set("a", waiting_max=1)
    for number, name in enumerate("aaab"):
        outbox.add(session, book, name, number)
    session.commit()
    for _ in range(3):
        outbox.move(app)
        quorker.run()
"""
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


def test_tenant_over_its_quota_keeps_its_order_and_delays_no_other(run):
    ran = run(TENANT_IS_OVER_QUOTA)
    assert ran.stdout == "a 0,b 3,a 1,a 2,", ran.stderr


def test_each_order_gets_exactly_one_job_no_matter_when_its_process_is_killed(address, run, tmp_path):
    with (app := App("shop")).node(tmp_path / "n1", listen=address, workers=0):
        ran = run(KILL_AT_EACH_STEP)
        jobs = app.monitoring.jobs(task="fulfil")
    *killed, last = ran.stdout.splitlines()
    assert (last.split()[1], ran.stderr) == ("0", ""), ran.stdout
    assert len(killed) >= 8
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        orders = [number for (number,) in connection.execute("select id from orders order by id")]
        assert connection.execute("select count(*) from outbox").fetchone() == (0,)
    assert len(orders) >= 4  # the other processes were killed before the commit
    assert sorted(job.args[0] for job in jobs) == orders
