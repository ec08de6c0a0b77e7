"""Web processes start while the cluster is down, and their pages wait no longer than allowed."""

import asyncio
import gc
import logging
from concurrent.futures import Future
from contextlib import contextmanager, suppress

import pytest
import trio
from fastapi import FastAPI
from flask import Flask
from starlette.testclient import TestClient

from quorker import App, InvalidInput, NotApplied
from quorker.contrib.flask import init_flask
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client


@pytest.fixture
def address():
    """Return an address at which nobody listens yet."""
    return free_addresses(1)[0]


@contextmanager
def garbage():
    """The types of what was made in this block and only the cyclic garbage collector can free."""
    left = set()
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield left
        gc.collect()
        left.update(map(type, gc.garbage))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.fixture
def app():
    app = App("early", enqueue_timeout=0.1)

    @app.task
    async def send(number):
        return number

    return app


@pytest.mark.trio
async def test_client_opens_before_the_cluster_and_connects_later(address, app, tmp_path):
    async with app.connect(address, wait=False):
        send = app.tasks["send"]
        with pytest.raises(NotApplied, match=f"{address}: connection refused"):
            await send.aenqueue(1)
        async with App("early").node(tmp_path, listen=address, profile="fast", workers=0):
            with trio.fail_after(60):
                job = await send.using(enqueue_timeout=50).aenqueue(2)
                assert await job.astate() == "Enqueued"


def test_web_page_that_enqueues_nothing_works_while_the_cluster_is_down(address, app, caplog):
    flask = Flask(__name__)
    init_flask(flask, app, app.connect(address))
    fastapi = FastAPI(lifespan=app.lifespan(app.connect(address)))

    @flask.get("/")
    @fastapi.get("/")
    def home():
        return "hello"

    @flask.get("/job")
    @fastapi.get("/job")
    def enqueue():
        with pytest.raises(NotApplied, match="connection refused"):
            app.tasks["send"].enqueue(1)
        return "later"

    with TestClient(fastapi) as client:
        assert [client.get(path).json() for path in ("/", "/job")] == ["hello", "later"]
    client = flask.test_client()
    assert [client.get(path).data.decode() for path in ("/", "/job")] == ["hello", "later"]
    flask.extensions["quorker"].close()


@pytest.mark.slow
def test_failed_enqueue_calls_leave_no_reference_cycles(address, app):
    """A garbage collection would pause a web server whose pages all wait for the cluster."""
    send = app.tasks["send"].using(enqueue_timeout=0.01)

    def call():
        with suppress(NotApplied):
            send.enqueue(1)

    async def acall():
        with suppress(NotApplied):
            await send.aenqueue(1)

    async def left_by_coroutines():
        await acall()
        with garbage() as left:
            await acall()
        return left

    with app.connect(address, wait=False):
        call()
        with garbage() as left:
            call()
        assert not left & {NotApplied, Future}
        for run in (lambda: asyncio.run(left_by_coroutines()), lambda: trio.run(left_by_coroutines)):
            assert not run() & {NotApplied, Future}


@pytest.mark.trio
async def test_log_says_why_a_client_is_not_connected(address, app, caplog):
    with caplog.at_level(logging.WARNING):
        async with app.connect(address, wait=False, timeout=0.05):
            await wait_until(lambda: caplog.records, "the log says it")
    assert (
        f"not connected yet, calls fail until then: no member answered within 0.05 s ({address}: conn"
        in caplog.text
    )


@pytest.mark.trio
async def test_client_with_warnings_switched_off_logs_no_connection_warning(address, caplog, autojump_clock):
    """`quorker worker` logs itself why it is not connected."""
    async with open_client([address], default_timeout=0.05, wait=False, warns=False) as client:
        for _ in range(2):
            with pytest.raises(NotApplied, match=f"{address}: connection refused"):
                await client.wait_connected("the worker")
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


def test_enqueue_timeout_of_zero_is_refused(app):
    for wrong in (0, -1, "soon"):
        with pytest.raises(InvalidInput, match="enqueue_timeout"):
            App("shop", enqueue_timeout=wrong)
        with pytest.raises(InvalidInput, match="enqueue_timeout"):
            app.tasks["send"].using(enqueue_timeout=wrong)
