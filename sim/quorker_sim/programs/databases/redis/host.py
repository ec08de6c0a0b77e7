"""Describes a host with Redis. This module can be imported without fakeredis."""

from __future__ import annotations

from contextlib import ExitStack
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.service import Engine, Service

FAKEREDIS: Final = "2.42"  # as in the extra; its private modules change between releases
INSTALL: Final = 'pip install "quorker[sim-redis]"'


class Redis(Service):
    """Describes a host of `Programs` that imitates Redis. It needs the extra `sim-redis`.

    A crash or a restart always loses connections, subscriptions, cached scripts and the changes by
    `CONFIG SET`. Keys that remain keep their expiry times.

    Args:
        durable: What a crash keeps. By default it keeps only the last snapshot, as a real Redis
            does. A shutdown, `SAVE` and `BGSAVE` save a snapshot, and the seed adds others at
            random moments. True keeps all keys, as with `appendfsync always`. False keeps none,
            as with `save ""`.
        port: The port on which it listens.
    """

    stateful_clients = ("celery", "dramatiq", "kombu")

    def __init__(self, *, durable: bool | None = None, port: int = 6379) -> None:
        super().__init__(port)
        if durable is not None and type(durable) is not bool:
            raise InvalidInput(f"durable is {durable!r}: it must be True or False, or be left out")
        self._is_durable = durable
        _require_fakeredis()

    def open(self, undo: ExitStack) -> Engine[Any]:
        from quorker_sim.programs.databases.redis import engine, interpreter

        undo.enter_context(interpreter.ordering_sets())
        return engine.RedisEngine(self.port, is_durable=self._is_durable)


def _require_fakeredis() -> None:
    try:
        found = version("fakeredis")
        version("lupa")
    except PackageNotFoundError as error:
        raise InvalidInput(f"Redis() needs {error.name}, which is not installed: {INSTALL}") from None
    if not found.startswith(f"{FAKEREDIS}."):
        raise InvalidInput(f"Redis() needs fakeredis {FAKEREDIS}, but {found} is installed: {INSTALL}")
