"""Removes, after a run, the listeners that a process has added to the classes of SQLAlchemy.

A listener on `Engine` or `Session` would keep all modules of its process, and be called in later
runs.
"""

from __future__ import annotations

from typing import Any

from quorker_sim.framework.programs.processes.process import current
from quorker_sim.framework.programs.services.drivers.patches import Patches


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
