"""Implements Dramatiq's result backend on a quorker cluster."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# Half of Dramatiq has types.

from __future__ import annotations

from typing import Any, Final

from dramatiq.results import ResultBackend, ResultMissing, ResultTimeout
from dramatiq.results.backend import DEFAULT_TIMEOUT
from dramatiq.results.result import wrap_exception

from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.messages import whole_ms
from quorker.contrib.broker.results import BYTES_AS_TEXT, VALUE, store_value, wait_value
from quorker.contrib.broker.url import read_urls
from quorker.contrib.dramatiq.messages import AnyMessage, noting_failure
from quorker_core.jobs.commands.bounds import WIDE_VALUE_MAX


class QuorkerResults(ResultBackend):
    """Stores results in the cluster that `url` names. `options` are those of Dramatiq's
    `ResultBackend`, such as `encoder`."""

    def __init__(self, url: str = "quorker://", **options: Any) -> None:
        super().__init__(**options)
        self._settings: Final = read_urls([url])

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def get_result(self, message: AnyMessage, *, block: bool = False, timeout: int | None = None) -> Any:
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

    def _store(self, message_key: str, result: Any, ttl: int) -> None:
        text = self.encoder.encode(result).decode(BYTES_AS_TEXT)
        if len(text) > WIDE_VALUE_MAX:
            why = f"its result has {len(text)} bytes, at most {WIDE_VALUE_MAX}: store it elsewhere and return its key"
            text = self.encoder.encode(wrap_exception(ValueError(why))).decode(BYTES_AS_TEXT)
        with noting_failure():
            store_value(self.client, message_key, {VALUE: text}, whole_ms("result_ttl", ttl), evictable=True)
