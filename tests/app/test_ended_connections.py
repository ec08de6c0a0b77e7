"""What each owner of a connection does when an unexpected error ends it.

`tests/app/cli/test_side_work.py` has the table of owners.
"""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from queue import SimpleQueue
from unittest.mock import AsyncMock, Mock, patch

import celery
import flask
import kombu
import pytest
import trio

from quorker import App, LockLost, LockTimeout, NotConnected, connection_context, machines
from quorker.contrib.broker import reader
from quorker.contrib.broker.client import client_of, patience, read_urls
from quorker.contrib.flask import init_flask
from quorker.members.loopback_addresses import free_addresses
from quorker.worker.other_apps import RequestRouter
from quorker_core.jobs.commands.catalogue import CompleteJob, KeepAlive
from quorker_jepsen_like.waiting import until
from quorker_transport.client.client import Client
from tests.support.task_sites import Injected

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(connection_context, "REOPEN_SECONDS", (0, 0.05))


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    (address,) = free_addresses(1)
    with App("shop").node(tmp_path_factory.mktemp("member"), workers=0, listen=address, profile="fast"):
        yield address


@pytest.fixture
def app(request):
    async def echo(text):
        return text

    app = App("shop")
    app.echo = app.task(name="echo", queue=f"q{abs(hash(request.node.name))}")(echo)
    return app


def in_a_task(gateway, error=Injected):
    gateway.connection._flush = Mock(side_effect=error)
    gateway.run_there(gateway.connection._wake)


def by_an_exit(gateway):
    in_a_task(gateway, SystemExit("Injected"))


def in_the_loop(gateway):
    """This crashes trio itself."""
    gateway.run_there(Mock(side_effect=Injected))


each_end = pytest.mark.parametrize("end", [in_a_task, by_an_exit, in_the_loop])


def replace(gateway_now, end=in_a_task):
    end(former := gateway_now())
    until(lambda: gateway_now() is not former and not gateway_now().failure, "the new connection")


@each_end
def test_client_connects_again_and_runs_jobs(end, app, address, caplog):
    with app.connect(address, workers=1) as opened:
        for text in "ab":
            replace(lambda: opened.gateway, end)
            assert app.echo.enqueue(text).result(timeout=60) == text
            assert opened.status().leader == 1
    assert not app.is_connected
    assert ["Injected" in each for each in caplog.messages if "connects again" in each] == [True, True]


def test_lifespan_connects_again(app, address):
    async def serve():
        async with app.lifespan(app.connect(address))(None):
            replace(app.gateway)
            await app.echo.aenqueue("a")

    asyncio.run(serve())


def test_failures_that_lie_far_apart_do_not_add_up(app, address, monkeypatch, caplog):
    monkeypatch.setattr(connection_context, "STABLE_MS", 0)
    with app.connect(address) as opened:
        for _ in range(2):
            replace(lambda: opened.gateway)
    assert caplog.text.count("connects again after 0 s") == 2


def test_web_process_connects_again(app, address):
    opener = init_flask(web := flask.Flask("shop"), app, app.connect(address))
    web.add_url_rule("/", "order", lambda: app.echo.enqueue("a").id)
    opener.open()
    replace(app.gateway)
    assert web.test_client().get("/").status_code == 200
    opener.close()


def test_calls_raise_the_cause_until_the_client_can_connect(app, address, monkeypatch):
    with app.testing(), app.connect(address) as opened:  # No call may reach the outer store.
        former = app.gateway()
        real = Client.start
        monkeypatch.setattr(Client, "start", start := Mock(side_effect=OSError("too many files")))
        in_a_task(former)
        until(lambda: start.call_count > 3)
        for call in (opened.status, lambda: app.echo.enqueue("a"), lambda: asyncio.run(opened.astatus())):
            with pytest.raises(NotConnected, match="OSError: too many files"):
                call()
        monkeypatch.setattr(Client, "start", real)
        until(lambda: app.gateway() is not former)
        app.echo.enqueue("a")
        assert app.is_connected


@pytest.mark.parametrize("end", [in_a_task, in_the_loop])
def test_closing_does_not_wait_for_the_next_attempt(end, app, address, monkeypatch):
    monkeypatch.setattr(connection_context, "REOPEN_SECONDS", (3600,))
    with app.connect(address):
        end(app.gateway())
        until(lambda: app.gateway().failure)
    assert not app.is_connected


def test_worker_that_cannot_start_again_is_not_connected_and_its_block_raises(app, address):
    starts = iter([1])
    app.on_worker_start(lambda: 1 / next(starts, 0))
    (context := app.connect(address, workers=1)).__enter__()
    try:
        in_a_task(first := app.gateway())
        until(lambda: "ZeroDivisionError" in str(first.failure) and not app.is_connected)
    finally:
        with pytest.raises(ZeroDivisionError):
            context.__exit__(None, None, None)


def test_new_connection_does_not_overtake_an_inner_one(app, address):
    with app.connect(address) as outer, app.connect(address) as inner:
        replace(lambda: outer.gateway)
        assert app.gateway() is inner.gateway


