"""Reads the settings that a Celery project made for its former broker.

A project changes only its URL, so these settings are still there. Each is applied or refused,
except those that tune a mechanism which quorker does not have, such as Redis's visibility timeout.
A warning names them, once in each process.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import cache
from typing import Any, Final

import click

from quorker.runtime.environment import ClientSettings
from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import ConfigurationError, InvalidInput

log = logging.getLogger("quorker.broker")

PREFIXES: Final = ("global_keyprefix", "queue_name_prefix")  # of Redis, and of SQS
APPLIED_BY_KOMBU: Final = frozenset(
    {
        "body_encoding", "deadletter_queue", "callback", "errback", "connect_retries_timeout",
        "interval_start", "interval_step", "interval_max", "max_retries", "retry_errors",
    }
)  # fmt: skip
"""kombu applies these transport options itself. They include the retry policy of each publish,
which kombu copies into the transport options."""
QUEUE_ORDERS: Final = ("round_robin", "priority", "sorted")
NOT_NEEDED: Final = frozenset(
    {
        # Leases replace these.
        "visibility_timeout", "ack_emulation", "unacked_key", "unacked_index_key", "unacked_mutex_key",
        "unacked_mutex_expire", "unacked_restore_limit", "unacked_restore_interval", "unacked_restore_throttle",
        # The client finds the leader, checks its connection and repeats commands by itself.
        "socket_timeout", "socket_connect_timeout", "socket_keepalive", "socket_keepalive_options",
        "socket_settings", "read_timeout", "write_timeout", "timeout", "max_connections", "health_check_interval",
        "retry_on_timeout", "retry_policy", "additional_connection_errors", "client_name", "client_properties",
        "master_name", "sentinel_kwargs", "min_other_sentinels", "region",
        # Sending is always confirmed, nothing polls, and order and priorities need no setup.
        "confirm_publish", "confirm_timeout", "polling_interval", "wait_time_seconds", "priority_steps", "sep",
        "fanout_prefix", "fanout_patterns", "result_chord_ordered",
    }
)  # fmt: skip


def name_prefix(options: Mapping[str, Any]) -> str:
    """Return the text that precedes the names of queues and exchanges. Raises `InvalidInput`."""
    given = {name: options.get(name) or "" for name in PREFIXES}
    for name, prefix in given.items():
        if not isinstance(prefix, str):
            raise InvalidInput(f"the transport option {name} is {prefix!r}: give a str, such as 'staging:'")
    return "".join(given.values())


def queue_order(options: Mapping[str, Any]) -> str:
    """Return the order in which a worker reads its queues. Raises `InvalidInput`."""
    order = options.get("queue_order_strategy") or "round_robin"
    if order not in QUEUE_ORDERS:
        raise InvalidInput(
            f"the transport option queue_order_strategy is {order!r}: use {', '.join(QUEUE_ORDERS)}"
        )
    return str(order)


def check_broker_settings(connection: Any, settings: ClientSettings) -> None:
    """Raise `UnsupportedSetting` if a kombu connection has a setting that cannot be honoured."""
    names = connection.transport_options.keys() - APPLIED_BY_KOMBU
    _check_options("broker_transport_options", names, (*PREFIXES, "queue_order_strategy"))
    if connection.ssl and settings.tls is None:
        raise UnsupportedSetting(
            "broker_use_ssl does not encrypt quorker:// connections: add tls_certificate, tls_key and "
            "tls_authority to the URL, or remove the setting"
        )
    if connection.virtual_host not in (None, "", "/"):
        raise UnsupportedSetting(
            f"broker_vhost is {connection.virtual_host!r}, but quorker has no virtual hosts: keep projects apart "
            "with broker_transport_options['global_keyprefix']"
        )
    if connection.ssl:
        _warn_once("broker_use_ssl", "the TLS files of the URL apply")
    if connection.password:
        _warn_once("broker_password", "add secret_file to the URL")


def check_backend_settings(conf: Mapping[str, Any]) -> None:
    """Raise `UnsupportedSetting` if the result backend has an option that cannot be honoured."""
    options: Mapping[str, Any] = conf.get("result_backend_transport_options") or {}
    _check_options("result_backend_transport_options", set(options), ("global_keyprefix",))


def _check_options(setting: str, names: set[str], applied: tuple[str, ...]) -> None:
    for name in sorted(names.difference(applied)):
        if name not in NOT_NEEDED | APPLIED_BY_KOMBU:
            raise UnsupportedSetting(
                f"quorker:// does not support {setting}[{name!r}]: remove it. Supported are {', '.join(applied)}"
            )
        _warn_once(f"{setting}[{name!r}]", "it is not needed, so remove it")


def warn_about_queue_arguments(arguments: Mapping[str, Any]) -> None:
    """Log the arguments of a queue that have no effect. Every queue has priorities."""
    for name in sorted(arguments.keys() - {"x-max-priority", "x-queue-type"}):
        _warn_once(
            f"the queue argument {name}", "remove it, and use `expires` for tasks that must not run late"
        )


def warn_about_expiration() -> None:
    """Log that a message which is not a task does not expire. Workers expire tasks themselves."""
    _warn_once("the message property expiration", "as on Redis, only tasks expire, with `expires`")


@cache
def _warn_once(setting: str, remedy: str) -> None:
    log.warning("%s has no effect with quorker://: %s", setting, remedy)


class UnsupportedSetting(ConfigurationError, click.ClickException):
    """This error names a setting to change. The `celery` command shows it without a traceback."""


def refuse_pools() -> None:
    """Raise `UnsupportedSetting` if gevent or eventlet has replaced Python's threads."""
    try:
        refuse_green_threads()
    except ConfigurationError:
        raise UnsupportedSetting(
            "quorker cannot work where gevent or eventlet replace Python's sockets and threads: use threads, in "
            "Celery's workers the pool `threads`"
        ) from None
