"""A member in this process, and Dramatiq's brokers and workers that know its URL."""

from contextlib import contextmanager

import dramatiq
import pytest
from dramatiq import Worker
from dramatiq.results import Results

from quorker import App
from quorker.contrib.dramatiq import QuorkerBroker, QuorkerResults
from quorker.members.loopback_addresses import free_addresses


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    (address,) = free_addresses(1)
    with App("shop").node(tmp_path_factory.mktemp("member"), workers=0, listen=address):
        yield address


@pytest.fixture(scope="module")
def url(address):
    return f"quorker://{address}"


@pytest.fixture
def broker(url):
    with _broker(url) as broker:
        yield broker


@pytest.fixture
def open_broker():
    return _broker


@contextmanager
def _broker(url):
    """The broker of new actors."""
    broker = QuorkerBroker(url)
    broker.add_middleware(Results(backend=QuorkerResults(url), store_results=True))
    dramatiq.set_broker(broker)
    yield broker
    broker.close()


@pytest.fixture
def working():
    """Runs a worker in this process."""
    return _working


@contextmanager
def _working(broker, threads=2):
    worker = Worker(broker, worker_threads=threads, worker_timeout=100)
    worker.start()
    try:
        yield
    finally:
        worker.stop()
