"""Fixtures that the tests of Celery and Dramatiq share."""

import pytest

from quorker.contrib.broker.client import client_of, read_urls
from quorker_core.jobs.commands.catalogue import SetLimits
from quorker_core.jobs.records.limits import StoreLimits
from quorker_transport.client.client import Client


@pytest.fixture
def store_limits(url):
    """Return a function that changes limits of the module's member until the test ends."""

    def change(**limits):
        client_of(read_urls([url])).submit(SetLimits(StoreLimits(**limits).values()))

    yield change
    change()


@pytest.fixture
def queries(monkeypatch):
    """Return a list that collects the names of the queries that this process sends."""
    names, query = [], Client.query
    monkeypatch.setattr(
        Client,
        "query",
        lambda self, name, *args, **named: names.append(name) or query(self, name, *args, **named),
    )
    return names
