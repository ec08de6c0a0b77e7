"""The backend of Dramatiq's rate limiters, barriers and group callbacks on quorker."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dramatiq.rate_limits import RateLimiterBackend

from quorker.client.gateway import RunThere
from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.results import read_results
from quorker.contrib.broker.url import read_urls
from quorker.contrib.dramatiq.values import FIELD, store_value, wait_value
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import ExpireHash, HashFieldIs, SetRangeInHash, Transaction


class QuorkerRateLimits(RateLimiterBackend):
    """`url`: as for `QuorkerBroker`. Times are in ms.

    A change applies only if nobody has changed its keys meanwhile. Otherwise it reads them again.
    """

    def __init__(self, url: str = "quorker://") -> None:
        self._settings: Final = read_urls([url])

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def add(self, key: str, value: int, ttl: int) -> bool:
        """Whether there was no such key."""
        return self._swap(key, None, {key: value}, ttl)

    def incr(self, key: str, amount: int, maximum: int, ttl: int) -> bool:
        return self._change(key, key, amount, ttl, lambda total: total <= maximum)

    def decr(self, key: str, amount: int, minimum: int, ttl: int) -> bool:
        return self._change(key, key, -amount, ttl, lambda total: total >= minimum)

    def incr_and_sum(
        self, key: str, keys: Callable[[], Sequence[str]], amount: int, maximum: int, ttl: int
    ) -> bool:
        """The keys of a window are its name, "@" and a second."""
        changes = f"{key.rpartition('@')[0]}@changes"
        return self._change(changes, key, amount, ttl, lambda total: total <= maximum, keys)

    def wait(self, key: str, timeout: int | None) -> bool:
        """Whether `wait_notify` was called for this key before or in time."""
        seconds = math.inf if timeout is None else timeout / 1000
        return wait_value(self.client, _stored(key), seconds) is not None

    def wait_notify(self, key: str, ttl: int) -> None:
        store_value(self.client, _stored(key), "", ttl)

    def _change(
        self,
        guard: str,
        key: str,
        amount: int,
        ttl: int,
        is_allowed: Callable[[int], bool],
        keys: Callable[[], Sequence[str]] = tuple,
    ) -> bool:
        """Whether the new sum of all keys is allowed. Then `key` changes, and so does `guard`."""
        while True:
            before = self.client.query("hash_value", "linearizable", key=_stored(guard), field=FIELD)
            value, *others = map(_number, self._read(list(dict.fromkeys((key, *keys())))))
            value += amount
            if not is_allowed(value + sum(others)):
                return False
            if self._swap(guard, before, {guard: _number(before) + 1, key: value}, ttl):
                return True

    def _read(self, keys: Sequence[str]) -> list[str | None]:
        gateway = self.client.gateway
        reading = partial(read_results, gateway.connection, [_stored(key) for key in keys])
        return [found and found[FIELD] for found in gateway.request_blocking(RunThere(reading))]

    def _swap(self, guard: str, before: str | None, values: Mapping[str, int], ttl: int) -> bool:
        """Store the values, unless `guard` has changed."""
        store = [
            each
            for key, value in values.items()
            for each in (
                SetRangeInHash(_stored(key), ((FIELD, str(value)),)),
                ExpireHash(_stored(key), ttl),
            )
        ]
        try:
            self.client.submit(Transaction((HashFieldIs(_stored(guard), FIELD, before),), tuple(store)))
        except Rejected as refused:
            if refused.reason != "precondition_failed":
                raise
            return False
        return True


def _stored(key: str) -> str:
    return f"dramatiq-limit:{key}"


def _number(text: str | None) -> int:
    return int(text or 0)
