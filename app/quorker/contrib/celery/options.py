"""Reads the settings that a Celery project made for its former broker.

A project changes only its URL, so these settings are still there. The prefixes that keep projects
apart are applied. A setting that has no effect is named in a warning, once in each process.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from quorker_core.errors import InvalidInput

log = logging.getLogger("quorker.broker")

PREFIXES: Final = ("global_keyprefix", "queue_name_prefix")  # of Redis, and of SQS
APPLIED_BY_KOMBU: Final = frozenset(
    {
        "body_encoding", "deadletter_queue", "callback", "errback", "connect_retries_timeout",
        "interval_start", "interval_step", "interval_max", "max_retries", "retry_errors",
    }
)  # fmt: skip
"""kombu also copies the retry policy of each publish into the transport options."""


def name_prefix(options: Mapping[str, Any]) -> str:
    """Return the text that precedes the names of queues and exchanges. Raises `InvalidInput`."""
    given = {name: options.get(name) or "" for name in PREFIXES}
    for name, prefix in given.items():
        if not isinstance(prefix, str):
            raise InvalidInput(f"the transport option {name} is {prefix!r}: give a str, such as 'staging:'")
    return "".join(given.values())


def warn_about_broker_settings(connection: Any) -> None:
    """Log the settings of a kombu connection that have no effect."""
    for name in sorted(connection.transport_options.keys() - APPLIED_BY_KOMBU - set(PREFIXES)):
        _warn_once(f"broker_transport_options[{name!r}]", "remove it")
    if connection.ssl:
        _warn_once("broker_use_ssl", "for TLS, add tls_certificate, tls_key and tls_authority to the URL")
    if connection.password:
        _warn_once("broker_password", "add secret_file to the URL")
    if connection.virtual_host not in (None, "", "/"):
        _warn_once("broker_vhost", "keep projects apart with broker_transport_options['global_keyprefix']")


def warn_about_backend_settings(conf: Mapping[str, Any]) -> None:
    """Log the settings of Celery's result backend that have no effect."""
    options: Mapping[str, Any] = conf.get("result_backend_transport_options") or {}
    for name in sorted(options.keys() - {"global_keyprefix"}):  # Celery itself applies the prefix
        _warn_once(f"result_backend_transport_options[{name!r}]", "remove it")


@cache
def _warn_once(setting: str, remedy: str) -> None:
    log.warning("%s has no effect with quorker://: %s", setting, remedy)
