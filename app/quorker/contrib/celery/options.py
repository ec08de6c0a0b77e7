"""Reads the settings that a Celery project made for its former broker.

A project changes only its URL, so these settings are still there. Each is applied, or is named in a
warning once in each process. Two kinds are refused instead. Without a setting that separates two
projects, their workers would take each other's tasks. And if a setting asks for encryption but the
URL has no TLS files, the messages would travel in plain text.
"""

import re
from collections.abc import Mapping
from functools import cache
from typing import Final, NoReturn

import click

from quorker.contrib.celery import Untyped
from quorker.runtime.environment import ClientSettings
from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import ConfigurationError
from quorker_transport.loggers import get_logger

log = get_logger("quorker.broker")

PREFIXES: Final = ("global_keyprefix", "queue_name_prefix")  # These are the options of Redis and of SQS.
APPLIED_BY_KOMBU: Final = frozenset(
    {
        "body_encoding", "deadletter_queue", "callback", "errback", "connect_retries_timeout",
        "interval_start", "interval_step", "interval_max", "max_retries", "retry_errors",
    }
)  # fmt: skip
"""kombu applies these transport options itself. They include the retry policy of each publish,
which kombu copies into the transport options."""
ENCRYPTION_OPTION: Final = re.compile(r"(ssl|tls|use_ssl|is_secure)(_.*)?")
SEPARATING_OPTION: Final = re.compile(
    r".*(prefix|namespace|vhost|virtual_host|database|_collection|tablename)|db|predefined_.*|.*_folder(_in|_out)?"
)
"""Matches the options with which other transports choose where the queues are, and their usual
misspellings."""
DEFAULT_PLACES: Final = ("0", "/")  # the first database of Redis, and the usual virtual host
QUEUE_ORDERS: Final = ("round_robin", "priority", "sorted")
NOT_NEEDED: Final = frozenset(
    {
        # Leases make these options unnecessary.
        "ack_emulation", "unacked_key", "unacked_index_key", "unacked_mutex_key",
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


def name_prefix(options: Mapping[str, Untyped]) -> str:
    """Return the text that precedes the names of queues and exchanges."""
    prefix = ""
    for name in PREFIXES:
        if not isinstance(given := options.get(name) or "", str):
            _refuse_separation(f"broker_transport_options[{name!r}] = {given!r}, which is no str")
        prefix += given
    return prefix


def queue_order(options: Mapping[str, Untyped]) -> str:
    """Return the order in which a worker reads its queues."""
    order = options.get("queue_order_strategy") or "round_robin"
    if order in QUEUE_ORDERS:
        return str(order)
    _warn_once(f"the queue_order_strategy {order!r}", f"use {', '.join(QUEUE_ORDERS)}")
    return "round_robin"


def check_broker_settings(connection: Untyped, settings: ClientSettings) -> None:
    """Warn about the settings of a kombu connection that have no effect. Raises
    `UnsupportedSetting` if one separates projects, or asks for encryption that the URL lacks."""
    options = {
        name: value for name, value in connection.transport_options.items() if name not in APPLIED_BY_KOMBU
    }
    _check_options("broker_transport_options", options, (*PREFIXES, "queue_order_strategy"), settings)
    if connection.ssl:
        _check_encryption("broker_use_ssl", settings)
    if connection.virtual_host not in (None, "", "/"):
        _refuse_separation(f"the broker_vhost {connection.virtual_host!r}")
    if connection.password:
        _warn_once("broker_password", "add secret_file to the URL")


def check_backend_settings(conf: Mapping[str, Untyped], settings: ClientSettings) -> None:
    """Check the options of the result backend in the same way as those of the broker."""
    options: Mapping[str, Untyped] = conf.get("result_backend_transport_options") or {}
    _check_options("result_backend_transport_options", options, ("global_keyprefix",), settings)
    if conf.get("redis_db") not in (None, "", 0, "0"):
        _refuse_separation(f"the redis_db {conf['redis_db']!r}")


def _check_options(
    setting: str, options: Mapping[str, Untyped], applied: tuple[str, ...], settings: ClientSettings
) -> None:
    for name in sorted(options.keys() - applied, key=str):
        written = f"{setting}[{name!r}]"
        if options[name] and ENCRYPTION_OPTION.fullmatch(str(name)):
            _check_encryption(written, settings)
        elif _separates(str(name), options[name]):
            _refuse_separation(written)
        elif name == "visibility_timeout":
            _warn_once(written, "a worker keeps its tasks for as long as it renews its lease, so remove it")
        elif name in NOT_NEEDED | APPLIED_BY_KOMBU:
            _warn_once(written, "it is not needed, so remove it")
        else:
            _warn_once(written, f"the supported options are {', '.join(applied)}")


def _separates(name: str, value: object) -> bool:
    if name == "fanout_prefix":  # kombu reads it as a switch, unless it is text.
        return isinstance(value, str) and value.lower() not in ("", "true", "false")
    return (
        bool(value)
        and value is not True
        and value not in DEFAULT_PLACES
        and bool(SEPARATING_OPTION.fullmatch(name))
    )


def _refuse_separation(setting: str) -> NoReturn:
    raise UnsupportedSetting(
        f"quorker:// cannot honour {setting}, so projects on this cluster would share their queues or results. "
        "Remove it, and give each project its own prefix: "
        "broker_transport_options = {'global_keyprefix': 'staging:'} and "
        "result_backend_transport_options = {'global_keyprefix': 'staging:'}"
    )


def _check_encryption(setting: str, settings: ClientSettings) -> None:
    if settings.tls is None:
        raise UnsupportedSetting(
            f"{setting} does not encrypt quorker:// connections: add tls_certificate, tls_key and "
            "tls_authority to the URL, or remove the setting"
        )
    _warn_once(setting, "the TLS files of the URL apply")


def warn_about_queue_arguments(arguments: Mapping[str, Untyped]) -> None:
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