def test_new_client_reads_no_older_state_and_needs_no_member_to_open(app, tmp_path):
    address, learned = free_addresses(2)
    with app.connect(address, wait=False) as opened:
        with App("shop").node(tmp_path, workers=0, listen=address, profile="fast"):
            app.echo.enqueue("a")
        until(lambda: not opened.connection.route.is_up)
        (former := opened.connection).route.learn([learned])
        replace(lambda: opened.gateway)
        assert opened.connection.seen_index == former.seen_index > 0
        assert learned in map(str, opened.connection.route.addresses)


@each_end
def test_lock_stays_lost_and_its_holder_is_told(end, app, address):
    reasons = []
    with app.connect(address), pytest.raises(LockLost), app.lock(end.__name__, on_lost=reasons.append):
        replace(app.gateway, end)
    assert reasons == ["its connection was closed"]


@pytest.mark.parametrize("ttl", [None, 600])
def test_lock_is_released_by_closing_but_not_by_a_failure(ttl, app, address):
    with app.connect(address, lease=600):
        app.lock(f"failed {ttl}", ttl=ttl).__enter__()
        replace(app.gateway, in_the_loop)
        app.lock(f"closed {ttl}", ttl=ttl).__enter__()
    with app.connect(address), app.lock(f"closed {ttl}", timeout=60), pytest.raises(LockTimeout):
        app.lock(f"failed {ttl}", timeout=0).__enter__()


def test_block_of_a_lock_ends_although_on_lost_has_ended_the_connection(app, address):
    with app.connect(address):
        former = app.gateway()
        with pytest.raises(LockLost), app.lock("exit", ttl=1, on_lost=lambda _: sys.exit(1)):
            until(lambda: former.failure)


def test_running_job_is_stopped_and_a_stubborn_one_delays_nothing(app, address, monkeypatch):
    for name in ("TEAR_DOWN_SECONDS", "CLEAN_UP_SECONDS"):
        monkeypatch.setattr(f"quorker.worker.worker.{name}", 0.05)
    steps, closed = SimpleQueue(), threading.Event()

    @app.task(queue="stubborn", runs_in="trio")
    async def stubborn():
        try:
            steps.put("started")
            await trio.sleep_forever()
        finally:
            steps.put("stopped")
            with trio.CancelScope(shield=True):
                steps.put(await trio.to_thread.run_sync(closed.wait, 60))

    with app.connect(address, workers=1, lease=600):
        stubborn.enqueue()
        assert steps.get(timeout=60) == "started"
        replace(app.gateway)
        assert steps.get_nowait() == "stopped"
        assert app.echo.enqueue("a").result(timeout=60) == "a"
    closed.set()
    assert steps.get(timeout=60) is True


@pytest.mark.parametrize("error", [LookupError, SystemExit])
def test_reason_is_printed_although_logging_fails(error, app, address, monkeypatch, capfd):
    with app.connect(address):
        monkeypatch.setattr(
            logging.getLogger("quorker.worker"), "filters", [Mock(spec=[], side_effect=error)]
        )
        monkeypatch.setattr(logging.getLogger("quorker.worker"), "disabled", True)  # as `dictConfig` does
        replace(app.gateway)
    assert "Injected" in capfd.readouterr().err


@pytest.mark.parametrize("is_shared", [False, True])
def test_member_is_never_started_again(is_shared, app, tmp_path, request):
    node, other = (each.node(tmp_path, listen="127.0.0.1:0", workers=0) for each in (app, App("shop")))
    if is_shared:
        other.__enter__()
        request.addfinalizer(lambda: other.__exit__(None, None, None))
    opener = init_flask(flask.Flask("shop"), app, node)
    node.__enter__()
    (in_a_task if is_shared else in_the_loop)(app.gateway())
    until(lambda: not app.is_connected)
    opener.open()
    with pytest.raises(NotConnected, match="Injected") as raised:
        app.echo.enqueue("a")
    assert isinstance(raised.value.__cause__, Injected)
    with patch("quorker.worker.other_apps.find_app", return_value=app):
        assert RequestRouter(Mock(), Mock())._gateway_of(app.identity) is app.gateway()
    with pytest.raises(Injected):
        node.__exit__(None, None, None)


@pytest.mark.trio
async def test_block_on_trio_ends_with_the_cause(app, address):
    async def program():
        async with app.connect(address):
            in_a_task(app.gateway())
            await trio.sleep_forever()

    with pytest.raises(Injected):
        await program()


class Seven(machines.StateMachine):
    apply = read = snapshot = restore = lambda *_: 7


def test_client_of_a_state_machine_connects_again(tmp_path):
    async def on_asyncio():
        async with machines.connect(Seven, address) as machine:
            replace(lambda: machine._gateway)
            return await machine.submit("a")

    (address,) = free_addresses(1)
    with machines.open_member(Seven, tmp_path, listen=address), machines.connect(Seven, address) as machine:
        replace(lambda: machine._gateway, in_the_loop)
        assert machine.submit("a") == asyncio.run(on_asyncio()) == 7


