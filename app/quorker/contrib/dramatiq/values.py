"""Texts in the store that expire, and that processes can wait for."""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from quorker.client.gateway import RunThere
from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.results import wait_result, wake_waiters
from quorker_core.jobs.commands.catalogue import ExpireHash, SetRangeInHash, Transaction

FIELD: Final = "value"
STORE_SECONDS: Final = 60.0  # the actor has run, so its result is worth waiting for


def store_value(client: ClusterClient, key: str, text: str, ttl_ms: int) -> None:
    store = SetRangeInHash(key, ((FIELD, text),)), ExpireHash(key, ttl_ms)
    client.submit(Transaction((), (*store, *wake_waiters(key))), STORE_SECONDS)


def wait_value(client: ClusterClient, key: str, seconds: float) -> str | None:
    """None if it is not stored in time."""
    found: str | None = client.gateway.request_blocking(RunThere(partial(_wait, client, key, seconds)))
    return found


async def _wait(client: ClusterClient, key: str, seconds: float) -> str | None:
    with trio.move_on_after(seconds):
        found = await wait_result(client.gateway.connection, key, client.waits, lambda stored: True)
        return found[FIELD]
    return None
