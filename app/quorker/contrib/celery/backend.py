"""The result backend behind `quorker://`: results are hashes of the store, and expire there."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# The classes of kombu and Celery have no types.

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import celery.backends.asynchronous  # type: ignore[import-untyped]
import celery.backends.base  # type: ignore[import-untyped]
import kombu.exceptions
from celery.states import READY_STATES  # type: ignore[import-untyped]

from quorker.client.gateway import RunThere
from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.results import Stored, read_results, wake_waiters
from quorker.contrib.broker.url import read_urls, without_secret
from quorker.contrib.celery.chords import STORE_SECONDS, Chord
from quorker.contrib.celery.messages import tags_of
from quorker.contrib.celery.options import warn_about_backend_settings
from quorker.contrib.celery.pools import refuse_pools
from quorker.contrib.celery.results import ResultConsumer
from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import (
    ExpireHash,
    PersistHash,
    RemoveHash,
    RescheduleJob,
    SetRangeInHash,
    Transaction,
)
from quorker_core.jobs.tables.lifecycle import SCHEDULED

_base: Any = celery.backends.base
_asynchronous: Any = celery.backends.asynchronous
_errors: Any = kombu.exceptions

HEARD_MS: Final = 1000  # until all workers have heard of a revocation
BYTES: Final = "latin-1"
"""As text with one character for each byte."""


class ResultBackend(_base.BaseKeyValueStoreBackend, _asynchronous.AsyncBackendMixin):  # type: ignore[misc]
    key_t = str
    supports_autoexpire = True
    supports_native_join = True

    def __init__(self, *args: Any, url: str = "", **kwargs: Any) -> None:
        super().__init__(*args, url=url, **kwargs)
        self._settings = read_urls(url.split(";"))
        warn_about_backend_settings(self.app.conf)
        self.result_consumer = ResultConsumer(
            self, self.app, self.accept, self._pending_results, self._pending_messages
        )

    @property
    def client(self) -> ClusterClient:
        refuse_pools()
        return client_of(self._settings)

    def as_uri(self, include_password: bool = False) -> str:
        return without_secret(self.url)

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        """Results that are pickled take it along."""
        return super().__reduce__(args, {**(kwargs or {}), "expires": self.expires, "url": self.url})

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, NotApplied | Unknown)

    # ------------------------------------------------------------------ keys and values

    def payload_of(self, stored: Stored | None) -> str | bytes | None:
        """What a serializer wrote. Values of the store are text, those of pickle are bytes."""
        text = None if stored is None else stored.get("value")
        return text.encode(BYTES) if text is not None and self.content_encoding == "binary" else text

    def get(self, key: str) -> str | bytes | None:
        return self.payload_of(self.client.query("hash_entries", key=key))

    def mget(self, keys: Sequence[str]) -> list[str | bytes | None]:
        gateway = self.client.gateway
        found = gateway.request_blocking(RunThere(partial(read_results, gateway.connection, keys)))
        return [self.payload_of(each) for each in found]

    def set(self, key: str, value: str | bytes) -> None:
        self._set_with_state(key, value, "")

    def text_of(self, value: str | bytes) -> str:
        """The reverse of `payload_of`. Raises `EncodeError` if it is too long."""
        text = value if isinstance(value, str) else value.decode(BYTES)
        if len(text) > bounds.WIDE_VALUE_MAX:
            raise _errors.EncodeError(
                f"the result has {len(text)} characters, at most {bounds.WIDE_VALUE_MAX}: store it elsewhere and "
                "return its key"
            )
        return text

    def _set_with_state(self, key: str, value: str | bytes, state: str) -> None:
        store = SetRangeInHash(key, (("value", self.text_of(value)), ("state", state)))
        waking = wake_waiters(key) if state in READY_STATES else ()
        self.client.submit(Transaction((), (store, _expiry(key, self.expires), *waking)), STORE_SECONDS)

    def delete(self, key: str) -> None:
        self.client.submit(RemoveHash(key))

    def expire(self, key: str, value: float | None) -> None:
        self.client.submit(_expiry(key, value))

    def mark_as_revoked(self, task_id: str, *args: Any, **kwargs: Any) -> None:
        """Called by workers that hear of a revocation. They forget it after hours, so a task with a
        countdown goes to a worker now, which discards it."""
        super().mark_as_revoked(task_id, *args, **kwargs)
        for tag in tags_of(task_id):
            for job in self.client.query("jobs_by_tag", tag=tag)["rows"]:
                if job["state"] == SCHEDULED:
                    self.client.submit(RescheduleJob(job["id"], None, HEARD_MS, (SCHEDULED,)))

    # ------------------------------------------------------------------ chords

    def apply_chord(self, header_result_args: Any, body: Any, **kwargs: Any) -> None:
        group_id, results = header_result_args
        Chord(self, group_id).begin(results)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        Chord(self, group_id).set_size(chord_size)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        Chord(self, chord_id).add_part()

    def on_chord_part_return(self, request: Any, state: str, result: Any, **kwargs: Any) -> None:
        if request.group and request.id:
            Chord(self, request.group).finish_part(request, state, result)


def _expiry(key: str, seconds: float | None) -> ExpireHash | PersistHash:
    return ExpireHash(key, int(seconds * 1000)) if seconds else PersistHash(key)
