"""Becomes `conftest.py` and `common.py` of Dramatiq's tests, which its source distribution lacks.

Brokers and backends are at the URL in TEST_BROKER. Only the tests that use one of them run.
"""

import os
from contextlib import closing, contextmanager
from uuid import uuid4

import dramatiq
import dramatiq.rate_limits.backends
import dramatiq.results.backends
import pytest
from dramatiq import rate_limits, results
from dramatiq.brokers.redis import RedisBroker
from dramatiq.brokers.stub import StubBroker

from quorker.contrib.dramatiq import QuorkerBroker, QuorkerRateLimits, QuorkerResults

URL = os.environ["TEST_BROKER"]
ON_REDIS = URL.startswith("redis")
SERVED = {"redis_broker", "result_backend", "redis_result_backend", "rate_limiter_backend"}

skip_in_ci = skip_on_pypy = skip_on_windows = pytest.mark.skipif(False, reason="")


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if SERVED & set(item.fixturenames)]


@contextmanager
def worker(broker, **options):
    running = dramatiq.Worker(broker, **options)
    running.start()
    try:
        yield running
    finally:
        running.stop()


@contextmanager
def in_use(broker):
    broker.emit_after("process_boot")
    dramatiq.set_broker(broker)
    with closing(broker):
        yield broker
        broker.flush_all()


@pytest.fixture
def stub_broker():
    with in_use(StubBroker()) as broker:
        yield broker


@pytest.fixture
def redis_broker():
    with in_use(RedisBroker(url=URL) if ON_REDIS else QuorkerBroker(URL)) as broker:
        yield broker


@pytest.fixture
def stub_worker(stub_broker):
    with worker(stub_broker, worker_timeout=100, worker_threads=32) as running:
        yield running


@pytest.fixture
def redis_worker(redis_broker):
    with worker(redis_broker, worker_threads=32) as running:
        yield running


@pytest.fixture
def result_backend():
    return results.backends.RedisBackend(url=URL) if ON_REDIS else QuorkerResults(URL)


@pytest.fixture
def redis_result_backend(result_backend):
    return result_backend


@pytest.fixture
def rate_limiter_backend(monkeypatch):
    """The tests share their keys, so each gets a prefix."""
    prefix = uuid4()
    for kind in (rate_limits.RateLimiter, rate_limits.Barrier):

        def begin(self, backend, key, _begin=kind.__init__, **options):
            _begin(self, backend, f"{prefix}-{key}", **options)

        monkeypatch.setattr(kind, "__init__", begin)
    return rate_limits.backends.RedisBackend(url=URL) if ON_REDIS else QuorkerRateLimits(URL)