# Celery and Dramatiq


@each_end
def test_client_of_a_broker_connects_and_listens_again(end, address):
    settings, heard = read_urls([f"quorker://{address}"]), SimpleQueue()
    client_of(settings).listen(lambda _, data: heard.put(data), ["control"])
    end(former := client_of(settings).gateway)
    until(lambda: former.failure)
    client_of(settings).broadcast("control", b"ping")
    assert heard.get(timeout=60) == b"ping"
    client_of(settings).close()


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.submit_repeatable(KeepAlive()),
        lambda client: client.query("store_limits"),
        lambda client: client.broadcast("control", b"ping"),
    ],
    ids=["command", "query", "broadcast"],
)
def test_call_of_a_task_is_repeated_on_the_new_connection(call, address, request):
    request.addfinalizer((client := client_of(read_urls([f"quorker://{address}"]))).close)
    request.addfinalizer(lambda before=patience.set(True): patience.reset(before))  # noqa: B008
    client.wait_connected()
    former = client.gateway
    former.connection.route.send = lambda _: in_a_task(former)
    call(client)
    assert client.gateway is not former


@each_end
def test_reader_subscribes_again_and_its_leases_stay_lost(end, app, address):
    arrived, task = SimpleQueue(), app.echo.using(queue=end.__name__)
    settings = read_urls([f"quorker://{address}?lease=600"])
    queues = reader.QueueReader(settings, arrived.put, Mock(), runs_tasks=False)
    queues.subscribe((end.__name__,), reader.Prefetch(1))  # The failed session has no slot for "b".
    with app.connect(address):
        first, (lost,) = task.enqueue("a"), arrived.get(timeout=60)
        replace(lambda: queues._sessions[0]._thread._opened.result().gateway, end)
        second, (held,) = task.enqueue("b"), arrived.get(timeout=60)
        assert (lost.lost_reason, held.lost_reason) == ("its connection has failed", "")
        for lease in (lost, held):
            lease.report(CompleteJob(lease.grant.job_id, lease.grant.token))
        second.result(timeout=60)
        assert client_of(settings).states_of(first.id)[0].name == "Processing"
    queues.close()
    client_of(settings).close()


def test_consumer_that_keeps_failing_raises_the_cause(address, monkeypatch):
    monkeypatch.setattr(reader._Session, "_send_when_due", AsyncMock(side_effect=Injected))
    connection = celery.Celery(broker=f"quorker://{address}", set_as_current=False).connection()
    with connection, connection.Consumer(kombu.Queue("a")):
        with pytest.raises(NotConnected, match="Injected"):
            connection.drain_events(timeout=60)
        connection.transport.cluster.close()


FAILING = """
import logging, os
from quorker.contrib.broker import reader

async def fail_on_request(self, real=reader._Session._send_when_due):
    async with reader.trio.open_nursery() as nursery:
        nursery.start_soon(real, self)
        while not os.path.exists("always") and not os.path.exists("once"):
            await reader.trio.sleep(0.05)
        os.path.exists("once") and os.remove("once")
        raise KeyError("Injected")

def touch(name):
    open(name, "w").close()

reader._Session._send_when_due = fail_on_request
logging.getLogger("quorker.worker").addFilter(lambda record: record.request)
"""
WORKERS = {
    "celery -A shop worker --concurrency 1 --without-mingle": """
import celery
app = celery.Celery(broker=URL)
app.task(name="touch")(touch)
""",
    "dramatiq shop --processes 1 --threads 1": """
import dramatiq, quorker.contrib.dramatiq
dramatiq.set_broker(quorker.contrib.dramatiq.QuorkerBroker(URL, middleware=[]))
dramatiq.actor(touch, queue_name="dramatiq")
""",
}


@pytest.mark.parametrize("command", WORKERS, ids=lambda command: command.split()[0])
def test_worker_connects_again_and_exits_if_it_keeps_failing(command, app, address, tmp_path):
    async def touch(name): ...

    def runs(name):
        if "celery" in command:
            celery.Celery(broker=url, set_as_current=False).send_task("touch", [name])
        else:
            task.enqueue(name)
        until((tmp_path / name).exists, "the task")

    url, task = f"quorker://{address}", app.task(name="touch", queue="dramatiq")(touch)
    (tmp_path / "shop.py").write_text(f"URL = {url!r}{FAILING}{WORKERS[command]}")
    with (log := tmp_path / "log").open("w") as output, app.connect(address):
        words = [sys.executable, "-m", *command.split()]
        worker = subprocess.Popen(words, cwd=tmp_path, stdout=output, stderr=output, start_new_session=True)
        try:
            runs("first")
            (tmp_path / "once").touch()
            until(lambda: "Injected" in log.read_text(), "the reason")
            runs("second")
            (tmp_path / "always").touch()
            assert worker.wait(60) == 1, log.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()
