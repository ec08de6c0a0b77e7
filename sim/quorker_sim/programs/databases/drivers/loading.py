"""Patches the drivers and a few other libraries for one run. A library that nobody has imported yet
is patched at the end of its import, so a simulation does not pay for those that it never uses."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, Final

from quorker.isolation.replacements import patch_modules
from quorker_sim.programs.databases.drivers.for_c_clients import patch_pycurl, patch_zmq
from quorker_sim.programs.databases.drivers.for_green_threads import forbid_monkey_patches
from quorker_sim.programs.databases.drivers.for_process_ids import patch_filelock, patch_psutil
from quorker_sim.programs.databases.drivers.for_prometheus import patch_registry
from quorker_sim.programs.databases.drivers.for_psycopg import patch_pool, patch_pq, patch_psycopg
from quorker_sim.programs.databases.drivers.for_psycopg2 import patch_psycopg2
from quorker_sim.programs.databases.drivers.for_sockets import patch_asyncpg, patch_pg8000
from quorker_sim.programs.databases.drivers.for_sqlalchemy import patch_engine, patch_events
from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.databases.drivers.relay import Relays

PATCHES: Final[dict[str, Callable[[Any, Patches, Relays], None]]] = {
    **dict.fromkeys(("psycopg_binary.pq", "psycopg_c.pq", "psycopg.pq.pq_ctypes"), patch_pq),
    "psycopg": patch_psycopg,
    "psycopg_pool.pool": patch_pool,
    "psycopg2": patch_psycopg2,
    "asyncpg.connection": patch_asyncpg,
    "pg8000.core": patch_pg8000,
    "sqlalchemy.engine.base": patch_engine,
    "sqlalchemy.event": patch_events,
    "pycurl": patch_pycurl,
    "zmq.backend": patch_zmq,
    "prometheus_client.registry": patch_registry,
    "psutil._pslinux": patch_psutil,
    "filelock._filesystem._exchange": patch_filelock,
    **dict.fromkeys(("gevent.monkey", "eventlet.patcher", "eventlet"), forbid_monkey_patches),
}


@contextmanager
def simulated_drivers() -> Generator[None]:
    with Patches() as patches:
        relays = Relays(patches)
        patch_modules(patches, PATCHES, lambda name, module: PATCHES[name](module, patches, relays))
        yield
