"""Becomes a module of kombu's tests: those for all transports, at the URL in TEST_BROKER."""

import os
from contextlib import suppress

import kombu
import kombu.serialization  # registers quorker://
import pytest
from t.integration import common

from quorker.members.loopback_addresses import free_addresses

URL = os.environ["TEST_BROKER"]


@pytest.fixture
def connection(monkeypatch):
    """The tests share the names of their queues, and some leave messages."""
    used = set()
    declare = kombu.Queue.queue_declare

    def declare_empty(queue, nowait=False, passive=False, channel=None):
        declared = declare(queue, nowait, passive, channel)
        if queue.name not in used:
            used.add(queue.name)
            (channel or queue.channel).queue_purge(queue.name)
        return declared

    monkeypatch.setattr(kombu.Queue, "queue_declare", declare_empty)
    return kombu.Connection(URL)


@pytest.fixture
def invalid_connection():
    return kombu.Connection(f"{URL.partition(':')[0]}://{free_addresses(1)[0]}")


class TestBasics(common.BasicFunctionality): ...


class TestExchanges(common.BaseExchangeTypes): ...


class TestTimeToLive(common.BaseTimeToLive): ...


class TestPriorities(common.BasePriority):
    PRIORITY_ORDER = "desc" if URL.startswith("redis") else "asc"

    @pytest.fixture(autouse=True)
    def _drain_all(self, connection):
        """Deliver all messages in one call, because the tests are written for AMQP, which does
        that."""
        drain = connection.drain_events

        def drain_all(timeout=None):
            drain(timeout=timeout)
            with suppress(TimeoutError):
                while True:
                    drain(timeout=0.2)

        connection.drain_events = drain_all


class TestMessages(common.BaseMessage): ...


class TestEventLoop(common.BaseEventLoop): ...
