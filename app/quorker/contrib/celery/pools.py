"""Refuses the pools of Celery with which quorker cannot work."""

from __future__ import annotations

import click

from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import ConfigurationError


class UnsupportedPool(ConfigurationError, click.ClickException):
    """The command `celery` shows it without a traceback."""


def refuse_pools() -> None:
    """Raises `UnsupportedPool` in the pools that replace Python's threads."""
    try:
        refuse_green_threads()
    except ConfigurationError:
        raise UnsupportedPool(
            "quorker cannot work where gevent or eventlet replace Python's sockets and threads: use threads, in "
            "Celery's workers the pool `threads`"
        ) from None
