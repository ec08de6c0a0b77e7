"""Gives a Django test a job store in memory, in place of the connection of the settings.

Django swaps the database and the mail backend in tests. A real job would carry the ids of the test
database to workers of the real one.
"""

from __future__ import annotations

import os
import sys
from typing import Final, NamedTuple

from quorker.client.gateway import Gateway
from quorker.tasks import AppHost
from quorker.testing.app_under_test import standby_gateway


class _Store(NamedTuple):
    mailbox: object
    pytest_test: str
    gateway: Gateway


_stores: Final[dict[AppHost, _Store]] = {}


def gateway_of_test(app: AppHost) -> Gateway:
    """Return the store of the running test. Each test gets an empty one, so that it meets no job or
    unique key of another test. A new `mail.outbox` shows that Django has begun a test."""
    mailbox = getattr(sys.modules.get("django.core.mail"), "outbox", None)
    pytest_test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]  # without the phase
    store = _stores.get(app)
    if store is None or store.mailbox is not mailbox or store.pytest_test != pytest_test:
        store = _stores[app] = _Store(mailbox, pytest_test, standby_gateway(app))
    return store.gateway
