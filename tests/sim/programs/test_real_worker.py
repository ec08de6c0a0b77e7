"""A simulated worker runs its hooks and relays its outbox."""

import socket
import sys
import warnings
from contextlib import closing
from http.client import HTTPConnection
from importlib import import_module

import pytest

from quorker import App, hooks
from quorker_sim import Programs, Simulation, SimulationWarning, Workload
from tests.sim.programs.running import idle, run_call, run_script, value_of

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, socket
from sqlalchemy import Column, MetaData, Table, Text, create_engine
from quorker import App
from quorker.contrib.sqlalchemy import Outbox

app, engine, metadata = App("shop"), create_engine("sqlite:////data/shop.db"), MetaData()
events = Table("events", metadata, Column("text", Text))
outbox = Outbox(app, engine, metadata, poll=1)


def note(text):
    with engine.begin() as db:
        db.execute(events.insert().values(text=text))


@app.on_worker_start
async def start():
    await asyncio.to_thread(note, "worker-start")


app.on_worker_stop(lambda: note("worker-stop"))
app.on_process_start(lambda: note("process-start"))
app.on_process_stop(lambda: note("process-stop"))


@app.task
def charge(order: int) -> None:
    with engine.begin() as db:
        outbox.add(db, ship, order)


@app.task
def ship(order: int) -> None:
    note(str(order))


def migrate():
    metadata.create_all(engine)


def serve():
    with socket.create_server(("0.0.0.0", 80)) as server:
        while True:
            try:
                with server.accept()[0] as peer:
                    peer.settimeout(1)
                    order = int.from_bytes(peer.recv(1))
                    with engine.begin() as db:
                        if order:
                            outbox.add(db, charge, order)
                        found = db.scalars(events.select()).all()
                    peer.sendall(" ".join(["ok", *found]).encode())
            except OSError:
                pass
"""
ALONE = {"web": ["outbox_shop:migrate", "outbox_shop:serve"]}
WITH_COMMAND = {"web": ["outbox_shop:migrate", "outbox_shop:serve &", "quorker worker outbox_shop:app"]}


@pytest.fixture
def app(tmp_path, monkeypatch):
    (tmp_path / "outbox_shop.py").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("_at_process_start", "_at_process_stop"):
        monkeypatch.setattr(hooks, name, [])
    yield import_module("outbox_shop").app
    del sys.modules["outbox_shop"]


def place(order):
    """Place an order, unless it is 0, and return the shop's events."""
    with socket.create_connection(("web", 80)) as server, server.makefile() as reply:
        server.sendall(bytes([order]))
        return reply.read().split()


class Orders(Workload):
    requests = 4

    def request(self, client, draw):
        yield client.call(place, 1 + draw.below(255))


class ShippedOrders(Orders):
    def check(self, client):
        confirmed = {str(call.request[1]) for call in self.cluster.history if call.ok and call.value}
        call = yield client.call(place, 0, timeout_ms=20_000)
        assert confirmed <= {*call.value}


def warnings_of(programs):
    with warnings.catch_warnings(action="ignore", category=SimulationWarning):
        search = Simulation(programs, Orders, faults=[]).search([0])
    assert search.failure is None
    return "\n".join([*search.warnings, *search.missing])


@pytest.mark.parametrize(("hosts", "options"), [(WITH_COMMAND, {}), (ALONE, {"workers_on": ["web"]})])
def test_each_row_of_an_outbox_has_become_a_finished_job_before_the_check(app, hosts, options):
    simulation = Simulation(Programs(hosts, app=app, **options), ShippedOrders, require_determinism=True)
    search = simulation.search(4)
    assert (search.failure, search.warnings) == (None, [])


@pytest.mark.parametrize(("fault", "at_end"), [("stop", ["process-stop", "worker-stop"]), ("crash", [])])
def test_the_command_calls_its_stop_hooks_after_sigterm_but_not_in_a_crash(app, fault, at_end):
    def script(cluster, client):
        cluster.inject(fault, "web", ms=100)
        yield cluster.sleep(3000)
        yield client.call(place, 0)

    (call,) = run_script(script, WITH_COMMAND, app=app).check().history
    assert call.value == ["ok", "worker-start", "process-start", *at_end, "worker-start", "process-start"]


