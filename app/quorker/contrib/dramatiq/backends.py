"""Implements Dramatiq's backends for results, and for rate limiters, barriers and group
callbacks."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because parts of Dramatiq have no type annotations.

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from dramatiq.rate_limits import RateLimiterBackend
from dramatiq.results import ResultBackend, ResultMissing, ResultTimeout
from dramatiq.results.backend import DEFAULT_TIMEOUT
from dramatiq.results.result import wrap_exception, wrap_result

from quorker.contrib.broker.client import ClusterClient, client_of, read_urls
from quorker.contrib.broker.messages import shortened, whole_ms
from quorker.contrib.broker.results import BYTES_AS_TEXT, VALUE, read_values, store_value, wait_value
from quorker.contrib.dramatiq.messages import AnyMessage, noting_failure
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.bounds import WIDE_VALUE_MAX
from quorker_core.jobs.commands.catalogue import ExpireHash, HashFieldIs, SetRangeInHash, Transaction
from quorker_core.packing import UserValue


class QuorkerResults(ResultBackend):
    """Stores results in the cluster that `url` names. `options` are those of Dramatiq's
    `ResultBackend`, such as `encoder`."""

    def __init__(self, url: str = "quorker://", **options: Any) -> None:
        super().__init__(**options)
        self._settings: Final = read_urls([url])

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def get_result(
        self, message: AnyMessage, *, block: bool = False, timeout: int | None = None
    ) -> UserValue:
        """Return the result of a message. With `block`, wait up to `timeout` milliseconds, by
        default 10 seconds.

        Raises `ResultMissing`, `ResultTimeout`, or `ResultFailure` if the actor has failed.
        """
        seconds = (DEFAULT_TIMEOUT if timeout is None else timeout) / 1000 if block else 0
        stored = wait_value(self.client, self.build_message_key(message), seconds)
        if stored is None or (text := stored[VALUE]) is None:
            raise (ResultTimeout if block else ResultMissing)(message)
        unwrap: Any = self.unwrap_result
        return unwrap(self.encoder.decode(text.encode(BYTES_AS_TEXT)))

    def store_result(self, message: AnyMessage, result: UserValue, ttl: int) -> None:
        self._store(self.build_message_key(message), wrap_result(result), ttl)

    def store_exception(self, message: AnyMessage, exception: Exception, ttl: int) -> None:
        self._store(self.build_message_key(message), wrap_exception(exception), ttl)

    def _store(self, message_key: str, result: UserValue, ttl: int) -> None:
        text = self.encoder.encode(result).decode(BYTES_AS_TEXT)
        if len(text) > WIDE_VALUE_MAX:
            why = f"its result has {len(text)} bytes, at most {WIDE_VALUE_MAX}: store it elsewhere and return its key"
            text = self.encoder.encode(wrap_exception(ValueError(why))).decode(BYTES_AS_TEXT)
        with noting_failure():
            store_value(self.client, message_key, {VALUE: text}, whole_ms("result_ttl", ttl), evictable=True)


class QuorkerRateLimits(RateLimiterBackend):
    """Keeps the counters of rate limiters in the cluster that `url` names. Times are in
    milliseconds.

    A change applies only if nobody has changed its keys meanwhile. Otherwise the keys are read
    again and the change is retried.
    """

    def __init__(self, url: str = "quorker://") -> None:
        self._settings: Final = read_urls([url])

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def add(self, key: str, value: int, ttl: int) -> bool:
        """Store a value unless its key exists, and return whether it was stored."""
        return self._swap(key, None, {key: value}, ttl)

    def incr(self, key: str, amount: int, maximum: int, ttl: int) -> bool:
        return self._change(key, key, amount, ttl, lambda total: total <= maximum)

    def decr(self, key: str, amount: int, minimum: int, ttl: int) -> bool:
        # A Dramatiq group counts its finished messages with `decr`, so an error here must fail the
        # message's job.
        with noting_failure():
            return self._change(key, key, -amount, ttl, lambda total: total >= minimum)

    def incr_and_sum(
        self, key: str, keys: Callable[[], Sequence[str]], amount: int, maximum: int, ttl: int
    ) -> bool:
        """Add to a key unless the sum of all keys would exceed `maximum`, and return whether it was
        added. The keys of a window rate limiter have the form NAME@SECOND."""
        changes = f"{key.rpartition('@')[0]}@changes"
        return self._change(changes, key, amount, ttl, lambda total: total <= maximum, keys)

    def wait(self, key: str, timeout: int | None) -> bool:
        """Return whether `wait_notify` is called for this key before the timeout, or was called
        earlier."""
        seconds = math.inf if timeout is None else timeout / 1000
        return wait_value(self.client, _stored(key), seconds) is not None

    def wait_notify(self, key: str, ttl: int) -> None:
        store_value(self.client, _stored(key), {VALUE: ""}, whole_ms("ttl", ttl), evictable=False)

    def _change(
        self,
        guard: str,
        key: str,
        amount: int,
        ttl: int,
        is_allowed: Callable[[int], bool],
        keys: Callable[[], Sequence[str]] = tuple,
    ) -> bool:
        """Add `amount` to the counter `key` if `is_allowed` accepts the new sum of all counters,
        and return whether it did. Each change also writes the key `guard`, so that concurrent
        changes are detected."""
        while True:
            before = self.client.query("hash_value", "linearizable", key=_stored(guard), field=VALUE)
            value, *others = map(_number, self._read(list(dict.fromkeys((key, *keys())))))
            value += amount
            if not is_allowed(value + sum(others)):
                return False
            if self._swap(guard, before, {guard: _number(before) + 1, key: value}, ttl):
                return True

    def _read(self, keys: Sequence[str]) -> list[str | None]:
        found = self.client.call(partial(read_values, self.client, [_stored(key) for key in keys]))
        return [each[VALUE] if each else None for each in found]

    def _swap(self, guard: str, before: str | None, values: Mapping[str, int], ttl: int) -> bool:
        """Store the values if the key `guard` still has the value `before`. Return whether they
        were stored."""
        store = [
            each
            for key, value in values.items()
            for each in (
                SetRangeInHash(_stored(key), ((VALUE, str(value)),)),
                ExpireHash(_stored(key), whole_ms("ttl", ttl)),
            )
        ]
        try:
            self.client.submit(Transaction((HashFieldIs(_stored(guard), VALUE, before),), tuple(store)))
        except Rejected as refused:
            if refused.reason != "precondition_failed":
                raise
            return False
        return True


def _stored(key: str) -> str:
    return shortened(f"dramatiq-limit:{key}")


def _number(text: str | None) -> int:
    return int(text or 0)
