"""Keeps the simulated processes apart in SQLAlchemy, which they all share.

A listener on `Engine` or `Session` would keep all modules of its process, and be called in later
runs, so the run removes it. An engine in a shared module would hand a process the connections of
the test or of another process, so each process gets a pool of its own.
"""

import sys
from typing import Any

from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.processes.process import ProgramProcess, current


def patch_events(events: Any, patches: Patches, _: object) -> None:
    def remove(*listener: object) -> None:
        if events.contains(*listener):
            events.remove(*listener)

    def listen(real: Any, /, target: object, identifier: str, fn: object, *args: Any, **named: Any) -> None:
        real(target, identifier, fn, *args, **named)
        if (process := current()) and (memory := process.memory) and isinstance(target, type):
            is_own = memory.is_own(getattr(getattr(fn, "func", fn), "__module__", None) or "")
            if is_own and not memory.is_own(target.__module__):
                process.memories.undo.callback(remove, target, identifier, fn)

    if current() is None:  # Otherwise a process imports its own copy, which ends with it.
        for module in (events, events.api):
            patches.wrap(module, "listen", listen)


def patch_engine(module: Any, patches: Patches, _: object) -> None:
    """Other kinds of pools keep no connection, or keep one on purpose, as for a database in
    memory."""
    pools: dict[tuple[ProgramProcess, object], Any] = {}

    def get_pool(engine: object) -> Any:
        shared: Any = vars(engine)["pool"]
        process = current()
        if process is None or not isinstance(shared, sys.modules["sqlalchemy.pool"].QueuePool):
            return shared
        if (process, engine) not in pools:
            set_pool(engine, shared.recreate())
        return pools[process, engine]

    def set_pool(engine: object, pool: Any) -> None:
        if (process := current()) is None:
            vars(engine)["pool"] = pool
            return
        vars(engine).setdefault("pool", pool)
        pools[process, engine] = pool
        process.memories.undo.callback(pools.clear)  # while the guard watches their finalizers

    if current() is None:  # Otherwise a process imports its own copy, which ends with it.
        module.Engine.pool = property(get_pool, set_pool)
        patches.callback(delattr, module.Engine, "pool")