def test_the_workers_of_clients_call_start_hooks_and_no_stop_hook_after_the_run():
    app, events = App("shop"), []
    app.on_worker_start(lambda: events.append("start"))
    app.on_worker_stop(lambda: events.append("stop"))
    run_call(idle, app=app).check()
    assert {*events} == {"start"}


def test_a_failing_start_hook_fails_the_run():
    app = App("shop")
    app.on_worker_start(lambda: {}["missing"])
    assert "KeyError" in str(run_call(idle, app=app).violation)


def test_a_worker_away_from_the_database_of_its_outbox_is_refused(app):
    run = Simulation(Programs(ALONE, app=app), Orders, faults=[]).run(0)
    assert 'pass workers_on=["web"]' in str(run.violation)


def test_the_command_follows_its_options_or_warns(app):
    def with_options(options):
        return Programs(
            {"web": [*WITH_COMMAND["web"][:2], f"quorker worker outbox_shop:app {options}"]}, app=app
        )

    assert "--lease of the worker on web is not simulated" in warnings_of(with_options("--lease 30"))
    run = Simulation(with_options("--queues mail"), Orders, faults=[]).run(0)
    assert "is still enqueued" in str(run.violation).lower()


@pytest.mark.parametrize("other", [None, App("other")])
def test_the_command_needs_its_app(app, other):
    assert "pass that App as app=" in str(run_call(idle, WITH_COMMAND, app=other).violation)


DJANGO_SETTINGS = """
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "test", "site_urls", ["web"]
INSTALLED_APPS = ["quorker.contrib.django", "quorker.contrib.django.outbox"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "/data/site.db"}}
OPTIONS = {"open": lambda app: app.connect("127.0.0.1:7701")}
TASKS = {"default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": OPTIONS}}
"""
DJANGO_URLS = """
from pathlib import Path
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from quorker.contrib.django import first_request
from quorker.contrib.django.outbox import Outbox
from quorker.contrib.django_app import app

outbox, invoice = Outbox(app), Path("/data/invoice")
first_request.is_django_test = lambda: False  # as under `quorker sim replay`


@app.task
def write_invoice() -> None:
    invoice.write_text("paid")


def order(request):
    assert not first_request._starters, "a simulated request has started a thread"
    existed = invoice.exists()
    with transaction.atomic():
        outbox.add(write_invoice)
    return HttpResponse(str(existed))


urlpatterns = [path("", order)]
"""


def test_a_django_project_runs_its_server_and_its_worker_from_their_commands(tmp_path, monkeypatch):
    def order():
        with closing(HTTPConnection("web", 80)) as server:
            server.request("GET", "/")
            return server.getresponse().read()

    def script(cluster, client):
        for _ in range(2):
            yield cluster.sleep(1500)
            yield client.call(order)

    (tmp_path / "site_settings.py").write_text(DJANGO_SETTINGS)
    (tmp_path / "site_urls.py").write_text(DJANGO_URLS)
    monkeypatch.chdir(tmp_path)
    commands = "migrate", "runserver 0.0.0.0:80 --noreload &", "quorker worker"
    hosts = {"web": [f"DJANGO_SETTINGS_MODULE=site_settings django {each}" for each in commands]}
    history = run_script(script, hosts, app=App("django")).check().history
    assert [call.value for call in history] == [b"False", b"True"]


ON_TRIO = """
import trio
from quorker import NO_RETRY, App

app = App("shop")


@app.task(retry=NO_RETRY)
async def has_a_trio_timeout():
    with trio.move_on_after(1):
        return "ran on trio"


def outcome():
    try:
        return has_a_trio_timeout.enqueue().result(10)
    except Exception as error:
        return str(error)
"""


@pytest.mark.parametrize(
    ("runs_in", "has_command", "expected"),
    [
        ("asyncio", False, 'pass runs_in="trio" to the task'),
        ("trio", False, "ran on trio"),
        ("trio", True, 'pass runs_in="trio" to the task'),
    ],
)
def test_async_task_gets_the_loop_of_a_real_worker(tmp_path, monkeypatch, runs_in, has_command, expected):
    (tmp_path / "on_trio.py").write_text(ON_TRIO)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "on_trio", raising=False)
    module = import_module("on_trio")
    hosts = {"worker": "quorker worker on_trio:app"} if has_command else None
    options = {"app": module.app, "runs_in": runs_in, "expected_errors": [RuntimeError]}
    assert expected in value_of(module.outcome, hosts, **options)
