"""Keeps asyncpg and pg8000 from real servers.

Their new connections use simulated sockets. But refusing a real socket is too late for a connection
from before the run: the statement would stay in a buffer, and go out with the test's next one. So
the check is on the attribute through which the driver reaches its buffer.
"""

from functools import partial
from itertools import count
from typing import Any

from quorker_sim.programs.databases.drivers.patches import Patches, refuse_old_connection, switched, unchanged
from quorker_sim.programs.network.asyncio_loop import ProgramLoop
from quorker_sim.programs.network.sockets import ProgramSocket
from quorker_sim.programs.threading.switching import is_collecting


def patch_asyncpg(module: Any, patches: Patches, _: object) -> None:
    numbers = count(1)

    def name_statement(_: object, __: object, prefix: str) -> str:
        return f"__asyncpg_{prefix}_{next(numbers):x}__"  # asyncpg's own counter outlives the run.

    patches.switch(module.connect_utils, "_connect", unchanged)
    patches.switch(module.Connection, "_get_unique_id", name_statement)
    patches.wrap(module.Connection, "_protocol", _protocol_of)


def _protocol_of(real: Any, connection: Any) -> Any:
    if isinstance(getattr(connection, "_loop", None), ProgramLoop | None) or is_collecting():
        return real(connection)
    return switched(refuse_old_connection, real, connection)


def patch_pg8000(core: Any, patches: Patches, _: object) -> None:
    kind = core.CoreConnection
    patches.switch(kind, "__init__", unchanged)
    for name in ("_sock", "_usock"):  # the buffered stream, and its socket
        setattr(kind, name, property(partial(_get_checked, name), partial(_set, name)))
        patches.callback(delattr, kind, name)


def _get_checked(name: str, connection: Any) -> Any:
    get = connection.__dict__.get
    is_simulated = isinstance(get("_usock"), ProgramSocket | None)
    return get(name) if is_simulated else switched(refuse_old_connection, get, name)


def _set(name: str, connection: Any, value: object) -> None:
    connection.__dict__[name] = value
