"""Describes a host with Redis. This module can be imported without fakeredis."""

from contextlib import ExitStack
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.service import Engine, Service
from quorker_transport.assumptions import assumption
lazy from quorker_sim.programs.databases.redis import engine, interpreter

INSTALL: Final = 'pip install "quorker[sim-redis]"'


class Redis(Service):
    """Describes a host of `Programs` that imitates Redis. It needs the extra `sim-redis`.

    A crash or a restart always loses connections, subscriptions, cached scripts and the changes by
    `CONFIG SET`. Keys that remain keep their expiry times.

    * fakeredis imitates Redis 7.4. A missing command makes a search "not tested", but the
      differences below do not.
    * Lua lacks `cmsgpack`, `struct`, `redis.replicate_commands()` and the first line `#!lua`.
      `cjson.encode` keeps all digits, whereas a real Redis keeps only 14, so the simulation misses
      that loss of precision.
    * `WATCH` misses changes by `LMPOP`, `XDEL` and `HEXPIRE`. `BLMPOP` leaves an empty key with its
      expiry, and `EXPIRE key 0` keeps the key for the rest of the millisecond.
    * There is one server, which has no memory limit and accepts every user name and password.
      Eviction, replicas, Sentinel, Cluster, TLS and client-side caching are not simulated.
    * Commands take no time, so a slow script delays nobody, and an endless script hangs the
      simulation.
    * Sets, `KEYS` and `SCAN` are sorted, and large hashes keep their order, so code that relies on
      an order passes. `SPOP` and Lua's `math.random` follow the seed.
    * Subscribers always get keyspace events, so a missing `notify-keyspace-events` goes unnoticed.
    * Celery and Dramatiq keep their broker in global variables, so each named program imports them
      anew. In a simulation with an App, they are imported anew only if you name them in
      `own_packages`.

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
        _fakeredis_is_known()
        undo.enter_context(interpreter.ordering_sets())
        return engine.RedisEngine(self.port, is_durable=self._is_durable)


def _require_fakeredis() -> None:
    try:
        version("fakeredis")
        version("lupa")
    except PackageNotFoundError as error:
        raise InvalidInput(f"Redis() needs {error.name}, which is not installed: {INSTALL}") from None


@assumption(
    "the socket class of fakeredis", refuses="a simulated Redis", otherwise="its replies could be wrong"
)
def _fakeredis_is_known() -> bool:
    return interpreter.fits_its_base()
