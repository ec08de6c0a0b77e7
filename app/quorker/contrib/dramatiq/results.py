"""The result backend of Dramatiq on quorker."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# Half of Dramatiq has types.

from __future__ import annotations

from typing import Any, Final

from dramatiq.results import ResultBackend, ResultMissing, ResultTimeout
from dramatiq.results.backend import DEFAULT_TIMEOUT
from dramatiq.results.result import wrap_exception

from quorker.contrib.broker.client import ClusterClient, client_of
from quorker.contrib.broker.url import read_urls
from quorker.contrib.dramatiq.messages import AnyMessage
from quorker.contrib.dramatiq.values import FIELD, store_value, wait_value
from quorker_core.jobs.commands.bounds import WIDE_VALUE_MAX

BYTES: Final = "latin-1"
"""As text with one character for each byte."""


class QuorkerResults(ResultBackend):
    """`url`: as for `QuorkerBroker`. `options`: those of Dramatiq's `ResultBackend`, such as
    `encoder`."""

    def __init__(self, url: str = "quorker://", **options: Any) -> None:
        super().__init__(**options)
        self._settings: Final = read_urls([url])

    @property
    def client(self) -> ClusterClient:
        return client_of(self._settings)

    def get_result(self, message: AnyMessage, *, block: bool = False, timeout: int | None = None) -> Any:
        """`block`: wait up to `timeout` ms, by default 10 seconds. The store wakes it.

        Raises `ResultMissing`, `ResultTimeout`, or `ResultFailure` if the actor has failed.
        """
        key = self.build_message_key(message)
        if block:
            text = wait_value(self.client, key, (DEFAULT_TIMEOUT if timeout is None else timeout) / 1000)
        else:
            text = self.client.query("hash_value", key=key, field=FIELD)
        if text is None:
            raise (ResultTimeout if block else ResultMissing)(message)
        unwrap: Any = self.unwrap_result
        return unwrap(self.encoder.decode(text.encode(BYTES)))

    def _store(self, message_key: str, result: Any, ttl: int) -> None:
        text = self.encoder.encode(result).decode(BYTES)
        if len(text) > WIDE_VALUE_MAX:
            why = f"its result has {len(text)} bytes, at most {WIDE_VALUE_MAX}: store it elsewhere and return its key"
            text = self.encoder.encode(wrap_exception(ValueError(why))).decode(BYTES)
        store_value(self.client, message_key, text, ttl)
